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
use super::stripe::tombstone_cache;
use super::write::route::{self, Route};
use super::write::write_buffer;
use crate::monitor::counters::{self, Counter};
use crate::pg::access::in_place;
use crate::pg::access::relation::FileId;
use crate::pg::error::OrRaise;
use crate::pg::ffi::infallible;
use crate::pg::memory::tracked_local;
use crate::pg::transaction::snapshot::DirtySnapshot;
use crate::pg::{Rel, pg_sys};
use hashbrown::HashMap;
use std::cell::{Cell, RefCell};

/// Spans of which a statement remembers what it knows, some 200 bytes each.
const MAX_SPANS: usize = 1 << 14;
/// Tables, or partitions, of which it does.
const MAX_TABLES: usize = 16;
/// New versions that a bulk tombstone has room for at least.
const MIN_SUCCESSORS: usize = 8;

/// Entries of [`DELETED`], some 40 bytes each; beyond that all are forgotten.
const MAX_DELETED_WORDS: usize = 200_000;

/// What a statement knows of a table. All of it can be found out again.
struct Statement {
    file: FileId,
    cid: pg_sys::CommandId,
    subtransaction: pg_sys::SubTransactionId,
    finder: Finder,
    reader: Option<RowReader>,
    keys: Vec<usize>,
    spans: HashMap<Span, SpanState>,
    /// The span of the row before.
    last: Option<Span>,
}

/// What it knows of a span.
struct SpanState {
    /// When it last had the span's lock.
    turn: Turn,
    /// Rows that had a lock tuple or a tombstone then.
    held: SpanRows,
    /// Its bulk tombstone that takes further rows.
    open: Option<Open>,
    /// How many rows it has updated.
    updated: usize,
}

struct Open {
    at: pg_sys::ItemPointerData,
    successors: usize,
    room: usize,
}

tracked_local! {
    #[allow(clippy::vec_box, reason = "one is taken out and put back for each row")]
    static STATEMENTS: RefCell<Vec<Box<Statement>>> = const { RefCell::new(Vec::new()) };
}

thread_local! {
    /// The row that has been updated last.
    static UPDATED: Cell<Option<(FileId, RowNumber)>> = const { Cell::new(None) };
    /// Rows that this transaction has deleted in bulk, as bitmaps of 64 row numbers.
    static DELETED: RefCell<hashbrown::HashMap<(FileId, u64), u64>> = RefCell::default();
}

/// Whether there is anything to forget.
#[inline]
pub fn is_active() -> bool {
    STATEMENTS.is_used() && STATEMENTS.with_borrow(|statements| !statements.is_empty())
}

/// Whether a rollback has to call [`forget`] even between statements.
pub fn has_deleted() -> bool {
    DELETED.with_borrow(|deleted| !deleted.is_empty())
}

/// A command is over, and with it the snapshot that has kept its stripes.
pub fn forget_command(cid: pg_sys::CommandId) {
    UPDATED.set(None);
    STATEMENTS.with_borrow_mut(|statements| statements.retain(|statement| statement.cid != cid));
}

/// The transaction is over, or a part of it has been rolled back.
pub fn forget() {
    DELETED.take();
    UPDATED.set(None);
    STATEMENTS.with_borrow_mut(Vec::clear);
}

/// Takes the last statement that fits out of the list: it may call functions of users, which change other rows.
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
fn with_statement<T>(
    table: Rel,
    cid: pg_sys::CommandId,
    work: impl FnOnce(&mut Statement, &Store) -> Option<T>,
) -> Option<T> {
    let file = table.file();
    // SAFETY: rows are changed inside a transaction.
    let subtransaction = unsafe { infallible::GetCurrentSubTransactionId() };
    let known = take(|known| known.file == file && known.cid == cid && known.subtransaction == subtransaction);
    let store = if known.is_some() { Store::open_again(table)? } else { Store::open_for_write(table) };
    let mut statement = known.unwrap_or_else(|| {
        let (finder, keys, spans) = (Finder::default(), by_number::key_columns(table), HashMap::new());
        Box::new(Statement { file, cid, subtransaction, finder, reader: None, keys, spans, last: None })
    });
    let done = work(&mut statement, &store);
    put_back(statement);
    done
}

/// Deletes a row; false if that is still to be done.
pub fn delete(table: Rel, row: RowNumber, cid: pg_sys::CommandId) -> bool {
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

/// Replaces a row by the one in `new`, which goes into a stripe; `None` if that is still to be done.
///
/// # Safety
/// `new` must be a non-empty slot of the table's row type.
pub unsafe fn update(
    table: Rel,
    old: RowNumber,
    new: *mut pg_sys::TupleTableSlot,
    cid: pg_sys::CommandId,
) -> Option<Successor> {
    let Route::Buffer(stripes) = route::route(table, cid, 1) else { return None };
    let successor = with_statement(table, cid, |statement, store| {
        let (stripe, at) = statement.finder.find(store, old).or_raise()?;
        let keeps_key = statement.keys.iter().all(|column| {
            let value = by_number::reader_of(stripe, &mut statement.reader).value(store, at, *column).or_raise();
            // SAFETY: the caller's promise.
            unsafe { by_number::has_value(table, new, *column, value) }
        });
        statement.end(store, old, Some(Replacement { keeps_key, stripes }))?
    })?;
    // SAFETY: the caller's promise.
    if unsafe { write_buffer::push(table, &[new], cid, stripes) }.closed {
        route::count_stripe(table);
    }
    UPDATED.set(Some((table.file(), old)));
    Some(successor)
}

/// Whether this transaction is known to have replaced or deleted a row. The unique check of its next version meets it.
#[inline]
pub fn has_ended(table: Rel, row: RowNumber) -> bool {
    UPDATED.get().is_some_and(|(file, updated)| updated == row && file == table.file())
        || DELETED
            .with_borrow(|all| all.get(&(table.file(), row.0 / 64)).is_some_and(|bits| bits >> (row.0 % 64) & 1 == 1))
}

/// Fetches a version, whoever sees it, of a table of which many rows are being changed; false if that is still to be done.
///
/// # Safety
/// `slot` must be one of ours, of the table's row type.
pub unsafe fn fetch(table: Rel, row: RowNumber, slot: *mut pg_sys::TupleTableSlot) -> bool {
    let Some(mut statement) = take(|statement| statement.file == table.file()) else { return false };
    let Statement { finder, reader, .. } = &mut *statement;
    let is_fetched = Store::open_again(table).is_some_and(|store| {
        let Some((stripe, at)) = finder.find(&store, row).or_raise() else { return false };
        let found = || Some(Found::Stripe(stripe.clone(), at));
        // SAFETY: the caller's promise; the reader is this table's.
        unsafe { by_number::fetch_with(&store, row, slot, reader, by_number::Rows::Many, found) }
    });
    put_back(statement);
    is_fetched
}

/// What is to take the place of a row.
#[derive(Clone, Copy)]
struct Replacement {
    keeps_key: bool,
    /// Stripes that the statement has filled.
    stripes: usize,
}

impl Statement {
    /// Puts a stripe row into a bulk tombstone unless somebody holds it, with the number that its replacement is going to get.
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
            // ON CONFLICT locks each row first, and would have the whole span read for each.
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
            // Numbers are reserved for a row that is free, but not under the lock.
            drop(lock);
            write_buffer::reserve(table, cid, new?.stripes);
            let ended = self.end(store, row, new);
            if ended.is_none() {
                write_buffer::give_up(table, cid);
            }
            return ended;
        };
        if !state.has_room(successor) {
            let room = (expected + expected / 4).max(state.updated).clamp(MIN_SUCCESSORS, MAX_SUCCESSORS);
            state.open = Some(Open::insert(store, row, cid, if new.is_some() { room } else { 0 }));
        }
        state.add(store, row, successor, cid, || true).then_some(successor)
    }
}

/// Which of the rows `from..=to` of a span have a lock tuple or a tombstone, of transactions in progress too.
fn held(store: &Store, from: RowNumber, to: RowNumber) -> SpanRows {
    let (mut rows, mut dirty) = (SpanRows::none(Span::of(from)), DirtySnapshot::new());
    let mut holders = store.scan_holders(from, to, dirty.snap());
    while let Some(stored) = holders.next_any() {
        match stored.item {
            _ if !stored.visible() => {}
            Item::LockTuple(row) | Item::Tombstone(row) => rows.insert(row),
            // Nobody adds to it while the span is locked.
            Item::BulkTombstone(first) => rows.add(&tombstones::bulk_rows(store, first, stored.pinned.payload())),
            _ => {}
        }
    }
    rows
}

impl Open {
    /// A bulk tombstone that is going to get a row, with room for so many new versions.
    fn insert(store: &Store, row: RowNumber, cid: pg_sys::CommandId, room: usize) -> Self {
        let at = store.insert(Item::BulkTombstone(row).key(), &bulk_tombstone::empty(room), cid, 0);
        tombstone_cache::count(store.relation().file(), row);
        counters::add(Counter::BulkTombstones, 1);
        Self { at, successors: 0, room }
    }
}

impl SpanState {
    fn has_room(&self, new: Option<Successor>) -> bool {
        self.open.as_ref().is_some_and(|open| new.is_none() || open.successors < open.room)
    }

    /// Adds a row to the bulk tombstone; false if there is no room, or it `may` not.
    #[inline]
    fn add(
        &mut self,
        store: &Store,
        row: RowNumber,
        new: Option<Successor>,
        cid: pg_sys::CommandId,
        may: impl FnOnce() -> bool,
    ) -> bool {
        let has_room = self.has_room(new);
        let Some(open) = self.open.as_mut().filter(|_| has_room) else { return false };
        let (place, bit) = bulk_tombstone::mark(row);
        let (at, entry) = new.map(|new| bulk_tombstone::entry(open.successors, row, new)).unwrap_or_default();
        let pieces = [(place, &bit[..]), (at, &entry)];
        let updated = usize::from(new.is_some());
        if !in_place::set_bits(store.relation(), open.at, &pieces[..=updated], may).or_raise() {
            return false;
        }
        open.successors += updated;
        self.updated += updated;
        self.held.insert(row);
        snapshot_stripes::note_tombstone(cid);
        true
    }
}
