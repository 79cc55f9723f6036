//! Keeps deparsed statements out of `pg_prepared_statements`. Their text may come from other roles and from earlier sessions.
//!
//! Once a backend has prepared a call of the view's function, it takes them out of PostgreSQL's table while any query runs.

use crate::pg::pg_sys::{self, CachedPlanSource};
use pgrx::pg_guard;
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::ffi::{CStr, CString};

thread_local! {
    static IS_ENABLED: Cell<bool> = const { Cell::new(false) };
    static NAMES: RefCell<BTreeSet<CString>> = const { RefCell::new(BTreeSet::new()) };
    static HIDDEN: RefCell<Vec<(CString, *mut CachedPlanSource)>> = const { RefCell::new(Vec::new()) };
    static ARE_ALL_HIDDEN: Cell<bool> = const { Cell::new(false) };
}

pub fn enable() {
    IS_ENABLED.set(true);
}

pub(super) fn register(name: &CStr) {
    restore();
    NAMES.with_borrow_mut(|names| names.insert(name.into()));
}

pub(super) fn unregister_all() {
    restore();
    NAMES.take();
}

/// Owns nothing, so `body` may be unguarded. After an error, the statements stay hidden until [`restore`].
pub fn during(body: &dyn Fn()) {
    if !IS_ENABLED.get() || ARE_ALL_HIDDEN.get() {
        return body();
    }
    hide();
    body();
    restore();
}

/// PostgreSQL drops the plan of an entry that it removes, and saves that of a new one, so both get this one.
fn placeholder() -> *mut CachedPlanSource {
    // SAFETY: the plan is that of an empty statement, and is never executed.
    unsafe {
        let source = pg_sys::CreateCachedPlan(std::ptr::null_mut(), c"".as_ptr(), pg_sys::CommandTag::CMDTAG_UNKNOWN);
        (*source).is_complete = true;
        source
    }
}

// PRIVATE: [session] Removes entries from the table of prepared statements during a query, and keeps each `plansource`.
// Check: `StorePreparedStatement`, `DropPreparedStatement`.
#[pg_guard]
extern "C-unwind" fn hide() {
    for name in NAMES.with_borrow(BTreeSet::clone) {
        // SAFETY: the name is terminated. A saved plan stays valid, and receives invalidations, without an entry.
        unsafe {
            if let Some(entry) = pg_sys::FetchPreparedStatement(name.as_ptr(), false).as_mut() {
                let source = std::mem::replace(&mut entry.plansource, placeholder());
                pg_sys::DropPreparedStatement(name.as_ptr(), false);
                HIDDEN.with_borrow_mut(|hidden| hidden.push((name, source)));
            }
        }
    }
    ARE_ALL_HIDDEN.set(true);
}

#[pg_guard]
pub extern "C-unwind" fn restore() {
    ARE_ALL_HIDDEN.set(false);
    while let Some((name, source)) = HIDDEN.with_borrow_mut(Vec::pop) {
        // SAFETY: the entry has just been stored, and `source` is a saved plan that no other entry has.
        unsafe {
            pg_sys::StorePreparedStatement(name.as_ptr(), placeholder(), false);
            let entry = &mut *pg_sys::FetchPreparedStatement(name.as_ptr(), true);
            pg_sys::DropCachedPlan(std::mem::replace(&mut entry.plansource, source));
        }
    }
}
