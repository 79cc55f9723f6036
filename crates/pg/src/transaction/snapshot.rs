//! Snapshots, by kind.

use super::horizon::precedes;
use crate::pg_sys;
use crate::transaction::ids::{Cid, Xid};
use std::cell::RefCell;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

/// A snapshot's visibility rule.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    /// An ordinary MVCC snapshot.
    Mvcc,
    /// Committed rows and our own, as of now.
    Latest,
    /// Like `Latest`, and in-progress changes of others, which are reported in the snapshot.
    Dirty,
    /// Every version.
    Any,
    /// Any version that is not dead to everyone.
    NonVacuumable,
}

/// A borrowed snapshot.
#[derive(Clone, Copy)]
pub struct Snap(pg_sys::Snapshot);

impl Snap {
    /// # Safety
    /// `snapshot` must stay valid for as long as the handle is used.
    #[inline]
    pub unsafe fn new(snapshot: pg_sys::Snapshot) -> Self {
        Self(snapshot)
    }

    /// `None` for a null pointer.
    ///
    /// # Safety
    /// Any other snapshot must stay valid while the handle is used.
    #[inline]
    pub unsafe fn nullable(snapshot: pg_sys::Snapshot) -> Option<Self> {
        (!snapshot.is_null()).then_some(Self(snapshot))
    }

    /// The running statement's snapshot. Do not keep it beyond the statement.
    pub fn active() -> Option<Self> {
        // SAFETY: the stack of active snapshots is not empty.
        unsafe { pg_sys::ActiveSnapshotSet().then(|| Self(pg_sys::GetActiveSnapshot())) }
    }

    /// `SnapshotAny`.
    #[inline]
    pub fn any() -> Self {
        Self(&raw mut pg_sys::SnapshotAnyData)
    }

    /// `SnapshotSelf`.
    #[inline]
    pub fn latest() -> Self {
        Self(&raw mut pg_sys::SnapshotSelfData)
    }

    #[inline]
    pub fn raw(self) -> pg_sys::Snapshot {
        self.0
    }

    #[inline]
    pub fn kind(self) -> Kind {
        use pg_sys::SnapshotType::*;
        // SAFETY: the snapshot outlives the handle.
        match unsafe { (*self.0).snapshot_type } {
            SNAPSHOT_MVCC | SNAPSHOT_HISTORIC_MVCC => Kind::Mvcc,
            SNAPSHOT_SELF => Kind::Latest,
            SNAPSHOT_DIRTY => Kind::Dirty,
            SNAPSHOT_NON_VACUUMABLE => Kind::NonVacuumable,
            _ => Kind::Any,
        }
    }

    /// True for the snapshots of statements and transactions.
    #[inline]
    pub fn is_plain(self) -> bool {
        // SAFETY: the snapshot outlives the handle.
        unsafe { (*self.0).snapshot_type == pg_sys::SnapshotType::SNAPSHOT_MVCC }
    }

    /// The xmin of a [plain](Self::is_plain) snapshot.
    #[inline]
    pub fn oldest(self) -> pg_sys::TransactionId {
        // SAFETY: the snapshot outlives the handle.
        unsafe { (*self.0).xmin }
    }

    /// Whether the snapshot is plain and predates a command of this transaction.
    #[inline]
    pub fn misses_command(self, cid: Cid) -> bool {
        self.is_plain() && cid >= self.command()
    }

    /// Whether transactions before `xid` were in progress when the snapshot, which [is plain](Self::is_plain), was taken.
    pub fn is_older_than(self, xid: Xid) -> bool {
        Xid::from(self.oldest()).precedes(xid)
    }

    /// The tuple's visibility to a [plain](Self::is_plain) snapshot, if hint bits and the snapshot's xmin are enough to decide it.
    #[inline]
    pub(crate) fn certainly_sees(self, header: &pg_sys::HeapTupleHeaderData) -> Option<bool> {
        const DELETED: u32 = pg_sys::HEAP_XMAX_COMMITTED;
        let mask = u32::from(header.t_infomask);
        let is_older = |xid| precedes(xid, self.oldest());
        let inserted = mask & pg_sys::HEAP_XMIN_COMMITTED != 0 && is_older(crate::access::heap::xmin(header));
        match mask & (pg_sys::HEAP_XMAX_INVALID | DELETED | pg_sys::HEAP_XMAX_IS_MULTI | pg_sys::HEAP_XMAX_LOCK_ONLY) {
            // The insertion was rolled back.
            _ if mask & pg_sys::HEAP_XMIN_FROZEN == pg_sys::HEAP_XMIN_INVALID => Some(false),
            _ if !inserted => None,
            pg_sys::HEAP_XMAX_INVALID => Some(true),
            DELETED if is_older(crate::access::heap::raw_xmax(header).raw()) => Some(false),
            _ => None,
        }
    }

    /// The snapshot under which stripe tuples and tombstones are read for this one: itself if MVCC, else the latest state.
    #[inline]
    pub fn for_metadata(self) -> Self {
        if self.kind() == Kind::Mvcc { self } else { Self::latest() }
    }

    /// Tells a dirty snapshot's owner which in-progress transactions the row depends on.
    pub fn report_dirty(self, inserter: Xid, deleter: Xid) {
        debug_assert!(self.kind() == Kind::Dirty);
        // SAFETY: the snapshot is valid; a dirty snapshot's xmin and xmax are its output fields.
        unsafe {
            (*self.0).xmin = inserter.raw();
            (*self.0).xmax = deleter.raw();
            (*self.0).speculativeToken = 0;
        }
    }

    /// The identity of an MVCC snapshot.
    pub fn identity(self) -> SnapIdentity {
        // SAFETY: the snapshot outlives the handle.
        let data = unsafe { &*self.0 };
        // SAFETY: the array has `xcnt` elements.
        let running = unsafe { super::visible_set::xids(data.xip, data.xcnt as usize) };
        let running = BuildHasherDefault::<DefaultHasher>::default().hash_one(running);
        SnapIdentity { limits: [data.xmin, data.xmax], in_progress: (running, data.subxcnt), command: data.curcid }
    }

    /// A number that the copies of an MVCC snapshot inherit; 0 in a new one. It is in a field that only dirty snapshots use.
    pub fn label(self) -> u32 {
        // SAFETY: the snapshot outlives the handle.
        unsafe { (*self.0).speculativeToken }
    }

    // PRIVATE: [snapshot] Stores a label in the `speculativeToken` of an MVCC snapshot.
    // Check: `CopySnapshot` copies it; only `HeapTupleSatisfiesDirty` sets it.
    /// Ignored for PostgreSQL's static snapshots, from which later ones would inherit it.
    pub fn set_label(self, label: u32) {
        // SAFETY: the snapshot outlives the handle, and belongs to this process.
        if let Some(data) = unsafe { self.0.as_mut() }.filter(|data| data.copied) {
            data.speculativeToken = label;
        }
    }

    /// Whether another transaction, given by its full ID, is invisible to this MVCC snapshot. 0 means no transaction.
    pub fn misses(self, full_xid: u64) -> bool {
        let xid = pg_sys::TransactionId::from(full_xid as u32);
        // SAFETY: pure tests. The full id guards against a counter that has wrapped around.
        let recent = full_xid != 0
            && unsafe {
                let next = pg_sys::ReadNextFullTransactionId().value;
                next - full_xid < (1 << 31) && !pg_sys::TransactionIdIsCurrentTransactionId(xid)
            };
        recent && self.is_concurrent(xid.into())
    }
}

/// Identifies an MVCC snapshot within a backend. On a standby, the running transactions are all in the second array, and
/// its length suffices, because with equal bounds it can only shrink.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct SnapIdentity {
    limits: [pg_sys::TransactionId; 2],
    /// A hash of `xip`, and the length of `subxip`.
    in_progress: (u64, i32),
    command: pg_sys::CommandId,
}

/// An owned dirty snapshot, for checking one tuple.
pub struct DirtySnapshot(Box<pg_sys::SnapshotData>);

impl DirtySnapshot {
    pub fn new() -> Self {
        Self(Box::new(pg_sys::SnapshotData {
            snapshot_type: pg_sys::SnapshotType::SNAPSHOT_DIRTY,
            ..Default::default()
        }))
    }

    pub fn snap(&mut self) -> Snap {
        Snap(&raw mut *self.0)
    }

    /// The in-progress inserter of the last tuple checked.
    pub fn inserter(&self) -> Option<Xid> {
        Xid::from(self.0.xmin).valid()
    }

    /// The in-progress deleter of the last tuple checked.
    pub fn deleter(&self) -> Option<Xid> {
        Xid::from(self.0.xmax).valid()
    }
}

/// A registered MVCC snapshot of the latest committed state, unregistered on drop.
pub struct LatestMvcc(pg_sys::Snapshot);

thread_local! {
    /// The target of `GetSnapshotData`. It is static because PostgreSQL never frees its arrays.
    static SCRATCH: RefCell<pg_sys::SnapshotData> = RefCell::default();
}

impl LatestMvcc {
    // PRIVATE: [snapshot] Takes the latest snapshot into its own static structure, also in parallel mode.
    // Check: `GetLatestSnapshot`, `GetSnapshotData`.
    /// Avoids `GetLatestSnapshot`, which fails in parallel mode and overwrites the snapshot that it returned earlier.
    pub fn take() -> Self {
        SCRATCH.with_borrow_mut(|scratch| {
            // SAFETY: callers run inside a transaction; registering copies the snapshot.
            unsafe {
                let snapshot = pg_sys::GetSnapshotData(&mut *scratch);
                (*snapshot).curcid = pg_sys::GetCurrentCommandId(false);
                Self(pg_sys::RegisterSnapshot(snapshot))
            }
        })
    }

    pub fn snap(&self) -> Snap {
        Snap(self.0)
    }
}

impl Drop for LatestMvcc {
    fn drop(&mut self) {
        if !crate::unwinding() {
            // SAFETY: registered in `take`.
            unsafe { pg_sys::UnregisterSnapshot(self.0) }
        }
    }
}
