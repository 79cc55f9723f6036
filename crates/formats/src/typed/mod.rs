//! The types that a schema declares, the types of columns, and the conversion of values for them.
//!
//! The values of a typed [`record`](crate::record) have their own types. For JSON, a [`Declared`] type in the
//! [`Layout`](crate::Layout) may say what each value means.

mod cast;
mod column_type;
mod containers;
mod convert;
mod declared;
pub mod epoch;
mod items;
mod logical;
mod node;
mod schemaless;
mod schemas;
mod shapes;
mod temporal;

pub use cast::{Casts, SqlType};
pub use column_type::ColumnType;
pub use convert::{Converter, Hints};
pub use declared::Declared;
pub use logical::{Logical, bytea};
pub(crate) use node::Node;
