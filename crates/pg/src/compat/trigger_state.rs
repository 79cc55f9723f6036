//! Enables and disables triggers.

use crate::{LockMode, Rel, pg_sys};
use std::ffi::{CStr, c_char};

/// Sets `tgenabled` of a statement trigger, which has no clones on partitions. The table must be locked exclusively.
pub fn set(table: Rel, name: &CStr, state: c_char) {
    let (table, name, lock) = (table.raw(), name.as_ptr(), LockMode::AccessExclusive.raw());
    // SAFETY: the table is open, and the name is a C string.
    unsafe {
        #[cfg(feature = "pg15")]
        pg_sys::EnableDisableTrigger(table, name, state, true, lock);
        #[cfg(not(feature = "pg15"))]
        pg_sys::EnableDisableTrigger(table, name, pg_sys::InvalidOid, state, true, false, lock);
    }
}
