//! The only door to PostgreSQL internals.
//!
//! Everything here is thin: a function wraps one PostgreSQL facility, states what it needs, and hands back a
//! guard or a plain value. Version conditions live in [`compat`] alone.

pub mod aggregate_state;
pub mod attach;
pub mod barrier;
pub mod block;
pub mod build_scan;
pub mod catalog;
pub mod collation;
pub mod columns;
pub mod commit_guard;
pub mod compat;
pub mod constraints;
pub mod copy;
pub mod counts;
pub mod datum_sort;
pub mod ddl;
pub mod edge;
pub mod encoding;
pub mod equality;
pub mod error;
pub mod error_fields;
pub mod exact;
pub mod executor;
pub mod externs;
pub mod frame;
pub mod frozen_partitions;
pub mod hashed;
pub mod heap;
pub mod horizon;
pub mod in_place;
pub mod index;
pub mod index_pages;
pub mod infallible;
pub mod jsonb;
pub mod kept_rows;
pub mod keyscan;
pub mod label;
pub mod leaves;
pub mod libpq;
pub mod locks;
pub mod memory;
pub mod memory_sort;
pub mod named_columns;
pub mod nested_query;
pub mod node;
pub mod operator_schemas;
pub mod owned_values;
mod owner_guard;
pub mod page;
pub mod page_delete;
pub mod parallel;
pub mod partition;
pub mod partition_index;
pub mod plan_tree;
pub mod prewarm;
pub mod progress;
pub mod query_snapshot;
pub mod random;
pub mod ranks;
pub mod read_ahead;
pub mod recent_pages;
pub mod regclass;
pub mod reindex;
pub mod relation;
pub mod reloptions;
pub mod remote;
pub mod repartition;
pub mod report;
pub mod reraise;
pub mod reserve;
pub mod reservoir;
pub mod rights;
pub mod room;
pub mod row_feed;
pub mod row_queue;
pub mod row_scan;
pub mod row_trigger;
pub mod sample;
pub mod select;
pub mod sequence_wal;
pub mod server;
pub mod session_settings;
pub mod shared_files;
pub mod snapshot;
pub mod sort;
pub mod speculative;
pub mod stack;
pub mod stand_in;
pub mod statement;
pub mod statistic;
pub mod storage_index;
pub mod subtransaction;
pub mod temp_file;
pub mod transfer;
pub mod truncate;
pub mod tuple;
pub mod unguarded;
pub mod vacuum;
pub mod values;
pub mod varlena;
pub mod wire;
pub mod zone;

pub use relation::{OpenRel, Rel, qualified_name};

/// True while a Rust panic (which carries a PostgreSQL ERROR) unwinds. A guard's `Drop` must then leave its
/// resource to transaction abort, because releasing it could raise a second error.
#[inline]
pub fn unwinding() -> bool {
    std::thread::panicking()
}
