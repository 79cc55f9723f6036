//! Tracks writes of a transaction that are invisible to one of its backends, so that reads fail instead of missing
//! them.
//!
//! Only for cluster version 1, which has no [nested statements](crate::cluster::participant::relay).
//!
//! A trigger on a participant reaches further nodes through that participant's connections, in separate transactions.
//! These and the coordinator's remote transactions cannot see each other's writes. So both sides exchange the tables
//! and nodes that they have written, before and after each statement with triggers.

use crate::cluster::metadata::map::{self, NodeId};
use crate::pg::catalog::{lookup, names};
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::node::Ref;
use crate::pg::pg_sys::{self, Oid};
use crate::pg::qualified_name;
use pgrx::{pg_extern, pg_guard};
use std::cell::RefCell;
use std::collections::BTreeSet;

/// A table's name, a node where it was written, and whether the recipient can see that write.
type WriteNotice = (String, NodeId, bool);

/// A rollback to a savepoint removes no entries.
#[derive(Default)]
struct Writes {
    /// This session's writes.
    own: BTreeSet<(u32, NodeId)>,
    /// The writes that other sessions have reported, each with the reporting node; `None` for the coordinator.
    others: BTreeSet<(WriteNotice, Option<NodeId>)>,
}

thread_local! {
    static WRITES: RefCell<Option<Writes>> = const { RefCell::new(None) };
}

fn change<R>(change: impl FnOnce(&mut Writes) -> R) -> R {
    WRITES.with_borrow_mut(|writes| change(writes.get_or_insert_default()))
}

/// The transaction is over. Raises nothing.
pub fn forget() {
    WRITES.take();
}

/// Whether other sessions have reported writes. Raises nothing.
pub fn is_any() -> bool {
    WRITES.with_borrow(|writes| writes.as_ref().is_some_and(|writes| !writes.others.is_empty()))
}

/// `None` if it has been dropped.
fn name(table: Oid) -> Option<String> {
    // A write to a partition is one to its table.
    let table = crate::pg::partition::topmost(table).unwrap_or(table);
    names::relation(table).map(|name| qualified_name(lookup::relation_schema(table), &name))
}

/// Notes that a table is about to be written on a node.
pub fn write(table: Oid, node: NodeId) -> Result<(), OrochiError> {
    change(|writes| writes.own.insert((table.to_u32(), node)));
    require_seen(table, node)
}

/// Fails if the transaction has written a table on a node, and this session would not see that.
pub fn require_seen(table: Oid, node: NodeId) -> Result<(), OrochiError> {
    let Some(table) = is_any().then(|| name(table)).flatten() else { return Ok(()) };
    let hidden = (table, node, false);
    match change(|writes| writes.others.iter().any(|(reported, _)| *reported == hidden)) {
        false => Ok(()),
        true => Err(OrochiError::Unsupported {
            what: format!(
                "cannot access table {} on node {node} from both a remote trigger and the rest of its transaction",
                hidden.0
            ),
            hint: Some(
                "In row-level triggers, access only rows with the same distribution key, or use a statement-level trigger.",
            ),
        }),
    }
}

/// The same for all tables of a plan.
///
/// # Safety
/// `plan` must be that of a starting or running query.
pub unsafe fn require_all_seen(plan: *const pg_sys::PlannedStmt, node: NodeId) -> Result<(), OrochiError> {
    // SAFETY: the plan lives as long as its query, and is only read.
    let plan = unsafe { Ref::of(plan.cast_mut()) };
    plan.entries().filter_map(|entry| entry.relation()).try_for_each(|table| require_seen(table, node))
}

/// The same for the rows of this node.
///
/// # Safety
/// `query` must be the argument of the ExecutorStart hook.
#[pg_guard]
pub unsafe extern "C-unwind" fn check_query(query: *mut pg_sys::QueryDesc) {
    if let Some(map) = map::current().or_raise() {
        // SAFETY: the hook's descriptor is live, and has its plan.
        unsafe { require_all_seen((*query).plannedstmt, map.me) }.or_raise();
    }
}

/// The known writes, except those that `source` has reported. A write through a participant is visible to it and to its
/// coordinator.
fn report(source: Option<NodeId>, seen_on: NodeId) -> String {
    let (own, others) = change(|writes| (writes.own.clone(), writes.others.clone()));
    let own = own.into_iter().filter_map(|(table, node)| Some((name(table.into())?, node, node == seen_on)));
    let others = others.into_iter().filter(|(_, from)| *from != source);
    let others = others.map(|((table, node, is_seen), _)| (table, node, is_seen && node == seen_on));
    serde_json::json!(own.chain(others).collect::<Vec<WriteNotice>>()).to_string()
}

/// The argument of `exchange_writes` for a node.
pub fn for_node(node: NodeId) -> String {
    report(Some(node), node)
}

/// Records the writes that a participant has reported, or the coordinator for `None`.
pub fn learn(source: Option<NodeId>, text: &str) -> Result<(), OrochiError> {
    let reported: Vec<WriteNotice> = serde_json::from_str(text).map_err(|_| OrochiError::InvalidOption {
        what: "invalid list of writes".into(),
        hint: "This function is reserved for internal use between nodes.".into(),
    })?;
    change(|writes| writes.others.extend(reported.into_iter().map(|reported| (reported, source))));
    Ok(())
}

/// Records the transaction's writes in other sessions, and returns those of this one.
#[pg_extern(sql = r#"
CREATE FUNCTION orochi_internal.exchange_writes(writes text) RETURNS text
    STRICT LANGUAGE c AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
"#)]
fn exchange_writes(writes: &str) -> String {
    learn(None, writes).or_raise();
    report(None, map::current().or_raise().map_or(0, |map| map.me))
}
