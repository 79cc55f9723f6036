//! Snapshots that are saved for later use.

use super::callbacks::{self, SubEvent};
use super::snapshot::Snap;
use crate::pg::transaction::ids::SubXid;
use std::cell::RefCell;
use std::ptr::null_mut;

use crate::pg::pg_sys::{self, QueryDesc, SnapshotData};
use crate::pg::server;

/// A snapshot that stays registered until it is [released](Self::release) or the transaction ends.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct RetainedSnapshot(pg_sys::Snapshot);

thread_local! {
    /// The target of `GetSnapshotData`. It is static because PostgreSQL never frees its arrays.
    static SCRATCH: RefCell<SnapshotData> = RefCell::default();
    /// The top of the active snapshot stack when each subtransaction began, from nesting level 2. Ended ones stay until overwritten.
    static INHERITED: RefCell<Vec<StackTop>> = const { RefCell::new(Vec::new()) };
}

/// The active snapshot and its `active_count`.
type StackTop = Option<(pg_sys::Snapshot, u32)>;

fn stack_top() -> StackTop {
    // SAFETY: the active snapshot is read only if there is one.
    unsafe {
        pg_sys::ActiveSnapshotSet().then(|| pg_sys::GetActiveSnapshot()).map(|active| (active, (*active).active_count))
    }
}

/// Call once, from `_PG_init`.
pub fn register() {
    #[pgrx::pg_guard]
    extern "C-unwind" fn on_event(event: SubEvent, _id: SubXid, _parent: SubXid) {
        if event == SubEvent::Start {
            INHERITED.with_borrow_mut(|inherited| {
                inherited.resize(server::transaction_level() as usize - 2, None);
                inherited.push(stack_top());
            });
        }
    }
    callbacks::register_sub(on_event);
}

/// Replaces the active snapshot at the nesting level that pushed it. A STABLE function runs its queries on its caller's entry, which
/// must survive the rollback of the function's EXCEPTION block.
///
/// # Safety
/// A snapshot must be active, and `snapshot` must be registered.
unsafe fn replace_active(snapshot: pg_sys::Snapshot) {
    INHERITED.with_borrow_mut(|inherited| {
        inherited.resize(server::transaction_level() as usize - 1, None);
        let replaced = stack_top();
        let depth = inherited.iter().position(|top| *top == replaced).unwrap_or(inherited.len());
        // SAFETY: the new entry has the level of the one that it replaces, so the stack stays ordered.
        unsafe {
            pg_sys::PopActiveSnapshot();
            pg_sys::PushActiveSnapshotWithLevel(snapshot, depth as i32 + 1);
        }
        inherited[depth..].fill(stack_top());
    });
}

impl RetainedSnapshot {
    /// Takes a new snapshot.
    pub fn take() -> Self {
        SCRATCH.with_borrow_mut(|scratch| {
            // SAFETY: callers run inside a transaction; registering copies the snapshot.
            unsafe {
                let snapshot = pg_sys::GetSnapshotData(scratch);
                (*snapshot).curcid = pg_sys::GetCurrentCommandId(false);
                Self(pg_sys::RegisterSnapshotOnOwner(snapshot, pg_sys::TopTransactionResourceOwner))
            }
        })
    }

    /// The snapshot that a statement starting now would use, at any isolation level.
    pub fn of_statement() -> Self {
        // SAFETY: a transaction is running, and the copy is valid while it is registered.
        unsafe {
            // Parallel mode allows no new snapshot.
            let is_parallel = pg_sys::IsInParallelMode();
            pg_sys::PushCopiedSnapshot(if is_parallel {
                pg_sys::GetActiveSnapshot()
            } else {
                pg_sys::GetTransactionSnapshot()
            });
            let kept =
                pg_sys::RegisterSnapshotOnOwner(pg_sys::GetActiveSnapshot(), pg_sys::TopTransactionResourceOwner);
            pg_sys::PopActiveSnapshot();
            Self(kept)
        }
    }

    /// The transaction snapshot under REPEATABLE READ or SERIALIZABLE. Must not be released.
    pub fn of_transaction() -> Self {
        // SAFETY: the running transaction keeps its snapshot registered.
        Self(unsafe { pg_sys::GetTransactionSnapshot() })
    }

    /// # Safety
    /// `snapshot` must stay registered while the result is used, which must not be released.
    pub unsafe fn borrowed(snapshot: pg_sys::Snapshot) -> Self {
        Self(snapshot)
    }

    pub fn snap(self) -> Snap {
        // SAFETY: the snapshot is registered until it is released.
        unsafe { Snap::new(self.0) }
    }

    /// Call before the transaction commits or prepares.
    pub fn release(self) {
        // SAFETY: registered in `take`, with that owner.
        unsafe { pg_sys::UnregisterSnapshotFromOwner(self.0, pg_sys::TopTransactionResourceOwner) }
    }

    /// Makes a query that is about to start use this snapshot, including its command ID.
    ///
    /// # Safety
    /// `query` must be valid, and not have started.
    pub unsafe fn apply_to(self, query: *mut QueryDesc) {
        // SAFETY: the snapshot of a query that is about to start is active and registered, and so is the copy that replaces it.
        unsafe {
            pg_sys::PushCopiedSnapshot(self.0);
            let snapshot = pg_sys::RegisterSnapshot(pg_sys::GetActiveSnapshot());
            pg_sys::PopActiveSnapshot();
            replace_active(snapshot);
            pg_sys::UnregisterSnapshot((*query).snapshot);
            (*query).snapshot = snapshot;
        }
    }
}

/// Whether a query's snapshot can be [replaced](RetainedSnapshot::apply_to), which requires it to be the active one. A
/// non-volatile function may leave its caller's snapshot active instead.
///
/// # Safety
/// `query` must be valid.
pub unsafe fn is_replaceable(query: *mut QueryDesc) -> bool {
    // SAFETY: the query is valid, and `ActivePortal` is null or a running portal.
    unsafe {
        let snapshot = (*query).snapshot;
        let is_portals = || pg_sys::ActivePortal.as_ref().is_some_and(|portal| portal.portalSnapshot == snapshot);
        pg_sys::ActiveSnapshotSet()
            && pg_sys::GetActiveSnapshot() == snapshot
            && ((*snapshot).active_count > 1 || (!is_shared(query) && !is_portals()))
    }
}

/// Whether a query that is about to start shares the snapshot of a calling query.
///
/// # Safety
/// `query` must be valid.
pub unsafe fn is_shared(query: *mut QueryDesc) -> bool {
    // SAFETY: `CreateQueryDesc` has registered the snapshot once, which keeps it valid.
    unsafe { (*(*query).snapshot).regd_count > 1 }
}

/// Advances the transaction snapshot to the present. No statement may have read with it yet.
pub fn renew_transaction_snapshot() {
    SCRATCH.with_borrow_mut(|scratch| {
        // SAFETY: the snapshot and the copied arrays live as long as the transaction. Its xmin, the key of PostgreSQL's
        // heap of registered snapshots, is unchanged; an older xmin is only conservative.
        unsafe {
            let new = &*pg_sys::GetSnapshotData(scratch);
            let kept = &mut *pg_sys::GetTransactionSnapshot();
            kept.xmax = new.xmax;
            (kept.xip, kept.xcnt) = (copy_to_transaction(new.xip, new.xcnt as usize), new.xcnt);
            (kept.subxip, kept.subxcnt) = (copy_to_transaction(new.subxip, new.subxcnt.max(0) as usize), new.subxcnt);
            kept.suboverflowed = new.suboverflowed;
        }
    });
}

/// Copies an array into the transaction's memory context.
///
/// # Safety
/// The array must have the given length.
unsafe fn copy_to_transaction(array: *mut pg_sys::TransactionId, length: usize) -> *mut pg_sys::TransactionId {
    if length == 0 {
        return null_mut();
    }
    // SAFETY: the source has that many elements, and the new allocation has the same size.
    unsafe {
        let size = length * size_of::<pg_sys::TransactionId>();
        let copy = pg_sys::MemoryContextAlloc(pg_sys::TopTransactionContext, size).cast::<pg_sys::TransactionId>();
        copy.copy_from_nonoverlapping(array, length);
        copy
    }
}
