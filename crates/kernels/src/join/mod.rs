//! The build side of a vectorized hash join: hash table and columns. Independent of PostgreSQL.

mod cells;
mod key_filter;
mod key_ranks;
mod marks;
mod offset_cache;
mod range_index;
mod shared_build;
mod skips;
mod stored;
mod table;

pub use cells::Cells;
pub use key_filter::{KeyFilter, SharedKeys};
pub use marks::Marks;
pub(crate) use offset_cache::OffsetCache;
pub use range_index::{Limit, RangeIndex};
pub use shared_build::{AssemblyError, SharedBuild, describe};
pub use skips::Skips;
pub use stored::Stored;
pub use table::{NONE, Table};
