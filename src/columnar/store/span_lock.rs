//! Who gives a stripe row its first lock tuple or a tombstone looks at its state and changes it while nobody else can.

use super::key::Span;
use super::tid;
use crate::pg::Rel;
use crate::pg::relation::TupleLock;
use crate::pg::server::shmem::Area;
use std::sync::atomic::{AtomicU64, Ordering};

/// Spans that follow each other have counts of their own, so many of them.
const COUNTS: usize = 1 << 14;

/// How often spans have been locked.
pub static AREA: Area<SpanCounts> = Area::new(c"orochi span locks");

/// The counts, in shared memory.
pub struct SpanCounts([AtomicU64; COUNTS]);

impl Default for SpanCounts {
    fn default() -> Self {
        Self(std::array::from_fn(|_| AtomicU64::new(0)))
    }
}

/// Held for a few page accesses, and never while a transaction is waited for.
pub struct SpanLock {
    _lock: TupleLock,
    pub turn: Turn,
}

/// The how manyth lock one was, of its span and some others.
#[derive(Clone, Copy, Default)]
pub struct Turn(Option<(&'static AtomicU64, u64)>);

impl SpanLock {
    pub fn take(table: Rel, span: Span) -> Self {
        let lock = TupleLock::take(table, tid::to_tid(span.first()));
        let count = AREA.get().map(|counts| &counts.0[(table.file().scattered() + span.0 as usize) % COUNTS]);
        Self { _lock: lock, turn: Turn(count.map(|count| (count, count.fetch_add(1, Ordering::AcqRel) + 1))) }
    }
}

impl Turn {
    /// Whether nobody has taken the lock since. Who asks while he has the page of his bulk tombstone locked may add to that without the span's lock: whoever
    /// takes it later counts first, and locks the page before he looks.
    #[inline]
    pub fn is_last(self) -> bool {
        self.0.is_some_and(|(count, turn)| count.load(Ordering::Acquire) == turn)
    }

    /// Whether nobody had the lock between an earlier turn and this one.
    pub fn follows(self, earlier: Self) -> bool {
        self.0.zip(earlier.0).is_some_and(|((_, turn), (_, earlier))| turn == earlier + 1)
    }
}
