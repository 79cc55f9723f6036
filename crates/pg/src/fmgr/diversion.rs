//! Sends the calls of a function to another entry point. The function manager's hook sees neither a call's arguments nor its result.

use crate::pg_sys::{Datum, FmgrInfo, FunctionCallInfo};
use std::cell::RefCell;

pub type EntryPoint = unsafe extern "C-unwind" fn(FunctionCallInfo) -> Datum;

struct Diversion {
    function: *mut FmgrInfo,
    original: EntryPoint,
    replacement: EntryPoint,
}

thread_local! {
    /// The diversions whose replacement has not been called yet. The last one runs first.
    static PENDING: RefCell<Vec<Diversion>> = const { RefCell::new(Vec::new()) };
}

// PRIVATE: [executor] Replaces a function's entry point, `fn_addr`.
// Check: `fmgr_security_definer` reads it after the hook; `ExecCallTriggerFunc` keeps it.
/// Replaces the entry point for all further calls, and returns the previous one.
///
/// # Safety
/// `function` must be valid, and `replacement` accept its calls.
pub unsafe fn divert(function: *mut FmgrInfo, replacement: EntryPoint) -> Option<EntryPoint> {
    // SAFETY: the structure is valid, and PostgreSQL reads this field only to make a call.
    let entry = unsafe { &mut (*function).fn_addr };
    let original = (*entry)?;
    *entry = Some(replacement);
    Some(original)
}

// PRIVATE: [executor] Diverts one call from within `fmgr_hook`.
// Check: `fmgr_security_definer` reports an abort for every call that fails after the start event.
/// The same for one call. `replacement` must begin with [`resume`]. Raises nothing.
///
/// # Safety
/// `function` must be that of the start event of `fmgr_hook`.
pub unsafe fn divert_next_call(function: *mut FmgrInfo, replacement: EntryPoint) {
    // SAFETY: the function manager owns the structure, and calls through it after the hook.
    if let Some(original) = unsafe { divert(function, replacement) } {
        PENDING.with_borrow_mut(|pending| pending.push(Diversion { function, original, replacement }));
    }
}

/// Undoes the last [`divert_next_call`] of a function, and returns the entry point that it had replaced. Raises nothing.
///
/// # Safety
/// `function` must be valid.
pub unsafe fn resume(function: *mut FmgrInfo) -> Option<EntryPoint> {
    // SAFETY: the structure is valid, and PostgreSQL reads this field only to make a call.
    let entry = unsafe { &mut (*function).fn_addr };
    let current = (*entry)?;
    // After an error in the hook, a diversion may remain for an earlier function at the same address.
    let is_in_effect = |diversion: &mut Diversion| {
        diversion.function == function && std::ptr::fn_addr_eq(diversion.replacement, current)
    };
    let diversion = PENDING.with_borrow_mut(|pending| pending.pop_if(is_in_effect))?;
    *entry = Some(diversion.original);
    Some(diversion.original)
}

/// Undoes the diversions of a call that has failed before it reached them. Raises nothing.
///
/// # Safety
/// `function` must be that of the abort event of `fmgr_hook`.
pub unsafe fn cancel(function: *mut FmgrInfo) {
    // SAFETY: the function manager owns the structure until the hook returns.
    while unsafe { resume(function) }.is_some() {}
}
