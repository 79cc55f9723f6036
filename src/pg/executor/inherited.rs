//! Executor hooks that run a query in state inherited from another backend. Only backends that need them install them.
//!
//! These frames own nothing and are unguarded, so that errors keep all their fields.

use super::{output_styles, trigger_depth};
use crate::pg::ffi::unguarded;
use crate::pg::pg_sys::{self, QueryDesc, ScanDirection};
use crate::pg::server::setting_changes;
use crate::pg::statement::{self, hidden};
use std::cell::Cell;

unsafe extern "C-unwind" {
    fn standard_ExecutorRun(
        query: *mut QueryDesc,
        direction: ScanDirection::Type,
        count: u64,
        #[cfg(not(feature = "pg18"))] once: bool,
    );
}

thread_local! {
    static PREVIOUS_HOOKS: Cell<Option<(pg_sys::ExecutorRun_hook_type, pg_sys::ExecutorFinish_hook_type)>> = const { Cell::new(None) };
}

pub fn install_hooks() {
    if PREVIOUS_HOOKS.get().is_none() {
        // SAFETY: installed once by the main thread, and chained to their predecessors.
        PREVIOUS_HOOKS.set(Some(unsafe {
            (
                std::ptr::replace(&raw mut pg_sys::ExecutorRun_hook, Some(executor_run)),
                std::ptr::replace(&raw mut pg_sys::ExecutorFinish_hook, Some(executor_finish)),
            )
        }));
    }
}

fn with_inherited(query: *mut QueryDesc, body: &dyn Fn()) {
    // SAFETY: only called by the hooks, with their started query.
    unsafe {
        let run = || hidden::during(&|| trigger_depth::at_minimum(&|| output_styles::around_query(query, body)));
        if statement::is_deparsed((*(*query).plannedstmt).stmt_location) {
            setting_changes::record(&run)
        } else {
            run()
        }
    }
}

unsafe extern "C-unwind" fn executor_run(
    query: *mut QueryDesc,
    direction: ScanDirection::Type,
    count: u64,
    #[cfg(not(feature = "pg18"))] once: bool,
) {
    let next = PREVIOUS_HOOKS.get().and_then(|(run, _)| run).unwrap_or(standard_ExecutorRun);
    // SAFETY: the arguments are passed on unchanged.
    with_inherited(query, &|| unsafe {
        #[cfg(feature = "pg18")]
        next(query, direction, count);
        #[cfg(not(feature = "pg18"))]
        next(query, direction, count, once);
    });
}

unsafe extern "C-unwind" fn executor_finish(query: *mut QueryDesc) {
    let next = PREVIOUS_HOOKS.get().and_then(|(_, finish)| finish).unwrap_or(unguarded::standard_ExecutorFinish);
    // SAFETY: the argument is passed on unchanged.
    with_inherited(query, &|| unsafe { next(query) });
}
