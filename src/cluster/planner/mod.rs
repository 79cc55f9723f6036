//! Plans statements on distributed tables. docs/guides/distributed-planner.md shows the plans. This file has the hooks for queries.
//!
//! A statement takes the first of these ways that applies:
//!
//! 1. The [`router`] recognizes statements and calls for one node.
//! 2. [`write`] chooses a strategy for INSERT, UPDATE, DELETE and MERGE.
//! 3. [`query_pushdown`] runs before PostgreSQL's planner, and replaces queries that nodes can execute whole.
//! 4. [`read`] adds paths for scans, joins and aggregations to PostgreSQL's planner. It handles every query.
//!
//! They share these analyses:
//!
//! - [`colocation`]: proves that a node has all rows for its share of a statement.
//! - [`shippable`]: which expressions can be pushed down, and which are sent as parameters. [`deparse`]: their SQL.
//! - [`function_effects`]: the tables and settings that user functions may use.
//! - [`changing_keys`]: values that must not prune shards, because the statement changes them.
//! - [`statistics`]: copies the statistics of unsharded tables from their nodes.

pub mod changing_keys;
pub(super) mod colocation;
pub(super) mod deparse;
pub(super) mod function_effects;
mod query_pushdown;
mod read;
pub mod router;
pub mod shippable;
pub(super) mod statistics;
pub mod write;

pub use read::row_locks::add_lock_nodes;
pub use read::statistics::describe_key;

use super::executor;
use super::executor::row_location::has_row_locations;
use super::metadata::map;
use crate::pg::catalog::unsharded;
use crate::pg::node::{JoinKind, Planner, Ref, field};
use crate::pg::pg_sys::{self, Oid, PlannerInfo, RelOptInfo};
use crate::pg::statement;
use pgrx::pg_guard;
use router::Routing;
use std::ffi::{CStr, c_char};

/// Registers the plan nodes. Once, in `_PG_init`.
pub fn register() {
    crate::cluster::transaction::snapshot::register(executor::read::participants::reads);
    crate::cluster::executor::exchange::register(executor::read::scan::produce);
    crate::execution::planning::register_server_count(busy_nodes_here);
    executor::read::scan::register();
    executor::read::combine_aggregates::init();
    executor::exchange::decode::register();
    executor::exchange::encode::register();
    executor::read::row_locks::register();
    executor::read::recheck::register();
}

/// The nodes on this server's host if a coordinator has sent the statement, since it usually runs on all of them. Otherwise 1.
fn busy_nodes_here(root: Planner) -> i32 {
    let levels = std::iter::successors(Some(root), |level| field!(level.parent_root));
    if !levels.last().is_some_and(|top| statement::is_deparsed(top.query().stmt_location)) {
        return 1;
    }
    let Ok(Some(map)) = map::current() else { return 1 };
    let Some(me) = map.node(map.me) else { return 1 };
    map.nodes.iter().filter(|node| node.host == me.host).count() as i32
}

/// Adapts a statement to the cluster before it is planned.
///
/// # Safety
/// The arguments must be those of `planner_hook`.
#[pg_guard]
pub unsafe extern "C-unwind" fn prepare(
    query: *mut pg_sys::Query,
    text: *const c_char,
    options: i32,
    parameters: pg_sys::ParamListInfo,
    routing: Routing,
) {
    let Ok(Some(map)) = map::current() else { return };
    // SAFETY: the planner may modify the query; the text is null or terminated, and the parameters are optional.
    let (query, text, parameters) =
        unsafe { (Ref::of(query), (!text.is_null()).then(|| CStr::from_ptr(text)), Ref::new(parameters)) };
    read::partial_aggregates::recognize(query);
    if read::table_scope::resolve(query, text, &map) && map.nodes.len() > 1 && !routing.is_local() {
        // WHERE CURRENT OF needs a cursor's row marks. A query that the write path has assembled has no text, and cannot be deparsed.
        let is_cursor = options & pg_sys::CURSOR_OPT_FAST_PLAN as i32 != 0;
        let keeps_top_level =
            is_cursor && (!query.rowMarks.is_null() || has_row_locations(query)) || text.is_none_or(CStr::is_empty);
        query_pushdown::apply(query, &map, parameters, keeps_top_level, routing.key());
    }
}

/// Gives a distributed table, a UNION ALL of such tables or a pushed down query its paths.
///
/// # Safety
/// The arguments must be those of `set_rel_pathlist_hook`.
#[pg_guard]
pub unsafe extern "C-unwind" fn set_rel_pathlist(root: *mut PlannerInfo, rel: *mut RelOptInfo) {
    // SAFETY: the hook's arguments are valid until planning ends.
    let (root, rel) = unsafe { (Ref::of(root), Ref::of(rel)) };
    match root.entry(rel) {
        entry if entry.is_relation() => read::table_scan::set_paths(root, rel),
        entry if entry.inh => read::union_all::restore_members(root, rel),
        _ => query_pushdown::placeholder::set_paths(root, rel),
    }
}

/// Replaces the paths of a function in FROM if it reads a large exchange.
///
/// # Safety
/// The arguments must be those of `set_rel_pathlist_hook`.
#[pg_guard]
pub unsafe extern "C-unwind" fn set_exchange_paths(root: *mut PlannerInfo, rel: *mut RelOptInfo) {
    // SAFETY: both belong to the query that is being planned.
    let (root, rel) = unsafe { (Ref::of(root), Ref::of(rel)) };
    read::batch_transfer::decode_exchange(root, rel);
}

/// Replaces the paths of an unsharded table if its rows are on another node, and returns whether they are.
///
/// # Safety
/// The arguments must be those of `set_rel_pathlist_hook`.
#[pg_guard]
pub unsafe extern "C-unwind" fn set_unsharded_paths(root: *mut PlannerInfo, rel: *mut RelOptInfo) -> bool {
    // SAFETY: both belong to the query that is being planned.
    let (root, rel) = unsafe { (Ref::of(root), Ref::of(rel)) };
    let Some(rows) = unsharded::rows_of(&root.entry(rel)) else { return false };
    read::table_scan::set_paths(root, rel);
    rows == unsharded::Rows::Elsewhere
}

/// # Safety
/// The arguments must be those of `get_relation_info_hook`.
#[pg_guard]
pub unsafe extern "C-unwind" fn describe_unsharded(table: Oid, rel: *mut RelOptInfo) {
    if unsharded::is_remote(table) {
        // SAFETY: core has just filled in the relation.
        read::unsharded_scan::describe(table, unsafe { Ref::of(rel) });
    }
}

/// Whether this process has planned a scan of other nodes. Raises nothing.
pub fn is_in_use() -> bool {
    read::table_scan::is_in_use()
}

/// # Safety
/// The arguments must be those of `set_join_pathlist_hook`.
#[pg_guard]
pub unsafe extern "C-unwind" fn add_join_paths(
    root: *mut PlannerInfo,
    output: *mut RelOptInfo,
    outer: *mut RelOptInfo,
    inner: *mut RelOptInfo,
    kind: pg_sys::JoinType::Type,
    extra: *mut pg_sys::JoinPathExtraData,
) {
    // SAFETY: the hook's arguments are valid until it returns.
    let (root, output, sides, extra) =
        unsafe { (Ref::of(root), Ref::of(output), [Ref::of(outer), Ref::of(inner)], Ref::of(extra)) };
    read::join_pushdown::Join { root, output, kind: JoinKind::of(kind), extra }.add_path(sides);
}

/// To be called after all other paths of the stage have been added.
///
/// # Safety
/// The arguments must be those of `create_upper_paths_hook`.
#[pg_guard]
pub unsafe extern "C-unwind" fn add_upper_paths(
    root: *mut PlannerInfo,
    stage: pg_sys::UpperRelationKind::Type,
    input: *mut RelOptInfo,
    output: *mut RelOptInfo,
) {
    // SAFETY: the hook's arguments are valid until planning ends. Some stages have no input.
    let (root, input, output) = unsafe { (Ref::of(root), Ref::new(input), Ref::of(output)) };
    match (stage, input) {
        (pg_sys::UpperRelationKind::UPPERREL_GROUP_AGG, Some(input)) if output.is_upper() => {
            read::aggregate_pushdown::add_group_paths(root, input, output);
            read::partial_aggregates::emit_states(root, input, output);
            read::batch_transfer::encode_rows(root, input, output);
        }
        (pg_sys::UpperRelationKind::UPPERREL_DISTINCT, Some(input)) => {
            read::aggregate_pushdown::add_distinct_paths(root, input, output);
        }
        (pg_sys::UpperRelationKind::UPPERREL_FINAL, _) => read::table_scan::restore_partition_pruning(root),
        _ => {}
    }
}
