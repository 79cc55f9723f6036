//! COPY FROM: the statement, its input, its target table and its error context.

mod convert;
mod defaults;
mod deferred;
mod feed;
mod input;
mod load;
mod place;
mod reader;
mod safety;
mod shared;
mod statement;
mod target;

pub use convert::Converter;
pub use defaults::REWRITE_DEFAULT;
pub use deferred::{Deferred, catch};
pub use feed::{Feed, can_replace_insert};
pub use input::CopyInput;
pub use load::{ExecComputeStoredGenerated, Load, Router};
pub use place::Place;
pub use reader::from_reader;
pub use safety::{checks_are_safe, is_plain, orders_are_safe, types_are_safe};
pub use shared::{Link, Numbers, Task, join, prepare};
pub use statement::{ParseState, Statement};
pub use target::RowTarget;
