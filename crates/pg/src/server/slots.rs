//! Replication slots, for a process that is connected to no database.

use super::replication::Lsn;
use crate::pg_sys::{self, ReplicationSlotPersistency::RS_PERSISTENT};
use std::ffi::{CStr, CString};
use std::sync::atomic::{AtomicBool, Ordering::Acquire};

/// A persistent slot.
pub struct Slot {
    pub name: String,
    /// The process that uses it, or 0.
    pub pid: i32,
    pub restart_lsn: Lsn,
    pub is_logical: bool,
    pub is_invalidated: bool,
    /// Standbys can synchronize it, from PostgreSQL 17 on.
    pub failover: bool,
}

// PRIVATE: [wal] Reads the array of replication slots without its locks.
// Check: `ReplicationSlotCreate`, `pg_get_replication_slots`.
pub fn list() -> Vec<Slot> {
    // SAFETY: shared memory has `max_replication_slots` slots, whose names are always terminated. A slot that changes meanwhile is seen in the next call.
    unsafe {
        let read = |index| {
            let slot = (&raw const (*pg_sys::ReplicationSlotCtl).replication_slots).cast::<pg_sys::ReplicationSlot>();
            let in_use = AtomicBool::from_ptr((&raw const (*slot.add(index)).in_use).cast_mut()).load(Acquire);
            let pg_sys::ReplicationSlot { active_pid, data, .. } = slot.add(index).read_volatile();
            (in_use && data.persistency == RS_PERSISTENT).then(|| Slot {
                name: CStr::from_ptr(data.name.data.as_ptr()).to_string_lossy().into_owned(),
                pid: active_pid,
                restart_lsn: data.restart_lsn,
                is_logical: data.database != pg_sys::InvalidOid,
                #[cfg(feature = "pg15")]
                is_invalidated: data.invalidated_at != 0 && data.restart_lsn == 0,
                #[cfg(not(feature = "pg15"))]
                is_invalidated: data.invalidated != pg_sys::ReplicationSlotInvalidationCause::RS_INVAL_NONE,
                #[cfg(any(feature = "pg15", feature = "pg16"))]
                failover: false,
                #[cfg(not(any(feature = "pg15", feature = "pg16")))]
                failover: data.failover,
            })
        };
        (0..pg_sys::max_replication_slots as usize).filter_map(read).collect()
    }
}

pub fn find(name: &str) -> Option<Slot> {
    list().into_iter().find(|slot| slot.name == name)
}

/// Creates a physical slot that reserves WAL at once.
pub fn create(name: &str) {
    crate::compat::workers::create_physical_slot(&CString::new(name).unwrap_or_default());
    // SAFETY: this process has just created, and so acquired, the slot.
    unsafe {
        pg_sys::ReplicationSlotReserveWal();
        pg_sys::ReplicationSlotMarkDirty();
        pg_sys::ReplicationSlotSave();
        pg_sys::ReplicationSlotRelease();
    }
}

// PRIVATE: [wal] Sets a physical slot's `restart_lsn`, also backward.
// Check: `pg_physical_replication_slot_advance`.
/// Makes an unused physical slot retain whatever WAL still exists from a position on.
pub fn retain_from(name: &str, lsn: Lsn) {
    let name = CString::new(name).unwrap_or_default();
    // SAFETY: as `pg_replication_slot_advance()`: the slot is acquired, and changed under its spinlock.
    unsafe {
        #[cfg(not(feature = "pg18"))]
        pg_sys::ReplicationSlotAcquire(name.as_ptr(), true);
        #[cfg(feature = "pg18")]
        pg_sys::ReplicationSlotAcquire(name.as_ptr(), true, false);
        let slot = pg_sys::MyReplicationSlot;
        pg_sys::SpinLockAcquire(&raw mut (*slot).mutex);
        (*slot).data.restart_lsn = lsn;
        pg_sys::SpinLockRelease(&raw mut (*slot).mutex);
        pg_sys::ReplicationSlotMarkDirty();
        pg_sys::ReplicationSlotsComputeRequiredLSN();
        pg_sys::ReplicationSlotRelease();
    }
}

/// Raises an error if the slot is in use.
pub fn remove(name: &str) {
    // SAFETY: the name is terminated, and this process holds no slot.
    unsafe { pg_sys::ReplicationSlotDrop(CString::new(name).unwrap_or_default().as_ptr(), true) };
}

// PRIVATE: [wal] Marks all replication slots as dirty, so that their confirmed positions are saved.
// Check: `ReplicationSlotMarkDirty`, `SaveSlotToPath`.
/// Makes the confirmed positions of all slots durable. PostgreSQL saves them only together with other changes.
pub fn save_all() {
    // SAFETY: the array has `max_replication_slots` entries, whose flags their spinlocks protect.
    unsafe {
        for index in 0..pg_sys::max_replication_slots as usize {
            let slot =
                (&raw mut (*pg_sys::ReplicationSlotCtl).replication_slots).cast::<pg_sys::ReplicationSlot>().add(index);
            pg_sys::SpinLockAcquire(&raw mut (*slot).mutex);
            if (*slot).in_use {
                ((*slot).dirty, (*slot).just_dirtied) = (true, true);
            }
            pg_sys::SpinLockRelease(&raw mut (*slot).mutex);
        }
    }
    crate::compat::decoding::checkpoint_slots();
}

// PRIVATE: [wal] Reads the plugins of logical slots without a lock.
// Check: `CreateInitDecodingContext` sets the name before the slot waits for running transactions.
/// Whether this database has a logical slot whose plugin is not pgoutput, and so may ignore publications.
///
/// A new slot is visible here before it waits for the running transactions, so it misses no later one.
pub(crate) fn any_ignores_publications() -> bool {
    // SAFETY: shared memory has `max_replication_slots` slots. The plugin's name is copied, and its last byte is always 0.
    unsafe {
        (0..pg_sys::max_replication_slots as usize).any(|index| {
            let slots = &raw mut (*pg_sys::ReplicationSlotCtl).replication_slots;
            let slot = slots.cast::<pg_sys::ReplicationSlot>().add(index);
            let in_use = AtomicBool::from_ptr(&raw mut (*slot).in_use).load(Acquire);
            if !in_use || (&raw const (*slot).data.database).read_volatile() != pg_sys::MyDatabaseId {
                return false;
            }
            let plugin = (&raw const (*slot).data.plugin).read_volatile();
            CStr::from_ptr(plugin.data.as_ptr()) != c"pgoutput"
        })
    }
}
