//! Sort keys that compare as PostgreSQL does, and top-N selection. Independent of PostgreSQL.

mod best;
mod key;
mod leaders;
mod ranges;

pub use best::{Best, Entry};
pub use key::{Key, KeyColumn, SortKey, Way};
pub use leaders::Leaders;
pub use ranges::ranges;
