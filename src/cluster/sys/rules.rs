//! Keeps a table's rules from rewriting a deparsed statement: the coordinator has applied them already.
//!
//! The rewriter has no hook, so the rules are hidden in the relation cache from the end of parse analysis until planning. No user code
//! runs in between.

use crate::pg::catalog::invalidation::Listener;
use crate::pg::node::Ref;
use crate::pg::pg_sys::{self, Oid};
use crate::pg::session_state::Scoped;
use crate::pg::{OpenRel, catalog::relations, server};
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

static ARE_SUSPENDED: AtomicBool = AtomicBool::new(false);

thread_local! {
    /// The number of hidden rules by table.
    static HIDDEN: RefCell<BTreeMap<u32, i32>> = const { RefCell::new(BTreeMap::new()) };
    /// Opening a table processes invalidations, which lead to [`hide`] again.
    static IS_HIDING: Cell<bool> = const { Cell::new(false) };
}

/// `query` has just been analyzed.
pub(super) fn suspend_for(query: Ref<pg_sys::Query>) {
    #[pgrx::pg_guard]
    extern "C-unwind" fn on_invalidation() {
        hide();
    }
    static LISTENER: Listener = Listener::new(|_| on_invalidation());
    let levels = query.hasModifyingCTE.then(|| query.levels()).into_iter().flatten().chain([query]);
    for target in levels.filter_map(|level| level.entry(level.resultRelation)) {
        if target.relkind as u8 != pg_sys::RELKIND_VIEW
            && relations::class(target.relid).is_some_and(|class| class.relhasrules)
        {
            LISTENER.start();
            HIDDEN.with_borrow_mut(|hidden| {
                hidden.entry(target.relid.to_u32()).or_default();
            });
            ARE_SUSPENDED.store(true, Relaxed);
        }
    }
    hide();
}

// PRIVATE: [relcache] Hides rules that the coordinator has applied.
// Check: `matchLocks`, `equalRuleLocks`.
/// Sets the number of a table's cached rules, and returns the previous one.
///
/// # Safety
/// `count` must not exceed the number with which the cache entry was built.
unsafe fn replace_count(table: &OpenRel, count: impl FnOnce(i32) -> i32) -> i32 {
    // SAFETY: the table is open, so its rules stay allocated.
    let Some(rules) = (unsafe { (*table.rel().raw()).rd_rules.as_mut() }) else { return 0 };
    let previous = rules.numLocks;
    rules.numLocks = count(previous);
    previous
}

/// Also runs after each invalidation, which rebuilds the rules.
fn hide() {
    if !are_suspended() || !server::in_transaction() || IS_HIDING.get() {
        return;
    }
    let _hiding = Scoped::set(&IS_HIDING, true);
    let tables = HIDDEN.with_borrow(|hidden| Vec::from_iter(hidden.keys().copied().map(Oid::from)));
    for table in &Vec::from_iter(tables.into_iter().filter_map(OpenRel::again)) {
        // SAFETY: zero exceeds no count.
        if let count @ 1.. = unsafe { replace_count(table, |_| 0) } {
            HIDDEN.with_borrow_mut(|hidden| hidden.insert(table.rel().oid().to_u32(), count));
        }
    }
}

pub(super) fn are_suspended() -> bool {
    ARE_SUSPENDED.load(Relaxed)
}

/// To be called after rewriting, before planning and on abort.
pub fn resume() {
    if are_suspended() {
        reveal();
    }
}

#[pgrx::pg_guard]
extern "C-unwind" fn reveal() {
    let _hiding = Scoped::set(&IS_HIDING, true);
    for (table, count) in HIDDEN.with_borrow(Clone::clone) {
        // SAFETY: an entry whose count is zero is still the one that had `count` rules. During an abort, invalidation only marks it.
        unsafe {
            match server::in_transaction().then(|| OpenRel::again(table.into())).flatten() {
                Some(open) => _ = replace_count(&open, |current| if current == 0 { count } else { current }),
                None => pg_sys::RelationCacheInvalidateEntry(table.into()),
            }
        }
    }
    HIDDEN.take();
    ARE_SUSPENDED.store(false, Relaxed);
}
