//! The storage relation, which holds all data of a columnar table (docs/internals/storage.md).

pub(super) mod activity;
pub(super) mod bulk_tombstone;
pub(super) mod damage;
pub(super) mod key;
pub(super) mod main_file;
pub mod metapage;
pub(super) mod numbers;
mod probe;
mod rebuilt_index;
mod relation;
pub(super) mod row;
pub mod row_image;
pub(super) mod row_set;
pub mod slot;
pub(super) mod span_lock;
pub(super) mod tid;
pub(super) mod tombstones;

pub use probe::Probe;
pub use relation::{Store, Stored};
