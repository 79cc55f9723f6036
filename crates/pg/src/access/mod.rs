//! Heap and relation access: tuples, pages and B-tree scans below the executor.

pub mod files;
pub(crate) mod formed_tuple;
pub mod free_space;
pub mod freeze;
pub mod heap;
pub mod heap_rewrite;
pub mod heap_vacuum;
pub mod in_place;
pub mod index_cleanup;
pub mod index_entries;
pub mod keyscan;
pub mod leaves;
pub mod locked_page;
pub mod page;
pub mod page_delete;
pub mod raw_insert;
pub mod relation;
pub mod row_scan;
pub mod sample;
pub mod sequence;
pub mod speculative;
pub mod storage_index;
pub mod table_stats;
pub mod tid;
pub mod tuple;
