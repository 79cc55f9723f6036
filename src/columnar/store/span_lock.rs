//! Locks that make checking a stripe row's state atomic with creating its first lock tuple or a tombstone.

use super::Store;
use super::key::{RowNumber, Span};
use crate::pg::server::lwlock::{LwLock, LwLockGuard};
use crate::pg::server::shmem::Area;
use crate::pg::{Rel, server};
use std::sync::atomic::{AtomicU64, Ordering};

/// The number of counters. Consecutive spans use different ones.
const COUNTS: usize = 1 << 14;

/// How often spans have been locked.
pub static AREA: Area<SpanCounts> = Area::new(c"orochi span locks");
/// Taken in shared mode for single rows, so that adjacent rows do not block each other.
pub static SPANS: LwLock<128> = LwLock::new(c"orochi_span");
/// Taken after that of the span.
pub static ROWS: LwLock<128> = LwLock::new(c"orochi_row");

/// The counts, in shared memory.
pub struct SpanCounts([AtomicU64; COUNTS]);

impl Default for SpanCounts {
    fn default() -> Self {
        Self(std::array::from_fn(|_| AtomicU64::new(0)))
    }
}

/// Held for a few page accesses. It has no deadlock detection, so the holder must not open a relation or wait for a transaction.
pub struct SpanLock {
    _row: Option<LwLockGuard>,
    _span: LwLockGuard,
    pub turn: Turn,
}

/// The sequence number of a lock acquisition, among the spans that share a counter.
#[derive(Clone, Copy, Default)]
pub struct Turn(Option<(&'static AtomicU64, u64)>);

impl SpanLock {
    /// Locks all rows of a span.
    pub fn whole(store: &Store, span: Span) -> Self {
        let place = prepare(store) + span.0 as usize;
        Self { _span: SPANS.exclusive_of(place), _row: None, turn: Turn::next(place) }
    }

    /// Locks one of them.
    pub fn row(store: &Store, row: RowNumber) -> Self {
        let table = prepare(store);
        let place = table + Span::of(row).0 as usize;
        Self {
            _span: SPANS.shared_of(place),
            _row: Some(ROWS.exclusive_of(table + row.0 as usize)),
            turn: Turn::next(place),
        }
    }
}

/// Waits for the holder of a single row's lock, given the table's storage relation.
pub fn wait_for_row(storage: Rel, row: RowNumber) {
    drop(ROWS.exclusive_of(storage.file().scattered() + row.0 as usize));
}

/// Takes the heavyweight locks that writing needs. Returns the table's offset into the lock arrays.
fn prepare(store: &Store) -> usize {
    server::begin_writing();
    store.indexes();
    store.relation().file().scattered()
}

impl Turn {
    fn next(place: usize) -> Self {
        let count = AREA.get().map(|counts| &counts.0[place % COUNTS]);
        Self(count.map(|count| (count, count.fetch_add(1, Ordering::AcqRel) + 1)))
    }

    /// Whether the lock has not been acquired since. If so, a caller that has locked the page of its bulk tombstone may
    /// extend it without the span lock, because a later holder increments the counter before it locks and reads that
    /// page.
    #[inline]
    pub fn is_last(self) -> bool {
        self.0.is_some_and(|(count, turn)| count.load(Ordering::Acquire) == turn)
    }

    /// Whether there was no acquisition between an earlier one and this one.
    pub fn follows(self, earlier: Self) -> bool {
        self.0.zip(earlier.0).is_some_and(|((_, turn), (_, earlier))| turn == earlier + 1)
    }
}
