//! A forward scan of a heap in vectors and batches. Each segment's covered blocks come from its stripe, and then the others from the heap.
//! Without an index, rows come in the order of a sequential scan.

use super::block_set::{self, BlockSet};
use super::coverage::{self, Coverage};
use super::directory::Directory;
use super::heap_rows::{self, HeapRows};
use super::segment::Segment;
use super::{am, refresh};
use crate::columnar::read::cursor::{Filter, Part, StripeScan};
use crate::columnar::read::reader::RowReader;
use crate::columnar::store::Store;
use crate::columnar::store::slot::{ColumnarSlot, UNREADABLE_BLOCK};
use crate::pg::access::page_copies::BlockReader;
use crate::pg::access::tid::Tid;
use crate::pg::access::{heap, table_stats};
use crate::pg::catalog::caches;
use crate::pg::error::OrochiError;
use crate::pg::pg_sys::Oid;
use crate::pg::server::process;
use crate::pg::storage::locks::lock_relation;
use crate::pg::transaction::snapshot::Snap;
use crate::pg::transaction::state;
use crate::pg::{LockMode, OpenRel, Rel, check_for_interrupts};
use std::sync::atomic::{AtomicUsize, Ordering};

/// Opens a table's columnstore index for reading the wanted columns. `None` if it cannot provide them to this transaction.
pub fn open_index<'r>(table: Rel<'r>, index: Oid, wanted: &[bool]) -> Option<Store<'r>> {
    // DROP INDEX CONCURRENTLY does not wait for a standby's queries, so the index of a cached plan may be gone.
    lock_relation(index, LockMode::AccessShare);
    let index = OpenRel::locked(index)?;
    let is_usable = am::is_columnstore(index.rel())
        && index.rel().is_valid_index()
        && refresh::is_possible(table)
        // A serializable writer checks for readers before it clears the visibility map, so only the heap shows a conflict.
        && !state::is_serializable()
        && missing_columns(table, index.rel(), wanted).is_empty();
    is_usable.then(|| Store::of_index(table, index))
}

/// The wanted columns that an index lacks, counted from 0.
pub fn missing_columns(table: Rel, index: Rel, wanted: &[bool]) -> Vec<usize> {
    let (indexed, attributes) = (am::indexed_columns(index), table.descriptor().attributes());
    let is_read = |column: &usize| wanted[*column] && !attributes[*column].attisdropped;
    (0..wanted.len()).filter(is_read).filter(|column| indexed.get(*column) != Some(&true)).collect()
}

pub struct HeapScan {
    table: Rel<'static>,
    snapshot: Snap,
    filter: Box<dyn Filter>,
    index: Option<Store<'static>>,
    reader: BlockReader<'static>,
    /// The heap's length when the scan began. Later blocks have no rows for the snapshot.
    heap_blocks: u32,
    /// The number of segments claimed in this pass.
    claimed: usize,
    /// Replaces `claimed` and `heap_blocks` while a parallel scan runs.
    shared: Option<&'static SharedScan>,
    stripe: Option<StripeScan>,
    /// The first block of the current segment, and its blocks that are yet to be copied.
    first_block: u32,
    pending: BlockSet,
    /// Starts small, because the scan may stop early.
    pages_per_read: usize,
    rows: HeapRows,
}

/// The state that the processes of a parallel scan share.
#[derive(Default)]
pub struct SharedScan {
    heap_blocks: u32,
    claimed: AtomicUsize,
}

impl SharedScan {
    pub fn new(table: Rel) -> Self {
        Self { heap_blocks: block_set::used_blocks(table), claimed: AtomicUsize::new(0) }
    }

    pub fn restart(&self) {
        self.claimed.store(0, Ordering::Relaxed);
    }
}

impl Drop for HeapScan {
    fn drop(&mut self) {
        // Only reached with an index after an ERROR; `close` releases it otherwise.
        if let Some(index) = self.index.take() {
            index.abandon();
        }
    }
}

impl HeapScan {
    /// The table, the snapshot and the current memory context must outlive the scan. The filter must name its columns.
    pub fn begin(table: Rel<'static>, index: Option<Oid>, snapshot: Snap, filter: Box<dyn Filter>) -> Self {
        let wanted = filter.columns().unwrap_or_default();
        heap::note_serializable_read(table, snapshot);
        table_stats::count_scan(table);
        let index = index.filter(|_| snapshot.is_plain()).and_then(|index| open_index(table, index, &wanted));
        index.iter().for_each(|index| table_stats::count_scan(index.relation()));
        Self {
            table,
            snapshot,
            filter,
            index,
            reader: BlockReader::new(table),
            heap_blocks: block_set::used_blocks(table),
            claimed: 0,
            shared: None,
            stripe: None,
            first_block: 0,
            pending: BlockSet::default(),
            pages_per_read: 1,
            rows: HeapRows::new(table.descriptor(), &wanted),
        }
    }

    /// Invalidates the session's cached plans of the table if the scan will read far more heap blocks than its plan assumed.
    /// The next plan assumes the exact number, so this recurs only when coverage falls further.
    pub fn check_plan(&self, assumed_blocks: u32) -> Result<(), OrochiError> {
        // A new plan would choose the index again, although this kind of snapshot cannot use it.
        if !self.snapshot.is_plain() || process::is_parallel_worker() {
            return Ok(());
        }
        let uncovered = match &self.index {
            Some(store) => Coverage::of_first_blocks(self.table, store.relation(), self.heap_blocks)?.uncovered(),
            None => self.heap_blocks.into(),
        };
        if coverage::is_far_more(uncovered, assumed_blocks.into()) {
            caches::invalidate_relation_here(self.table.oid());
        }
        Ok(())
    }

    /// Closes the index.
    pub fn close(&mut self) {
        self.rescan();
        self.index = None;
    }

    /// Joins or leaves a parallel scan.
    pub fn share(&mut self, shared: Option<&'static SharedScan>) {
        self.heap_blocks = shared.map_or(self.heap_blocks, |shared| shared.heap_blocks);
        self.shared = shared;
    }

    pub fn is_shared(&self) -> bool {
        self.shared.is_some()
    }

    pub fn rescan(&mut self) {
        self.claimed = 0;
        self.stripe = None;
        self.pending = BlockSet::default();
        self.pages_per_read = 1;
        self.rows.refill();
    }

    /// Advances to the next vector of a stripe, or batch of [heap rows](Self::rows). Must not be mixed with [`Self::next_row`].
    pub fn next_part(&mut self) -> Result<Part, OrochiError> {
        loop {
            if let (Some(stripe), Some(store)) = (&mut self.stripe, &self.index) {
                if let Some(part @ Part::Vector { rows, .. }) = stripe.next_part(store, &mut self.filter)? {
                    table_stats::count_returned(store.relation(), rows.count() as i64);
                    return Ok(part);
                }
                self.stripe = None;
            }
            if self.rows.next_batch()? {
                table_stats::count_returned(self.table, self.rows.tuples().len() as i64);
                return Ok(Part::Rows);
            }
            if !self.advance()? {
                return Ok(Part::End);
            }
        }
    }

    /// The current batch of heap rows.
    pub fn rows(&mut self) -> &mut HeapRows {
        &mut self.rows
    }

    /// The index and the reader of the current vector.
    pub fn vector_reader(&mut self) -> Result<(&Store<'static>, &mut RowReader), OrochiError> {
        match (&self.index, &mut self.stripe) {
            (Some(store), Some(stripe)) => Ok((store, stripe.reader())),
            _ => Err(OrochiError::Internal("heap scan is not positioned on a vector".into())),
        }
    }

    /// Puts the next row into the slot, which may be read until the next call. False after the last one.
    pub fn next_row(&mut self, slot: ColumnarSlot) -> Result<bool, OrochiError> {
        loop {
            if let (Some(stripe), Some(store)) = (&mut self.stripe, &self.index) {
                if stripe.next_row(store, &mut self.filter, slot)? {
                    // Stripes do not know TIDs. With this one, WHERE CURRENT OF fails instead of changing another row.
                    slot.slot().set_tid(Tid::new(UNREADABLE_BLOCK, 1).raw());
                    slot.set_table(self.table.oid());
                    table_stats::count_returned(store.relation(), 1);
                    return Ok(true);
                }
                self.stripe = None;
            }
            if let Some((tuple, bytes)) = self.rows.next_tuple() {
                // SAFETY: the bytes are an aligned tuple of the slot's table, and stay until the next call.
                unsafe { slot.store_borrowed(bytes, tuple.tid(), self.table.oid()) };
                table_stats::count_returned(self.table, 1);
                return Ok(true);
            }
            slot.slot().clear();
            if !self.advance()? {
                return Ok(false);
            }
        }
    }

    /// Copies more pages of the segment, or opens the next segment. False at the end.
    fn advance(&mut self) -> Result<bool, OrochiError> {
        check_for_interrupts();
        if self.pending.is_empty() {
            return self.open_next_segment();
        }
        let pages = self.rows.refill();
        while pages.page_count() < self.pages_per_read
            && let Some(position) = self.pending.pop_first()
        {
            pages.push_visible(self.reader, self.first_block + position, self.snapshot)?;
        }
        self.pages_per_read = (self.pages_per_read * 4).min(heap_rows::MAX_PAGES);
        Ok(true)
    }

    fn claim_segment(&mut self) -> Option<u32> {
        let claimed = match self.shared {
            Some(shared) => shared.claimed.fetch_add(1, Ordering::Relaxed),
            None => self.claimed,
        };
        self.claimed = claimed + 1;
        let from_end = (block_set::segment_count(self.heap_blocks) as usize).checked_sub(claimed + 1)?;
        // Times and serial keys grow with the table, so a search for the highest values finds its bound at the end.
        let is_descending = self.filter.order().is_some_and(|order| order.descending);
        Some(if is_descending { from_end } else { claimed } as u32)
    }

    fn open_next_segment(&mut self) -> Result<bool, OrochiError> {
        let Some(number) = self.claim_segment() else {
            self.rows.release();
            return Ok(false);
        };
        let blocks = block_set::blocks_of(number, self.heap_blocks);
        self.first_block = blocks.start;
        self.pending = BlockSet::first(blocks.len());
        if let Some(store) = &self.index {
            let segment = Segment::read(self.table, Directory::of(store.relation()), number, self.heap_blocks)?;
            self.pending = self.pending.and_not(&segment.covered());
            if let Some(stripe) = segment.open_stripe(store)? {
                self.stripe = StripeScan::open(store, stripe, self.snapshot, &mut self.filter)?;
            }
        }
        let from_heap = u64::from(self.pending.count());
        self.filter.note_blocks(blocks.len() as u64 - from_heap, from_heap);
        Ok(true)
    }
}
