//! Vacuums the storage relation behind the mover, and shrinks its file once writes have stopped.
//!
//! Each moved row and folded tombstone leaves a dead tuple whose index entry scans must read, and autovacuum comes once a
//! minute at best. It also skips the indexes of a file with few dead tuples, and then cannot truncate it.

use super::throttle::Throttle;
use super::{Effort, pack};
use crate::columnar::store::Store;
use crate::pg::Rel;
use crate::pg::access::heap_vacuum::LockedHeap;
use crate::pg::access::table_stats;
use crate::pg::error::OrRaise;
use crate::pg::storage::locks::Lock;
use crate::pg::transaction::horizon;
use crate::pg::transaction::ids::Xid;
use std::time::{Duration, Instant};

/// Fewer dead tuples cost a scan less than a VACUUM costs.
const MIN_DEAD_TUPLES: u64 = 2_000;
/// A longer VACUUM would hold up the worker's other jobs, and is left to autovacuum.
const MAX_PAGES: u64 = 1 << 16;
/// The least pause between two runs during writes.
const MIN_PAUSE: Duration = Duration::from_secs(2);
/// The time without writes after which the file is shrunk.
const QUIET_TIME: Duration = Duration::from_secs(5);
/// A round frees the space into which the next one can pack.
const MAX_ROUNDS: u8 = 5;

/// The state of one table.
#[derive(Clone, Copy)]
pub struct Cleanup {
    /// The cumulative count of written rows, and when it last changed.
    writes: i64,
    written_at: Instant,
    pace: Throttle,
    /// VACUUM can remove nothing more until the horizon has passed this.
    blocked_by: Xid,
    /// Rounds of compaction and VACUUM since the last write.
    rounds: u8,
    is_compacting: bool,
}

/// When to work on the table again.
pub enum Next {
    Now,
    At(Instant),
    AfterChange,
}

impl Cleanup {
    pub fn new(writes: i64) -> Self {
        let pace = Throttle::default();
        Self { writes, written_at: Instant::now(), pace, blocked_by: Xid::INVALID, rounds: 0, is_compacting: false }
    }

    /// Records the table's count of written rows.
    pub fn note_writes(&mut self, writes: i64) {
        if writes != self.writes {
            *self = Self { pace: self.pace, blocked_by: self.blocked_by, ..Self::new(writes) };
        }
    }

    /// While the file is shrunk, the last rows and tombstones must leave its end too.
    pub fn effort(&self) -> Effort {
        if self.is_compacting { Effort::Thorough } else { Effort::Economic }
    }

    /// Call in a transaction of its own when the mover has nothing more to do. The table must have the mover's lock.
    pub fn run(&mut self, table: Rel) -> Next {
        let was_compacting = std::mem::take(&mut self.is_compacting);
        let Some(store) = Store::open(table) else { return Next::AfterChange };
        let is_bloated = pack::is_bloated(&store).or_raise();
        drop(store);
        let Some(storage) = LockedHeap::try_open(table.storage_relation()) else { return self.later() };
        if !is_bloated {
            self.rounds = 0;
        }
        let shrinks = is_bloated && self.rounds < MAX_ROUNDS && storage.options().allows_truncation();
        let dead_tuples = table_stats::dead_rows(storage.rel()).max(0) as u64;
        if !storage.options().allows_autovacuum() || !(shrinks || dead_tuples >= MIN_DEAD_TUPLES) {
            return Next::AfterChange;
        }
        let pages = storage.pages_to_read();
        if pages > MAX_PAGES || !(shrinks || dead_tuples >= pages / 2) {
            return Next::AfterChange;
        }

        if was_compacting {
            self.blocked_by = Xid::next_unassigned().previous();
        }
        let horizon = horizon::oldest_xid(storage.rel());
        let is_current = horizon == Xid::next_unassigned();
        if !self.pace.due() || !(is_current || !self.blocked_by.is_valid() || self.blocked_by.precedes(horizon)) {
            return self.later();
        }
        // Truncation would wait for the sessions that are using the file.
        let truncates = shrinks
            && self.written_at.elapsed() >= QUIET_TIME
            && !Lock::relation(storage.rel().oid()).is_held_by_others();
        if !truncates && dead_tuples < MIN_DEAD_TUPLES {
            return self.later();
        }

        self.pace.measure_step(|| storage.vacuum(truncates));
        self.blocked_by = horizon;
        if !truncates {
            self.pace.pause(MIN_PAUSE);
            return self.later();
        }
        self.pace.forget();
        self.rounds += 1;
        let store = Store::open(table);
        self.is_compacting = self.rounds < MAX_ROUNDS && store.is_some_and(|store| pack::is_bloated(&store).or_raise());
        Next::Now
    }

    /// Polls less often the longer the table has been quiet, because an old snapshot may stay for hours.
    fn later(&self) -> Next {
        Next::At(Instant::now() + (self.written_at.elapsed() / 4).max(Duration::from_secs(1)))
    }
}
