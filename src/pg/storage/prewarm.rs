//! Rejects pg_prewarm on columnar tables with a useful error.
//!
//! pg_prewarm reads as many blocks from a table's file as the table reports. A columnar table's blocks are virtual, so
//! the error would suggest corruption. The access method cannot identify its caller, so a function manager hook detects
//! the call.

use crate::pg::Rel;
use crate::pg::error::OrochiError;
use crate::pg::pg_sys::{self, Datum, FmgrHookEventType, FmgrInfo, Oid};
use std::cell::Cell;
use std::ffi::CStr;
use std::sync::OnceLock;

/// The preceding hooks.
struct Previous {
    needs: pg_sys::needs_fmgr_hook_type,
    hook: pg_sys::fmgr_hook_type,
}

static PREVIOUS: OnceLock<Previous> = OnceLock::new();

thread_local! {
    /// Whether pg_prewarm is running.
    static IS_RUNNING: Cell<bool> = const { Cell::new(false) };
}

/// Installs the hooks. Once, in `_PG_init`.
pub fn init() {
    // SAFETY: called while the library is loaded, before any query of this process runs.
    unsafe {
        let _ = PREVIOUS.set(Previous { needs: pg_sys::needs_fmgr_hook, hook: pg_sys::fmgr_hook });
        pg_sys::needs_fmgr_hook = Some(needs_hook);
        pg_sys::fmgr_hook = Some(on_call);
    }
}

/// Whether [`on_call`] has to see the calls of a function. Called for each function lookup.
#[pgrx::pg_guard]
unsafe extern "C-unwind" fn needs_hook(function: Oid) -> bool {
    // SAFETY: functions are looked up within a transaction, and the preceding hook gets its argument unchanged.
    unsafe { is_prewarm(function) || PREVIOUS.get().and_then(|p| p.needs).is_some_and(|previous| previous(function)) }
}

/// # Safety
/// Within a transaction.
unsafe fn is_prewarm(function: Oid) -> bool {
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

#[pgrx::pg_guard]
unsafe extern "C-unwind" fn on_call(event: FmgrHookEventType::Type, function: *mut FmgrInfo, argument: *mut Datum) {
    // SAFETY: `function` is the lookup data of the running call, and the preceding hook gets its arguments unchanged.
    unsafe {
        if is_prewarm((*function).fn_oid) {
            IS_RUNNING.set(event == FmgrHookEventType::FHET_START);
        }
        if let Some(previous) = PREVIOUS.get()
            && let Some(hook) = previous.hook
            && previous.needs.is_some_and(|needs| needs((*function).fn_oid))
        {
            hook(event, function, argument);
        }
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
