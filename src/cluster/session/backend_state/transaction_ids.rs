//! Answers `pg_current_xact_id()`, `pg_current_snapshot()` and their relatives with the IDs of one node, wherever they are called.
//!
//! Each node numbers its transactions by itself, so a table must get all its IDs from one of them. That node joins the transaction.

use super::functions::{Kind, StateFunction};
use super::subject::Subject;
use super::{Answer, id_tables, not_redirected, refusal};
use crate::cluster::metadata::map::{ClusterMap, NodeId};
use crate::cluster::metadata::part;
use crate::cluster::participant::{self, relay};
use crate::cluster::session::{self, object_ids, running_trigger};
use crate::cluster::sys::deparsed::Deparsed;
use crate::cluster::sys::privileges::CheckAs;
use crate::cluster::transaction::snapshot::{self, DistributedSnapshot};
use crate::cluster::transport::{self, Reply, Shape};
use crate::pg::catalog::relations;
use crate::pg::compat::locks::holds_row_exclusive;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::pg_sys::Oid;
use crate::pg::server::{self, backend};
use crate::pg::session_state::PerTransaction;
use crate::pg::transaction::callbacks::Event;
use crate::pg::transaction::ids::{self, Xid};
use crate::pg::transaction::snapshot::Snap;
use pgrx::{PgSqlErrorCode, pg_guard};
use std::cell::Cell;
use std::collections::BTreeMap;
use std::ffi::CString;
use std::rc::{Rc, Weak};

const HINT: &str = "Call it in a statement that uses one single-shard table, or set orochi.identifier_scope to node.";

#[derive(Default)]
struct Transaction {
    /// The node of the first ID that this backend has returned.
    first: Option<NodeId>,
    /// That of an ID that was returned without a table, so that it may get stored in any.
    unattached: Option<NodeId>,
    remote_ids: BTreeMap<NodeId, String>,
    remote_snapshot: Option<(Weak<DistributedSnapshot>, NodeId, Option<String>)>,
}

thread_local! {
    /// This session has ever answered a call. Spares other sessions the access to [`TRANSACTION`].
    static IS_USED: Cell<bool> = const { Cell::new(false) };
    static TRANSACTION: PerTransaction<Transaction> = PerTransaction::default();
    /// The node of the session's last ID, whose status it may ask for after the transaction.
    static LAST: Cell<Option<NodeId>> = const { Cell::new(None) };
}

/// Unguarded: it owns nothing.
pub fn before_event(event: Event) {
    #[pg_guard]
    extern "C-unwind" fn check_written_tables() {
        if PerTransaction::with(&TRANSACTION, |it| it.unattached.is_some())
            && let Some(map) = session::cluster_for_identifiers()
        {
            let tables = id_tables::get();
            let mut written = tables.tables.iter().filter(|table| holds_row_exclusive(**table));
            written.try_for_each(|table| check_one_id(&map, *table)).or_raise();
        }
    }
    if event.is_before_end() && IS_USED.get() {
        check_written_tables();
    }
}

fn check_one_id(map: &ClusterMap, table: Oid) -> Result<(), OrochiError> {
    let own = id_tables::node(map, table);
    let Some(other) = PerTransaction::with(&TRANSACTION, |it| it.unattached).filter(|node| *node != own) else {
        return Ok(());
    };
    Err(OrochiError::OperationFailed {
        what: format!("cannot use table {} with a transaction ID of node {other}", relations::sql_name(table)),
        sqlstate: PgSqlErrorCode::ERRCODE_FEATURE_NOT_SUPPORTED,
        detail: format!("The transaction has asked for its ID, but the table stores those of node {own}."),
        hint: Some("Write the table before you ask for the ID, or set orochi.identifier_scope to node."),
    })
}

/// Refuses to move a co-location group if a table would then get the IDs of another node.
pub fn check_move(group: &str) -> Result<(), OrochiError> {
    let is_affected = |table: &Oid| id_tables::group(*table).as_deref() == Some(group);
    match session::cluster_for_identifiers().and_then(|_| id_tables::get().tables.iter().copied().find(is_affected)) {
        None => Ok(()),
        Some(table) => Err(OrochiError::OperationFailed {
            what: format!("cannot move table {}, which stores transaction IDs", relations::sql_name(table)),
            sqlstate: PgSqlErrorCode::ERRCODE_FEATURE_NOT_SUPPORTED,
            detail: "New rows would get the IDs of another node, which may be lower than those in the table.".into(),
            hint: Some("If no reader depends on their order, set orochi.identifier_scope to node for the move."),
        }),
    }
}

/// Whether another node provides a table's IDs.
pub fn is_remote(table: Oid) -> bool {
    session::multi_node_map().is_some_and(|map| id_tables::node(&map, table) != map.me)
}

/// A call in a trigger is about the trigger's table if that has a single shard, and otherwise rather about one that the trigger writes.
fn subject_of_trigger() -> Option<Subject> {
    let trigger = running_trigger::get()?;
    if id_tables::group(trigger.table).is_some() {
        return Some(Subject::Table(trigger.table));
    }
    let found = id_tables::get();
    let written = found.writers.iter().find(|(function, _)| *function == trigger.function);
    match written {
        _ if found.version_checks.contains(&trigger.function) => Some(Subject::ThisNode),
        Some((_, table)) => Some(Subject::Table(*table)),
        // An INSTEAD OF trigger is like any other function.
        _ => relations::view_query(trigger.table).is_none().then_some(Subject::Table(trigger.table)),
    }
}

/// The node for a call without a table. `None` if that is ambiguous.
fn node_of_session(map: &ClusterMap, kind: Kind) -> Option<NodeId> {
    let earlier = match kind {
        Kind::Snapshot => None,
        Kind::Status => LAST.get(),
        _ => PerTransaction::with(&TRANSACTION, |it| it.first),
    };
    earlier.or_else(|| {
        let (found, client) = (id_tables::get(), participant::nodes().map_or(map.me, |[coordinator, _]| coordinator));
        let nodes = Vec::from_iter(found.tables.iter().map(|table| id_tables::node(map, *table)));
        let Some(&first) = nodes.iter().min() else {
            // The client may store the ID in any column, so all sessions get theirs from one node.
            return map.nodes.iter().map(|node| node.id).min();
        };
        if kind == Kind::Snapshot {
            return nodes.iter().all(|node| *node == first).then_some(first);
        }
        let written = found.tables.iter().position(|table| holds_row_exclusive(*table));
        Some(written.map_or(if nodes.contains(&client) { client } else { first }, |index| nodes[index]))
    })
}

/// The node that answers, and the subject after regard for a running trigger.
fn resolve(map: &ClusterMap, function: &StateFunction, subject: Subject) -> Result<(NodeId, Subject), OrochiError> {
    let subject = (subject == Subject::Session).then(subject_of_trigger).flatten().unwrap_or(subject);
    // One node's snapshot does not tell which rows are visible on the others.
    let is_spread = |table| id_tables::distribution(table).is_some() && id_tables::group(table).is_none();
    let node = match subject {
        Subject::ThisNode => Some(map.me),
        Subject::Session => node_of_session(map, function.kind),
        Subject::Table(table) if function.kind == Kind::Snapshot && is_spread(table) => None,
        Subject::Table(table) => Some(id_tables::node(map, table)),
        Subject::Conflict => None,
    };
    let detail = "Each node has its own transaction IDs and snapshots.";
    Ok((node.ok_or_else(|| refusal(function, "for the rows of several nodes", detail, HINT))?, subject))
}

/// COPY and DDL also prepare expressions that they never evaluate.
pub fn check_original(function: &StateFunction) -> Result<(), OrochiError> {
    match session::cluster_for_identifiers().filter(|_| backend::runs_query_or_call() && !participant::is_active()) {
        Some(map) if resolve(&map, function, Subject::Session)?.0 != map.me => Err(not_redirected(function)),
        _ => Ok(()),
    }
}

pub(super) fn answer(
    function: &StateFunction,
    subject: Subject,
    argument: Option<&str>,
) -> Result<Answer, OrochiError> {
    let Some(map) = session::cluster_for_identifiers().filter(|_| subject != Subject::ThisNode) else {
        return Ok(Answer::Original);
    };
    let has_written = Xid::top_if_assigned().is_some() || transport::has_written();
    if function.kind == Kind::AssignedTransactionId
        && !(has_written || transport::may_have_written() || participant::is_active())
    {
        return Ok(Answer::Original);
    }
    let (node, subject) = resolve(&map, function, subject)?;
    if node != map.me && participant::is_active() && !relay::is_active() {
        let detail = format!("The answer is on node {node}, which this part of the statement cannot reach.");
        return Err(refusal(function, "in this context on a cluster", &detail, HINT));
    }
    IS_USED.set(true);
    match function.kind {
        kind if kind.is_id() => id(&map, node, subject, has_written || kind == Kind::TransactionId).map(Answer::Text),
        _ if node == map.me => Ok(Answer::Original),
        Kind::Snapshot => remote_snapshot(&map, node, subject).map(Answer::Text),
        kind => {
            let statement = format!("SELECT {}($1{})", function.name(), if kind == Kind::Age { "::xid" } else { "" });
            let parameter = argument.and_then(|text| CString::new(text).ok());
            value(&transport::to(node)?.query_reading(&statement, &[parameter])?).map(Answer::Text)
        }
    }
}

fn value(reply: &Reply) -> Result<Option<String>, OrochiError> {
    let mut found = None;
    while let Some(answer) = reply.next()? {
        if answer.rows() > 0 {
            found = answer.value(0, 0).map(|text| text.to_string_lossy().into_owned());
        }
    }
    Ok(found)
}

fn id(map: &ClusterMap, node: NodeId, subject: Subject, assigns: bool) -> Result<Option<String>, OrochiError> {
    if let Subject::Table(table) = subject {
        check_one_id(map, table)?;
    }
    let found = match PerTransaction::with(&TRANSACTION, |it| it.remote_ids.get(&node).cloned()) {
        _ if node == map.me => assigns.then(|| ids::top_full_xid().to_string()),
        None if assigns => value(&transport::to(node)?.query("SELECT pg_current_xact_id()", &[])?)?,
        None => value(&transport::to(node)?.query_reading("SELECT pg_current_xact_id_if_assigned()", &[])?)?,
        known => known,
    };
    if let Some(id) = &found {
        LAST.set(Some(node));
        PerTransaction::with(&TRANSACTION, |transaction| {
            transaction.first.get_or_insert(node);
            transaction.unattached = transaction.unattached.or((subject == Subject::Session).then_some(node));
            transaction.remote_ids.extend((node != map.me).then(|| (node, id.clone())));
        });
    }
    Ok(found)
}

/// The snapshot with which the current statement reads on another node.
fn remote_snapshot(map: &ClusterMap, node: NodeId, subject: Subject) -> Result<Option<String>, OrochiError> {
    let table = match subject {
        Subject::Table(table) => Some(table),
        _ => id_tables::get().tables.iter().copied().find(|table| object_ids::owner(map, *table) == Some(node)),
    };
    let Some((point, table)) = Snap::active().and_then(|active| snapshot::point(active.raw())).zip(table) else {
        return value(&transport::to(node)?.query_reading("SELECT pg_current_snapshot()", &[])?);
    };
    let key = Rc::downgrade(&point);
    if let Some((.., text)) = PerTransaction::with(&TRANSACTION, |it| it.remote_snapshot.clone())
        .filter(|it| it.0.ptr_eq(&key) && it.1 == node)
    {
        return Ok(text);
    }
    let link = transport::to(node)?;
    point.use_on(&link)?;
    // The alias selects the held snapshot. The user may have privileges only on a view of the table.
    let alias = part::Aliases { version: map.version, by_snapshot: true }.of(1);
    let text = format!(
        "SELECT pg_catalog.pg_current_snapshot() FROM {} AS {alias} WHERE false GROUP BY ()",
        relations::sql_name(table)
    );
    let statement = Deparsed { text: &text, check_as: CheckAs::default() };
    let text = value(&server::as_superuser(|| link.query_deparsed(statement, Some(Shape::default()), &[]))?)?;
    PerTransaction::with(&TRANSACTION, |it| it.remote_snapshot = Some((key, node, text.clone())));
    Ok(text)
}
