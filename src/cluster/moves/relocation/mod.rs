//! Row relocation: copies existing rows to another table or node, for conversions, joining and restored nodes, and shard moves.
//!
//! The rows are not new input. One may predate a NOT VALID constraint, or a change to a function in a check or a generated column, so
//! its stored values are written as they are. [`send`] streams them, [`receive`] reads the stream, and [`loader`] stores them.
//! [`scatter`] divides them among several tables.

mod fetch;
mod loader;
pub mod receive;
mod scatter;
mod send;

pub use fetch::{fetch_rows, fetch_table};
pub use loader::{Loader, copy_locally};
pub use receive::receive;
pub use scatter::{Destination, scatter_rows};
pub use send::{is_verbatim, send_rows, send_table};

use crate::pg::pg_sys::FormData_pg_attribute;
use crate::pg::transaction::snapshot::LatestMvcc;
use crate::pg::{Rel, server};

/// Marks a COPY as a relocation. Its value is a JSON array of column names, because a column list cannot have generated columns.
const COPY_OPTION: &str = "orochi_stored_columns";

/// Without dropped and virtual columns. Their order is the same on all nodes, but their numbers may differ.
pub fn stored_columns(table: Rel) -> Vec<FormData_pg_attribute> {
    let all = table.descriptor().live_attributes();
    all.filter(|column| column.attgenerated as u8 != b'v').copied().collect()
}

/// The [`stored_columns`] as an SQL list, each after `prefix`.
pub fn column_list(table: Rel, prefix: &str) -> String {
    let name = |column: &FormData_pg_attribute| format!("{prefix}{}", table.sql_column(column.attnum));
    Vec::from_iter(stored_columns(table).iter().map(name)).join(", ")
}

fn column_names(table: Rel) -> Vec<String> {
    stored_columns(table).iter().map(|column| table.column_name(column.attnum)).collect()
}

/// Runs `body` with settings under which the text of a value means the same here and on participants.
pub fn with_exact_text<R>(body: impl FnOnce() -> R) -> R {
    server::with_setting(c"lc_monetary", Some(c"C"), || {
        server::with_setting(c"xmloption", Some(c"content"), || server::with_portable_text(body))
    })
}

/// Sees all rows of a table that is locked against writers, at any isolation level.
fn current_rows() -> LatestMvcc {
    server::next_command();
    LatestMvcc::take()
}
