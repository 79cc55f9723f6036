//! Reuses one partition descriptor while attaching several non-overlapping partitions. PostgreSQL would rebuild it
//! twice for each.

use crate::pg::pg_sys::{self, Oid};
use crate::pg::{LockMode, OpenRel, Rel};
use std::cell::Cell;
use std::sync::Once;

thread_local! {
    /// The table, the description that it keeps, and the transaction.
    static FROZEN: Cell<Option<(pg_sys::Relation, pg_sys::PartitionDesc, pg_sys::TransactionId)>> = const { Cell::new(None) };
}

/// Until it is dropped this process sees a table with the partitions that it had at first.
pub struct FrozenPartitions(OpenRel);

impl FrozenPartitions {
    /// The table must be locked against others who attach or detach, and no statement read it meanwhile. `None` if another table is frozen.
    pub fn new(table: Rel) -> Option<Self> {
        static REGISTERED: Once = Once::new();
        // SAFETY: the callback lives as long as the process.
        REGISTERED.call_once(|| unsafe { pg_sys::CacheRegisterRelcacheCallback(Some(on_invalidation), 0.into()) });
        if FROZEN.get().is_some() {
            return None;
        }
        // Descriptions are kept for as long as the table is open.
        let open = OpenRel::table(table.oid(), LockMode::NoLock);
        let table = open.rel().raw();
        // SAFETY: the table is open and partitioned, in a transaction that is about to write.
        FROZEN.set(Some(unsafe {
            (table, pg_sys::RelationGetPartitionDesc(table, false), pg_sys::GetTopTransactionId())
        }));
        Some(Self(open))
    }
}

impl Drop for FrozenPartitions {
    fn drop(&mut self) {
        FROZEN.set(None);
        // SAFETY: the table is open; PostgreSQL makes a description when it next needs one.
        unsafe { (*self.0.rel().raw()).rd_partdesc = std::ptr::null_mut() };
    }
}

/// Called after the entry of the relation cache has been made anew. Not guarded: it raises nothing.
unsafe extern "C-unwind" fn on_invalidation(_argument: pg_sys::Datum, _relation: Oid) {
    let Some((table, description, transaction)) = FROZEN.get() else { return };
    // SAFETY: the table is open while that transaction runs, so its entry and the description are where they were.
    unsafe {
        // A process that is told to end leaves without unwinding, and may begin another one.
        if pg_sys::IsTransactionState() && pg_sys::GetTopTransactionIdIfAny() == transaction {
            (*table).rd_partdesc = description;
        }
    }
}
