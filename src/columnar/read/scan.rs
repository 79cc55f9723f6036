//! Table scans: sequential, parallel, TID range, bitmap, sample and ANALYZE.

mod blocks;
mod parts;

use super::block::BlockRows;
use super::cold_sample::ColdSample;
use super::cursor::{self, All, Cursor, Filter, Sequential, Units};
use super::sparse_sample::SparseSample;
use crate::columnar::store::key::RowNumber;
use crate::columnar::store::slot::ColumnarSlot;
use crate::columnar::store::{Store, metapage};
use crate::columnar::stripe::tombstone_cache;
use crate::columnar::write::write_buffer;
use crate::pg::access::{heap, table_stats};
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::executor::Slot;
use crate::pg::memory::{Context, ContextOwned};
use crate::pg::transaction::snapshot::{Kind, Snap};
use crate::pg::{Rel, pg_sys};
use std::sync::atomic::{AtomicU64, Ordering};

/// A table scan. It extends PostgreSQL's structure.
#[repr(C)]
pub struct TableScan {
    base: pg_sys::TableScanDescData,
    state: ContextOwned<ScanState>,
}

/// State that must not outlive the query, whichever way it ends.
pub struct ScanState {
    store: Option<Store<'static>>,
    snapshot: Snap,
    cursor: Option<AnyCursor>,
    filter: Option<Box<dyn Filter>>,
    block: BlockRows,
    /// Next row of the loaded block.
    index: usize,
    /// Row of the loaded block that a TID range scan has returned last; -1 before the first one.
    current: i64,
    range: Option<(RowNumber, RowNumber)>,
    sample_block: Option<u32>,
    blocks: u32,
    /// Dead rows per block, computed on first use by ANALYZE.
    dead_share: Option<f64>,
    cold_sample: Option<ColdSample>,
    sparse_sample: Option<SparseSample>,
}

impl Drop for ScanState {
    fn drop(&mut self) {
        // Only reached with a store after an ERROR; `end` closes it otherwise.
        if let Some(store) = self.store.take() {
            store.abandon();
        }
    }
}

/// The shared state of a parallel scan. It extends PostgreSQL's structure.
#[repr(C)]
pub struct SharedScan {
    base: pg_sys::ParallelTableScanDescData,
    next_block: u32,
    next_unit: AtomicU64,
}

/// Size of the shared part.
pub const SHARED_SIZE: usize = size_of::<SharedScan>();

/// Prepares the shared part for a scan.
///
/// # Safety
/// `shared` must point to [`SHARED_SIZE`] writable bytes.
pub unsafe fn initialize_shared(table: Rel, shared: pg_sys::ParallelTableScanDesc) {
    write_buffer::flush_table(table);
    // SAFETY: `shared` has the size of a `SharedScan`, and no worker has attached yet.
    unsafe {
        let shared = shared.cast::<SharedScan>();
        crate::pg::compat::init_parallel_scan(table.raw(), &raw mut (*shared).base);
        (*shared).next_block = metapage::next_block(table);
        (&raw mut (*shared).next_unit).write(AtomicU64::new(0));
    }
}

/// Resets the shared state for a rescan.
///
/// # Safety
/// `shared` must have been initialized.
pub unsafe fn reinitialize_shared(shared: pg_sys::ParallelTableScanDesc) {
    // SAFETY: `initialize_shared` has written a `SharedScan`, whose counter is atomic.
    unsafe { (*shared.cast::<SharedScan>()).next_unit.store(0, Ordering::Relaxed) }
}

/// Claims units in turn with the other workers. Invariant: the shared state of an open parallel scan.
pub struct Shared(*const SharedScan);

impl Shared {
    /// Takes all units from the other workers. False if one has been taken already.
    pub fn claim_all(&self) -> bool {
        const BEYOND_ALL_UNITS: u64 = 1 << 62;
        // SAFETY: the shared state stays mapped during the scan, and the counter is atomic.
        unsafe {
            (*self.0).next_unit.compare_exchange(0, BEYOND_ALL_UNITS, Ordering::Relaxed, Ordering::Relaxed).is_ok()
        }
    }

    /// Where the row numbers end for all workers.
    pub fn next_block(&self) -> u32 {
        // SAFETY: the shared state stays mapped during the scan, and this field never changes.
        unsafe { (*self.0).next_block }
    }
}

impl Units for Shared {
    fn following(&mut self, _current: i64, _forward: bool) -> i64 {
        // SAFETY: the shared state stays mapped during the scan, and the counter is atomic.
        unsafe { (*self.0).next_unit.fetch_add(1, Ordering::Relaxed) as i64 }
    }
}

/// Sequential without shared state.
impl Units for Option<Shared> {
    fn following(&mut self, current: i64, forward: bool) -> i64 {
        match self {
            Some(shared) => shared.following(current, forward),
            None => Sequential.following(current, forward),
        }
    }
}

/// Sequential and parallel scans.
impl TableScan {
    /// # Safety
    /// `parallel` must be null or [initialized](initialize_shared). It, the snapshot and the table's lock must outlive the scan.
    pub unsafe fn begin(
        table: Rel,
        snapshot: Option<Snap>,
        parallel: pg_sys::ParallelTableScanDesc,
        flags: u32,
    ) -> pg_sys::TableScanDesc {
        let base = pg_sys::TableScanDescData {
            rs_rd: table.raw(),
            rs_snapshot: snapshot.map_or(std::ptr::null_mut(), Snap::raw),
            rs_flags: flags,
            rs_parallel: parallel,
            ..Default::default()
        };
        let snapshot = snapshot.unwrap_or_else(Snap::latest);
        write_buffer::flush_for_snapshot(table, snapshot);
        // Bitmap and TID scans take predicate locks on single rows instead.
        if flags & (pg_sys::ScanOptions::SO_TYPE_BITMAPSCAN | pg_sys::ScanOptions::SO_TYPE_TIDSCAN) == 0 {
            heap::note_serializable_read(table, snapshot);
        }
        if flags & pg_sys::ScanOptions::SO_TYPE_SEQSCAN != 0 {
            table_stats::count_scan(table);
        }
        // SAFETY: the new reference keeps the table open until `end` or the resource owner releases it.
        let mut store = Store::open(unsafe {
            pg_sys::RelationIncrementReferenceCount(table.raw());
            Rel::new(table.raw())
        });
        if let Some(store) = &mut store {
            cursor::check_rewrite(store, snapshot);
            // A parallel plan begins the scans of all partitions at once.
            if !parallel.is_null() {
                store.release();
            }
        }
        let analyzed = store.as_ref().filter(|_| flags & pg_sys::ScanOptions::SO_TYPE_ANALYZE != 0);
        let sparse_sample = analyzed.and_then(|store| SparseSample::new(store).or_raise());
        let state = ContextOwned::bind(ScanState {
            store,
            snapshot,
            cursor: None,
            filter: None,
            block: BlockRows::default(),
            index: 0,
            current: -1,
            range: None,
            sample_block: None,
            blocks: metapage::next_block(table),
            dead_share: None,
            cold_sample: None,
            sparse_sample,
        });
        Context::current().alloc(Self { base, state }).cast()
    }

    /// # Safety
    /// `desc` must come from [`Self::begin`]. The scan must not have ended, or be borrowed elsewhere.
    #[inline]
    pub unsafe fn from_raw<'a>(desc: pg_sys::TableScanDesc) -> &'a mut Self {
        // SAFETY: `begin` allocated a `Self`, which starts with PostgreSQL's structure.
        unsafe { &mut *desc.cast() }
    }

    /// # Safety
    /// As for [`Self::from_raw`]. The scan must not be used afterwards.
    pub unsafe fn end(desc: pg_sys::TableScanDesc) {
        // SAFETY: releases what `begin` acquired, once. With `SO_TEMP_SNAPSHOT`, the scan owns a registration of its snapshot.
        unsafe {
            let scan = Self::from_raw(desc);
            if let Some(mut state) = scan.state.take() {
                drop(state.store.take());
                pg_sys::RelationDecrementReferenceCount(scan.base.rs_rd);
            }
            if scan.base.rs_flags & pg_sys::ScanOptions::SO_TEMP_SNAPSHOT != 0 {
                pg_sys::UnregisterSnapshot(scan.base.rs_snapshot);
            }
            pg_sys::pfree(desc.cast());
        }
    }

    #[inline]
    fn table(&self) -> Rel<'_> {
        // SAFETY: the scan holds a reference to its relation.
        unsafe { Rel::new(self.base.rs_rd) }
    }

    /// The shared state of a parallel scan.
    #[inline]
    pub fn shared(&self) -> Option<Shared> {
        (!self.base.rs_parallel.is_null()).then(|| Shared(self.base.rs_parallel.cast()))
    }

    #[inline]
    fn try_state(&mut self) -> Option<&mut ScanState> {
        // SAFETY: the state belongs to the context that holds the scan, and is only borrowed through it.
        unsafe { self.state.get() }
    }

    #[inline]
    fn state(&mut self) -> &mut ScanState {
        self.try_state().unwrap_or_else(|| OrochiError::Internal("columnar scan has already ended".into()).raise())
    }

    /// Sets the filter of a sequential or parallel scan before its first row.
    pub fn set_filter(&mut self, filter: Box<dyn Filter>) {
        self.state().filter = Some(filter);
    }

    /// The session's cached tombstones for parallel workers; see [`tombstone_cache::serialize`].
    pub fn serialize_tombstones(&mut self) -> Vec<u64> {
        let ScanState { store, snapshot, .. } = self.state();
        let words = store.as_ref().map(|store| tombstone_cache::serialize(store, *snapshot)).unwrap_or_default();
        self.release_store();
        words
    }

    /// Caches the tombstones that the leader has serialized.
    pub fn restore_tombstones(&mut self, words: &[u64]) {
        if let ScanState { store: Some(store), snapshot, .. } = self.state() {
            tombstone_cache::restore(store, *snapshot, words);
        }
        self.release_store();
    }

    fn release_store(&mut self) {
        self.state().store.iter_mut().for_each(Store::release);
    }

    /// Starts a scan over.
    pub fn rescan(&mut self) {
        let state = self.state();
        if let Some(store) = state.store.as_ref().filter(|_| state.snapshot.kind() == Kind::Dirty) {
            (state.cursor, state.blocks) = (None, metapage::next_block(store.table()));
        }
        if let Some(cursor) = &mut state.cursor {
            cursor.rewind();
        }
        state.range = None;
        state.sample_block = None;
        // A bitmap scan would otherwise continue in the loaded block.
        state.block.clear();
        state.index = 0;
    }

    /// The storage relation, the cursor, which is created on first use, and the parallel state. `None` without a storage relation.
    fn ready(&mut self) -> Result<Option<Ready<'_>>, OrochiError> {
        let units = self.shared();
        let ScanState { store, snapshot, cursor, filter, blocks, .. } = self.state();
        let Some(store) = store else { return Ok(None) };
        let cursor = match cursor {
            Some(cursor) => cursor,
            None => {
                let filter = filter.take().unwrap_or_else(|| Box::new(All));
                let next_block = units.as_ref().map_or(*blocks, Shared::next_block);
                let whole = Cursor::new(store, *snapshot, filter, next_block)?;
                cursor.insert(if units.is_some() { whole.with_slices() } else { whole })
            }
        };
        Ok(Some((store, cursor, units)))
    }

    /// Next row of a sequential or parallel scan.
    pub fn next(&mut self, forward: bool, slot: ColumnarSlot) -> bool {
        let found = loop {
            let is_dirty = self.state().snapshot.kind() == Kind::Dirty;
            let Some((store, cursor, mut units)) = self.ready().or_raise() else { break false };
            let found = cursor.next(store, &mut units, forward, slot).or_raise();
            // A subscriber looks for one row with a dirty snapshot, and the mover may have put that into a stripe meanwhile.
            if found || !is_dirty || !cursor.is_outdated(store).or_raise() {
                break found;
            }
            self.rescan();
        };
        if found {
            table_stats::count_returned(self.table(), 1);
        } else {
            slot.slot().clear();
            self.release_store();
        }
        found
    }

    /// The fast path of a forward [`Self::next`], which must have filled the slot last. False if that is needed. Raises nothing.
    #[inline]
    pub fn next_ready(&mut self, slot: ColumnarSlot) -> bool {
        self.counted(|cursor| cursor.next_ready(slot))
    }

    /// See [`Cursor::next_projected`].
    ///
    /// # Safety
    /// `result` and `targets` must meet the requirements of that function.
    #[inline]
    pub unsafe fn next_projected(&mut self, slot: ColumnarSlot, result: Slot, targets: &[Option<u16>]) -> bool {
        // SAFETY: `result` is a virtual slot, and `targets` maps a decoded column to each of its columns.
        self.counted(|cursor| unsafe { cursor.next_projected(slot, result, targets) })
    }

    /// Takes a row from the cursor, if there is one, and counts it.
    #[inline]
    fn counted(&mut self, take: impl FnOnce(&mut AnyCursor) -> bool) -> bool {
        let found = self.try_state().and_then(|state| state.cursor.as_mut()).is_some_and(take);
        if found {
            table_stats::count_returned(self.table(), 1);
        }
        found
    }
}

/// A cursor with whatever filter the scan was given.
pub type AnyCursor = Cursor<Box<dyn Filter>>;

type Ready<'a> = (&'a Store<'static>, &'a mut AnyCursor, Option<Shared>);
