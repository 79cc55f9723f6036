//! Locks that make checking a stripe row's state atomic with creating its first lock tuple or a tombstone.

use super::Store;
use super::key::{RowNumber, Span};
use crate::pg::Rel;
use crate::pg::access::heap;
use crate::pg::server::lwlock::{LwLock, LwLockGuard};
use crate::pg::server::shmem::Area;
use std::sync::atomic::{AtomicU64, Ordering};

/// Spans that follow each other have counts of their own, so many of them.
const COUNTS: usize = 1 << 14;

/// How often spans have been locked.
pub static AREA: Area<SpanCounts> = Area::new(c"orochi span locks");
/// Shared by those who are at single rows, so that neighbours do not wait for each other.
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

/// Held for a few page accesses. Nobody finds a deadlock on it, so meanwhile no relation may be opened and no transaction waited for.
pub struct SpanLock {
    _row: Option<LwLockGuard>,
    _span: LwLockGuard,
    pub turn: Turn,
}

/// The how manyth lock one was, of its span and some others.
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

/// Waits for who has locked a single row of the table with this storage relation.
pub fn wait_for_row(storage: Rel, row: RowNumber) {
    drop(ROWS.exclusive_of(storage.file().scattered() + row.0 as usize));
}

/// Takes the locks that writing needs. Returns where the table's spans and rows begin among those of all tables.
fn prepare(store: &Store) -> usize {
    heap::assign_xid();
    store.indexes();
    store.relation().file().scattered()
}

impl Turn {
    fn next(place: usize) -> Self {
        let count = AREA.get().map(|counts| &counts.0[place % COUNTS]);
        Self(count.map(|count| (count, count.fetch_add(1, Ordering::AcqRel) + 1)))
    }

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
