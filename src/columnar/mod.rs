//! The columnar table access method. docs/internals/storage.md is its contract.

pub mod am;
pub mod btree;
pub mod bulk;
mod change_log;
pub mod copy;
mod dml;
pub mod foreign_writes;
mod health;
mod holders;
mod index_build;
mod inspect;
pub mod mover;
mod options;
mod packed;
pub mod read;
pub mod reindex;
pub mod rewrites;
mod row_lock;
mod row_state;
mod server_checks;
pub mod settings;
mod sql;
pub mod statements;
mod storage;
pub mod store;
pub mod stripe;
pub mod successor;
pub mod sys;
mod transaction;
pub mod unique_keys;
mod vacuum;
pub mod write;

pub use dml::MovingRows;
pub use options::{Sharing, inherit as inherit_options, share as share_options};
pub use storage::virtual_bytes;
pub use store::slot::ops_requests;

use crate::pg::server::shmem;
use write::pressure;

/// Registers what the access method needs in every backend, and the mover.
pub fn init() {
    transaction::register();
    foreign_writes::register();
    mover::register();
    options::register();
    store::damage::CORRUPTED.register();
    shmem::register(&pressure::AREA);
    shmem::register(&store::metapage::CHANGES);
    shmem::register(&store::span_lock::AREA);
    shmem::register(&store::span_lock::SPANS);
    shmem::register(&store::span_lock::ROWS);
    shmem::register(&stripe::shared_cache::AREA);
    shmem::register(&rewrites::AREA);
    crate::monitor::health::register(health::check);
    crate::monitor::metrics::register(pressure::measure);
}
