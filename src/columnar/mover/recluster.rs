//! Reclustering: sorts adjacent stripes together (option `recluster_stripes`).
//!
//! Each stripe of an ordered table is sorted on its own, so consecutively loaded stripes each hold a few rows of every
//! segment. After reclustering, most segments are in a single stripe. Rows keep their numbers, so the new stripes have
//! overlapping row number ranges. The overlap identifies reclustered stripes, so a row is reclustered at most once.

use super::rewrite::{command, for_each_row, fresh_snapshot, remove_old};
use super::{Effort, merge, stripes};
use crate::columnar::read::reader::RowReader;
use crate::columnar::store::Store;
use crate::columnar::store::key::{RowNumber, WIDE_SPAN};
use crate::columnar::store::slot::{OwnedColumnarSlot, TableSlot};
use crate::columnar::stripe::{self, StripeDescriptor};
use crate::columnar::write::options::Options;
use crate::columnar::write::stripe_builder::StripeBuilder;
use crate::columnar::write::{ordering, write_buffer};
use crate::monitor::counters::{self, Counter};
use crate::pg::error::OrochiError;
use crate::pg::sort::{RowSorter, SortKey, maintenance_memory};
use crate::pg::transaction::snapshot::LatestMvcc;
use crate::pg::{Rel, check_for_interrupts};
use orochi_encoding::{EncodingError, Limits, Position};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::ops::Range;

/// Maximum decoded size of a group of stripes, which bounds the duration of a step.
const GROUP_BYTES: u64 = 1 << 30;

/// The progress of reclustering.
#[derive(Clone, Copy, Default)]
pub struct Clustered {
    /// A hash of the sort keys and options to which the progress applies.
    policy: u64,
    /// Stripes that begin below this row number have been processed.
    below: u64,
}

/// Sorts one group of stripes, if there is one; true if there may be more.
pub fn recluster(store: &Store, done: &mut Clustered, goal: Option<u32>, effort: Effort) -> Result<bool, OrochiError> {
    let options = Options::of(store.table());
    let keys = ordering::sort_keys(store.table());
    if options.recluster_stripes() < 2 || keys.is_empty() {
        return Ok(false);
    }
    let policy = hash(&keys, &options);
    if done.policy != policy {
        *done = Clustered { policy, below: 0 };
    }
    let snapshot = fresh_snapshot();
    let all = stripes(store, &snapshot, goal)?;
    while let Some(group) = next_group(&all, done.below, &options, effort) {
        check_for_interrupts();
        let group = &all[group];
        done.below = group.last().map_or(0, |last| last.meta.last_row) + 1;
        if overlap(store, group, &keys)? {
            sort_together(store, group, &snapshot, &keys, &options)?;
            return Ok(true);
        }
    }
    if effort == Effort::Thorough {
        // The next compaction starts over.
        *done = Clustered::default();
    }
    Ok(false)
}

fn hash(keys: &[SortKey], options: &Options) -> u64 {
    let mut hasher = DefaultHasher::new();
    for key in keys {
        (key.attribute, key.operator.to_u32(), key.collation.to_u32(), key.nulls_first).hash(&mut hasher);
    }
    (options.recluster_stripes(), options.stripe_row_limit()).hash(&mut hasher);
    hasher.finish()
}

/// The next group to sort, from row number `from` on: adjacent stripes that overlap no other. It has
/// `recluster_stripes` full stripes, or fewer at the span or size limit and in a manual compaction.
fn next_group(all: &[StripeDescriptor], from: u64, options: &Options, effort: Effort) -> Option<Range<usize>> {
    let mut alone = find_disjoint(all);
    alone.iter_mut().zip(all).for_each(|(alone, described)| *alone &= described.meta.cold.is_none());
    let wanted = options.recluster_stripes();
    let mut start = all.partition_point(|described| described.meta.first_row < from);
    while start < all.len() {
        let first = RowNumber(all[start].meta.first_row).block();
        let (mut end, mut full, mut bytes) = (start, 0, 0);
        let fits = |end: usize, bytes: u64| {
            let meta = &all[end].meta;
            RowNumber(meta.last_row).block() - first < WIDE_SPAN && bytes + meta.plain_bytes <= GROUP_BYTES
        };
        while end < all.len() && alone[end] && fits(end, bytes) && full < wanted {
            full += usize::from(merge::is_full(&all[end].meta, options.stripe_row_limit()));
            bytes += all[end].meta.plain_bytes;
            end += 1;
        }
        let no_more = effort == Effort::Thorough || (end < all.len() && !fits(end, bytes));
        if full == wanted || (no_more && full >= 2) {
            return Some(start..end);
        }
        start = end.max(start + 1);
    }
    None
}

/// For each stripe, whether its row number range overlaps no other.
fn find_disjoint(all: &[StripeDescriptor]) -> Vec<bool> {
    let mut last = None;
    let mut alone = vec![true; all.len()];
    for (index, described) in all.iter().enumerate() {
        if last >= Some(described.meta.first_row) {
            alone[index] = false;
            alone[index - 1] = false;
        }
        last = last.max(Some(described.meta.last_row));
    }
    alone
}

/// Whether the key ranges of at least half the stripes overlap others, judging by their first and last rows.
fn overlap(store: &Store, stripes: &[StripeDescriptor], keys: &[SortKey]) -> Result<bool, OrochiError> {
    let table = store.table();
    // SAFETY: the slot gets only rows of this table, and each is read before its reader moves on.
    let slot = unsafe { OwnedColumnarSlot::new(store) };
    // A stripe's first row has an even number, and its last one the next.
    let mut ends = RowSorter::stable(table, keys, maintenance_memory());
    for (stripe, number) in stripes.iter().zip((0..).step_by(2)) {
        let opened = stripe::open_described(store, *stripe)?;
        let last = opened.footer().position(stripe.meta.row_count - 1);
        let mut reader = RowReader::for_scan(opened, Some(key_columns(table, keys).into()));
        for (at, number) in [(Some(Position { vector: 0, index: 0 }), number), (last, number + 1)] {
            let Some(at) = at else { continue };
            // SAFETY: the sorter copies a row of the table while its reader is alive.
            unsafe {
                reader.fill(store, at, slot.handle())?;
                ends.put(number, slot.raw());
            }
        }
    }
    let mut order: Vec<u64> = Vec::new();
    ends.finish(|number, _| {
        order.push(number);
        Ok::<(), OrochiError>(())
    })?;
    let undivided = order.windows(2).filter(|pair| pair[0] / 2 == pair[1] / 2).count();
    Ok(undivided * 2 <= stripes.len())
}

fn key_columns(table: Rel, keys: &[SortKey]) -> Vec<bool> {
    let columns = table.descriptor().attributes().len();
    (1..=columns as i16).map(|column| keys.iter().any(|key| key.attribute == column)).collect()
}

/// Rewrites some stripes as sorted stripes of about equal size.
fn sort_together(
    store: &Store,
    stripes: &[StripeDescriptor],
    snapshot: &LatestMvcc,
    keys: &[SortKey],
    options: &Options,
) -> Result<(), OrochiError> {
    let table = store.table();
    let fail = |error: EncodingError| write_buffer::writer_error(table, &error);
    let mut sorter = RowSorter::new(table, keys, maintenance_memory());
    let dropped = for_each_row(store, stripes, snapshot, true, |row, slot| {
        // SAFETY: the slot holds a row of the table.
        unsafe { sorter.put(row, slot.raw()) };
        Ok(())
    })?;
    let count = sorter.rows().div_ceil(options.stripe_row_limit()).max(1);
    let rows = sorter.rows().div_ceil(count);
    let mut open: Option<StripeBuilder> = None;
    let write = |builder: StripeBuilder| -> Result<(), EncodingError> {
        stripe::write(store, &builder.finish()?.finished, command());
        Ok(())
    };
    sorter
        .finish(|number, slot| {
            let mut builder = match open.take() {
                Some(builder) => builder,
                None => StripeBuilder::in_order(table, options, Limits::default())?,
            };
            // SAFETY: the sorter returns rows of the table with one extra trailing column, which the builder ignores.
            builder.push(number, unsafe { TableSlot::of(slot) })?;
            if builder.should_flush(rows) {
                return write(builder);
            }
            open = Some(builder);
            Ok(())
        })
        .map_err(fail)?;
    if let Some(builder) = open {
        write(builder).map_err(fail)?;
    }
    remove_old(store, stripes, dropped)?;
    counters::add(Counter::Reclusterings, 1);
    Ok(())
}
