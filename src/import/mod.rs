//! One-time loads of data files. See docs/guides/files.md.
//!
//! - [`create_table`] has the SQL functions that infer a table from files, with their arguments in [`arguments`].
//! - [`copy`] extends COPY FROM with JSON, and with S3 for PostgreSQL's own formats.

mod arguments;
pub mod copy;
mod copy_json;
mod create_table;
