//! Constraint names in unique violations.
//!
//! PostgreSQL reports the chunk's index, but applications handle the error by the name of the hypertable's constraint.

use crate::cluster::map;
use crate::cluster::tables::shard_hiding::error_names;
use crate::hypertable::definition::PROVIDER;
use crate::pg::catalog::label;
use crate::pg::compat;
use crate::pg::error::reraise;
use crate::pg::partition::topmost;
use crate::pg::pg_sys::errcodes::PgSqlErrorCode;
use crate::pg::pg_sys::*;
use pgrx::pg_guard;
use std::ffi::{CStr, CString, c_char};
use std::sync::OnceLock;

/// What executes a ModifyTable.
static MODIFY: OnceLock<unsafe extern "C-unwind" fn(*mut PlanState) -> *mut TupleTableSlot> = OnceLock::new();

/// Whether the errors of a plan may name chunks or shards. Raises nothing.
///
/// # Safety
/// `plan` must be valid.
pub unsafe fn concerns(plan: *const PlannedStmt) -> bool {
    // SAFETY: only reads the plan.
    unsafe { super::concerns(plan) || (*plan).commandType != CmdType::CMD_SELECT && !map::is_absent() }
}

/// Has the statements of a query that write to partitioned tables name constraints of hypertables.
///
/// # Safety
/// `query` must be valid and started, and not have run yet.
#[pg_guard]
pub unsafe extern "C-unwind" fn watch(query: *mut QueryDesc) {
    fn visit(node: *mut PlanState) {
        // SAFETY: a valid node of the type that its tag says; nothing runs yet.
        unsafe {
            if (*node).type_ != NodeTag::T_ModifyTableState {
                return;
            }
            let table = (*(*node.cast::<ModifyTableState>()).rootResultRelInfo).ri_RelationDesc;
            if ((*(*table).rd_rel).relkind as u8 == RELKIND_PARTITIONED_TABLE
                || (*(*table).rd_rel).relispartition && !map::is_absent())
                && let Some(modify) = (*node).ExecProcNodeReal.replace(execute)
            {
                MODIFY.get_or_init(|| modify);
            }
        }
    }
    // SAFETY: the caller's promise.
    unsafe { compat::visit_plan_states((*query).planstate, visit) };
}

unsafe extern "C-unwind" fn execute(node: *mut PlanState) -> *mut TupleTableSlot {
    // SAFETY: core's argument. `watch` has noted what there was.
    unsafe {
        match MODIFY.get() {
            Some(modify) => translated(|| modify(node)),
            None => std::ptr::null_mut(),
        }
    }
}

/// Calls `body`, which writes to tables. ERRORs pass as they were raised, but that they name constraints of hypertables and distributed tables.
///
/// # Safety
/// As for [`reraise::changing`].
pub unsafe fn translated<T>(body: impl FnOnce() -> T) -> T {
    // SAFETY: the caller's promise.
    unsafe { reraise::changing(PgSqlErrorCode::ERRCODE_INTEGRITY_CONSTRAINT_VIOLATION as i32, translate, body) }
}

/// Puts the names that the hypertable has in the place of those of the chunk.
///
/// # Safety
/// `report` must be valid, and have its texts in memory of the current context.
#[pg_guard]
unsafe extern "C-unwind" fn translate(report: *mut ErrorData) {
    // SAFETY: the caller's promise.
    unsafe {
        error_names::translate(report);
        let report = &mut *report;
        let (Some(schema), Some(index)) = (text(report.schema_name), text(report.constraint_name)) else { return };
        let Some((table, constraint)) = declared(schema, index) else { return };
        if let Some(message) = text(report.message) {
            let quoted = |name: &CStr| format!("\"{}\"", name.to_string_lossy());
            let changed = message.to_string_lossy().replace(&quoted(index), &quoted(&constraint));
            report.message = CString::new(changed).map_or(report.message, |changed| pstrdup(changed.as_ptr()));
        }
        report.constraint_name = pstrdup(constraint.as_ptr());
        report.table_name = get_rel_name(table);
        report.schema_name = get_namespace_name(get_rel_namespace(table));
    }
}

/// The hypertable that a chunk's index belongs to, and the name that the index has there.
fn declared(schema: &CStr, index: &CStr) -> Option<(Oid, CString)> {
    // SAFETY: within a transaction. A unique index holds no lock when it reports a row: it looks into the catalog itself.
    unsafe {
        let index = get_relname_relid(index.as_ptr(), get_namespace_oid(schema.as_ptr(), true));
        let top = topmost(index)?;
        let table = IndexGetRelation(top, true);
        label::get(table, 0, PROVIDER)?;
        Some((table, text(get_rel_name(top))?.to_owned()))
    }
}

/// # Safety
/// `text` must be null or a terminated string that outlives the result.
unsafe fn text<'a>(text: *mut c_char) -> Option<&'a CStr> {
    // SAFETY: the caller's promise.
    (!text.is_null()).then(|| unsafe { CStr::from_ptr(text) })
}
