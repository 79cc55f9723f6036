//! The transactions that an MVCC snapshot sees, as a value from which snapshots can be built.

use super::ids::Xid;
use super::query_snapshot::{RetainedSnapshot, with_current};
use super::snapshot::Snap;
use crate::pg_sys::{self, SnapshotData, TransactionId};
use crate::server::{self, database};
use serde::{Deserialize, Serialize};

/// How many transaction IDs are examined to export a snapshot whose subtransactions have overflowed.
const MAX_EXAMINED_XIDS: u32 = 100_000;

/// Invariant: it includes no running transaction, whose rows a scan would mark as aborted.
#[derive(Clone)]
pub struct VisibleSet {
    xmin: Xid,
    xmax: Xid,
    /// Without duplicates. PostgreSQL lists a transaction twice during PREPARE, also while that waits for a standby.
    running: Vec<Xid>,
    /// Their subtransactions. `None` makes PostgreSQL look them up in `pg_subtrans`.
    children: Option<Vec<Xid>>,
}

/// # Safety
/// Unless `length` is 0, the array must have that many elements, and outlive the result.
pub(super) unsafe fn xids<'a>(array: *const TransactionId, length: usize) -> &'a [Xid] {
    // SAFETY: `Xid` is a transparent wrapper, and an empty array, which may be null, is not touched.
    if length == 0 { &[] } else { unsafe { std::slice::from_raw_parts(array.cast(), length) } }
}

impl VisibleSet {
    pub fn now() -> Self {
        with_current(|current| Self::of_data(current))
    }

    pub fn of(snapshot: Snap) -> Self {
        // SAFETY: the snapshot outlives its handle.
        Self::of_data(unsafe { &*snapshot.raw() })
    }

    fn of_data(data: &SnapshotData) -> Self {
        // SAFETY: a snapshot's arrays have the lengths that it states. A copy of an overflowed one lacks the second, which is not read.
        let (running, children) = unsafe {
            (
                xids(data.xip, data.xcnt as usize),
                (!data.suboverflowed).then(|| xids(data.subxip, data.subxcnt as usize)),
            )
        };
        let mut running = running.to_vec();
        running.sort_unstable_by_key(|xid| xid.to_u32());
        running.dedup();
        Self { xmin: data.xmin.into(), xmax: data.xmax.into(), running, children: children.map(<[Xid]>::to_vec) }
    }

    /// The first ID from which all are hidden, and the number of hidden transactions before it.
    pub fn extent(&self) -> (Xid, u32) {
        (self.xmax, self.running.len() as u32)
    }

    /// Whether both see the same transactions as ended.
    pub fn equals(&self, other: &Self) -> bool {
        self.xmax == other.xmax
            && self.running.len() == other.running.len()
            && self.running.iter().all(|xid| other.running.contains(xid))
    }

    /// Goes back part of the way to `base`, an earlier set whose xmin this backend still holds.
    ///
    /// `hidden` are top-level IDs, each with whether it has subtransactions. IDs after both `base` and all of `kept` are hidden too.
    /// `None` if the result would not fit into the fixed array of a parallel worker.
    pub fn rewind(
        mut self,
        base: &Self,
        kept: impl Iterator<Item = Xid>,
        hidden: impl Iterator<Item = (Xid, bool)>,
    ) -> Option<Self> {
        let limit = kept.map(Xid::next).fold(base.xmax, Xid::newer);
        (self.xmin, self.xmax) = (base.xmin, if limit.precedes(self.xmax) { limit } else { self.xmax });
        self.running.retain(|xid| xid.precedes(self.xmax));
        for (xid, has_children) in hidden {
            if xid.precedes(self.xmax) && !self.running.contains(&xid) {
                self.running.push(xid);
                self.children.take_if(|_| has_children);
            }
        }
        // SAFETY: reads a constant of the process array.
        (self.running.len() <= unsafe { pg_sys::GetMaxSnapshotXidCount() } as usize).then_some(self)
    }

    // PRIVATE: [snapshot] Builds an MVCC snapshot from a static one and Orochi's own arrays.
    // Check: `CopySnapshot`, `XidInMVCCSnapshot`; new fields of `SnapshotData`.
    /// A new snapshot with the current command ID.
    pub fn retain(&self) -> RetainedSnapshot {
        let mut data = with_current(|current| *current);
        data.xmin = self.xmin.raw();
        self.fill(&mut data, |xids| xids.as_ptr().cast_mut().cast());
        // SAFETY: `data` is marked as static, so it is copied together with the arrays, which belong to `self`.
        unsafe { RetainedSnapshot::register(&raw mut data) }
    }

    // PRIVATE: [snapshot] Overwrites `xmax`, `xip`, `xcnt`, `subxip`, `subxcnt` and `suboverflowed` in active and
    // registered snapshots. All isolation across nodes rests on it.
    // Check: `xmin_cmp`, `FreeSnapshot`, `SerializeSnapshot`, `XidInMVCCSnapshot`.
    /// Makes an active or registered snapshot see this set, which must include what it has seen so far.
    ///
    /// Its xmin stays, because PostgreSQL orders the registered snapshots by it. An older xmin is only conservative.
    pub fn overwrite(&self, snapshot: Snap) {
        if self.equals(&Self::of(snapshot)) {
            return;
        }
        // SAFETY: the allocation has the size of the slice.
        let copy = |xids: &[Xid]| unsafe {
            let copy = pg_sys::MemoryContextAlloc(pg_sys::TopTransactionContext, size_of_val(xids)).cast::<Xid>();
            copy.copy_from_nonoverlapping(xids.as_ptr(), xids.len());
            copy.cast()
        };
        // SAFETY: such a snapshot is a copy that ends with the transaction, and whose arrays are never freed separately.
        self.fill(unsafe { &mut *snapshot.raw() }, copy);
    }

    fn fill(&self, data: &mut SnapshotData, array: impl Fn(&[Xid]) -> *mut TransactionId) {
        let children = self.children.as_deref().unwrap_or_default();
        (data.xip, data.subxip) = (array(&self.running), array(children));
        (data.xcnt, data.subxcnt) = (self.running.len() as u32, children.len() as i32);
        (data.xmax, data.suboverflowed) = (self.xmax.raw(), self.children.is_none());
    }
}

/// A primary's [`VisibleSet`], in a form that its standbys can use.
#[derive(Serialize, Deserialize)]
pub struct ExportedSet {
    xmin: u32,
    xmax: u32,
    running: Vec<u32>,
    /// The same with all subtransactions, as in a standby's own snapshots. Its `pg_subtrans` is incomplete.
    hidden: Vec<u32>,
}

impl ExportedSet {
    /// For a registered snapshot. `None` if finding the subtransactions would take too long.
    pub fn of(snapshot: Snap) -> Option<Self> {
        let VisibleSet { xmin, xmax, running, children } = VisibleSet::of(snapshot);
        let hidden = match children {
            Some(children) => running.iter().copied().chain(children).map(Xid::to_u32).collect(),
            None if xmax.to_u32().wrapping_sub(xmin.to_u32()) > MAX_EXAMINED_XIDS => return None,
            None => std::iter::successors(Some(xmin), |xid| Some(xid.next()))
                .take_while(|xid| xid.precedes(xmax))
                // A subtransaction that has just begun may not have recorded its parent yet.
                .filter(|xid| !xid.did_commit() || snapshot.is_concurrent(*xid))
                .map(Xid::to_u32)
                .collect(),
        };
        let running = running.into_iter().map(Xid::to_u32).collect();
        Some(Self { xmin: xmin.to_u32(), xmax: xmax.to_u32(), running, hidden })
    }

    // PRIVATE: [snapshot] Passes a fake `PGPROC` to the process array, to lower a standby backend's xmin.
    // Check: The fields that `ProcArrayInstallRestoredXmin` reads.
    /// On a standby that has replayed all of the set's commits, as the first snapshot of a transaction. `None` if it would not fit
    /// into the fixed arrays of a parallel worker.
    ///
    /// This lowers the backend's xmin, so the result is valid only if the primary still holds the original afterwards.
    pub fn import(self) -> Option<RetainedSnapshot> {
        // SAFETY: reads constants of the process array.
        let limits = unsafe { (pg_sys::GetMaxSnapshotXidCount(), pg_sys::GetMaxSnapshotSubxidCount()) };
        if self.running.len() > limits.0 as usize || self.hidden.len() > limits.1 as usize {
            return None;
        }
        let [running, hidden] = [self.running, self.hidden].map(|xids| xids.into_iter().map(Xid::from).collect());
        server::with_snapshot(|| {
            let (own, imported) = (Xid::from(Snap::active()?.oldest()), Xid::from(self.xmin));
            let xmin = if imported.precedes(own) { imported } else { own };
            let mut source = pg_sys::PGPROC { databaseId: database::current(), xmin: xmin.raw(), ..Default::default() };
            // SAFETY: the function reads only the database, xmin and flags of `source`, which stands for the primary's backend.
            let is_installed = unsafe { pg_sys::ProcArrayInstallRestoredXmin(xmin.raw(), &raw mut source) };
            is_installed.then(|| VisibleSet { xmin, xmax: self.xmax.into(), running, children: Some(hidden) }.retain())
        })
    }
}
