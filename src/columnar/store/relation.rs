//! An open storage relation: tuple insertion and range scans.

use super::key::{Item, Key, KeyRange, RowNumber, ranges};
use super::probe::Probe;
use super::{damage, rebuilt_index};
use crate::pg::access::keyscan::{KeyScan, contains};
use crate::pg::access::leaves::Leaves;
use crate::pg::access::page::{self, Page};
use crate::pg::access::relation::FileId;
use crate::pg::access::tid::Tid;
use crate::pg::access::tuple::{Pinned, TupleBuffer, View};
use crate::pg::access::{files, heap, in_place, storage_index};
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::ffi::infallible;
use crate::pg::transaction::ids::Cid;
use crate::pg::transaction::snapshot::Snap;
use crate::pg::{LockMode, OidExt, OpenRel, Rel};
use std::cell::{Cell, OnceCell, RefCell};

thread_local! {
    static TUPLE: RefCell<TupleBuffer> = RefCell::new(TupleBuffer::default());
}

/// The relation that holds a table's stripes, open: the storage relation of a columnar table with its indexes, or the columnstore
/// index of a heap. The latter has no tuples, and serves only the readers of an open stripe.
pub struct Store<'r> {
    indexes: OnceCell<Vec<OpenRel>>,
    lock: LockMode,
    is_index: bool,
    /// Empty after [`Self::release`].
    storage: OnceCell<OpenRel>,
    /// The storage relation's file, to which the TIDs of readers refer.
    file: FileId,
    /// A query may read thousands of partitions, so it locks their storage only while in use, as PostgreSQL does for TOAST.
    unlocks_early: bool,
    table: Rel<'r>,
    /// The row that was last found to be inserted or deleted by the current transaction.
    in_progress: Cell<Option<RowNumber>>,
    /// A lower bound of the storage relation's length. The lock prevents truncation.
    blocks: Cell<u32>,
}

impl Drop for Store<'_> {
    #[inline]
    fn drop(&mut self) {
        if self.unlocks_early && !crate::pg::unwinding() {
            self.release();
        }
    }
}

impl<'r> Store<'r> {
    /// Records that the current transaction has inserted or deleted a row.
    pub fn note_in_progress(&self, row: RowNumber) {
        self.in_progress.set(Some(row));
    }

    /// Whether the row is the one last recorded. Valid only within the same command.
    pub fn is_in_progress(&self, row: RowNumber) -> bool {
        self.in_progress.get() == Some(row)
    }

    /// Name of a column of the table, for error messages.
    pub fn column_name(&self, column: usize) -> String {
        let descriptor = self.table.descriptor();
        if column < descriptor.len() {
            descriptor.name(column).to_string_lossy().into_owned()
        } else {
            (column + 1).to_string()
        }
    }

    /// Opens the storage relation for reading; `None` if the table has none, and so no rows.
    pub fn open(table: Rel<'r>) -> Option<Self> {
        // A statement that changes the table will need the stronger lock, so it takes only that one.
        // SAFETY: the handle's relation is open, and the lookup in the local lock table raises nothing.
        let changes = unsafe { infallible::CheckRelationLockedByMe(table.raw(), LockMode::RowExclusive.raw(), false) };
        Self::open_with(table, if changes { LockMode::RowExclusive } else { LockMode::AccessShare })
    }

    /// Opens the storage relation for writing, making it if the table came without one (a heap table of fixed-width columns
    /// has none, and neither has its rewritten successor).
    pub fn open_for_write(table: Rel<'r>) -> Self {
        if let Some(store) = Self::open_with(table, LockMode::RowExclusive) {
            return store;
        }
        files::create_toast_relation(table);
        Self::open_with(table, LockMode::RowExclusive).unwrap_or_else(|| {
            OrochiError::Internal(format!("columnar table \"{}\" has no storage relation", table.name())).raise()
        })
    }

    /// Reopens it without locking, if the lock from an earlier [`Self::open_for_write`] is still held. The index is opened on demand.
    #[inline]
    pub fn open_again(table: Rel<'r>) -> Option<Self> {
        Some(Self::of(table, OpenRel::again(table.storage_relation())?, LockMode::RowExclusive))
    }

    /// For a columnstore index of the table. It stays locked until the transaction ends.
    pub fn of_index(table: Rel<'r>, index: OpenRel) -> Self {
        let mut store = Self::of(table, index, LockMode::AccessShare);
        store.is_index = true;
        store.unlocks_early = false;
        store
    }

    #[inline]
    pub fn is_index(&self) -> bool {
        self.is_index
    }

    fn open_with(table: Rel<'r>, lock: LockMode) -> Option<Self> {
        let oid = table.storage_relation().valid()?;
        Some(Self::of(table, OpenRel::part(oid, lock), lock)).inspect(|store| _ = store.indexes())
    }

    #[inline]
    fn of(table: Rel<'r>, storage: OpenRel, lock: LockMode) -> Self {
        Self {
            indexes: OnceCell::new(),
            lock,
            is_index: false,
            file: storage.rel().file(),
            storage: storage.into(),
            unlocks_early: lock == LockMode::AccessShare && table.is_partition(),
            table,
            in_progress: Cell::new(None),
            blocks: Cell::new(0),
        }
    }

    /// The first is the one that is read.
    #[inline]
    pub(super) fn indexes(&self) -> &[OpenRel] {
        self.indexes.get().map_or_else(|| self.open_indexes(), Vec::as_slice)
    }

    fn open_indexes(&self) -> &[OpenRel] {
        let indexes = self.indexes.get_or_init(|| storage_index::open(self.relation(), self.lock));
        let Some(valid) = indexes.first() else {
            let name = self.table.name();
            OrochiError::Internal(format!("storage relation of columnar table \"{name}\" has no index")).raise();
        };
        if let Some(snapshot) = storage_index::older_standby_snapshot(valid.rel()) {
            rebuilt_index::verify(self, snapshot);
        }
        indexes
    }

    /// Drops the handles after an error, when the resource owner has closed the relations.
    pub fn abandon(mut self) {
        self.indexes.take().into_iter().flatten().for_each(OpenRel::abandon);
        self.storage.take().into_iter().for_each(OpenRel::abandon);
    }

    /// Closes and unlocks the storage of a partition that is only read. Its next use reopens it.
    pub fn release(&mut self) {
        if self.unlocks_early {
            self.indexes
                .take()
                .into_iter()
                .flatten()
                .chain(self.storage.take())
                .for_each(|open| open.unlock(self.lock));
            self.blocks.set(0);
        }
    }

    #[cold]
    fn reopen(&self) -> OpenRel {
        let storage = OpenRel::part(self.table.storage_relation(), self.lock);
        // VACUUM FULL of the storage relation itself does not lock the table.
        if storage.rel().file() != self.file {
            OrochiError::RewrittenSince { relation: self.table.name() }.raise();
        }
        storage
    }

    #[inline]
    pub fn table(&self) -> Rel<'r> {
        self.table
    }

    /// The storage relation.
    #[inline]
    pub fn relation(&self) -> Rel<'_> {
        self.storage.get_or_init(|| self.reopen()).rel()
    }

    /// Whether it is locked for writing.
    pub fn is_for_write(&self) -> bool {
        self.lock == LockMode::RowExclusive
    }

    /// Prevents a concurrent build of its index until the transaction ends; false if one may be running.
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
    pub fn insert(&self, key: Key, payload: &[u8], cid: Cid) -> Tid {
        let tid = self.insert_tuple(key, payload, cid, None);
        self.insert_index_entry(key, tid, false);
        tid
    }

    fn insert_tuple(&self, key: Key, payload: &[u8], cid: Cid, token: Option<u32>) -> Tid {
        TUPLE.with_borrow_mut(|buffer| heap::insert(self.relation(), buffer.form(key.id, key.seq, payload), cid, token))
    }

    /// Inserts the lock tuple of a stripe row, which outlives a rollback of the current transaction.
    ///
    /// Its index entry must survive too. If REINDEX created the index in this transaction, a rollback discards it, so
    /// the lock tuple is not frozen. No other session can access it meanwhile.
    pub fn insert_lock_tuple(&self, row: RowNumber, had_one: bool) -> Tid {
        let passing = self.indexes().iter().any(|index| index.rel().is_new_in_transaction());
        let key = Item::LockTuple(row).key();
        let tid = self.insert_tuple(key, &[], Cid::FIRST, None);
        self.insert_index_entry(key, tid, had_one);
        // Freezing it earlier could leave it without an index entry after a crash.
        if !passing {
            in_place::freeze(self.relation(), tid).or_raise();
        }
        tid
    }

    /// Inserts a row tuple speculatively, for ON CONFLICT.
    pub fn insert_speculative(&self, key: Key, payload: &[u8], cid: Cid, token: u32) -> Tid {
        let tid = self.insert_tuple(key, payload, cid, Some(token));
        self.insert_index_entry(key, tid, false);
        tid
    }

    /// Replaces the tuple at `tid`, and indexes the new version.
    pub fn update(
        &self,
        tid: Tid,
        key: Key,
        payload: &[u8],
        cid: Cid,
        crosscheck: Option<Snap>,
        wait: bool,
        key_intact: bool,
    ) -> heap::Update {
        let update = TUPLE.with_borrow_mut(|buffer| {
            heap::update(self.relation(), tid, buffer.form(key.id, key.seq, payload), cid, crosscheck, wait, key_intact)
        });
        if update.result == heap::TM_Result::TM_Ok {
            self.insert_index_entry(key, update.tid, false);
        }
        update
    }

    /// Keys are unique by construction, so uniqueness is not checked.
    fn insert_index_entry(&self, key: Key, tid: Tid, had_key: bool) {
        for index in self.indexes() {
            storage_index::insert(self.relation(), index.rel(), key, tid, had_key);
        }
    }

    /// Starts reading a range of keys.
    pub fn scan(&self, range: KeyRange, snapshot: Snap) -> Items<'_> {
        Items { scan: self.key_scan(&range), store: self, range, snapshot }
    }

    /// Reads a row's fragments in the row store, then its tombstones. The order matters, because a row may be moved and
    /// then deleted in between.
    pub fn scan_row(&self, row: RowNumber, snapshot: Snap) -> Probe<'_, 3> {
        let [single, bulk] = ranges::tombstones(row, row);
        Probe::new(self, [ranges::row(row), single, bulk], snapshot)
    }

    /// Reads the lock tuples of the rows `first..=last`, then their tombstones. That is the order in which a deleter changes them.
    pub fn scan_holders(&self, first: RowNumber, last: RowNumber, snapshot: Snap) -> Probe<'_, 3> {
        let [single, bulk] = ranges::tombstones(first, last);
        Probe::new(self, [ranges::lock_tuples(first, last), single, bulk], snapshot)
    }

    /// Calls `each` with the visible tuples of a key range in key order, a page at a time if possible.
    pub fn for_each_visible(&self, range: KeyRange, snapshot: Snap, mut each: impl FnMut(VisibleTuple<'_>)) {
        self.visit_while(range, snapshot, |seen| {
            each(seen);
            true
        })
    }

    /// Like [`Self::for_each_visible`], until `each` returns false.
    pub fn visit_while(&self, range: KeyRange, snapshot: Snap, mut each: impl FnMut(VisibleTuple<'_>) -> bool) {
        let Some(mut pages) = page::Reader::new(self.relation(), snapshot) else {
            let mut items = self.scan(range, snapshot);
            while let Some(stored) = items.next_visible()
                && each(VisibleTuple { item: stored.item, tid: stored.pinned.tid(), tuple: stored.pinned.view() })
            {
            }
            return;
        };
        let mut leaves = self.leaves(range);
        let (mut tids, mut more) = (Vec::new(), true);
        let (mut all, mut gone) = (0, 0);
        while more {
            tids.clear();
            more = leaves.next(&mut tids).map_err(|error| damage::recorded(self, error)).or_raise();
            all += tids.len();
            let Some(dangling) = self.visit_tids(&range, &tids, &mut pages, &mut each) else { return };
            gone += dangling;
        }
        if gone * 4 > all {
            // An index scan marks dangling entries as dead, so that later scans skip them.
            let mut items = self.scan(range, snapshot);
            while items.next_any().is_some() {}
        }
    }

    /// Calls `each` with the visible tuples among some TIDs of a range. Returns how many TIDs hold no tuple, or `None` once `each` returns false.
    pub fn visit_tids(
        &self,
        range: &KeyRange,
        mut tids: &[Tid],
        pages: &mut page::Reader,
        mut each: impl FnMut(VisibleTuple<'_>) -> bool,
    ) -> Option<usize> {
        let mut gone = 0;
        while let Some(run) = pages.open(tids) {
            gone += run.gone();
            if let Some(tid) = run.unused {
                damage::verify_entry(self, range, tid);
            }
            let mut seen = run.seen().filter_map(|(_, place)| VisibleTuple::new(range, place, pages.tuple(place)?));
            if !seen.all(&mut each) {
                return None;
            }
            tids = tids.get(run.len()..).unwrap_or_default();
        }
        Some(gone)
    }

    /// Calls `each` with the index entries of a key range in key order, without visiting their tuples.
    #[inline]
    pub fn for_each_entry(&self, range: KeyRange, mut each: impl FnMut(Item, Tid)) -> Result<(), OrochiError> {
        let mut leaves = self.leaves(range);
        let mut entries: Vec<(Key, Tid)> = Vec::new();
        loop {
            let has_more = leaves.next(&mut entries).map_err(|error| damage::recorded(self, error))?;
            for (key, tid) in entries.drain(..) {
                let Some(item) = Item::parse(key) else { continue };
                each(item, tid);
            }
            if !has_more {
                return Ok(());
            }
        }
    }

    /// The first index key in a range, whether its tuple still exists or not.
    pub fn first_key(&self, range: KeyRange) -> Result<Option<Key>, OrochiError> {
        let mut leaves = self.leaves(range);
        let mut entries: Vec<(Key, Tid)> = Vec::new();
        while leaves.next(&mut entries).map_err(|error| damage::recorded(self, error))? && entries.is_empty() {}
        Ok(entries.first().map(|(key, _)| *key))
    }

    /// The TIDs of a key range, in key order.
    pub fn tids(&self, range: KeyRange) -> Result<Vec<Tid>, OrochiError> {
        let (mut leaves, mut tids) = (self.leaves(range), Vec::new());
        while leaves.next(&mut tids)? {}
        Ok(tids)
    }

    /// The same, a leaf at a time.
    #[inline]
    pub fn leaves(&self, range: KeyRange) -> Leaves<'_> {
        Leaves::new(self.indexes()[0].rel(), range)
    }

    fn key_scan(&self, range: &KeyRange) -> KeyScan {
        KeyScan::begin(self.relation(), self.indexes()[0].rel(), range)
    }

    /// Fetches one tuple by its TID in the storage relation.
    pub fn fetch(&self, tid: Tid, snapshot: Snap) -> Option<Stored> {
        Stored::new(Pinned::fetch(self.relation(), snapshot, tid)?)
    }

    /// Like [`Self::fetch`], on a page that is already pinned.
    pub fn fetch_on(&self, page: Page, tid: Tid, snapshot: Snap) -> Option<Stored> {
        Stored::new(Pinned::on_page(self.relation(), snapshot, page, tid)?)
    }
}

/// A pinned storage tuple with its decoded key.
pub struct Stored {
    pub item: Item,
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

/// A visible storage tuple on its page.
pub struct VisibleTuple<'a> {
    pub item: Item,
    pub tid: Tid,
    pub tuple: View<'a>,
}

impl<'a> VisibleTuple<'a> {
    /// `None` if the tuple's key is not in the range.
    fn new(range: &KeyRange, tid: Tid, tuple: View<'a>) -> Option<Self> {
        let (id, seq) = tuple.key()?;
        let key = Key { id, seq };
        contains(range, key).then(|| Some(Self { item: Item::parse(key)?, tid, tuple }))?
    }
}

/// Tuples of a key range in key order, visible or not.
pub struct Items<'a> {
    scan: KeyScan,
    store: &'a Store<'a>,
    range: KeyRange,
    snapshot: Snap,
}

impl Items<'_> {
    /// The next tuple, whether [visible](Stored::visible) or not.
    ///
    /// Dangling entries and those of dead stripes are marked as dead, because every move leaves some that lookups would
    /// have to skip. That waits until the move is flushed, or a crash would restore the stripe without its entry.
    /// Entries of dead rows and tombstones stay until VACUUM, because they identify the deleter.
    #[inline]
    pub fn next_any(&mut self) -> Option<Stored> {
        loop {
            let tid = self.scan.next_tid()?;
            let Some(pinned) = Pinned::fetch(self.store.relation(), self.snapshot, tid) else {
                self.kill_last_entry(tid);
                continue;
            };
            let Some(mut stored) = Stored::new(pinned).filter(|stored| contains(&self.range, stored.key)) else {
                if ranges::is_of_stripes(&self.range) {
                    damage::verify_entry(self.store, &self.range, tid);
                }
                continue;
            };
            if matches!(stored.item, Item::Stripe { .. }) && stored.pinned.is_surely_dead(self.store.relation()) {
                self.kill_last_entry(tid);
                continue;
            }
            return Some(stored);
        }
    }

    /// Marks the last entry, which points to `tid`, as dead unless a crash could restore its tuple.
    fn kill_last_entry(&mut self, tid: Tid) {
        let page = Page::read(self.store.relation(), tid.block());
        if !page.has_item(tid.offset()) {
            // The entry stays, as evidence of the loss.
            damage::verify_entry(self.store, &self.range, tid);
        } else if page.is_durable() {
            self.scan.kill_last_entry();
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
#[allow(clippy::expect_used, reason = "tests may panic")]
mod tests {
    use super::*;
    use crate::columnar::store::key::block_start;

    use pgrx::prelude::*;

    /// Reading leaves directly matches an index scan, also for duplicate keys and ranges that end within a leaf.
    #[pg_test]
    fn tids_match_an_index_scan() {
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
        let rows = ends.map(|(first, last)| ranges::rows(first, last));
        let tombstones = ends.into_iter().flat_map(|(first, last)| ranges::tombstones(first, last));
        let mut met = 0;
        for range in rows.into_iter().chain(tombstones).chain(ranges::all_stripes(500)).chain([ranges::pieces(1, 0, 9)])
        {
            let mut items = store.scan(range, Snap::any());
            let expected: Vec<_> =
                std::iter::from_fn(|| items.next_any()).map(|stored| stored.pinned.tid().parts()).collect();
            let found = store.tids(range).expect("places");
            let found: Vec<_> = found.into_iter().map(Tid::parts).collect();
            assert_eq!(found, expected, "{range:?}");
            met += found.len();
        }
        assert!(met > 30_000, "{met}");
        // Cached leaves, with sequential and random access.
        let rows = (0..1500).chain((0..3000).map(|number| number * 7919 % 140_000)).map(RowNumber);
        let ranges = |row| [[ranges::row(row), ranges::lock_tuples(row, row)], ranges::tombstones(row, row)];
        for range in rows.flat_map(ranges).flatten() {
            let mut scan = store.key_scan(&range);
            let expected = std::iter::from_fn(|| scan.next_tid()).map(Tid::parts);
            let found = store.tids(range).expect("places");
            assert!(found.into_iter().map(Tid::parts).eq(expected), "{range:?}");
        }
    }
}
