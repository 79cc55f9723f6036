//! Batches: columns of up to 1,024 rows on which operators work, and loops over them. Free of PostgreSQL.

mod column;
mod compare;
mod contents;
mod decimals;
mod floats;
mod integers;
pub(crate) mod mixed_scales;
mod number_texts;
pub mod runs;
mod take;
mod vector;
mod words;

pub use column::{Bytes, Column, Decimals, Kind, Memory, Operand, Values, bounds, content, unpadded};
pub use compare::{
    Comparison, compare_bytes, compare_days, compare_decimals, compare_doubles, compare_with_double, compare_words,
    double_order, equal_bytes,
};
pub use contents::Contents;
pub use decimals::{Exact, combine_decimals, rescaled};
pub use floats::{FloatOp, double, double_word, float_arithmetic, float4, float4_word};
pub use integers::{IntegerOp, each, integer_arithmetic, multiples_below, overwrite};
pub use number_texts::{NumberFormat, NumberTexts, decimal_text};
pub use orochi_encoding::same_bytes;
pub use take::{append_selected, taken};
pub use vector::column_of;

/// What a batch holds at most.
pub const MAX_ROWS: usize = orochi_encoding::MAX_VECTOR_ROWS;
