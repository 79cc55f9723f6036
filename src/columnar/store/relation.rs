//! An open storage relation: tuple insertion and range scans.

use super::key::{Item, Key, KeyRange, RowNumber};
use super::probe::Probe;
use super::{rebuilt_index, tid};
use crate::pg::access::keyscan::{KeyScan, contains};
use crate::pg::access::leaves::{self, Leaves};
use crate::pg::access::page::{self, Page};
use crate::pg::access::tuple::{Pinned, TupleBuffer, View};
use crate::pg::access::{heap, in_place, storage_index};
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::executor::values;
use crate::pg::ffi::externs;
use crate::pg::ffi::infallible;
use crate::pg::transaction::snapshot::Snap;
use crate::pg::{LockMode, OidExt, OpenRel, Rel, pg_sys};
use std::cell::{Cell, OnceCell, RefCell};
use std::ffi::CStr;

thread_local! {
    static TUPLE: RefCell<TupleBuffer> = RefCell::new(TupleBuffer::default());
}

/// The storage relation and its indexes, open.
pub struct Store {
    indexes: OnceCell<Vec<OpenRel>>,
    lock: LockMode,
    storage: OpenRel,
    table: Rel,
    /// The row that was last found to be inserted or deleted by the current transaction.
    in_progress: Cell<Option<RowNumber>>,
    /// Blocks that the storage relation is known to have. The lock on it keeps VACUUM from cutting any off.
    blocks: Cell<u32>,
}

impl Store {
    /// Notes that the current transaction has inserted or deleted a row.
    pub fn note_in_progress(&self, row: RowNumber) {
        self.in_progress.set(Some(row));
    }

    /// True if the row is the one last noted. It is for questions that follow at once, within the same command.
    pub fn is_in_progress(&self, row: RowNumber) -> bool {
        self.in_progress.get() == Some(row)
    }

    /// Name of a column of the table, for error messages.
    pub fn column_name(&self, column: usize) -> String {
        // SAFETY: the descriptor is valid while the table is open; names end with a NUL byte.
        unsafe {
            values::attributes(self.table.desc()).get(column).map_or_else(
                || format!("{}", column + 1),
                |a| CStr::from_ptr(a.attname.data.as_ptr()).to_string_lossy().into_owned(),
            )
        }
    }

    /// Opens the storage relation for reading; `None` if the table has none, and so no rows.
    pub fn open(table: Rel) -> Option<Self> {
        // A statement that changes the table is going to need the stronger lock, and so takes one instead of two.
        // SAFETY: the table is open.
        let changes = unsafe { infallible::CheckRelationLockedByMe(table.raw(), LockMode::RowExclusive.raw(), false) };
        Self::open_with(table, if changes { LockMode::RowExclusive } else { LockMode::AccessShare })
    }

    /// Opens the storage relation for writing, making it if the table came without one (a heap table of fixed-width columns
    /// has none, and neither has its rewritten successor).
    pub fn open_for_write(table: Rel) -> Self {
        if let Some(store) = Self::open_with(table, LockMode::RowExclusive) {
            return store;
        }
        // SAFETY: only a rewrite meets a table without a storage relation, and it holds the exclusive lock that creation needs;
        // otherwise the lock is taken here. The command counter makes the new pg_class row visible.
        unsafe {
            externs::NewHeapCreateToastTable(
                table.oid(),
                pg_sys::Datum::from(0usize),
                LockMode::AccessExclusive.raw(),
                pg_sys::InvalidOid,
            );
            pg_sys::CommandCounterIncrement();
        }
        Self::open_with(table, LockMode::RowExclusive).unwrap_or_else(|| {
            OrochiError::Internal(format!("columnar table \"{}\" has no storage relation", table.name())).raise()
        })
    }

    /// Opens it once more when it has been opened for writing, and that is not rolled back. The index is opened when it is needed.
    #[inline]
    pub fn open_again(table: Rel) -> Option<Self> {
        Some(Self::of(table, OpenRel::again(table.storage_relation())?, LockMode::RowExclusive))
    }

    fn open_with(table: Rel, lock: LockMode) -> Option<Self> {
        let oid = table.storage_relation().valid()?;
        Some(Self::of(table, OpenRel::part(oid, lock), lock)).inspect(|store| _ = store.indexes())
    }

    #[inline]
    fn of(table: Rel, storage: OpenRel, lock: LockMode) -> Self {
        Self { indexes: OnceCell::new(), lock, storage, table, in_progress: Cell::new(None), blocks: Cell::new(0) }
    }

    /// The first is the one that is read.
    #[inline]
    pub(super) fn indexes(&self) -> &[OpenRel] {
        self.indexes.get().map_or_else(|| self.open_indexes(), Vec::as_slice)
    }

    fn open_indexes(&self) -> &[OpenRel] {
        let indexes = self.indexes.get_or_init(|| storage_index::open(self.storage.rel(), self.lock));
        let Some(valid) = indexes.first() else {
            let name = self.table.name();
            OrochiError::Internal(format!("storage relation of columnar table \"{name}\" has no index")).raise();
        };
        if let Some(snapshot) = storage_index::older_standby_snapshot(valid.rel()) {
            rebuilt_index::verify(self, snapshot);
        }
        indexes
    }

    /// Lets go of the relations without closing them: after an ERROR the resource owner has done so.
    pub fn abandon(self) {
        let Self { indexes, storage, .. } = self;
        indexes.into_inner().into_iter().flatten().for_each(OpenRel::abandon);
        storage.abandon();
    }

    /// The table.
    #[inline]
    pub fn table(&self) -> Rel {
        self.table
    }

    /// The storage relation.
    #[inline]
    pub fn relation(&self) -> Rel {
        self.storage.rel()
    }

    /// Whether it is locked for writing.
    pub fn is_for_write(&self) -> bool {
        self.lock == LockMode::RowExclusive
    }

    /// Keeps others from building its index concurrently until the transaction ends; false if somebody may be doing so now.
    pub fn exclude_concurrent_build(&self) -> bool {
        // A build that begins now waits for our lock.
        self.relation().index_oids().len() == 1
            || OpenRel::try_table(self.relation().oid(), LockMode::ShareUpdateExclusive).is_some()
    }

    /// Whether the storage relation has a block.
    pub fn has_block(&self, block: u32) -> bool {
        if block >= self.blocks.get() {
            self.blocks.set(self.relation().physical_blocks());
        }
        block < self.blocks.get()
    }

    /// Inserts a tuple and its index entry.
    pub fn insert(&self, key: Key, payload: &[u8], cid: pg_sys::CommandId, options: u32) -> pg_sys::ItemPointerData {
        let tid = self.insert_tuple(key, payload, cid, options);
        self.insert_index_entry(key, tid, false);
        tid
    }

    fn insert_tuple(&self, key: Key, payload: &[u8], cid: pg_sys::CommandId, options: u32) -> pg_sys::ItemPointerData {
        TUPLE.with_borrow_mut(|buffer| {
            let tuple = buffer.form(key.id, key.seq, payload);
            // SAFETY: `form` made a well-formed storage tuple.
            unsafe { heap::insert(self.relation(), tuple, cid, options) }
        })
    }

    /// Inserts the lock tuple of a stripe row, which outlives a rollback of the current transaction.
    ///
    /// So has its index entry to. When an index is new in this transaction (REINDEX) its entries go with it, and so must the lock tuple; nobody
    /// else can look for it meanwhile.
    pub fn insert_lock_tuple(&self, row: RowNumber, had_one: bool) -> pg_sys::ItemPointerData {
        let passing = self.indexes().iter().any(|index| index.rel().is_new_in_transaction());
        let key = Item::LockTuple(row).key();
        let tid = self.insert_tuple(key, &[], 0, 0);
        self.insert_index_entry(key, tid, had_one);
        // Not before, or a crash could leave it without its entry.
        if !passing {
            in_place::freeze(self.relation(), tid).or_raise();
        }
        tid
    }

    /// Inserts a row tuple on probation (ON CONFLICT): it counts only once it is confirmed.
    pub fn insert_speculative(
        &self,
        key: Key,
        payload: &[u8],
        cid: pg_sys::CommandId,
        token: u32,
    ) -> pg_sys::ItemPointerData {
        TUPLE.with_borrow_mut(|buffer| {
            let tuple = buffer.form(key.id, key.seq, payload);
            // SAFETY: as in `insert`; the token goes where HeapTupleHeaderSetSpeculativeToken puts it.
            let tid = unsafe {
                pgrx::itemptr::item_pointer_set_all(&mut (*(*tuple).t_data).t_ctid, token, 0xfffe);
                heap::insert(self.relation(), tuple, cid, pg_sys::HEAP_INSERT_SPECULATIVE)
            };
            self.insert_index_entry(key, tid, false);
            tid
        })
    }

    /// Updates the tuple at `tid` into one with the given key; inserts the index entry on success. Returns the xmax of the new
    /// version as well: it inherits locks of its own transaction.
    pub fn update(
        &self,
        tid: pg_sys::ItemPointerData,
        key: Key,
        payload: &[u8],
        cid: pg_sys::CommandId,
        crosscheck: pg_sys::Snapshot,
        wait: bool,
        key_intact: bool,
    ) -> (heap::TM_Result::Type, heap::TM_FailureData, heap::LockTupleMode::Type, pg_sys::TransactionId) {
        TUPLE.with_borrow_mut(|buffer| {
            let tuple = buffer.form(key.id, key.seq, payload);
            // SAFETY: `form` made a well-formed storage tuple.
            let outcome = unsafe { heap::update(self.relation(), tid, tuple, cid, crosscheck, wait, key_intact) };
            if outcome.0 == heap::TM_Result::TM_Ok {
                // SAFETY: heap_update stored the new TID.
                self.insert_index_entry(key, unsafe { (*tuple).t_self }, false);
            }
            // SAFETY: as above; a tuple that was not stored has an xmax of zero.
            let xmax = unsafe { heap::raw_xmax(&*(*tuple).t_data) };
            (outcome.0, outcome.1, outcome.2, xmax)
        })
    }

    /// An index that is told that it has `had_key` looks for dead entries before it splits a page. For other keys that finds a handful, and takes longer than a split.
    fn insert_index_entry(&self, key: Key, mut tid: pg_sys::ItemPointerData, had_key: bool) {
        let mut values = [pg_sys::Datum::from(key.id), pg_sys::Datum::from(key.seq)];
        let mut nulls = [false; 2];
        for index in self.indexes() {
            if leaves::insert(index.rel(), key, tid).or_raise() {
                continue;
            }
            // SAFETY: the indexes are open for writing; keys are unique by construction, so nothing is checked.
            unsafe {
                pg_sys::index_insert(
                    index.rel().raw(),
                    values.as_mut_ptr(),
                    nulls.as_mut_ptr(),
                    &mut tid,
                    self.relation().raw(),
                    pg_sys::IndexUniqueCheck::UNIQUE_CHECK_NO,
                    had_key,
                    std::ptr::null_mut(),
                );
            }
        }
    }

    /// Starts reading a range of keys.
    pub fn scan(&self, range: KeyRange, snapshot: Snap) -> Items<'_> {
        Items { scan: self.key_scan(&range), store: self, range, snapshot }
    }

    /// Starts reading what says whether there is a row: its parts in the row store, then its tombstones. The order matters, for a row that is not
    /// in the row store any more may have got its tombstone since.
    pub fn scan_row(&self, row: RowNumber, snapshot: Snap) -> Probe<'_, 3> {
        let [single, bulk] = KeyRange::tombstones(row, row);
        Probe::new(self, [KeyRange::row(row), single, bulk], snapshot)
    }

    /// Starts reading who holds the stripe rows `first..=last`: lock tuples, then tombstones. Who deletes a row deletes its lock tuple before there is a
    /// tombstone.
    pub fn scan_holders(&self, first: RowNumber, last: RowNumber, snapshot: Snap) -> Probe<'_, 3> {
        let [single, bulk] = KeyRange::tombstones(first, last);
        Probe::new(self, [KeyRange::lock_tuples(first, last), single, bulk], snapshot)
    }

    /// Calls `each` with all tuples of a range of keys that the snapshot sees, in the order of their keys. What they have in common is done once for
    /// each page, where that is possible. True if no later snapshot can see others of the tuples that were met.
    pub fn for_each_visible(&self, range: KeyRange, snapshot: Snap, mut each: impl FnMut(VisibleTuple<'_>)) -> bool {
        self.while_wanted(range, snapshot, |seen| {
            each(seen);
            true
        })
    }

    /// The same until `each` answers false.
    pub fn while_wanted(
        &self,
        range: KeyRange,
        snapshot: Snap,
        mut each: impl FnMut(VisibleTuple<'_>) -> bool,
    ) -> bool {
        let Some(mut pages) = page::Reader::new(self.relation(), snapshot) else {
            let mut items = self.scan(range, snapshot);
            while let Some(stored) = items.next_visible()
                && each(VisibleTuple { item: stored.item, tid: stored.pinned.tid(), tuple: stored.pinned.view() })
            {
            }
            return false;
        };
        let mut leaves = Leaves::new(self.indexes()[0].rel(), range);
        let (mut places, mut more) = (Vec::new(), true);
        let (mut all, mut gone) = (0, 0);
        while more {
            places.clear();
            more = leaves.next(&mut places).or_raise();
            all += places.len();
            let mut rest = places.as_slice();
            while let Some(run) = pages.open(rest) {
                gone += run.gone();
                let mut seen =
                    run.seen().filter_map(|(_, place)| VisibleTuple::new(&range, place, pages.tuple(place)?));
                if !seen.all(&mut each) {
                    return pages.all_certain();
                }
                rest = rest.get(run.len()..).unwrap_or_default();
            }
        }
        if gone * 4 > all {
            // Later scans pass over entries that lead to nothing once such a look has met them.
            let mut items = self.scan(range, snapshot);
            while items.next_any().is_some() {}
        }
        pages.all_certain()
    }

    /// Where the index entries of a range of keys lead to, in the order of the keys.
    pub fn places(&self, range: KeyRange) -> Result<Vec<pg_sys::ItemPointerData>, OrochiError> {
        let (mut leaves, mut places) = (Leaves::new(self.indexes()[0].rel(), range), Vec::new());
        while leaves.next(&mut places)? {}
        Ok(places)
    }

    fn key_scan(&self, range: &KeyRange) -> KeyScan {
        KeyScan::begin(self.relation(), self.indexes()[0].rel(), range)
    }

    /// Fetches one tuple by its TID in the storage relation.
    pub fn fetch(&self, tid: pg_sys::ItemPointerData, snapshot: Snap) -> Option<Stored> {
        Stored::new(Pinned::fetch(self.relation(), snapshot, tid)?)
    }

    /// The same where its page is at hand.
    pub fn fetch_on(&self, page: Page, tid: pg_sys::ItemPointerData, snapshot: Snap) -> Option<Stored> {
        Stored::new(Pinned::on_page(self.relation(), snapshot, page, tid)?)
    }
}

/// A storage tuple with its meaning.
pub struct Stored {
    /// What it is.
    pub item: Item,
    /// Its key.
    pub key: Key,
    /// The tuple on its pinned page.
    pub pinned: Pinned,
}

impl Stored {
    fn new(pinned: Pinned) -> Option<Self> {
        let (id, seq) = pinned.key()?;
        let key = Key { id, seq };
        Some(Self { item: Item::parse(key)?, key, pinned })
    }

    /// Whether the snapshot of the read sees it.
    #[inline]
    pub fn visible(&self) -> bool {
        self.pinned.visible
    }
}

/// A storage tuple that a snapshot sees, where it lies.
pub struct VisibleTuple<'a> {
    /// What it is.
    pub item: Item,
    /// Its place.
    pub tid: pg_sys::ItemPointerData,
    /// The tuple.
    pub tuple: View<'a>,
}

impl<'a> VisibleTuple<'a> {
    /// `None` if the tuple's key is not in the range.
    fn new(range: &KeyRange, tid: pg_sys::ItemPointerData, tuple: View<'a>) -> Option<Self> {
        let (id, seq) = tuple.key()?;
        let key = Key { id, seq };
        contains(range, key).then(|| Some(Self { item: Item::parse(key)?, tid, tuple }))?
    }
}

/// Tuples of a key range in key order, visible or not.
pub struct Items<'a> {
    scan: KeyScan,
    store: &'a Store,
    range: KeyRange,
    snapshot: Snap,
}

impl Items<'_> {
    /// The next tuple that is there at all; [`Stored::visible`] tells whether the snapshot sees it.
    ///
    /// Index entries that lead to nothing, or to a dead stripe, are passed over by later scans: every move leaves some behind, and who
    /// looks for a row has to get past those of its neighbourhood. Not before the move is on disk, for a crash would bring the stripe back, but not its entry. Entries of dead rows and tombstones stay until VACUUM takes them, for
    /// they tell who removed a row.
    #[inline]
    pub fn next_any(&mut self) -> Option<Stored> {
        loop {
            let tid = self.scan.next()?;
            let Some(pinned) = Pinned::fetch(self.store.relation(), self.snapshot, tid) else {
                self.forget_last(tid);
                continue;
            };
            let Some(mut stored) = Stored::new(pinned).filter(|stored| contains(&self.range, stored.key)) else {
                continue;
            };
            if matches!(stored.item, Item::Stripe { .. }) && stored.pinned.is_surely_dead(self.store.relation()) {
                self.forget_last(tid);
                continue;
            }
            return Some(stored);
        }
    }

    /// Has later scans pass over the entry that was met last, which leads to `tid`, unless a crash could still bring back what was there.
    fn forget_last(&mut self, tid: pg_sys::ItemPointerData) {
        if Page::read(self.store.relation(), tid::block(&tid)).is_durable() {
            self.scan.forget_last();
        }
    }

    /// The next tuple that the snapshot sees.
    #[inline]
    pub fn next_visible(&mut self) -> Option<Stored> {
        loop {
            let stored = self.next_any()?;
            if stored.visible() {
                return Some(stored);
            }
        }
    }
}

#[cfg(any(test, feature = "pg_test"))]
#[pgrx::pg_schema]
#[allow(clippy::expect_used, reason = "a test may stop at the first surprise")]
mod tests {
    use super::*;
    use crate::columnar::store::key::block_start;

    use pgrx::prelude::*;

    /// Leaves say what an index scan says, also of keys that are there several times, and of ranges that end within a leaf.
    #[pg_test]
    fn places_are_those_of_an_index_scan() {
        Spi::run(
            "CREATE TABLE places (i int, t text) USING columnar; INSERT INTO places SELECT i, 'a' FROM generate_series(1, 60000) i;
             SET orochi.row_store_rows = 1000000;
             INSERT INTO places SELECT i, 'b' FROM generate_series(1, 40000) i; UPDATE places SET t = 'c' WHERE i % 3 = 0; SET orochi.row_store_rows = 1000;
             DELETE FROM places WHERE i % 3 = 1 AND i > 20; CREATE INDEX ON places (i); SET enable_seqscan = off;
             DO 'BEGIN FOR n IN 1..300 LOOP PERFORM * FROM places WHERE i < 20 FOR UPDATE; UPDATE places SET t = n WHERE i < 20; END LOOP; END'",
        )
        .expect("a table");
        let oid = Spi::get_one("SELECT 'places'::regclass::oid").expect("an oid").expect("a table");
        let table = OpenRel::table(oid, LockMode::AccessShare);
        let store = Store::open(table.rel()).expect("a storage relation");
        let ends =
            [(0, 500), (0, 0), (7, 7), (3, 150), (199, 201), (400, 499)].map(|(a, b)| (block_start(a), block_start(b)));
        let rows = ends.map(|(first, last)| KeyRange::rows(first, last));
        let tombstones = ends.into_iter().flat_map(|(first, last)| KeyRange::tombstones(first, last));
        let mut met = 0;
        for range in
            rows.into_iter().chain(tombstones).chain(KeyRange::all_stripes(500)).chain([KeyRange::pieces(1, 0, 9)])
        {
            let mut items = store.scan(range, Snap::any());
            let expected: Vec<_> = std::iter::from_fn(|| items.next_any())
                .map(|stored| pgrx::itemptr::item_pointer_get_both(stored.pinned.tid()))
                .collect();
            let found = store.places(range).expect("places");
            let found: Vec<_> = found.into_iter().map(pgrx::itemptr::item_pointer_get_both).collect();
            assert_eq!(found, expected, "{range:?}");
            met += found.len();
        }
        assert!(met > 30_000, "{met}");
        // Leaves that were of use before, for rows that follow each other and for others.
        let rows = (0..1500).chain((0..3000).map(|number| number * 7919 % 140_000)).map(RowNumber);
        let ranges = |row| [[KeyRange::row(row), KeyRange::lock_tuples(row, row)], KeyRange::tombstones(row, row)];
        for range in rows.flat_map(ranges).flatten() {
            let mut scan = store.key_scan(&range);
            let expected = std::iter::from_fn(|| scan.next()).map(pgrx::itemptr::item_pointer_get_both);
            let found = store.places(range).expect("places");
            assert!(found.into_iter().map(pgrx::itemptr::item_pointer_get_both).eq(expected), "{range:?}");
        }
    }
}
