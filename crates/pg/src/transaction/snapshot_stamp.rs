//! Tells whether what one snapshot has seen can be reused under another.

use super::ids::Xid;
use super::snapshot::Snap;
use super::visible_set::xids;

/// The transactions that an MVCC snapshot sees as ended.
///
/// A later snapshot usually sees them too, but not an imported one, or one of a transaction that spans nodes.
#[derive(Clone)]
pub struct SnapshotStamp {
    xmax: Xid,
    /// Sorted by value.
    running: Box<[u32]>,
}

impl SnapshotStamp {
    /// The snapshot must be [plain](Snap::is_plain).
    pub fn of(snapshot: Snap) -> Self {
        let mut running: Box<[u32]> = listed_as_running(snapshot).map(Xid::to_u32).collect();
        running.sort_unstable();
        Self { xmax: xmax(snapshot), running }
    }

    /// Whether a plain snapshot sees all commits that the stamped one saw. It may err towards false.
    pub fn is_included_in(&self, snapshot: Snap) -> bool {
        // Top-level IDs are always listed, and hide their subtransactions from both snapshots.
        let was_hidden = |xid: Xid| !xid.precedes(self.xmax) || self.running.binary_search(&xid.to_u32()).is_ok();
        !xmax(snapshot).precedes(self.xmax) && listed_as_running(snapshot).all(was_hidden)
    }

    /// Bytes held.
    pub fn memory(&self) -> usize {
        size_of_val(&*self.running)
    }
}

fn xmax(snapshot: Snap) -> Xid {
    // SAFETY: the snapshot outlives its handle.
    unsafe { (*snapshot.raw()).xmax }.into()
}

/// A standby lists all IDs as subtransactions.
fn listed_as_running(snapshot: Snap) -> impl Iterator<Item = Xid> {
    // SAFETY: the snapshot outlives its handle, and its arrays have the stated lengths. A copy of an overflowed one may lack the second.
    let (top_level, children) = unsafe {
        let data = &*snapshot.raw();
        let child_count = if data.subxip.is_null() { 0 } else { data.subxcnt as usize };
        (xids(data.xip, data.xcnt as usize), xids(data.subxip, child_count))
    };
    top_level.iter().chain(children).copied()
}
