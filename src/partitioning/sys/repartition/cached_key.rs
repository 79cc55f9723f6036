//! The partition key in the relation cache. PostgreSQL assumes that it never changes, and keeps it when it rebuilds an entry.

use crate::pg::catalog::invalidation::Listener;
use crate::pg::ffi::headers::PartitionKeyData as Key;
use crate::pg::memory::ContextOwned;
use crate::pg::partition::RelationGetPartitionKey;
use crate::pg::pg_sys::{self, Oid};
use crate::pg::session_state::Scoped;
use crate::pg::{OpenRel, Rel, server};
use std::cell::{Cell, RefCell};
use std::panic::AssertUnwindSafe;
use std::ptr::null_mut;
use std::rc::{Rc, Weak};

/// A partitioned table's key, for as long as its memory exists.
fn track(table: Rel) -> Weak<*mut Key> {
    // SAFETY: the table is open and partitioned, so the lookup leaves a key with a memory context of its own.
    unsafe {
        let key = Rc::new(RelationGetPartitionKey(table.raw()).cast_mut());
        let weak = Rc::downgrade(&key);
        ContextOwned::bind_to((*table.raw()).rd_partkeycxt, key);
        weak
    }
}

/// Reads a key that has just been stored, and discards it again if the subtransaction is rolled back. Nobody may be using the table.
pub(super) fn reload(table: Rel) {
    reload_with(table, false);
}

/// For a table that was an ordinary one when the subtransaction began, and has just been partitioned. If the transaction has
/// created it, a rollback rebuilds its entry in place, and PostgreSQL asserts that this does not change its kind.
pub(super) fn restore_kind_on_rollback(table: Rel) {
    reload_with(table, true);
}

// PRIVATE: [relcache] Discards a changed partition key, and restores `relkind` on rollback.
// Check: What a rebuild preserves in `RelationClearRelation` and `RelationRebuildRelation`.
fn reload_with(table: Rel, was_ordinary: bool) {
    let entry = table.raw();
    // SAFETY: called while the entry exists: it is open, or still owns its key. A statement that used the key has ended or been aborted.
    let discard = move || unsafe {
        (*entry).rd_partkey = null_mut();
        let memory = std::mem::replace(&mut (*entry).rd_partkeycxt, null_mut());
        if !memory.is_null() {
            pg_sys::MemoryContextDelete(memory);
        }
    };
    discard();
    // SAFETY: reads the state of the current transaction.
    let changed_in = unsafe { pg_sys::GetCurrentSubTransactionId() };
    let key = track(table);
    let undo = AssertUnwindSafe(move |aborted| {
        if aborted <= changed_in && key.strong_count() > 0 {
            if was_ordinary {
                // SAFETY: the entry still owns its key, and the rollback invalidates it before its next use.
                unsafe { (*(*entry).rd_rel).relkind = pg_sys::RELKIND_RELATION as _ };
            }
            discard();
        }
    });
    pgrx::register_subxact_callback(pgrx::PgSubXactCallbackEvent::AbortSub, move |aborted, _| (*undo)(aborted));
}

thread_local! {
    /// The tables whose keys are hidden.
    static HIDDEN: RefCell<Vec<(Oid, Weak<*mut Key>)>> = const { RefCell::new(Vec::new()) };
    /// Opening a table processes invalidations, which lead to [`hide`] again.
    static IS_HIDING: Cell<bool> = const { Cell::new(false) };
}

/// Runs `body` while these locked tables seem to have a partition key of no columns, which every unique index contains.
///
/// Each must be hash-partitioned by one constant. All rows are then in one partition, whose own index enforces the constraint.
pub fn without_columns(tables: &[Oid], body: impl FnOnce()) {
    struct Restore(usize);
    impl Drop for Restore {
        fn drop(&mut self) {
            for key in
                HIDDEN.with_borrow_mut(|hidden| hidden.split_off(self.0)).iter().filter_map(|(_, key)| key.upgrade())
            {
                // SAFETY: the key's memory still exists, and it had one column.
                unsafe { (**key).partnatts = 1 };
            }
        }
    }
    #[pgrx::pg_guard]
    extern "C-unwind" fn on_invalidation() {
        hide();
    }
    static LISTENER: Listener = Listener::new(|_| on_invalidation());
    LISTENER.start();
    let _restore = Restore(HIDDEN.with_borrow(Vec::len));
    HIDDEN.with_borrow_mut(|hidden| hidden.extend(tables.iter().map(|table| (*table, Weak::new()))));
    hide();
    body();
}

// PRIVATE: [relcache] Sets `partnatts` to 0, to hide the partition key from the check of unique indexes.
// Check: `DefineIndex`.
/// Hides the keys that an invalidation has freed. DDL requires that its table is closed, so the entries cannot be pinned.
fn hide() {
    // SAFETY: reads a variable of this process. A backend that is terminated exits without unwinding.
    if !server::in_transaction() || unsafe { pg_sys::proc_exit_inprogress } || IS_HIDING.get() {
        return;
    }
    let _scope = Scoped::set(&IS_HIDING, true);
    for position in 0..HIDDEN.with_borrow(Vec::len) {
        let (table, key) = HIDDEN.with_borrow(|hidden| hidden[position].clone());
        let Some(open) = (key.strong_count() == 0).then(|| OpenRel::locked(table)).flatten() else { continue };
        let key = track(open.rel());
        // SAFETY: the table is open. PostgreSQL's loops over the columns of a hash key accept none.
        key.upgrade().into_iter().for_each(|key| unsafe { (**key).partnatts = 0 });
        HIDDEN.with_borrow_mut(|hidden| hidden[position].1 = key);
    }
}
