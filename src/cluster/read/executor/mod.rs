//! The plan nodes that read and lock rows on other nodes.
//!
//! - [`scan`] is DistributedScan. It [`fetch`]es [`rows`] from other nodes and from [`local`] execution, with [`numeric_state`]s.
//!   A [`lookup_cache`] replaces repeated fetches. A sorted scan [`merge`]s one [`stream`] per node.
//! - [`row_locks`] is ClusterLock.
//! - [`participants`] finds the nodes that need a snapshot. [`remote_explain`] collects their plans.

mod fetch;
mod local;
pub mod lookup_cache;
mod merge;
mod numeric_state;
pub mod participants;
pub mod remote_explain;
pub mod row_locks;
mod rows;
pub mod scan;
mod stream;
