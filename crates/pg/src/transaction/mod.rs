//! Transactions, snapshots and commit.

pub mod callbacks;
pub mod commit_guard;
pub mod horizon;
pub mod ids;
pub mod lock_retry;
pub mod prepared;
pub mod query_snapshot;
pub mod resource_owner;
pub mod sequence_wal;
pub mod serializable;
pub mod snapshot;
pub mod snapshot_guards;
pub mod snapshot_stamp;
pub mod state;
pub mod subtransaction;
pub mod visible_set;
