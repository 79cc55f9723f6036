//! The plan nodes that read and lock rows on other nodes.
//!
//! - [`scan`] is DistributedScan. It [`fetch`]es [`rows`] from other nodes and from [`local`] execution, with [`numeric_state`]s.
//!   A [`lookup_cache`] replaces repeated fetches. A sorted scan [`merge`]s one [`stream`] per node. [`inputs`] are sent to the nodes first.
//! - [`row_locks`] is ClusterLock, which locks each [`remote_row`]. [`recheck`] evaluates the query again for one that has changed.
//! - [`combine_aggregates`] passes on the aggregates that the coordinator has combined.
//! - [`participants`] finds the nodes that need a snapshot. [`remote_explain`] collects their plans.

pub(in crate::cluster) mod combine_aggregates;
mod fetch;
mod inputs;
mod local;
pub(in crate::cluster) mod lookup_cache;
mod merge;
mod numeric_state;
pub(in crate::cluster) mod participants;
pub(in crate::cluster) mod recheck;
pub mod remote_explain;
mod remote_row;
pub(in crate::cluster) mod row_locks;
mod rows;
pub(in crate::cluster) mod scan;
mod stream;
