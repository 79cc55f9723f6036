//! Formats: splitting a file into messages, and parsing a message into rows.
//!
//! CSV and JSON are parsed in place. Parquet and Avro are decoded into typed [`record`]s, and [`typed`] converts the
//! values of both kinds for their columns.
//! The caller supplies the [`Conversions`] from legacy encodings.

#![forbid(unsafe_code)]

pub mod avro;
mod avro_file;
pub mod blob;
pub mod change;
mod csv;
mod csv_header;
pub mod dataset;
pub mod datums;
mod encoding;
mod exact;
mod fields;
pub mod inference;
mod json;
mod json_framing;
mod layout;
mod locale;
mod memory;
pub mod options;
mod parquet;
mod parquet_arrow;
pub mod parquet_batches;
mod parquet_casts;
mod parquet_chunk;
mod parquet_encodings;
mod parquet_footer;
mod parquet_pages;
mod parquet_values;
pub mod parquet_writer;
mod parser;
pub mod reader;
pub mod record;
mod text_reader;
mod thrift;
pub mod typed;
#[cfg(test)]
mod unit;
mod unmatched;
mod varint;

pub use encoding::{Conversions, Encoding};
pub use fields::{Field, Fields, Kind, Selector, extra_field, fold};
pub use json::members;
pub use layout::{Constants, Layout};
pub use parser::{Parser, Row, Value};
pub use unmatched::{MAX_UNMATCHED_FIELDS, Unmatched, UnmatchedField};

/// Larger messages become dead letters.
pub const MAX_MESSAGE_BYTES: usize = 64 << 20;
/// How much of an oversized message its dead letter stores.
pub const EXCERPT_BYTES: usize = 1024;
/// Nesting limit of Parquet schemas and Avro values, which are decoded recursively.
const MAX_NESTING: usize = 64;

/// Why a message yields no rows.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Malformed {
    /// It violates its format or does not fit the table.
    #[error("{0}")]
    Invalid(String),
    #[error("{0}")]
    LimitExceeded(String),
    #[error("skipped on request")]
    Skipped,
    /// The value depends on a locale that no option specifies.
    #[error("column \"{column}\": \"{value}\" is ambiguous without option \"{option}\"")]
    Ambiguous { column: String, value: String, option: &'static str },
    /// A value does not fit its column, which the caller names.
    #[error("{message}")]
    Conversion { message: String, sqlstate: &'static str, needs_option: bool },
    /// A typed value cannot be cast to its column, which the caller names.
    #[error("{message}")]
    Cast { message: String, sqlstate: &'static str },
    /// The whole file seems to be in another encoding.
    #[error("byte 0x{byte:02x} is not valid UTF-8. Set option \"encoding\", for example to \"WIN1252\"")]
    UnknownEncoding { byte: u8 },
}

impl Malformed {
    pub fn too_large() -> Self {
        Self::LimitExceeded(format!("message exceeds the size limit of {} MB", MAX_MESSAGE_BYTES >> 20))
    }

    pub fn sqlstate(&self) -> &'static str {
        match self {
            Self::Invalid(_) | Self::Ambiguous { .. } => "22P02",
            Self::LimitExceeded(_) => "54000",
            Self::Conversion { sqlstate, .. } | Self::Cast { sqlstate, .. } => sqlstate,
            Self::Skipped => "57014",
            Self::UnknownEncoding { .. } => "22021",
        }
    }

    /// Whether an option is missing, so that the file or partition must wait instead of producing dead letters.
    pub fn blocks(&self) -> bool {
        matches!(
            self,
            Self::Ambiguous { .. } | Self::UnknownEncoding { .. } | Self::Conversion { needs_option: true, .. }
        )
    }
}

fn require(condition: bool, problem: &str) -> std::io::Result<()> {
    if condition { Ok(()) } else { Err(std::io::Error::other(problem)) }
}

fn is_newline(byte: u8) -> bool {
    matches!(byte, b'\n' | b'\r')
}

/// The offset after the first line terminator at or after `from`.
fn line_end(text: &[u8], from: usize) -> Option<usize> {
    Some(after_newline(text, from + memchr::memchr2(b'\n', b'\r', &text[from..])?))
}

/// The offset after the line terminator that starts at `at`.
fn after_newline(text: &[u8], at: usize) -> usize {
    if text[at..].starts_with(b"\r\n") { at + 2 } else { at + 1 }
}

/// The result of looking for the next message in a part of a file.
#[derive(Debug, PartialEq, Eq)]
enum Frame {
    Message(std::ops::Range<usize>),
    /// A message starts at this offset, but its end has not been read.
    Incomplete(usize),
    /// Only separators remain.
    Blank,
}
