//! The storage relation, which holds all data of a columnar table (docs/internals/storage.md).

pub mod activity;
pub mod bulk_tombstone;
pub mod damage;
pub mod key;
pub mod main_file;
pub mod metapage;
pub mod numbers;
mod probe;
mod rebuilt_index;
mod relation;
pub mod row;
pub mod row_image;
pub mod row_set;
pub mod slot;
pub mod span_lock;
pub mod tid;
pub mod tombstones;

pub use probe::Probe;
pub use relation::{Store, Stored};
