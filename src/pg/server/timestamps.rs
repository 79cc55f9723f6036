//! `now()` and `statement_timestamp()`, and adopting those of another session.

use serde::{Deserialize, Serialize};
use std::cell::Cell;

use crate::pg::pg_sys::{self, QueryDesc, ScanDirection, TimestampTz};

#[derive(Clone, Copy, Serialize, Deserialize)]
pub struct Timestamps(TimestampTz, TimestampTz);

thread_local! {
    static ADOPTED: Cell<Option<Timestamps>> = const { Cell::new(None) };
    static PREVIOUS_HOOK: Cell<pg_sys::ExecutorRun_hook_type> = const { Cell::new(None) };
}

// Unguarded: the first raises nothing, and errors of the second must keep all their fields.
unsafe extern "C-unwind" {
    fn SetParallelStartTimestamps(transaction: TimestampTz, statement: TimestampTz);
    fn standard_ExecutorRun(
        query: *mut QueryDesc,
        direction: ScanDirection::Type,
        count: u64,
        #[cfg(not(feature = "pg18"))] once: bool,
    );
}

impl Timestamps {
    pub fn get() -> Self {
        // SAFETY: reads two variables of this process.
        unsafe { Self(pg_sys::GetCurrentTransactionStartTimestamp(), pg_sys::GetCurrentStatementStartTimestamp()) }
    }

    pub fn adopt(self) {
        if ADOPTED.replace(Some(self)).is_none() {
            // SAFETY: installed once, between statements, and chained to its predecessor.
            PREVIOUS_HOOK.set(unsafe { std::ptr::replace(&raw mut pg_sys::ExecutorRun_hook, Some(executor_run)) });
        }
        restore();
    }
}

/// Applies the adopted timestamps again, because every protocol message resets the statement's. Raises nothing.
pub fn restore() {
    let Some(Timestamps(transaction, statement)) = ADOPTED.get() else { return };
    // SAFETY: the function only assigns the two values, after asserting that it runs in a parallel worker.
    unsafe {
        let number = std::ptr::replace(&raw mut pg_sys::ParallelWorkerNumber, 0);
        SetParallelStartTimestamps(transaction, statement);
        pg_sys::ParallelWorkerNumber = number;
    }
}

unsafe extern "C-unwind" fn executor_run(
    query: *mut QueryDesc,
    direction: ScanDirection::Type,
    count: u64,
    #[cfg(not(feature = "pg18"))] once: bool,
) {
    restore();
    let next = PREVIOUS_HOOK.get().unwrap_or(standard_ExecutorRun);
    // SAFETY: the arguments are passed on unchanged, from a frame that owns nothing.
    unsafe {
        #[cfg(feature = "pg18")]
        next(query, direction, count);
        #[cfg(not(feature = "pg18"))]
        next(query, direction, count, once);
    }
}
