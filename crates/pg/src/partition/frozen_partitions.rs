//! Reuses one partition descriptor while attaching several non-overlapping partitions. PostgreSQL would rebuild it
//! twice for each.

use crate::catalog::invalidation::Listener;
use crate::pg_sys::{self, Oid};
use crate::session_state::Scoped;
use crate::{LockMode, OpenRel, Rel};
use std::cell::Cell;

/// The table, the descriptor that it keeps, and the transaction.
type Frozen = (pg_sys::Relation, pg_sys::PartitionDesc, pg_sys::TransactionId);

thread_local! {
    static FROZEN: Cell<Option<Frozen>> = const { Cell::new(None) };
}

/// Until it is dropped this process sees a table with the partitions that it had at first.
pub struct FrozenPartitions {
    /// Dropped before the table is closed.
    _scope: Scoped<Cell<Option<Frozen>>>,
    table: OpenRel,
}

impl FrozenPartitions {
    /// The table must be locked against others who attach or detach, and no statement read it meanwhile. `None` if another table is frozen.
    pub fn new(table: Rel) -> Option<Self> {
        static LISTENER: Listener = Listener::new(on_invalidation);
        LISTENER.start();
        if FROZEN.get().is_some() {
            return None;
        }
        // Descriptors are kept for as long as the table is open.
        let open = OpenRel::table(table.oid(), LockMode::NoLock);
        let table = open.rel().raw();
        // SAFETY: the table is open and partitioned, in a transaction that is about to write.
        let frozen = unsafe { (table, pg_sys::RelationGetPartitionDesc(table, false), pg_sys::GetTopTransactionId()) };
        Some(Self { _scope: Scoped::set(&FROZEN, Some(frozen)), table: open })
    }
}

impl Drop for FrozenPartitions {
    fn drop(&mut self) {
        // SAFETY: the table is open; PostgreSQL makes a descriptor when it next needs one.
        unsafe { (*self.table.rel().raw()).rd_partdesc = std::ptr::null_mut() };
    }
}

// PRIVATE: [speed] Keeps `rd_partdesc` while chunks are attached.
// Without it: 2.2x for adding 10 chunks to 250.
// Check: `RelationGetPartitionDesc`; when old descriptors are freed.
/// Called after the entry of the relation cache has been rebuilt. Not guarded: it raises nothing.
fn on_invalidation(_relation: Oid) {
    let Some((table, descriptor, transaction)) = FROZEN.get() else { return };
    // SAFETY: the table is open while that transaction runs, so its entry and the descriptor are where they were.
    unsafe {
        // A terminated process exits without unwinding, and may start another transaction.
        if pg_sys::IsTransactionState() && pg_sys::GetTopTransactionIdIfAny() == transaction {
            (*table).rd_partdesc = descriptor;
        }
    }
}
