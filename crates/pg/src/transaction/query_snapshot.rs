//! Snapshots that are saved for later use.

use super::callbacks::{self, SubEvent};
use super::snapshot::Snap;
use crate::transaction::ids::SubXid;
use std::cell::RefCell;

use crate::pg_sys::{self, QueryDesc, SnapshotData};
use crate::server;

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

// PRIVATE: [snapshot] Replaces the top of the active snapshot stack at the level that pushed it, which it infers from
// `active_count`.
// Check: `PushActiveSnapshotWithLevel`, `AtSubAbort_Snapshot`.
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

// PRIVATE: [snapshot] Takes snapshots into its own static structure, bypassing the snapshot manager.
// Check: `GetSnapshotData`, `GetSnapshotDataReuse`.
/// Calls `read` with a snapshot of the present, which it must not change. Only in a transaction.
pub(super) fn with_current<R>(read: impl FnOnce(&mut SnapshotData) -> R) -> R {
    SCRATCH.with_borrow_mut(|scratch| {
        // SAFETY: the structure is zeroed, or has the arrays that an earlier call has allocated.
        unsafe { pg_sys::GetSnapshotData(scratch) };
        read(scratch)
    })
}

impl RetainedSnapshot {
    /// Takes a new snapshot.
    pub fn take() -> Self {
        // SAFETY: PostgreSQL has just filled in the snapshot.
        with_current(|current| unsafe { Self::register(current) })
    }

    /// # Safety
    /// `snapshot` must be valid, and this backend must hold its xmin.
    pub(super) unsafe fn register(snapshot: pg_sys::Snapshot) -> Self {
        // SAFETY: a backend with an xmin is in a transaction, which has that owner.
        Self(unsafe { pg_sys::RegisterSnapshotOnOwner(snapshot, pg_sys::TopTransactionResourceOwner) })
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

    // PRIVATE: [snapshot] Replaces the snapshot of a query that is about to start.
    // Check: `CreateQueryDesc`, `standard_ExecutorStart`.
    /// Makes a query that is about to start use this snapshot, including its command ID.
    ///
    /// # Safety
    /// `query` must be valid, and not have started.
    pub(crate) unsafe fn apply_to(self, query: *mut QueryDesc) {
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

// PRIVATE: [snapshot] Infers who else uses a query's snapshot from `active_count`, `regd_count` and `portalSnapshot`.
// Check: `PortalStart`, `_SPI_execute_plan`, `postquel_start`.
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
