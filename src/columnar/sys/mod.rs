//! Parts of columnar storage that work on PostgreSQL's structures.
//!
//! - [`memory_sort`], [`ranks`]: the sort order of stripes. [`conditions`]: the scan keys of packed indexes.
//! - [`record`]: the WAL records of published changes, whose rows are [`image`]s.

pub(super) mod conditions;
pub mod image;
pub(super) mod memory_sort;
pub mod ranks;
pub mod record;
