//! Continues the `pg_trigger_depth()` of another backend, on which triggers rely to stop their recursion.
//!
//! PostgreSQL's counter is private, and only calling a trigger raises it. So the executor is called from within stand-in triggers.
//! These frames own nothing and are unguarded, so that errors keep all their fields.

use crate::pg::pg_sys::{self, Datum, FunctionCallInfo};
use std::cell::Cell;

unsafe extern "C-unwind" {
    fn pg_trigger_depth(call: FunctionCallInfo) -> Datum;
    fn check_stack_depth();
    fn ExecBSTruncateTriggers(estate: *mut pg_sys::EState, relation: *mut pg_sys::ResultRelInfo);
}

thread_local! {
    /// Each statement that a participant receives replaces it.
    static MINIMUM: Cell<u32> = const { Cell::new(0) };
}

pub fn current() -> u32 {
    // SAFETY: it returns a variable, and ignores its argument.
    unsafe { pg_trigger_depth(std::ptr::null_mut()) }.value() as u32
}

/// Queries run at this depth or deeper from now on. Returns the previous minimum.
pub fn set_minimum(depth: u32) -> u32 {
    if depth > 0 {
        crate::cluster::sys::inherited::enable();
    }
    MINIMUM.replace(depth)
}

// PRIVATE: [executor] Raises `pg_trigger_depth()` through a stand-in trigger with a partial `EState`.
// Check: The fields that `ExecBSTruncateTriggers` and `TriggerEnabled` read.
pub fn at_minimum(mut body: &dyn Fn()) {
    if current() >= MINIMUM.get() {
        return body();
    }
    let mut trigger = pg_sys::Trigger {
        tgfoid: pg_sys::F_PG_TRIGGER_DEPTH.into(),
        tgtype: (pg_sys::TRIGGER_TYPE_BEFORE | pg_sys::TRIGGER_TYPE_TRUNCATE) as i16,
        tgenabled: pg_sys::TRIGGER_FIRES_ALWAYS as _,
        ..Default::default()
    };
    let mut function = pg_sys::FmgrInfo {
        fn_addr: Some(stand_in),
        fn_oid: trigger.tgfoid,
        fn_stats: pg_sys::TrackFunctionsLevel::TRACK_FUNC_ALL as u8,
        fn_extra: (&raw mut body).cast(),
        ..Default::default()
    };
    let mut triggers = pg_sys::TriggerDesc {
        triggers: &mut trigger,
        numtriggers: 1,
        trig_truncate_before_statement: true,
        ..Default::default()
    };
    let mut relation =
        pg_sys::ResultRelInfo { ri_TrigDesc: &mut triggers, ri_TrigFunctions: &mut function, ..Default::default() };
    // SAFETY: for a resolved TRUNCATE trigger without a condition, PostgreSQL uses only these fields, and does not reset the memory context.
    unsafe {
        let mut context =
            pg_sys::ExprContext { ecxt_per_tuple_memory: pg_sys::CurrentMemoryContext, ..Default::default() };
        let mut estate = pg_sys::EState { es_per_tuple_exprcontext: &mut context, ..Default::default() };
        check_stack_depth();
        ExecBSTruncateTriggers(&mut estate, &mut relation);
    }
}

unsafe extern "C-unwind" fn stand_in(call: FunctionCallInfo) -> Datum {
    // SAFETY: `at_minimum` has stored its argument, and is still running.
    at_minimum(unsafe { *(*(*call).flinfo).fn_extra.cast::<&dyn Fn()>() });
    Datum::null()
}
