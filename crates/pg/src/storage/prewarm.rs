//! Rejects pg_prewarm on columnar tables with a useful error.
//!
//! pg_prewarm reads as many blocks from a table's file as the table reports. A columnar table's blocks are virtual, so
//! the error would suggest corruption. The access method cannot identify its caller, so a function manager hook detects
//! the call.

use crate::Rel;
use crate::error::OrochiError;
use crate::pg_sys::{self, FmgrHookEventType, Oid};
use std::cell::Cell;
use std::ffi::CStr;

thread_local! {
    /// Whether pg_prewarm is running.
    static IS_RUNNING: Cell<bool> = const { Cell::new(false) };
}

/// Whether [`on_call`] has to see the calls of a function.
#[pgrx::pg_guard]
pub extern "C-unwind" fn watches(function: Oid) -> bool {
    // SAFETY: the lookup returns null or a palloc'd, terminated name, which is freed after its last use.
    unsafe {
        let name = pg_sys::get_func_name(function);
        let is_prewarm = !name.is_null() && CStr::from_ptr(name) == c"pg_prewarm";
        if !name.is_null() {
            pg_sys::pfree(name.cast());
        }
        is_prewarm
    }
}

pub fn on_call(event: FmgrHookEventType::Type, function: Oid) {
    if watches(function) {
        IS_RUNNING.set(event == FmgrHookEventType::FHET_START);
    }
}

/// Raises an error if pg_prewarm asks for the blocks of a table that has none in its own file.
pub fn refuse(table: Rel) {
    if IS_RUNNING.get() {
        OrochiError::Unsupported {
            what: format!("cannot prewarm columnar table \"{}\" directly", table.name()),
            hint: Some("Prewarm its storage relation: SELECT pg_prewarm(reltoastrelid::regclass) FROM pg_class WHERE oid = '...'::regclass."),
        }
        .raise();
    }
}
