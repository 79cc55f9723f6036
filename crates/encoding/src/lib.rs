//! The stripe format: how the rows of a columnar table become bytes and come back.
//!
//! A stripe is a run of rows stored column after column. Its rows are cut into *vectors* of at most
//! [`MAX_VECTOR_ROWS`](types::MAX_VECTOR_ROWS) rows, with the same cuts for all columns, so that one vector of one column is the smallest
//! unit that is read. `docs/format.md` describes the bytes.
//!
//! The crate knows nothing of PostgreSQL. Values come in as machine words or bytes ([`Value`]), stripes are read
//! through a [`ByteSource`], and every parser is total: bytes from disk lead to a value or to an [`EncodingError`].

#[cfg(target_endian = "big")]
compile_error!("the stripe format requires a little-endian target");

mod aligned;
mod bytes;
mod codecs;
mod decoded;
mod error;
pub mod json;
mod run;
pub mod search;
mod stripe;
mod summaries;
mod types;

#[cfg(test)]
mod tests;

pub use aligned::AlignedBuf;
pub use bytes::{checksum, same_bytes};
pub use codecs::compress::Method;
pub use codecs::decimal::{Decimal, Parts as NumericParts, canonical as canonical_numeric};
pub use codecs::decode::Decoder;
pub use codecs::single::ValueDecoder;
pub use codecs::wide::read_wide_value;
pub use decoded::filter::first_integer;
pub use decoded::image;
pub use decoded::selection::{Selection, Test};
pub use decoded::values::{next_value, value_at, varlena_content};
pub use decoded::vector::{Nulls, Vector};
pub use error::EncodingError;
pub use run::{RunWriter, decode_run};
pub use stripe::delete_bitmap::DeleteBitmap;
pub use stripe::directory::{ColumnDirectory, Encoding, VectorEntry};
pub use stripe::footer::{ColumnEntry, Footer, Position};
pub use stripe::meta::{BlobRef, ColdRef, StripeMeta};
pub use stripe::permutation::Permutation;
pub use stripe::reader::{
    ByteSource, check_filter, may_have, read_directory, read_footer, read_payload, read_row_block, read_statistics,
    read_vector,
};
pub use stripe::row_numbers::RowBlock;
pub use stripe::writer::{Finished, StripeSummary, StripeWriter};
pub use summaries::bloom::{equality_hash, has_equality_hash};
pub use summaries::sketch::Sketch;
pub use summaries::statistics::{ColumnStatistics, MAX_VECTORS_WITHOUT};
pub use summaries::zone::{Zone, order_keys};
pub use types::{
    ColumnType, Compression, Limits, MAX_SHORT_CONTENT, MAX_VECTOR_BYTES, MAX_VECTOR_ROWS, Order, Physical, Value,
};

/// Result of everything in this crate.
pub type Result<T, E = EncodingError> = std::result::Result<T, E>;
