//! Copies the all-visible blocks of a segment into a new stripe, and publishes it.

use super::block_set::{self, BlockSet, SEGMENT_BLOCKS};
use super::budget::Budget;
use super::directory::{Directory, Entry};
use super::heap_rows::{self, HeapRows};
use super::pause::{self, Point};
use super::segment::{RowCounts, Segment};
use super::space::Space;
use super::{am, backoff};
use crate::columnar::stripe::extent;
use crate::columnar::write::stripe_builder::StripeBuilder;
use crate::monitor::counters::{self, Counter};
use crate::pg::access::page_copies::BlockReader;
use crate::pg::error::OrochiError;
use crate::pg::index::vacuum::delay_point;
use crate::pg::server::backend::clock_timestamp;
use crate::pg::transaction::ids::top_full_xid;
use crate::pg::transaction::snapshot::Snap;
use crate::pg::{Rel, compat};
use orochi_encoding::EncodingError;
use std::ops::Range;

/// A refresh or a VACUUM costs at least as much as a scan of this share of the blocks.
pub const DUE_SHARE: f64 = 0.1;

/// Whether stripes can be built and read for a table. With `old_snapshot_threshold`, a snapshot would not protect a refresh.
pub fn is_possible(table: Rel) -> bool {
    table.is_heap() && !compat::snapshots_expire()
}

/// The result of reading a segment.
struct Copied {
    builder: StripeBuilder,
    counts: RowCounts,
    /// The blocks whose rows are all in the builder.
    blocks: BlockSet,
    /// The first block that did not fit, wholly or in part.
    excess: Option<u32>,
}

/// Refreshes the segments of one index.
///
/// Rule 2: it exists only while the transaction has a snapshot. VACUUM then cannot make a block all-visible again after a
/// change that follows its copy, nor remove the out-of-line values of copied rows.
pub struct Refresher<'r> {
    table: Rel<'r>,
    directory: Directory<'r>,
    reader: BlockReader<'r>,
    columns: Vec<bool>,
    rows: HeapRows,
    space: Space,
    budget: Budget,
}

impl<'r> Refresher<'r> {
    /// For an index that is being filled for the first time, by any number of processes. Their leader has a snapshot, or a lock
    /// that excludes writers.
    pub fn for_build(table: Rel<'r>, directory: Directory<'r>, budget: Budget) -> Self {
        let columns = am::indexed_columns(directory.index());
        let rows = HeapRows::new(table.descriptor(), &columns);
        Self { table, directory, reader: BlockReader::new(table), columns, rows, space: Space::default(), budget }
    }

    /// For a valid index that the caller has locked in SHARE UPDATE EXCLUSIVE mode, which excludes other refreshes.
    pub fn new(table: Rel<'r>, directory: Directory<'r>, heap_blocks: u32) -> Result<Self, OrochiError> {
        if !Snap::active().is_some_and(Snap::is_plain) {
            return Err(OrochiError::Internal("cannot refresh a columnstore index without a snapshot".into()));
        }
        directory.extend_to(block_set::segment_count(heap_blocks))?;
        let mut refresher =
            Self { space: Space::survey(table, directory)?, ..Self::for_build(table, directory, Budget::whole()) };
        refresher.clear_truncated_segments(heap_blocks)?;
        Ok(refresher)
    }

    /// Retires the stripes of segments that VACUUM has cut off the heap.
    fn clear_truncated_segments(&mut self, heap_blocks: u32) -> Result<(), OrochiError> {
        for number in block_set::segment_count(heap_blocks)..self.space.used_segments() {
            let segment = Segment::read(self.table, self.directory, number, heap_blocks)?;
            if segment.entry.row_count > 0 && self.can_refresh(&segment) {
                self.refresh(&segment)?;
            }
        }
        Ok(())
    }

    /// False while a snapshot may still read the segment's previous stripe.
    pub fn can_refresh(&self, segment: &Segment) -> bool {
        self.space.has_released(&segment.entry)
    }

    /// Replaces the stripe of a segment, and returns the number of rows in the new one.
    ///
    /// With only a share of the memory, it leaves a segment that does not fit unchanged.
    pub fn refresh(&mut self, segment: &Segment) -> Result<u32, OrochiError> {
        let blocks = segment.blocks.clone();
        let copied = self.copy(blocks.clone())?;
        if copied.excess.is_some() && self.budget < Budget::whole() {
            return Ok(0);
        }
        let new = self.write(copied)?;
        let retired = segment.entry.stripe_blocks();
        // Every snapshot that has seen the old entry treats this transaction as running.
        let retired_by = if retired.is_empty() { 0 } else { top_full_xid() };
        let now = clock_timestamp();
        pause::at(Point::BeforePublish);
        self.directory.update(blocks.start / SEGMENT_BLOCKS, |entry| {
            // Rule 3: a change since the copy may have been recorded in the old entry only. It has also cleared the map's bit.
            let current = new.current.and(&BlockSet::all_visible(self.table, blocks));
            *entry = Entry {
                current,
                retired_by,
                retired_first_block: retired.start,
                retired_blocks: retired.len() as u32,
                refreshed_at: now,
                backoff: backoff::after_refresh(entry),
                ..new
            };
        })?;
        Ok(new.row_count)
    }

    fn copy(&mut self, blocks: Range<u32>) -> Result<Copied, OrochiError> {
        let builder = StripeBuilder::for_columns(self.table, &self.columns, self.budget.limits());
        let builder = builder.map_err(|error| self.failed(error))?;
        let mut copied = Copied { builder, counts: RowCounts::new(), blocks: BlockSet::default(), excess: None };
        // The map only saves reading pages that are unlikely to qualify.
        let mut candidates = BlockSet::all_visible(self.table, blocks.clone());
        pause::at(Point::BeforeCopy);
        while !candidates.is_empty() && copied.excess.is_none() {
            delay_point();
            let pages = self.rows.refill();
            while pages.page_count() < heap_rows::MAX_PAGES
                && let Some(position) = candidates.pop_first()
            {
                // Rule 2: only the flag on the locked page proves that no row can be rolled back.
                if pages.push_if_all_visible(self.reader, blocks.start + position)? {
                    copied.blocks.insert(position);
                }
            }
            self.copy_rows(&mut copied)?;
        }
        Ok(copied)
    }

    /// Adds the rows of the copied pages to the stripe, until that is full.
    fn copy_rows(&mut self, copied: &mut Copied) -> Result<(), OrochiError> {
        while self.rows.next_batch()? {
            self.rows.locate_all()?;
            let mut first = 0;
            while let Some(tuple) = self.rows.tuples().get(first) {
                if copied.builder.memory() >= self.budget.limits().stripe_bytes {
                    copied.excess = Some(tuple.tid().block() % SEGMENT_BLOCKS);
                    return Ok(());
                }
                let end = self.rows.end_of_bytes(first, self.budget.step_bytes());
                self.push_rows(copied, first..end)?;
                first = end;
            }
        }
        Ok(())
    }

    /// Adds some rows of the current batch, whose columns are located.
    fn push_rows(&self, copied: &mut Copied, mut remaining: Range<usize>) -> Result<(), OrochiError> {
        let descriptor = self.table.descriptor();
        for tuple in &self.rows.tuples()[remaining.clone()] {
            copied.counts.0[(tuple.tid().block() % SEGMENT_BLOCKS) as usize] += 1;
        }
        while !remaining.is_empty() {
            let values_of = |column| self.rows.datums(descriptor, column, remaining.clone());
            let first = copied.builder.rows().into();
            // SAFETY: the rows and the builder have the table's row type, and each iterator has a value for each remaining row.
            let pushed = unsafe { copied.builder.push_columns(first, remaining.len(), values_of) };
            remaining.start += pushed.map_err(|error| self.failed(error))?;
        }
        Ok(())
    }

    /// Writes the stripe to free pages, and returns its entry.
    fn write(&mut self, Copied { builder, counts, blocks, excess }: Copied) -> Result<Entry, OrochiError> {
        let current = blocks.and(&BlockSet::first(excess.unwrap_or(SEGMENT_BLOCKS) as usize));
        // The job has more memory than a session that has lowered the setting, and tries again.
        let lasting_excess = excess.filter(|_| self.budget >= Budget::configured());
        let entry = Entry {
            current,
            // The first excess block may have some of its rows in the stripe, which readers must hide.
            copied_blocks: (current.count() + u32::from(excess.is_some())) as u16,
            excess_blocks: lasting_excess.map_or(0, |first| SEGMENT_BLOCKS - first) as u16,
            ..Entry::default()
        };
        if builder.rows() == 0 {
            return Ok(entry);
        }
        let mut stripe = builder.finish().map_err(|error| self.failed(error))?.finished;
        stripe.pieces.push(counts.encode());
        let pages = extent::pages_for(stripe.pieces.iter().map(|piece| piece.len() as u64).sum());
        let entry = Entry {
            stripe_id: self.directory.new_stripe_id()?,
            first_block: self.space.allocate(self.table, self.directory.index(), pages),
            stripe_bytes: stripe.summary.len,
            footer_offset: stripe.summary.footer_offset,
            footer_len: stripe.summary.footer_len,
            plain_bytes: stripe.summary.plain_bytes,
            row_count: stripe.summary.row_count,
            column_count: stripe.summary.column_count,
            ..entry
        };
        entry.extent().write(self.directory.index(), &stripe.pieces);
        counters::add(Counter::StripesWritten, 1);
        Ok(entry)
    }

    fn failed(&self, error: EncodingError) -> OrochiError {
        let index = self.directory.index().name();
        match error {
            EncodingError::OutOfMemory { bytes } => OrochiError::OutOfMemory {
                detail: format!("Failed to allocate {bytes} bytes for a stripe of columnstore index \"{index}\"."),
            },
            error => {
                OrochiError::Internal(format!("could not write a stripe of columnstore index \"{index}\": {error}"))
            }
        }
    }
}
