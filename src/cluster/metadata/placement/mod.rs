//! Placement checks, which prevent a statement from returning partial results.
//!
//! Under its table locks, every statement checks that exactly the shards of the cluster map are attached, or all of them on a server
//! without a map, and that its snapshot sees the transactions that filled them.
//!
//! - [`cache`]: what the catalog says about each table. [`cutover`]: statements that meet the end of a shard move.
//! - [`subscriptions`]: writes that bypass the planner. [`whole_table`]: functions that use a table's files.

mod cache;
pub mod cutover;
pub(in crate::cluster) mod subscriptions;
pub mod whole_table;

pub use cache::{get as of, shard_of, table_of_shard};

use super::definition::Distribution;
use super::map::{self, ClusterMap};
use super::part;
use crate::cluster::transaction::snapshot;
use crate::pg::catalog::{RelKind, unsharded};
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::executor::ExecFlags;
use crate::pg::node::{Command, Ref, c_string, field, nodes};
use crate::pg::pg_sys::{self, Oid, QueryDesc, RangeTblEntry};
use crate::pg::server::{self, process};
use crate::pg::statement::query_desc::StartingQuery;
use crate::pg::transaction::query_snapshot;
use crate::pg::transaction::state;
use crate::pg::{LockMode, OpenRel};
use cache::Table;
use pgrx::{PgSqlErrorCode, pg_guard};

pub const RESUME_HINT: &str =
    "If this server is a restored node, call orochi.resume_node(). If it was removed from its cluster, drop the table.";

/// Whether [`check_query`] has to be called. Raises nothing.
///
/// # Safety
/// `query` must be about to start.
pub unsafe fn may_concern(query: *mut QueryDesc, flags: i32) -> bool {
    // SAFETY: a query that is about to start has a plan.
    let plan = unsafe { Ref::of((*query).plannedstmt) };
    !plan.rtable.is_null()
        && !ExecFlags(flags).is_explain_only()
        && (!map::is_absent()
            || plan
                .entries()
                .any(|entry| entry.relation_kind() == RelKind::PARTITIONED_TABLE || unsharded::may_be(&entry)))
}

/// # Safety
/// `query` must be about to start, with its tables locked and its snapshots taken.
#[pg_guard]
pub unsafe extern "C-unwind" fn check_query(query: *mut QueryDesc) {
    if process::is_parallel_worker() {
        return;
    }
    // SAFETY: a query that is about to start has a plan.
    let (query, plan) = unsafe { (Ref::of(query), Ref::of((*query).plannedstmt)) };
    cutover::note_local_tables(plan);
    for (entry, index) in plan.entries().zip(1..) {
        let Some(table) = table_of(entry) else { continue };
        let alias = field!(entry.alias).and_then(|alias| c_string!(alias.aliasname)?.to_str().ok()).unwrap_or_default();
        check_shards(&table, part::version(alias)).or_raise();
        if query.snap().is_none_or(|snapshot| table.is_visible_to(snapshot)) || !matches!(map::current(), Ok(Some(_))) {
            continue;
        }
        let only_inserts = plan.command() == Command::Insert
            && !plan.hasModifyingCTE
            && nodes!(plan.resultRelations).ints().contains(&index);
        // SAFETY: the query has not started, and its snapshot was checked above.
        if !only_inserts && (part::is_by_snapshot(alias.as_bytes()) || !unsafe { renew_snapshot(query.raw()) }) {
            retry(&table, "Its rows reached this node after the snapshot was taken.".into()).raise();
        }
    }
}

/// Whether a plan, whose tables are locked, uses a distributed or reference table.
pub fn is_distributed(plan: Ref<pg_sys::PlannedStmt>) -> bool {
    plan.entries().any(|entry| table_of(entry).is_some())
}

fn table_of(entry: Ref<RangeTblEntry>) -> Option<std::rc::Rc<Table>> {
    let may_be_labeled = entry.is_relation()
        && (entry.relation_kind() == RelKind::PARTITIONED_TABLE || !map::is_absent() || unsharded::is(entry.relid));
    may_be_labeled.then(|| cache::get(entry.relid)).flatten()
}

/// Like [`check_query`], for COPY FROM into a locked table. `version` is the map version of a part.
pub fn check_copy(table: Oid, version: Option<u64>) -> Result<(), OrochiError> {
    cutover::pass_gate(vec![table])?;
    cache::get(table).map_or(Ok(()), |table| check_shards(&table, version))
}

/// Fails if an unsharded table has left this node while a statement waited for its lock.
pub fn require_rows_here(table: Oid) -> Result<(), OrochiError> {
    match cache::get(table) {
        Some(table) if unsharded::is_remote(table.oid) => Err(retry(&table, "It has moved to another node.".into())),
        found => found.map_or(Ok(()), |table| check_shards(&table, None)),
    }
}

/// EXECUTE, COPY and functions take their snapshot before they wait for locks. At READ COMMITTED they can have a newer one.
///
/// # Safety
/// `query` must be about to start, and have a snapshot.
pub unsafe fn renew_snapshot(query: *mut QueryDesc) -> bool {
    // SAFETY: nothing has read by the query's snapshot yet, and its replacement is a private copy.
    unsafe {
        let is_renewable = snapshot::isolation() == snapshot::Isolation::Statement
            && snapshot::point((*query).snapshot).is_none()
            && !state::in_parallel_mode()
            && query_snapshot::is_replaceable(query);
        if is_renewable {
            snapshot::renew(StartingQuery::of(query)).or_raise();
        }
        is_renewable
    }
}

fn check_shards(table: &Table, version: Option<u64>) -> Result<(), OrochiError> {
    let Distribution::Hash { group, .. } = &table.distribution else { return Ok(()) };
    if server::binary_upgrade() {
        return Ok(());
    }
    let map = cutover::settled_map_for(table)?;
    if let (Some(map), Some(version)) = (&map, version)
        && map.moves.moved_at.get(group).is_some_and(|moved_at| version < *moved_at)
    {
        return Err(retry(table, "A shard has moved since the statement was routed.".into()));
    }
    let Some(detail) = mismatch(table, map.as_deref()) else { return Ok(()) };
    // A standby's map may be ahead of its WAL.
    if map.is_some() && server::in_recovery() {
        return Err(retry(table, detail));
    }
    Err(OrochiError::OperationFailed {
        what: format!("distributed table \"{}\" is incomplete on this server", name(table)),
        sqlstate: PgSqlErrorCode::ERRCODE_OBJECT_NOT_IN_PREREQUISITE_STATE,
        detail,
        hint: Some(if map.is_some() {
            "Check orochi.shard_status(), and restore the node from a backup."
        } else if server::in_recovery() {
            "A new standby has no cluster map until it has joined the cluster. Retry, or connect to the primary."
        } else {
            RESUME_HINT
        }),
    })
}

fn mismatch(table: &Table, map: Option<&ClusterMap>) -> Option<String> {
    let placements = match map {
        Some(map) => Some((map.me, map.groups.get(table.group()?)?)),
        None => None,
    };
    let is_expected = |shard| placements.is_none_or(|(me, nodes)| nodes.get(shard) == Some(&me));
    let (shard, is_attached) =
        table.attached.iter().enumerate().find(|(shard, is_attached)| **is_attached != is_expected(*shard))?;
    (!table.is_being_created()).then(|| match (map, is_attached) {
        (None, _) => format!("Shard {shard} is missing, and the server has no cluster map."),
        (Some(map), false) => format!("Shard {shard} is missing on node {}.", map.me),
        (Some(map), true) => format!("Shard {shard} is attached on node {}, but belongs to another node.", map.me),
    })
}

fn name(table: &Table) -> String {
    OpenRel::table(table.oid, LockMode::AccessShare).rel().name()
}

fn retry(table: &Table, detail: String) -> OrochiError {
    OrochiError::OperationFailed {
        what: format!(
            "could not serialize access to table \"{}\" due to a concurrent change of its placement",
            name(table)
        ),
        sqlstate: PgSqlErrorCode::ERRCODE_T_R_SERIALIZATION_FAILURE,
        detail,
        hint: Some("Retry the transaction."),
    }
}
