//! Protects targets from local changes, and from reads of an incomplete copy. It prevents accidents; privileges are not its job.
//!
//! A target has a security label, which reaches other nodes, standbys and dumps, and covers its chunks and shards.

use super::{catalog, errors, settings};
use crate::clients;
use crate::cluster::ddl::{call_propagation, dump, is_here};
use crate::cluster::participant;
use crate::hypertable::horizon::Horizon;
use crate::partitioning::parts::{self, Attachment, Conversion, FollowUp};
use crate::pg::catalog::invalidation::{self, Listener};
use crate::pg::catalog::{Catalog, label, relations};
use crate::pg::error::OrochiError;
use crate::pg::node::parse_tree::{Utility, dropped, relation};
use crate::pg::node::{NodeRef, Ref, child, field, nodes};
use crate::pg::pg_sys::{self, AlterTableType, Oid};
use crate::pg::transaction::snapshot::Snap;
use crate::pg::{LockMode, OpenRel, partition, server};
use pgrx::PgSqlErrorCode;
use std::cell::RefCell;
use std::collections::BTreeMap;

pub const COPYING: &str = "copying";
pub const READY: &str = "ready";

#[derive(Clone, Copy)]
struct Protection {
    table: Oid,
    is_ready: bool,
}

thread_local! {
    static CACHE: RefCell<BTreeMap<u32, Option<Protection>>> = const { RefCell::new(BTreeMap::new()) };
}

static LISTENER: Listener = Listener::new(|relation| {
    // The cache may already be destroyed at process exit.
    _ = CACHE.try_with(|cache| match relation {
        Oid::INVALID => cache.borrow_mut().clear(),
        _ => _ = cache.borrow_mut().remove(&relation.to_u32()),
    });
});

pub(super) fn register() {
    label::register(label::MIRROR, |object, text| {
        let is_valid = |text: &str| {
            if object.objectSubId == 0 { [COPYING, READY].contains(&text) } else { text.parse::<i64>().is_ok() }
        };
        if !Catalog::Relation.is(object.classId) || !text.is_none_or(is_valid) {
            let hint = "Use orochi.create_mirror(), which sets the label.".into();
            OrochiError::InvalidOption { what: "invalid mirror label".into(), hint }.raise();
        }
        invalidate(object.objectId);
    });

    parts::register(Attachment { follow: check_ddl, around_conversion, ..Attachment::DEFAULT });
}

/// The mirror knows its target by OID, which a conversion keeps only on its own node.
fn around_conversion(kind: Conversion, table: Oid, convert: &mut dyn FnMut()) {
    let hosts = "SELECT orochi_internal.host_node() FROM orochi_internal.local_mirror_tables WHERE target = $1";
    if protection(table).is_none() {
        return convert();
    } else if kind == Conversion::ToLocal
        && let Some(node) = call_propagation::ask(table, hosts, &[]).pop()
    {
        let what = format!("cannot change the distribution of table {}", relations::sql_name(table));
        errors::not_ready(what, format!("Its mirror runs on node {node}."), "Call the function on that node.").raise();
    }
    unprotected(convert);
}

pub(super) fn unprotected<R>(body: impl FnOnce() -> R) -> R {
    server::with_setting(c"orochi.protect_mirrors", Some(c"off"), body)
}

pub(super) fn get(table: Oid) -> Option<String> {
    label::get(table, 0, label::MIRROR)
}

/// Sets or removes the label on all nodes.
pub(super) fn set(table: Oid, text: Option<&str>) {
    if get(table).as_deref() == text {
        return;
    }
    call_propagation::lock_ddl(table);
    let open = OpenRel::owned(table, LockMode::AccessShare);
    label::set(table, 0, label::MIRROR, text);
    if text != Some(READY) {
        Horizon::clear(open.rel());
    }
    invalidate(table);
    server::next_command();
    call_propagation::share_labels(table, label::MIRROR);
}

/// Like [`set`] with [`COPYING`], but keeps the retention horizon, and takes no local lock on the table, which may be what the mirror waits for.
pub(super) fn refuse_reads(table: Oid) {
    if get(table).as_deref() != Some(COPYING) {
        call_propagation::lock_ddl(table);
        label::set(table, 0, label::MIRROR, Some(COPYING));
        invalidation::invalidate_all_relations();
        server::next_command();
        call_propagation::share_labels(table, label::MIRROR);
    }
}

fn invalidate(table: Oid) {
    for member in partition::family(table, LockMode::AccessShare) {
        OpenRel::locked(member).iter().for_each(|open| open.rel().invalidate());
    }
}

fn protection(relation: Oid) -> Option<Protection> {
    if let Some(cached) = CACHE.with_borrow(|cache| cache.get(&relation.to_u32()).copied()) {
        return cached;
    }
    let before = LISTENER.count();
    let mut tables = std::iter::successors(Some(relation), |member| partition::attached_to(*member));
    let found = tables.find_map(|table| Some(Protection { table, is_ready: get(table)? == READY }));
    if LISTENER.count() == before {
        CACHE.with_borrow_mut(|cache| cache.insert(relation.to_u32(), found));
    }
    found
}

/// Not for Orochi's own movement of rows, and not for a restore, which sets labels before it loads rows.
fn applies(table: Oid) -> bool {
    let running = "SELECT to_json(true) FROM orochi_internal.mirror_table JOIN orochi_internal.mirror m USING (mirror_id) WHERE target = $1 AND m.state = 'running'";
    let is_live = || catalog::is_installed() && !catalog::query::<bool>(running, &[table.into()]).is_empty();
    settings::protects()
        && !participant::is_internal()
        && !is_here()
        && !server::owner_code::is_confined()
        && (!clients::is_restore() || is_live())
}

/// Whether [`check_query`] is needed. Runs for every query, and raises nothing.
pub fn may_concern(query: Ref<pg_sys::QueryDesc>) -> bool {
    CACHE.with_borrow(|cache| {
        query.user_relations().any(|entry| !matches!(cache.get(&entry.relid.to_u32()), Some(None)))
    })
}

#[pgrx::pg_guard]
pub extern "C-unwind" fn check_query(query: &Ref<pg_sys::QueryDesc>) {
    let mut checked = Oid::INVALID;
    for entry in query.user_relations() {
        match protection(entry.relid) {
            Some(_) if entry.rellockmode == LockMode::RowExclusive.raw() => forbid("change", entry.relid),
            Some(found) if std::mem::replace(&mut checked, found.table) != found.table => {
                check_read(found, query.snap())
            }
            _ => {}
        }
    }
}

#[pgrx::pg_guard]
pub extern "C-unwind" fn check_copy(statement: &Ref<pg_sys::CopyStmt>) {
    let statement = *statement;
    match relation(field!(statement.relation)) {
        Some(table) if statement.is_from => forbid("change", table),
        table => table.and_then(protection).into_iter().for_each(|found| check_read(found, Snap::active())),
    }
}

fn check_read(Protection { table, is_ready }: Protection, snapshot: Option<Snap>) {
    // A dump includes the state of the copy. The coordinator has checked a participant's query.
    if !applies(table) || dump::is_running() || participant::is_active() {
        return;
    }
    let what = || format!("cannot read table {} before its mirror has copied it", relations::sql_name(table));
    if !is_ready {
        errors::not_ready(
            what(),
            "orochi.mirror_tables shows the progress, or why the table is suspended.",
            "Wait with CALL orochi.wait_for_mirror().",
        )
        .raise();
    } else if snapshot
        .is_some_and(|snapshot| snapshot.is_plain() && !label::is_visible(table, label::MIRROR, READY, snapshot))
    {
        OrochiError::OperationFailed {
            what: what(),
            sqlstate: PgSqlErrorCode::ERRCODE_T_R_SERIALIZATION_FAILURE,
            detail: "The copy was completed after this snapshot was taken.".into(),
            hint: Some("Retry the transaction."),
        }
        .raise();
    }
}

/// Raises an error if a relation is a target, or part of one.
pub fn forbid(action: &str, relation: Oid) {
    if let Some(Protection { table, .. }) = protection(relation).filter(|found| applies(found.table)) {
        errors::not_ready(
            format!("cannot {action} table {} because it is mirrored", relations::sql_name(table)),
            "It would differ from its source.",
            "Change the source, or release the table with orochi.cutover_mirror() or orochi.remove_mirror_tables(). To override this, SET orochi.protect_mirrors = off.",
        )
        .raise();
    }
}

/// Refuses DDL that changes rows or columns.
fn check_ddl(statement: NodeRef, _: &mut FollowUp) {
    use AlterTableType::*;
    const REFUSED: [Type; 9] = [
        AT_AddColumn,
        AT_DropColumn,
        AT_AlterColumnType,
        AT_DropExpression,
        AT_SetUnLogged,
        AT_AttachPartition,
        AT_DetachPartition,
        AT_ForceRowSecurity,
        AT_AddInherit,
    ];
    match statement.utility() {
        Utility::Drop(drop) if drop.is_for_tables() => dropped(drop).for_each(|table| forbid("drop", table)),
        Utility::Truncate(truncate) => {
            let mut tables = Vec::from_iter(nodes!(truncate.relations).iter().filter_map(|name| relation(name.cast())));
            if truncate.cascades() {
                relations::add_referencing_tables(&mut tables);
            }
            tables.into_iter().for_each(|table| forbid("truncate", table));
        }
        Utility::Rename(rename) if rename.is_for_column() => {
            relation(field!(rename.relation)).into_iter().for_each(|table| forbid("alter", table))
        }
        Utility::AlterTable(alter) if alter.commands().any(|command| REFUSED.contains(&command.subtype)) => {
            let partitions = alter.commands().filter_map(|command| child!(command.def)?.cast::<pg_sys::PartitionCmd>());
            let names = partitions.map(|partition| field!(partition.name)).chain([field!(alter.relation)]);
            names.filter_map(relation).for_each(|table| forbid("alter", table));
        }
        _ => {}
    }
}
