//! The parts of Debezium's change events that need no database: source positions and TOAST placeholders.

mod placeholder;
mod version;

pub use placeholder::Placeholder;
pub use version::{SourceFields, Version, origin_id};
