//! Paths that read other nodes. PostgreSQL's executor does whatever they leave, so every query has a plan.
//!
//! Each layer uses only those below it:
//!
//! 1. [`table_scan`], [`union_all`], [`join_pushdown`] with [`exchange_join`], and [`aggregate_pushdown`] with [`exchange_aggregate`] add paths.
//! 2. [`select`] writes the SQL of a [`relation`], which [`limit_pushdown`], [`deduplication`], [`bulk_fetch`], [`partial_aggregates`], [`two_stage`]
//!    and [`sorted_scan`] with its [`sort_keys`] extend.
//! 3. [`predicate_pushdown`] deparses expressions. [`path`] and [`batch_transfer`] build nodes, and [`estimate`] and [`statistics`] give their costs.
//!
//! [`table_scope`] runs before planning, and [`row_locks`] after it.

pub(super) mod aggregate_pushdown;
pub(super) mod batch_transfer;
mod bulk_fetch;
mod deduplication;
pub(super) mod estimate;
mod exchange_aggregate;
mod exchange_join;
mod join_inputs;
pub(super) mod join_pushdown;
mod limit_pushdown;
pub(super) mod partial_aggregates;
pub(super) mod path;
pub(super) mod predicate_pushdown;
mod relation;
pub(super) mod row_locks;
pub(super) mod select;
mod sort_keys;
mod sorted_scan;
pub(super) mod statistics;
pub(super) mod table_scan;
pub(super) mod table_scope;
mod two_stage;
pub(super) mod union_all;
pub(super) mod unsharded_scan;
