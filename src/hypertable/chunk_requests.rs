//! Pending chunk requests. One worker creates all requested chunks of a hypertable as a batch, which is faster than one
//! at a time.

use crate::pg::pg_sys::Oid;
use crate::pg::server::shmem::Area;
use crate::pg::server::{database, process};
use std::sync::atomic::{AtomicI64, AtomicU64, AtomicUsize, Ordering};

/// The number of concurrent requests. Further sessions get their chunks one at a time.
const SLOTS: usize = 64;

/// Chunks per request.
pub const MAX_CHUNKS: usize = 64;

/// A slot that is being written.
const CLAIMED: u64 = u64::MAX;

/// A request: a hypertable, or 0 if the slot is free, and ticks.
struct Slot {
    table: AtomicU64,
    count: AtomicUsize,
    ticks: [AtomicI64; MAX_CHUNKS],
}

impl Default for Slot {
    fn default() -> Self {
        Self { table: 0.into(), count: 0.into(), ticks: std::array::from_fn(|_| 0.into()) }
    }
}

/// Chunks that sessions wait for.
pub static AREA: Area<ChunkRequests> = Area::new(c"orochi wanted chunks");

/// The shared table.
pub struct ChunkRequests([Slot; SLOTS]);

impl Default for ChunkRequests {
    fn default() -> Self {
        Self(std::array::from_fn(|_| Slot::default()))
    }
}

impl ChunkRequests {
    fn add(&self, table: u64, ticks: &[i64]) -> Option<usize> {
        let claim = |slot: &Slot| slot.table.compare_exchange(0, CLAIMED, Ordering::AcqRel, Ordering::Relaxed).is_ok();
        let found = self.0.iter().position(claim)?;
        self.0[found].ticks.iter().zip(ticks).for_each(|(cell, tick)| cell.store(*tick, Ordering::Relaxed));
        self.0[found].count.store(ticks.len(), Ordering::Relaxed);
        self.0[found].table.store(table, Ordering::Release);
        Some(found)
    }

    fn of(&self, table: u64) -> Vec<i64> {
        let wanted = self.0.iter().filter(|slot| slot.table.load(Ordering::Acquire) == table);
        let ticks = wanted.flat_map(|slot| slot.ticks.iter().take(slot.count.load(Ordering::Relaxed)));
        ticks.map(|tick| tick.load(Ordering::Relaxed)).collect()
    }
}

/// This process's slot, counted from 1, or 0. It is also cleared at exit, because a FATAL error does not drop the
/// [`ChunkRequest`].
static OWN_SLOT: AtomicUsize = AtomicUsize::new(0);

/// Lasts until it is dropped.
#[must_use]
pub struct ChunkRequest(());

impl Drop for ChunkRequest {
    fn drop(&mut self) {
        clear();
    }
}

/// Identifies a hypertable across databases.
fn key(table: Oid) -> u64 {
    let database = database::current();
    u64::from(database.to_u32()) << 32 | u64::from(table.to_u32())
}

fn clear() {
    let mine = OWN_SLOT.swap(0, Ordering::Relaxed).checked_sub(1);
    if let Some((requests, slot)) = AREA.get().zip(mine) {
        requests.0[slot].table.store(0, Ordering::Release);
    }
}

/// Publishes the ticks whose chunks this session waits for.
pub fn request(table: Oid, ticks: &[i64]) -> ChunkRequest {
    process::at_exit_once(clear);
    let slot = AREA.get().and_then(|requests| requests.add(key(table), ticks));
    OWN_SLOT.store(slot.map_or(0, |slot| slot + 1), Ordering::Relaxed);
    ChunkRequest(())
}

/// The requested ticks of a hypertable.
pub fn of(table: Oid) -> Vec<i64> {
    AREA.get().map_or_else(Vec::new, |requests| requests.of(key(table)))
}

#[cfg(test)]
mod unit {
    use super::*;

    #[test]
    fn requests_are_known_by_table() {
        let requests = ChunkRequests::default();
        assert_eq!(
            (requests.add(7, &[1, 5]), requests.add(8, &[2]), requests.add(7, &[-3])),
            (Some(0), Some(1), Some(2))
        );
        assert_eq!((requests.of(7), requests.of(9)), (vec![1, 5, -3], vec![]));
        requests.0[0].table.store(0, Ordering::Relaxed);
        assert_eq!((requests.of(7), requests.add(9, &[4])), (vec![-3], Some(0)));
        assert_eq!((3..SLOTS).filter_map(|_| requests.add(1, &[1])).count(), SLOTS - 3);
        assert_eq!(requests.add(1, &[1]), None);
    }
}
