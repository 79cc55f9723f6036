//! Chunk creation for rows whose time is changed by a BEFORE UPDATE trigger.
//!
//! PostgreSQL routes the row after the last such trigger, so the guard wraps each trigger and checks the row that it
//! returns.

use super::node;
use crate::pg::OidExt;
use crate::pg::pg_sys::*;
use std::cell::RefCell;
use std::collections::HashMap;

/// A trigger function.
type Function = unsafe extern "C-unwind" fn(FunctionCallInfo) -> Datum;

/// What a function is called by, whose statement has the guard, and which column has the time in the rows that it returns.
#[derive(Clone, Copy)]
struct Watched {
    function: Function,
    guard: *mut CustomScanState,
    column: AttrNumber,
}

/// The functions of running statements, by what PostgreSQL looks them up in, and when their transaction began. Those of a statement that has ended with an ERROR stay until another
/// transaction comes; nobody asks for them.
#[derive(Default)]
struct Functions {
    since: TimestampTz,
    watched: HashMap<*mut FmgrInfo, Watched>,
}

thread_local! {
    static FUNCTIONS: RefCell<Functions> = RefCell::default();
}

/// Whether triggers may change rows that are updated.
///
/// # Safety
/// `triggers` must be null or valid.
pub unsafe fn may_change_updates(triggers: *const TriggerDesc) -> bool {
    // SAFETY: the caller's promise.
    unsafe { triggers.as_ref() }.is_some_and(|triggers| triggers.trig_update_before_row)
}

/// Has the triggers of a statement tell of the rows that they return; false if there are none that could change a row. `column` is the time column of the hypertable.
///
/// # Safety
/// `statement` must have begun, and `guard` stand below it.
pub unsafe fn watch(statement: *mut ModifyTableState, guard: *mut CustomScanState, column: AttrNumber) -> bool {
    const KIND: u32 = TRIGGER_TYPE_ROW | TRIGGER_TYPE_BEFORE | TRIGGER_TYPE_UPDATE;
    let mut found = false;
    // SAFETY: the caller's promise. PostgreSQL looks a function up when it first calls it, and keeps what it has found for as long as the statement runs.
    unsafe {
        let memory = (*(*statement).ps.state).es_query_cxt;
        for number in 0..(*statement).mt_nrels.max(0) as usize {
            let partition = (*statement).resultRelInfo.add(number);
            let triggers = (*partition).ri_TrigDesc;
            if !may_change_updates(triggers) {
                continue;
            }
            found = true;
            let name = get_attname((*(*(*statement).rootResultRelInfo).ri_RelationDesc).rd_id, column, false);
            let column = get_attnum((*(*partition).ri_RelationDesc).rd_id, name);
            for place in 0..(*triggers).numtriggers.max(0) as usize {
                let trigger = (*triggers).triggers.add(place);
                let call = (*partition).ri_TrigFunctions.add(place);
                if (*trigger).tgtype as u32 & (KIND | TRIGGER_TYPE_INSTEAD) != KIND || (*call).fn_oid.is_valid() {
                    continue;
                }
                fmgr_info_cxt((*trigger).tgfoid, call, memory);
                if let Some(function) = (*call).fn_addr.replace(fire) {
                    note(call, Watched { function, guard, column });
                }
            }
        }
    }
    found
}

fn note(call: *mut FmgrInfo, watched: Watched) {
    // SAFETY: within a transaction.
    let since = unsafe { GetCurrentTransactionStartTimestamp() };
    FUNCTIONS.with_borrow_mut(|functions| {
        if functions.since != since {
            *functions = Functions { since, watched: HashMap::new() };
        }
        functions.watched.insert(call, watched);
    });
}

/// Forgets the functions of a statement that ends.
pub fn forget(guard: *mut CustomScanState) {
    FUNCTIONS.with_borrow_mut(|functions| functions.watched.retain(|_, watched| watched.guard != guard));
}

/// Calls a function, and sees to it that there is a chunk for the row that it returns. Not guarded: what the function raises passes over this frame, which owns nothing.
unsafe extern "C-unwind" fn fire(call: FunctionCallInfo) -> Datum {
    // SAFETY: core's argument. The function is one of those that `watch` has noted; a trigger returns a row of its table, or nothing.
    unsafe {
        let Some(watched) = FUNCTIONS.with_borrow(|functions| functions.watched.get(&(*call).flinfo).copied()) else {
            return Datum::null();
        };
        let result = (watched.function)(call);
        let row = result.cast_mut_ptr::<HeapTupleData>();
        if !(*call).isnull && !row.is_null() {
            look(&watched, (*(*call).context.cast::<TriggerData>()).tg_relation, row);
        }
        result
    }
}

/// # Safety
/// `row` must be one of the table.
#[pgrx::pg_guard]
unsafe extern "C-unwind" fn time_of(table: Relation, row: HeapTuple, column: AttrNumber, null: *mut bool) -> Datum {
    // SAFETY: the caller's promise. What an old row does not have was added later, and has not changed.
    unsafe {
        let column = i32::from(column);
        let description = (*table).rd_att;
        *null = column > i32::from((*(*row).t_data).t_infomask2 & HEAP_NATTS_MASK as u16)
            || heap_attisnull(row, column, description);
        if *null { Datum::null() } else { nocachegetattr(row, column, description) }
    }
}

/// # Safety
/// `row` must be one of the table that the watched function has returned.
unsafe fn look(watched: &Watched, table: Relation, row: HeapTuple) {
    let mut null = false;
    // SAFETY: the caller's promise; the guard stands as long as the statement.
    unsafe {
        let time = time_of(table, row, watched.column, &mut null);
        if !null {
            node::admit_time(watched.guard, time);
        }
    }
}
