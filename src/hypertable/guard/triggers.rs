//! Chunk creation for rows whose time is changed by a BEFORE UPDATE trigger.
//!
//! PostgreSQL routes the row after the last such trigger, so the guard wraps each trigger and checks the row that it
//! returns.

use super::node;
use crate::pg::OidExt;
use crate::pg::fmgr::diversion::{self, EntryPoint};
use crate::pg::node::{Ref, field};
use crate::pg::pg_sys::{
    self, AttrNumber, CustomScanState, Datum, FmgrInfo, FunctionCallInfo, HeapTuple, HeapTupleData, ModifyTableState,
    Relation, TriggerData,
};
use crate::pg::session_state::PerTransaction;
use std::collections::HashMap;

/// A trigger's original function, its statement's guard, and the time column of the rows that it returns.
#[derive(Clone, Copy)]
struct WrappedTrigger {
    function: EntryPoint,
    guard: *mut CustomScanState,
    column: AttrNumber,
}

thread_local! {
    /// The entries of a failed statement are never read.
    static WRAPPED: PerTransaction<HashMap<*mut FmgrInfo, WrappedTrigger>> = PerTransaction::default();
}

// PRIVATE: [executor] Fills `ri_TrigFunctions` before the first call, and diverts those functions.
// Check: `ExecCallTriggerFunc`.
/// Wraps the BEFORE UPDATE row triggers of a statement; false if there are none. `column` is the hypertable's time column.
///
/// # Safety
/// `statement` must have begun, and `guard` stand below it.
pub unsafe fn watch(statement: Ref<ModifyTableState>, guard: *mut CustomScanState, column: AttrNumber) -> bool {
    let mut found = false;
    for partition in statement.planned_targets() {
        if !field!(partition.ri_TrigDesc).is_some_and(|triggers| triggers.trig_update_before_row) {
            continue;
        }
        found = true;
        let column = statement.root_target().open_table().column_in_partition(column, partition.open_table().oid());
        for (trigger, call) in partition.before_update_row_triggers().filter(|(_, call)| call.fn_oid.is_invalid()) {
            // SAFETY: PostgreSQL would fill `call` like this when the trigger first fires, and reuses it for the whole statement.
            let function = unsafe {
                pg_sys::fmgr_info_cxt(trigger.tgfoid, call.raw(), statement.exec_node().executor().context().raw());
                diversion::divert(call.raw(), fire)
            };
            if let Some(function) = function {
                register(call.raw(), WrappedTrigger { function, guard, column });
            }
        }
    }
    found
}

fn register(call: *mut FmgrInfo, watched: WrappedTrigger) {
    PerTransaction::with(&WRAPPED, |wrapped| wrapped.insert(call, watched));
}

/// Forgets the functions of a statement that ends.
pub fn forget(guard: *mut CustomScanState) {
    PerTransaction::with(&WRAPPED, |wrapped| wrapped.retain(|_, watched| watched.guard != guard));
}

/// Calls the trigger, and ensures that the returned row has a chunk. Not guarded: errors skip this frame, which owns nothing.
unsafe extern "C-unwind" fn fire(call: FunctionCallInfo) -> Datum {
    // SAFETY: `watch` installs this function only for row triggers, so the frame's context is a `TriggerData`, and the original
    // function returns null or a row of `tg_relation`.
    unsafe {
        let Some(watched) = PerTransaction::with(&WRAPPED, |wrapped| wrapped.get(&(*call).flinfo).copied()) else {
            return Datum::null();
        };
        let result = (watched.function)(call);
        let row = result.cast_mut_ptr::<HeapTupleData>();
        if !(*call).isnull && !row.is_null() {
            check_row(&watched, (*(*call).context.cast::<TriggerData>()).tg_relation, row);
        }
        result
    }
}

/// # Safety
/// `row` must be one of the table.
#[pgrx::pg_guard]
unsafe extern "C-unwind" fn time_of(table: Relation, row: HeapTuple, column: AttrNumber, null: *mut bool) -> Datum {
    // SAFETY: `row` has the table's descriptor, and the column is read only if the row has it and it is not null.
    unsafe {
        let column = i32::from(column);
        let descriptor = (*table).rd_att;
        *null = column > i32::from((*(*row).t_data).t_infomask2 & pg_sys::HEAP_NATTS_MASK as u16)
            || pg_sys::heap_attisnull(row, column, descriptor);
        if *null { Datum::null() } else { pg_sys::nocachegetattr(row, column, descriptor) }
    }
}

/// # Safety
/// `row` must be one of the table that the watched function has returned.
unsafe fn check_row(watched: &WrappedTrigger, table: Relation, row: HeapTuple) {
    let mut null = false;
    // SAFETY: `watched.column` is the time column of `table`, and the guard lives as long as the statement that fires the trigger.
    unsafe {
        let time = time_of(table, row, watched.column, &mut null);
        if !null {
            node::check_time(watched.guard, time);
        }
    }
}
