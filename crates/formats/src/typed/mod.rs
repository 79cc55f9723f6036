//! Typed records: the types that a schema declares, the types of columns, and the conversion between them.
//!
//! A record is JSON, so that paths, `jsonb` columns and dead letters work alike for all formats. Its [`Declared`] type
//! travels with it in the [`Layout`](crate::Layout), and says what each JSON value means.

mod cast;
mod column_type;
mod containers;
mod convert;
mod declared;
pub mod epoch;
mod logical;
mod schemaless;
mod schemas;
mod temporal;

pub use cast::{Casts, SqlType};
pub use column_type::ColumnType;
pub use convert::{Converter, Hints};
pub use declared::Declared;
pub use logical::{Logical, bytea};
