//! Prepares for DDL that concerns a columnstore index, and tells the user what it will not do.

use super::am;
use crate::pg::access::heap_vacuum::LockedHeap;
use crate::pg::catalog::{RelKind, lookup};
use crate::pg::node::parse_tree::{self, Utility};
use crate::pg::node::{NodeRef, Ref, c_string, child, field, items};
use crate::pg::pg_sys::panic::ErrorReport;
use crate::pg::pg_sys::{AlterTableStmt, AlterTableType, IndexStmt, NodeTag, Oid};
use crate::pg::server::identity::CurrentUser;
use crate::pg::session_state::Scoped;
use crate::pg::transaction::state;
use crate::pg::{LockMode, OpenRel, partition, pg_sys, server, spi};
use pgrx::{PgLogLevel, PgSqlErrorCode, pg_guard};
use std::cell::Cell;

/// A table is vacuumed before its index is built if one in this many blocks is not all-visible.
const VACUUM_RATIO: u32 = 100;

thread_local! {
    static DEFERS_BUILDS: Cell<bool> = const { Cell::new(false) };
}

/// Whether an ALTER TABLE can build an index although it reads no rows. Allocates nothing.
#[inline]
pub fn may_build_implicitly(statement: NodeRef) -> bool {
    statement.as_alter_table().is_some_and(|alter| {
        items!(alter.cmds, AlterTableCmd).any(|command| {
            matches!(command.subtype, AlterTableType::AT_AlterColumnType | AlterTableType::AT_AttachPartition)
        })
    })
}

/// Runs such a statement. Its columnstore indexes start empty, and the job fills them once the table is no longer locked.
pub fn deferring_builds(body: &dyn Fn()) {
    let _deferring = Scoped::set(&DEFERS_BUILDS, true);
    body();
}

pub(super) fn defers_builds() -> bool {
    DEFERS_BUILDS.get()
}

/// Allocates nothing.
#[inline]
pub fn may_concern(statement: NodeRef) -> bool {
    match statement.tag() {
        NodeTag::T_IndexStmt => {
            statement.as_create_index().is_some_and(|create| c_string!(create.accessMethod) == Some(c"columnstore"))
        }
        NodeTag::T_AlterTableStmt => statement.as_alter_table().is_some_and(|alter| {
            items!(alter.cmds, AlterTableCmd).any(|command| command.subtype == AlterTableType::AT_DropColumn)
        }),
        _ => false,
    }
}

/// Call before a client's statement that [`may_concern`] has accepted.
#[pg_guard]
pub extern "C-unwind" fn before(statement: NodeRef) {
    match statement.utility() {
        Utility::CreateIndex(create) => before_create_index(create),
        Utility::AlterTable(alter) => before_drop_column(alter),
        _ => {}
    }
}

fn report(level: PgLogLevel, message: String, detail: &str, hint: &str) {
    let code = if level == PgLogLevel::WARNING {
        PgSqlErrorCode::ERRCODE_WARNING
    } else {
        PgSqlErrorCode::ERRCODE_SUCCESSFUL_COMPLETION
    };
    ErrorReport::new(code, message, "orochi").set_detail(detail).set_hint(hint).report(level);
}

fn before_create_index(create: Ref<IndexStmt>) {
    // A table without partitions would accept these, and fail to create its first partition.
    if !create.whereClause.is_null() {
        am::unsupported("WHERE clauses").raise();
    }
    let is_computed =
        |expression: NodeRef| !matches!(expression.tag(), NodeTag::T_ColumnRef | NodeTag::T_CollateClause);
    if items!(create.indexParams, IndexElem).filter_map(|column| child!(column.expr)).any(is_computed) {
        am::unsupported("expressions").raise();
    }
    // PostgreSQL reports the errors.
    let Some(table) = parse_tree::relation(field!(create.relation)).filter(|table| server::owns(*table)) else {
        return;
    };
    let exists = c_string!(create.idxname).and_then(|name| lookup::relation_in(lookup::relation_schema(table), name));
    if create.if_not_exists && exists.is_some() || create.unique || state::is_read_only() || server::binary_upgrade() {
        return;
    }
    let is_recursive = field!(create.relation).is_some_and(|name| name.inh);
    let leaves = match RelKind::of(table) {
        RelKind::PARTITIONED_TABLE if is_recursive => partition::leaves(table),
        RelKind::PARTITIONED_TABLE => Vec::new(),
        RelKind::TABLE | RelKind::MATVIEW => vec![table],
        _ => return,
    };
    let open = OpenRel::table(table, LockMode::AccessShare);
    let (name, is_heap) = (open.rel().name(), open.rel().is_heap() || open.rel().is_partitioned());
    // Upgrading the lock could deadlock.
    open.unlock(LockMode::AccessShare);
    if !is_heap {
        let message = format!("columnstore index on table \"{name}\" will stay empty");
        return report(
            PgLogLevel::NOTICE,
            message,
            "Only heap tables use it.",
            "A columnar table needs no such index.",
        );
    }
    if cfg!(feature = "pg15") {
        report(
            PgLogLevel::WARNING,
            "updates of the indexed columns cannot be HOT updates on PostgreSQL 15".into(),
            "They will add an entry to every index of the table.",
            "Leave out frequently updated columns, or upgrade to PostgreSQL 16 or later.",
        );
    }
    if leaves.into_iter().filter(|leaf| !vacuum_if_needed(*leaf)).count() > 0 {
        report(
            PgLogLevel::NOTICE,
            format!("columnstore index will not cover the changed blocks of table \"{name}\" yet"),
            "They need VACUUM, which cannot run in this transaction.",
            "Wait for background maintenance, or run VACUUM and then orochi.columnstore_refresh().",
        );
    }
}

/// Makes the blocks of a heap all-visible, so that the build can copy them. False if that is needed but not possible.
fn vacuum_if_needed(table: Oid) -> bool {
    // Whoever has the lock is probably a VACUUM, or a build that has just run one.
    let Some(heap) = LockedHeap::try_open(table) else { return true };
    let is_needed = heap.changed_pages().saturating_mul(VACUUM_RATIO) > heap.rel().physical_blocks();
    // VACUUM must not meet the transaction's own changes, nor the pins of its open scans.
    let is_possible = !state::is_block() && !state::has_written() && heap.rel().reference_count() == 1;
    if is_needed && is_possible && server::owns(table) {
        // Rows become all-visible only once their commit is flushed, which a later asynchronous commit can delay.
        server::replication::flush_wal();
        as_owner(heap.rel().owner(), || heap.vacuum_before_ddl());
    }
    // The statement may now wait for the table, which could deadlock if it held any lock on that or its indexes.
    heap.unlock();
    !is_needed || is_possible
}

/// Runs index expressions as VACUUM does. After an error, the abort restores the user and the settings.
fn as_owner(owner: Oid, body: impl FnOnce()) {
    let caller = CurrentUser::get();
    CurrentUser { role: owner, context: caller.context | pg_sys::SECURITY_RESTRICTED_OPERATION as i32 }.set();
    server::with_system_names(body);
    caller.set();
}

/// PostgreSQL drops an index with any of its columns.
fn before_drop_column(alter: Ref<AlterTableStmt>) {
    const INDEXES: &str = "SELECT i.relname::text FROM pg_catalog.pg_index x \
        JOIN pg_catalog.pg_class i ON i.oid = x.indexrelid JOIN pg_catalog.pg_am m ON m.oid = i.relam \
        WHERE x.indrelid = $1 AND m.amname = 'columnstore' AND x.indnatts > 1 AND EXISTS (SELECT FROM pg_catalog.pg_attribute a \
            WHERE a.attrelid = $1 AND a.attname = ANY ($2) AND a.attnum = ANY (x.indkey))";
    let Some(table) = parse_tree::relation(field!(alter.relation)).filter(|table| server::owns(*table)) else { return };
    let drops = items!(alter.cmds, AlterTableCmd).filter(|command| command.subtype == AlterTableType::AT_DropColumn);
    let columns = Vec::from_iter(drops.filter_map(|command| Some(c_string!(command.name)?.to_str().ok()?.to_owned())));
    for index in server::with_system_names(|| spi::column::<String>(INDEXES, &[table.into(), columns.into()])) {
        report(
            PgLogLevel::NOTICE,
            format!("dropping the column also drops columnstore index \"{index}\""),
            "Queries on its other columns will read the heap.",
            "Create the index again without the column.",
        );
    }
}
