//! COPY to and from Parquet. See docs/guides/parquet.md.

mod atomic_file;
mod errors;
mod export;
mod import;
mod input;
mod location;
mod options;

pub use export::export;
pub use import::import;

use crate::pg::copy::{Endpoint, Statement};

/// FORMAT decides. Without it, the name of the file does.
pub fn is_requested(statement: &Statement) -> bool {
    match (statement.options().into_iter().find(|(name, _)| name == "format"), statement.endpoint()) {
        (Some((_, format)), _) => format.eq_ignore_ascii_case("parquet"),
        (None, Endpoint::File(name)) => {
            name.to_string_lossy().to_lowercase().trim_end_matches('/').ends_with(".parquet")
        }
        (None, _) => false,
    }
}
