//! DETACH PARTITION CONCURRENTLY and FINALIZE for unsharded tables.
//!
//! Each node runs PostgreSQL's statement in its own transactions. The owner goes first: it alone has rows, so queries see the partition
//! leave at once. After an interruption, FINALIZE continues on each node from the state that it has reached.

use super::ddl_propagation::{self, here};
use super::maintenance::{self, FOR_ONE};
use super::unsharded;
use crate::cluster::connection;
use crate::cluster::map::{self, ClusterMap, NodeId};
use crate::cluster::transaction::ddl_lock;
use crate::partitioning::convert::one;
use crate::pg::catalog::relations::sql_name;
use crate::pg::error::{OrRaise, OrochiError, done, error_fields};
use crate::pg::node::parse_tree::{self, relation};
use crate::pg::node::{Ref, child, field, items};
use crate::pg::partition::partition_index::commit_and_go_on;
use crate::pg::pg_sys::{self, AlterTableStmt, AlterTableType, Oid, PlannedStmt};
use crate::pg::{OpenRel, server};
use std::ffi::{CStr, CString, c_char};
use std::ptr::null_mut;

const COMMAND: &CStr = c"ALTER TABLE ... DETACH CONCURRENTLY";

/// The form of the statement that a node has yet to run for table `$1` and partition `$2`; no row if it is done.
const REMAINING: &str = "SELECT CASE WHEN inhdetachpending THEN 'FINALIZE' ELSE 'CONCURRENTLY' END FROM pg_inherits
    WHERE inhparent = to_regclass($1) AND inhrelid = to_regclass($2)";

/// Executes such a statement; false for any other.
///
/// # Safety
/// `statement` and `text` must be the utility hook's, for an ALTER TABLE statement.
#[pgrx::pg_guard]
pub unsafe extern "C-unwind" fn concurrently(
    statement: *mut PlannedStmt,
    text: *const c_char,
    is_top_level: bool,
) -> bool {
    // SAFETY: the hook's arguments are valid, and transactions are committed only outside a transaction block.
    error_fields::keep(|| unsafe {
        let Some((tables, form)) = recognize(Ref::of((*statement).utilityStmt.cast())) else { return false };
        let Some(map) = map::current().or_raise().filter(|_| !ddl_propagation::is_here()) else { return false };
        server::forbid_if_read_only(c"ALTER TABLE");
        pg_sys::PreventInTransactionBlock(
            is_top_level,
            if form == "FINALIZE" { c"ALTER TABLE ... DETACH FINALIZE" } else { COMMAND }.as_ptr(),
        );
        server::require_owner_of(tables[0]);
        let [table, partition] = tables.map(sql_name);
        let steps = if maintenance::is_for_one(text) {
            vec![(map.me, form.into())]
        } else {
            plan(&map, tables, form).or_raise()
        };
        for (node, form) in steps {
            // Holds no lock or snapshot while a node waits for its clients.
            commit_and_go_on();
            let text = format!("ALTER TABLE {table} DETACH PARTITION {partition} {form}");
            if node == map.me {
                run_here(statement, &text)
            } else {
                run_on(node, &text).or_raise()
            }
            pg_sys::MemoryContextSwitchTo(pg_sys::PortalContext);
        }
        true
    })
}

fn recognize(statement: Ref<AlterTableStmt>) -> Option<([Oid; 2], &'static str)> {
    let command = items!(statement.cmds, AlterTableCmd).next()?;
    let detach = child!(command.def)?.cast::<pg_sys::PartitionCmd>()?;
    let form = match command.subtype {
        AlterTableType::AT_DetachPartitionFinalize => "FINALIZE",
        _ => detach.concurrent.then_some("CONCURRENTLY")?,
    };
    let tables = [relation(field!(statement.relation))?, relation(field!(detach.name))?];
    tables.into_iter().all(unsharded::is).then_some((tables, form))
}

/// The statement for each node, in order.
fn plan(map: &ClusterMap, tables: [Oid; 2], requested: &str) -> Result<Vec<(NodeId, String)>, OrochiError> {
    ddl_lock::acquire()?;
    drop(OpenRel::owned(tables[0], pg_sys::AccessShareLock));
    // A pending foreign key exists on one node only.
    if done(super::pending_keys::exist(tables[0])) {
        let what = format!("cannot detach a partition of distributed table {}", sql_name(tables[0]));
        return Err(OrochiError::Unsupported {
            what,
            hint: Some("First distribute the local tables that foreign keys link it with."),
        });
    }
    let (owner, names) = (unsharded::owner(tables[0])?, tables.map(sql_name));
    let own = done(server::with_system_names(|| one(REMAINING, &names.clone().map(Into::into))));
    let mut steps = Vec::from_iter(own.map(|form| (map.me, form)));
    for node in map.others() {
        let form = ddl_propagation::ask(
            &*connection::to(node.id)?,
            REMAINING,
            &names.clone().map(|name| CString::new(name).ok()),
        )?;
        steps.extend(form.into_iter().map(|form| (node.id, form)));
    }
    steps.sort_by_key(|(node, _)| *node != owner);
    // The owner reports a statement that does not fit the state.
    match steps.first_mut() {
        Some((node, form)) if *node == owner => *form = requested.into(),
        Some(_) => {}
        None => steps.push((owner, requested.into())),
    }
    Ok(steps)
}

/// # Safety
/// `original` must be the utility hook's top-level statement, outside a transaction block.
unsafe fn run_here(original: *mut PlannedStmt, text: &str) {
    let Some(parsed) = parse_tree::single_statement(text) else { return };
    let (text, context) =
        (CString::new(text).unwrap_or_default(), pg_sys::ProcessUtilityContext::PROCESS_UTILITY_TOPLEVEL);
    // SAFETY: the statement is in the portal's memory, which outlives its transactions. It may pop the snapshot itself.
    unsafe {
        let statement =
            Ref::alloc(PlannedStmt { utilityStmt: parsed.raw(), stmt_location: 0, stmt_len: 0, ..*original });
        pg_sys::PushActiveSnapshot(pg_sys::GetTransactionSnapshot());
        here(|| {
            pg_sys::ProcessUtility(
                statement.raw(),
                text.as_ptr(),
                false,
                context,
                null_mut(),
                null_mut(),
                pg_sys::None_Receiver,
                null_mut(),
            )
        });
        if pg_sys::ActiveSnapshotSet() {
            pg_sys::PopActiveSnapshot();
        }
    }
}

fn run_on(node: NodeId, text: &str) -> Result<(), OrochiError> {
    let reply = connection::to_autocommit(node)?.query_reading(&format!("{FOR_ONE}{text}"), &[])?;
    while reply.next()?.is_some() {}
    Ok(())
}

/// Fails if the nodes disagree about the partitions of these tables. Moving their rows could bring back a detached one.
pub fn require_complete(tables: &[Oid]) -> Result<(), OrochiError> {
    const COUNT: &str =
        "SELECT concat(count(*), bool_or(inhdetachpending)) FROM pg_inherits WHERE inhparent = to_regclass($1)";
    for &table in tables.iter().filter(|table| unsharded::is(**table) && super::partitions::is_parent(**table)) {
        let name = sql_name(table);
        let own = done(server::with_system_names(|| one(COUNT, &[name.as_str().into()])));
        for link in ddl_propagation::AllNodes::connect()?.iter().flat_map(ddl_propagation::AllNodes::others) {
            if ddl_propagation::ask(link, COUNT, &[CString::new(name.as_str()).ok()])?.pop() != own {
                return incomplete(table);
            }
        }
    }
    Ok(())
}

fn incomplete(table: Oid) -> Result<(), OrochiError> {
    Err(OrochiError::NotDone {
        what: format!("cannot move table {}", sql_name(table)),
        sqlstate: pgrx::PgSqlErrorCode::ERRCODE_OBJECT_NOT_IN_PREREQUISITE_STATE,
        detail: "One of its partitions is being detached.".into(),
        hint: Some("Complete that with ALTER TABLE ... DETACH PARTITION ... FINALIZE."),
    })
}
