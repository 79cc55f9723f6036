//! COPY to and from Parquet. See docs/guides/parquet.md.

mod atomic_file;
mod errors;
pub mod export;
pub mod import;
mod options;
mod sys;

pub use export::export;
pub use import::import;
pub use options::NATIVE as NATIVE_OPTIONS;

use crate::pg::copy::Statement;

/// FORMAT decides. Without it, the name of the file does.
pub fn is_requested(statement: &Statement) -> bool {
    match statement.options().into_iter().find(|(name, _)| name == "format") {
        Some((_, format)) => format.eq_ignore_ascii_case("parquet"),
        None => options::codec_in_name(statement).is_some(),
    }
}
