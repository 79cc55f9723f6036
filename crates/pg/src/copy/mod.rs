//! COPY: the statement, its input and output, its target table and its error context.

pub mod auditing;
pub mod client;
mod convert;
mod custom_format;
mod defaults;
mod input;
mod load;
mod position;
pub mod program;
mod query;
mod reader;
pub mod row_source;
mod statement;
mod target;
pub mod typed;
mod whole_numbers;

pub use convert::Converter;
pub use custom_format::{Endpoint, Progress};
pub use defaults::REWRITE_DEFAULT;
pub use input::CopyInput;
pub use load::{ExecComputeStoredGenerated, Load, Router};
pub use position::InputPosition;
pub use query::{OutputColumn, Query};
pub use reader::from_reader;
pub use row_source::Blame;
pub use statement::{ParseState, Statement};
pub use target::RowTarget;
pub use typed::{BatchSource, TypedRows, binary_format};
