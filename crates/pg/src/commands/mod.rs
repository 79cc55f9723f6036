//! Utility commands and their progress reports.

pub mod index_constraint;
pub mod progress;
pub mod reindex;
pub mod row_trigger;
pub mod set_schema;
pub mod truncate;
pub mod utility;
