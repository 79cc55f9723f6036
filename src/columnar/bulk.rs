//! Bulk UPDATE and DELETE of stripe rows (docs/internals/storage.md, "Bulk UPDATE and DELETE"). Special cases fall back
//! to [`super::dml`].

use super::read::finder::Finder;
use super::read::lookup::Found;
use super::read::reader::RowReader;
use super::read::{by_number, snapshot_stripes};
use super::store::bulk_tombstone::{self, MAX_SUCCESSORS, SpanRows, Successor};
use super::store::key::{Item, RowNumber, Span};
use super::store::span_lock::{SpanLock, Turn};
use super::store::{Store, metapage, tombstones};
use super::write::route::{self, Route};
use super::write::write_buffer;
use crate::columnar::store::slot::{ColumnarSlot, TableSlot};
use crate::monitor::counters::{self, Counter};
use crate::pg::Rel;
use crate::pg::access::relation::FileId;
use crate::pg::access::tid::Tid;
use crate::pg::access::{heap, in_place};
use crate::pg::error::OrRaise;
use crate::pg::transaction::ids::{Cid, SubXid};
use crate::pg::transaction::snapshot::DirtySnapshot;
use hashbrown::HashMap;
use std::cell::{Cell, RefCell};

/// Maximum number of cached spans per statement, about 200 bytes each.
const MAX_SPANS: usize = 1 << 14;
/// Maximum number of tables or partitions with cached state.
const MAX_TABLES: usize = 16;
/// Minimum capacity of a bulk tombstone for new versions.
const MIN_SUCCESSORS: usize = 8;

/// Entries of [`DELETED`], about 40 bytes each. It is cleared at this size.
const MAX_DELETED_WORDS: usize = 200_000;

/// A statement's cached state for one table. It can be rebuilt at any time.
struct Statement {
    file: FileId,
    cid: Cid,
    subtransaction: SubXid,
    finder: Finder,
    reader: Option<RowReader>,
    keys: Vec<usize>,
    spans: HashMap<Span, SpanState>,
    /// The span of the previous row.
    last: Option<Span>,
}

/// A statement's cached state for one span.
struct SpanState {
    /// Its latest acquisition of the span lock.
    turn: Turn,
    /// Rows that had a lock tuple or a tombstone then.
    held: SpanRows,
    /// The bulk tombstone that receives further rows.
    open: Option<Open>,
    /// How many rows it has updated.
    updated: usize,
}

struct Open {
    at: Tid,
    successors: usize,
    capacity: usize,
}

thread_local! {
    #[allow(clippy::vec_box, reason = "one is taken out and put back for each row")]
    static STATEMENTS: RefCell<Vec<Box<Statement>>> = const { RefCell::new(Vec::new()) };
    /// The most recently updated row.
    static UPDATED: Cell<Option<(FileId, RowNumber)>> = const { Cell::new(None) };
    /// Rows that this transaction has deleted in bulk, as bitmaps of 64 row numbers.
    static DELETED: RefCell<hashbrown::HashMap<(FileId, u64), u64>> = RefCell::default();
}

/// Whether any statement has cached state.
#[inline]
pub fn is_active() -> bool {
    STATEMENTS.with_borrow(|statements| !statements.is_empty())
}

/// Whether a rollback has to call [`forget`] even between statements.
pub fn has_deleted() -> bool {
    DELETED.with_borrow(|deleted| !deleted.is_empty())
}

/// Call when a command ends, because its snapshot protected the cached stripes.
pub fn forget_command(cid: impl Into<Cid>) {
    let cid = cid.into();
    UPDATED.set(None);
    STATEMENTS.with_borrow_mut(|statements| statements.retain(|statement| statement.cid != cid));
}

/// Call when the transaction ends or a subtransaction aborts.
pub fn forget() {
    DELETED.take();
    UPDATED.set(None);
    STATEMENTS.with_borrow_mut(Vec::clear);
}

/// Removes the latest matching statement from the list while it is used, because user functions may change other rows meanwhile.
fn take(fits: impl Fn(&Statement) -> bool) -> Option<Box<Statement>> {
    STATEMENTS.with_borrow_mut(|all| all.iter().rposition(|statement| fits(statement)).map(|at| all.remove(at)))
}

fn put_back(statement: Box<Statement>) {
    STATEMENTS.with_borrow_mut(|statements| {
        if statements.len() >= MAX_TABLES {
            statements.remove(0);
        }
        statements.push(statement);
    });
}

#[inline]
fn with_statement<T>(table: Rel, cid: Cid, work: impl FnOnce(&mut Statement, &Store) -> Option<T>) -> Option<T> {
    let file = table.file();
    let subtransaction = SubXid::current();
    let known = take(|known| known.file == file && known.cid == cid && known.subtransaction == subtransaction);
    let store = if known.is_some() { Store::open_again(table)? } else { Store::open_for_write(table) };
    let mut statement = known.unwrap_or_else(|| {
        let (finder, keys, spans) = (Finder::default(), heap::key_columns(table), HashMap::new());
        Box::new(Statement { file, cid, subtransaction, finder, reader: None, keys, spans, last: None })
    });
    let done = work(&mut statement, &store);
    put_back(statement);
    done
}

/// Deletes a row; false if the caller must use the single-row path.
pub fn delete(table: Rel, row: RowNumber, cid: Cid) -> bool {
    let delete = |statement: &mut Statement, store: &Store| {
        statement.finder.find(store, row).or_raise()?;
        statement.end(store, row, None)
    };
    let is_deleted = route::deletes_many(table, cid) && with_statement(table, cid, delete).is_some();
    if is_deleted {
        DELETED.with_borrow_mut(|deleted| {
            if deleted.len() >= MAX_DELETED_WORDS {
                deleted.clear();
            }
            *deleted.entry((table.file(), row.0 / 64)).or_default() |= 1 << (row.0 % 64);
        });
    }
    is_deleted
}

/// Replaces a row with one that goes into a stripe; `None` if the caller must use the single-row path.
pub fn update(table: Rel, old: RowNumber, new: TableSlot, cid: Cid) -> Option<Successor> {
    let Route::Buffer(stripes) = route::route(table, cid, 1) else { return None };
    let successor = with_statement(table, cid, |statement, store| {
        let (stripe, at) = statement.finder.find(store, old).or_raise()?;
        let keeps_key = statement.keys.iter().all(|column| {
            let value = by_number::reader_of(stripe, &mut statement.reader).value(store, at, *column).or_raise();
            // SAFETY: `value` comes from the same column of the old row, and its reader has not moved.
            unsafe { by_number::has_value(table, new, *column, value) }
        });
        statement.end(store, old, Some(Replacement { keeps_key, stripes }))?
    })?;
    if write_buffer::push(table, &[new], cid, stripes).closed {
        route::count_stripe(table);
    }
    UPDATED.set(Some((table.file(), old)));
    Some(successor)
}

/// Whether this transaction is known to have updated or deleted a row. The unique check of the next version visits it.
#[inline]
pub fn has_ended(table: Rel, row: RowNumber) -> bool {
    UPDATED.get().is_some_and(|(file, updated)| updated == row && file == table.file())
        || DELETED
            .with_borrow(|all| all.get(&(table.file(), row.0 / 64)).is_some_and(|bits| bits >> (row.0 % 64) & 1 == 1))
}

/// Fetches a version, regardless of visibility, during a bulk change of its table; false if the caller must look it up.
pub fn fetch(table: Rel, row: RowNumber, slot: ColumnarSlot) -> bool {
    let Some(mut statement) = take(|statement| statement.file == table.file()) else { return false };
    let Statement { finder, reader, .. } = &mut *statement;
    let is_fetched = Store::open_again(table).is_some_and(|store| {
        let Some((stripe, at)) = finder.find(&store, row).or_raise() else { return false };
        let found = || Some(Found::Stripe(stripe.clone(), at));
        // SAFETY: `found` returns no tuple.
        unsafe { by_number::fetch_with(&store, row, slot, reader, found) }
    });
    put_back(statement);
    is_fetched
}

/// The new version of a row.
#[derive(Clone, Copy)]
struct Replacement {
    keeps_key: bool,
    /// Stripes that the statement has filled.
    stripes: usize,
}

impl Statement {
    /// Adds an unlocked stripe row to a bulk tombstone, with the row number that its new version will get.
    #[inline]
    fn end(&mut self, store: &Store, row: RowNumber, new: Option<Replacement>) -> Option<Option<Successor>> {
        let (table, span, cid) = (store.table(), Span::of(row), self.cid);
        let before = self.last.replace(span);
        let reserved = |new: Replacement| {
            write_buffer::reserved_number(table, cid).map(|row| Some(Successor { row, keeps_key: new.keeps_key }))
        };
        if let Some(state) = self.spans.get_mut(&span).filter(|state| !state.held.contains(row)) {
            let turn = state.turn;
            if let Some(successor) = new.map_or(Some(None), reserved)
                && state.add(store, row, successor, cid, || turn.is_last())
            {
                return Some(successor);
            }
        }
        if before.is_none() {
            metapage::allow_bulk_tombstones(table);
        }
        let expected = before.filter(|before| *before != span).and_then(|before| self.spans.get(&before));
        let expected = expected.map_or(0, |before| before.updated);
        if self.spans.len() >= MAX_SPANS {
            self.spans.clear();
        }
        let unknown = || SpanState { turn: Turn::default(), held: SpanRows::none(span), open: None, updated: 0 };
        let state = self.spans.entry(span).or_insert_with(unknown);
        let lock = SpanLock::whole(store, span);
        if !lock.turn.follows(state.turn) {
            // ON CONFLICT locks each row first, and would otherwise read the whole span for each.
            if held(store, row, row).contains(row) {
                return None;
            }
            state.held = held(store, span.first(), span.last());
        }
        state.turn = lock.turn;
        if state.held.contains(row) {
            return None;
        }
        let Some(successor) = new.map_or(Some(None), reserved) else {
            // Row numbers are reserved only for an unlocked row, and never under the span lock.
            drop(lock);
            write_buffer::reserve(table, cid, new?.stripes);
            let ended = self.end(store, row, new);
            if ended.is_none() {
                write_buffer::cancel_reservation(table, cid);
            }
            return ended;
        };
        if !state.has_capacity(successor) {
            let capacity = (expected + expected / 4).max(state.updated).clamp(MIN_SUCCESSORS, MAX_SUCCESSORS);
            state.open = Some(Open::insert(store, row, cid, if new.is_some() { capacity } else { 0 }));
        }
        state.add(store, row, successor, cid, || true).then_some(successor)
    }
}

/// The rows in `from..=to` that have a lock tuple or a tombstone, including uncommitted ones.
fn held(store: &Store, from: RowNumber, to: RowNumber) -> SpanRows {
    let (mut rows, mut dirty) = (SpanRows::none(Span::of(from)), DirtySnapshot::new());
    let mut holders = store.scan_holders(from, to, dirty.snap());
    while let Some(stored) = holders.next_any() {
        match stored.item {
            _ if !stored.visible() => {}
            Item::LockTuple(row) | Item::Tombstone(row) => rows.insert(row),
            // It cannot grow while the span is locked.
            Item::BulkTombstone(first) => rows.add(&tombstones::bulk_rows(store, first, stored.pinned.payload())),
            _ => {}
        }
    }
    rows
}

impl Open {
    /// Inserts an empty bulk tombstone for `capacity` new versions.
    fn insert(store: &Store, row: RowNumber, cid: Cid, capacity: usize) -> Self {
        let at = store.insert(Item::BulkTombstone(row).key(), &bulk_tombstone::empty(capacity), cid);
        counters::add(Counter::BulkTombstones, 1);
        Self { at, successors: 0, capacity }
    }
}

impl SpanState {
    fn has_capacity(&self, new: Option<Successor>) -> bool {
        self.open.as_ref().is_some_and(|open| new.is_none() || open.successors < open.capacity)
    }

    /// Adds a row to the bulk tombstone; false if that is full or `is_allowed` fails.
    #[inline]
    fn add(
        &mut self,
        store: &Store,
        row: RowNumber,
        new: Option<Successor>,
        cid: Cid,
        is_allowed: impl FnOnce() -> bool,
    ) -> bool {
        let has_capacity = self.has_capacity(new);
        let Some(open) = self.open.as_mut().filter(|_| has_capacity) else { return false };
        let (place, bit) = bulk_tombstone::mark(row);
        let (at, entry) = new.map(|new| bulk_tombstone::entry(open.successors, row, new)).unwrap_or_default();
        let pieces = [(place, &bit[..]), (at, &entry)];
        let updated = usize::from(new.is_some());
        if !in_place::set_bits(store.relation(), open.at, &pieces[..=updated], is_allowed).or_raise() {
            return false;
        }
        open.successors += updated;
        self.updated += updated;
        self.held.insert(row);
        snapshot_stripes::note_tombstone(cid);
        true
    }
}
