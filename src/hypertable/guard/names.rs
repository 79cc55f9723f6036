//! Constraint names in unique violations.
//!
//! PostgreSQL reports the chunk's index, but applications handle the error by the name of the hypertable's constraint.

use crate::cluster::ddl::shard_hiding::error_names;
use crate::cluster::metadata::map;
use crate::hypertable::definition::PROVIDER;
use crate::pg::catalog::{label, lookup, names};
use crate::pg::compat;
use crate::pg::error::capture;
use crate::pg::executor::ExecNode;
use crate::pg::executor::interception::{self, NextRow};
use crate::pg::node::{Command, Ref, c_string, set};
use crate::pg::partition::topmost;
use crate::pg::pg_sys::errcodes::PgSqlErrorCode;
use crate::pg::pg_sys::{ErrorData, ModifyTableState, Oid, PlanState, PlannedStmt, QueryDesc, TupleTableSlot};
use pgrx::pg_guard;
use std::ffi::{CStr, CString};
use std::sync::OnceLock;

/// PostgreSQL's `ExecModifyTable`.
static MODIFY: OnceLock<NextRow> = OnceLock::new();

/// Whether the errors of a plan may name chunks or shards. Raises nothing.
///
/// # Safety
/// `plan` must be valid.
#[inline]
pub unsafe fn concerns(plan: *const PlannedStmt) -> bool {
    // SAFETY: `plan` points to a finished plan, which is only read.
    unsafe { super::concerns(plan) || Command::of((*plan).commandType) != Command::Select && !map::is_absent() }
}

// PRIVATE: [executor] Wraps ModifyTable nodes, to translate their errors.
// Check: `ExecModifyTable` is the method of all of them.
/// Wraps the ModifyTable nodes of partitioned tables, so that their errors name the hypertable's constraints.
///
/// # Safety
/// `query` must be valid and started, and not have run yet.
#[pg_guard]
pub unsafe extern "C-unwind" fn watch(query: *mut QueryDesc) {
    fn visit(node: *mut PlanState) {
        // SAFETY: the walker passes the initialized nodes of the query.
        let Some(statement) = unsafe { ExecNode::of(node) }.downcast::<ModifyTableState>() else { return };
        let target = statement.root_target();
        let table = target.open_table();
        // SAFETY: the executor holds the table open, and no node is running yet.
        unsafe {
            if (table.is_partitioned() || (*(*table.raw()).rd_rel).relispartition && !map::is_absent())
                && let Some(modify) = interception::wrap(ExecNode::of(node), execute)
            {
                MODIFY.get_or_init(|| modify);
            }
        }
    }
    // SAFETY: a started query has an initialized plan state.
    unsafe { compat::visit_plan_states((*query).planstate, visit) };
}

unsafe extern "C-unwind" fn execute(node: *mut PlanState) -> *mut TupleTableSlot {
    // SAFETY: `node` is a ModifyTable, whose original function `watch` has saved. The closure owns nothing.
    unsafe {
        match MODIFY.get() {
            Some(modify) => translated(|| modify(node)),
            None => std::ptr::null_mut(),
        }
    }
}

/// Calls `body`, and translates the constraint names in its errors to those of hypertables and distributed tables.
///
/// # Safety
/// As for [`capture::changing`].
pub unsafe fn translated<T>(body: impl FnOnce() -> T) -> T {
    // SAFETY: `body` meets the requirements of `changing`, and `translate` stores only palloc'd strings in the report.
    unsafe { capture::changing(PgSqlErrorCode::ERRCODE_INTEGRITY_CONSTRAINT_VIOLATION as i32, translate, body) }
}

/// Replaces the chunk's names by the hypertable's.
///
/// # Safety
/// `report` must be valid, and have its texts in memory of the current context.
#[pg_guard]
unsafe extern "C-unwind" fn translate(report: *mut ErrorData) {
    // SAFETY: `changing` passes a complete copy of the error, which nothing else uses during the call.
    let report = unsafe {
        error_names::translate(report);
        Ref::of(report)
    };
    let (Some(schema), Some(index)) = (c_string!(report.schema_name), c_string!(report.constraint_name)) else {
        return;
    };
    let Some((table, constraint)) = hypertable_constraint(schema, index) else { return };
    let quoted = |name: &CStr| format!("\"{}\"", name.to_string_lossy());
    if let Some(message) = c_string!(report.message)
        && let Ok(changed) = CString::new(message.to_string_lossy().replace(&quoted(index), &quoted(&constraint)))
    {
        set!(report, message = changed.as_c_str());
    }
    set!(
        report,
        constraint_name = constraint.as_c_str(),
        table_name = names::relation(table).as_deref(),
        schema_name = names::schema(lookup::relation_schema(table)).as_deref()
    );
}

/// The hypertable that a chunk's index belongs to, and the name that the index has there.
fn hypertable_constraint(schema: &CStr, index: &CStr) -> Option<(Oid, CString)> {
    // Catalog access is possible here: a unique index has released its buffer lock when it reports a violation.
    let top = topmost(lookup::relation(schema, index)?)?;
    let table = lookup::index_table(top)?;
    label::get(table, 0, PROVIDER)?;
    Some((table, names::relation(top)?))
}
