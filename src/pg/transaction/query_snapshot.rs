//! Snapshots that are saved for later use.

use std::cell::RefCell;
use std::ptr::null_mut;

use crate::pg::pg_sys::{self, QueryDesc, SnapshotData};
use crate::pg::server;

/// A snapshot that lasts until the transaction ends, or it is [let go](Self::release).
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct KeptSnapshot(pg_sys::Snapshot);

thread_local! {
    /// What snapshots are taken into before they are copied. The server allocates its arrays once and keeps them.
    static SCRATCH: RefCell<SnapshotData> = RefCell::default();
    /// The top of the active snapshot stack when each subtransaction began, from nesting level 2. Ended ones stay until overwritten.
    static INHERITED: RefCell<Vec<StackTop>> = const { RefCell::new(Vec::new()) };
}

/// The active snapshot, and how often it is on the stack.
type StackTop = Option<(pg_sys::Snapshot, u32)>;

fn stack_top() -> StackTop {
    // SAFETY: the active snapshot is read only if there is one.
    unsafe {
        pg_sys::ActiveSnapshotSet().then(|| pg_sys::GetActiveSnapshot()).map(|active| (active, (*active).active_count))
    }
}

/// Once, in `_PG_init`.
pub fn register() {
    #[pgrx::pg_guard]
    extern "C-unwind" fn on_event(
        event: pg_sys::SubXactEvent::Type,
        _own: pg_sys::SubTransactionId,
        _parent: pg_sys::SubTransactionId,
        _argument: *mut std::ffi::c_void,
    ) {
        if event == pg_sys::SubXactEvent::SUBXACT_EVENT_START_SUB {
            INHERITED.with_borrow_mut(|inherited| {
                inherited.resize(server::transaction_level() as usize - 2, None);
                inherited.push(stack_top());
            });
        }
    }
    // SAFETY: the callback lives as long as the process.
    unsafe { pg_sys::RegisterSubXactCallback(Some(on_event), null_mut()) };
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

impl KeptSnapshot {
    /// Takes one of this moment.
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

    /// What a statement would see that began now, whatever the isolation level is.
    pub fn of_statement() -> Self {
        // SAFETY: within a transaction; the copy stays as long as it is registered.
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

    /// That of a transaction that has one for all its statements. It is not to be released.
    pub fn of_transaction() -> Self {
        // SAFETY: within a transaction, which keeps it.
        Self(unsafe { pg_sys::GetTransactionSnapshot() })
    }

    /// # Safety
    /// `snapshot` must stay registered while the result is used, which must not be released.
    pub unsafe fn borrowed(snapshot: pg_sys::Snapshot) -> Self {
        Self(snapshot)
    }

    /// To be called before the transaction commits, or prepares.
    pub fn release(self) {
        // SAFETY: registered in `take`, with that owner.
        unsafe { pg_sys::UnregisterSnapshotFromOwner(self.0, pg_sys::TopTransactionResourceOwner) }
    }

    /// Has a query that is about to start see what this snapshot does: not what its own transaction has done since.
    ///
    /// # Safety
    /// `query` must be valid, and not have started.
    pub unsafe fn give_to(self, query: *mut QueryDesc) {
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

/// Whether a query that is about to start can be [given](KeptSnapshot::give_to) another snapshot: whoever runs it has made its own the active one. A function that
/// is not volatile may leave there what the query that calls it has.
///
/// # Safety
/// `query` must be valid.
pub unsafe fn is_replaceable(query: *mut QueryDesc) -> bool {
    // SAFETY: the caller's promise; the portal that runs, if any, is valid.
    unsafe {
        let snapshot = (*query).snapshot;
        let is_portals = || pg_sys::ActivePortal.as_ref().is_some_and(|portal| portal.portalSnapshot == snapshot);
        pg_sys::ActiveSnapshotSet()
            && pg_sys::GetActiveSnapshot() == snapshot
            && ((*snapshot).active_count > 1 || (!is_shared(query) && !is_portals()))
    }
}

/// Whether others have the snapshot of a query that is about to start: it is that of the query whose function runs this one.
///
/// # Safety
/// `query` must be valid.
pub unsafe fn is_shared(query: *mut QueryDesc) -> bool {
    // SAFETY: the caller's promise; whoever made the query has registered its snapshot once.
    unsafe { (*(*query).snapshot).regd_count > 1 }
}

/// Has the snapshot of a transaction that has one for all its statements be of this moment. None of them may have read anything yet.
pub fn renew_transaction_snapshot() {
    SCRATCH.with_borrow_mut(|scratch| {
        // SAFETY: the transaction's own snapshot, which lives as long as it does, and so do the copies of the arrays. Its xmin stays, by which PostgreSQL
        // has sorted it: it says only that older transactions have ended.
        unsafe {
            let new = &*pg_sys::GetSnapshotData(scratch);
            let kept = &mut *pg_sys::GetTransactionSnapshot();
            kept.xmax = new.xmax;
            (kept.xip, kept.xcnt) = (lasting(new.xip, new.xcnt as usize), new.xcnt);
            (kept.subxip, kept.subxcnt) = (lasting(new.subxip, new.subxcnt.max(0) as usize), new.subxcnt);
            kept.suboverflowed = new.suboverflowed;
        }
    });
}

/// A copy of an array that lasts as long as the transaction.
///
/// # Safety
/// The array must have so many elements.
unsafe fn lasting(array: *mut pg_sys::TransactionId, length: usize) -> *mut pg_sys::TransactionId {
    if length == 0 {
        return null_mut();
    }
    // SAFETY: the caller's promise; the memory is as long as the array.
    unsafe {
        let size = length * size_of::<pg_sys::TransactionId>();
        let copy = pg_sys::MemoryContextAlloc(pg_sys::TopTransactionContext, size).cast::<pg_sys::TransactionId>();
        copy.copy_from_nonoverlapping(array, length);
        copy
    }
}
