//! `now()` and `statement_timestamp()`, and adopting those of another session.

use serde::{Deserialize, Serialize};
use std::cell::Cell;
use std::ffi::{CStr, CString};

use crate::pg_sys::{self, TimestampTz};

/// No other parameter between nodes has a pseudo-type.
pub const PARAMETER_TYPE: pg_sys::Oid = pg_sys::CSTRINGOID;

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

    /// For a parameter of [`PARAMETER_TYPE`].
    pub fn statement_parameter(self) -> CString {
        CString::new(self.1.to_string()).unwrap_or_default()
    }

    pub fn adopt(self) {
        ADOPTED.set(Some(self));
        restore();
    }
}

/// Adopts the timestamp in the last parameter of a deparsed statement, if it has one. Raises nothing.
///
/// # Safety
/// `list` must be null or the statement's parameters.
pub unsafe fn adopt_parameter(list: pg_sys::ParamListInfo) {
    // SAFETY: a list without a fetch hook has an array of that length, and a `cstring` is terminated.
    let read = || unsafe {
        let count = list.as_ref().filter(|list| list.paramFetch.is_none())?.numParams as usize;
        let last = Some(*(*list).params.as_ptr().add(count.checked_sub(1)?))
            .filter(|it| it.ptype == PARAMETER_TYPE && !it.isnull)?;
        CStr::from_ptr(last.value.cast_mut_ptr()).to_str().ok()?.parse().ok()
    };
    if let Some((Timestamps(transaction, _), statement)) = ADOPTED.get().zip(read()) {
        ADOPTED.set(Some(Timestamps(transaction, statement)));
    }
}

/// Later transactions have their own.
pub fn forget() {
    ADOPTED.take();
}

// PRIVATE: [session] Poses as a parallel worker, to adopt the client's timestamps.
// Check: `SetParallelStartTimestamps`.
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
