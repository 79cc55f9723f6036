//! `now()` and `statement_timestamp()`, and adopting those of another session.

use serde::{Deserialize, Serialize};
use std::cell::Cell;

use crate::pg::pg_sys::{self, TimestampTz};

#[derive(Clone, Copy, Serialize, Deserialize)]
pub struct Timestamps(TimestampTz, TimestampTz);

thread_local! {
    static ADOPTED: Cell<Option<Timestamps>> = const { Cell::new(None) };

}

// Unguarded: it raises nothing.
unsafe extern "C-unwind" {
    fn SetParallelStartTimestamps(transaction: TimestampTz, statement: TimestampTz);
}

impl Timestamps {
    pub fn get() -> Self {
        // SAFETY: reads two variables of this process.
        unsafe { Self(pg_sys::GetCurrentTransactionStartTimestamp(), pg_sys::GetCurrentStatementStartTimestamp()) }
    }

    pub fn adopt(self) {
        ADOPTED.set(Some(self));
        restore();
    }
}

/// Later transactions have their own.
pub fn forget() {
    ADOPTED.take();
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
