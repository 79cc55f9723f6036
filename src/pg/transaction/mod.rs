//! Transactions, snapshots and commit.

pub mod commit_guard;
pub mod horizon;
pub mod query_snapshot;
pub mod sequence_wal;
pub mod snapshot;
pub mod subtransaction;
