//! COPY: the statement, its input and output, its target table and its error context.

pub mod auditing;
pub mod client;
mod convert;
mod custom_format;
mod defaults;
mod deferred;
mod feed;
mod input;
mod load;
mod position;
pub mod program;
mod query;
mod reader;
mod row_source;
mod safety;
mod shared;
pub mod shredder;
mod statement;
mod target;
mod typed;
mod whole_numbers;

pub use convert::Converter;
pub use custom_format::{Endpoint, Progress};
pub use defaults::REWRITE_DEFAULT;
pub use deferred::catch;
pub use feed::{Feed, can_replace_insert};
pub use input::CopyInput;
pub use load::{ExecComputeStoredGenerated, Load, Router};
pub use position::InputPosition;
pub use query::{OutputColumn, Query};
pub use reader::from_reader;
pub use safety::{checks_are_safe, is_plain, orders_are_safe, types_are_safe};
pub use shared::{Link, Numbers, Task, join, prepare};
pub use statement::{ParseState, Statement};
pub use target::RowTarget;
pub use typed::{BatchSource, TypedRows, binary_format};
