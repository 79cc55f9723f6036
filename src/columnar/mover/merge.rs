//! Merges small stripes, and rewrites stripes with many deleted rows.

use super::fold::fold_loaded;
use super::old_tombstones::OldTombstones;
use super::rewrite::{fresh_snapshot, into_one};
use super::{Effort, stripes};
use crate::columnar::store::Store;
use crate::columnar::store::key::{RowNumber, SPARSE_SPAN};
use crate::columnar::store::tombstones::TombstoneSet;
use crate::columnar::stripe::{self, StripeDescriptor};
use crate::columnar::write::options::Options;
use crate::monitor::counters::{self, Counter};
use crate::pg::check_for_interrupts;
use crate::pg::error::OrochiError;
use crate::pg::server::process::yield_cpu_at;
use crate::pg::transaction::snapshot::LatestMvcc;
use orochi_encoding::StripeMeta;
use std::ops::Range;
use std::time::Duration;

/// Minimum number of stripes in a background merge, unless they fill a stripe.
const MIN_STRIPES: usize = 8;

/// Maximum decoded size of a merged stripe.
const MERGED_BYTES: u64 = 64 << 20;

/// A stripe with a larger decoded size is merged only with at least 1/[`AMPLIFICATION`] as much new data. Otherwise
/// every few new rows would rewrite it, and leave as much for VACUUM.
const DOMINANT_BYTES: u64 = 256 << 10;

/// Bounds write amplification: how often a row is rewritten while its stripe doubles.
const AMPLIFICATION: u64 = 8;

/// Merges small stripes once; true if there were enough.
pub fn merge_small(store: &Store, goal: Option<u32>, effort: Effort) -> Result<bool, OrochiError> {
    let snapshot = fresh_snapshot();
    let all = stripes(store, &snapshot, goal)?;
    let run = small_run(&all, effort, Options::of(store.table()).stripe_row_limit());
    run.map_or(Ok(false), |run| rewrite(store, &all[run], &snapshot).map(|()| true))
}

/// Rewrites the first bloated stripe from row number `from` on, or folds its tombstones if it has many. Returns where
/// to continue; `None` if no stripe qualifies.
pub fn rewrite_bloated(
    store: &Store,
    from: u64,
    goal: Option<u32>,
    effort: Effort,
) -> Result<Option<u64>, OrochiError> {
    let snapshot = fresh_snapshot();
    let all = stripes(store, &snapshot, goal)?;
    let start = all.partition_point(|described| described.meta.first_row < from);
    for (i, described) in all.iter().enumerate().skip(start) {
        check_for_interrupts();
        let mut passed = OldTombstones::default();
        let tombstones = passed.load(store, described, &snapshot);
        let marked = tombstoned_rows(store, described, &tombstones)?;
        let bloated = marked + described.meta.deleted_count > described.meta.row_count / bloat_divisor(effort)
            // A cold stripe is never downloaded for this, but one without rows can be dropped unread.
            && (described.meta.cold.is_none() || marked + described.meta.deleted_count >= described.meta.row_count);
        if bloated {
            rewrite(store, &all[i..=i], &snapshot)?;
        }
        if bloated || (marked >= many_tombstones(effort) && fold_loaded(store, described, passed, &tombstones)?) {
            return Ok(Some(described.meta.first_row + 1));
        }
    }
    Ok(None)
}

/// The pause between checks for bloated stripes: two seconds per million rows. A check reads all tombstones, and in a
/// larger table each stripe accumulates them more slowly.
pub fn time_until_bloated(store: &Store) -> Result<Duration, OrochiError> {
    let rows: u64 = stripes(store, &fresh_snapshot(), None)?.iter().map(|it| u64::from(it.meta.row_count)).sum();
    Ok(Duration::from_secs((rows / 1_000_000 * 2).min(12)))
}

/// A stripe is rewritten when more than one in this many rows is deleted.
fn bloat_divisor(effort: Effort) -> u32 {
    match effort {
        Effort::Thorough => 20,
        Effort::Economic => 5,
    }
}

/// The number of tombstones at which a stripe is folded. Each takes an index entry, and a tuple that keeps its page
/// from holding a blob piece.
fn many_tombstones(effort: Effort) -> u32 {
    match effort {
        Effort::Thorough => 8,
        Effort::Economic => 1024,
    }
}

/// Counts a stripe's rows in a tombstone set, which may include rows of overlapping stripes.
fn tombstoned_rows(store: &Store, described: &StripeDescriptor, tombstones: &TombstoneSet) -> Result<u32, OrochiError> {
    if tombstones.is_empty() {
        return Ok(0);
    }
    let stripe = stripe::open_described(store, *described)?;
    let mut found = 0;
    for (step, row) in tombstones.rows().enumerate() {
        yield_cpu_at(step);
        found += u32::from(stripe.find(store, row)?.is_some());
    }
    Ok(found)
}

/// A run of adjacent small stripes that are worth merging.
fn small_run(all: &[StripeDescriptor], effort: Effort, limit: u32) -> Option<Range<usize>> {
    let mut start = 0;
    while start < all.len() {
        let (mut end, mut rows, mut bytes) = (start, 0, 0);
        let first = RowNumber(all[start].meta.first_row).block();
        while end < all.len() {
            let meta = &all[end].meta;
            let span = RowNumber(meta.last_row).block() - first;
            let too_many = rows + meta.row_count > limit || bytes + meta.plain_bytes > MERGED_BYTES;
            if is_full(meta, limit) || meta.cold.is_some() || too_many || span >= SPARSE_SPAN {
                break;
            }
            rows += meta.row_count;
            bytes += meta.plain_bytes;
            end += 1;
        }
        let run = without_dominant(all, start..end);
        let (rows, bytes) = extent(&all[run.clone()]);
        let enough = match effort {
            Effort::Thorough => run.len() >= 2,
            Effort::Economic => {
                run.len() >= MIN_STRIPES || (run.len() >= 2 && (rows > limit / 2 || bytes > MERGED_BYTES / 2))
            }
        };
        if enough {
            return Some(run);
        }
        start = end.max(start + 1);
    }
    None
}

/// The longest part of a run without a stripe that is too large to rewrite for the others.
fn without_dominant(all: &[StripeDescriptor], mut run: Range<usize>) -> Range<usize> {
    while let Some(largest) = run.clone().max_by_key(|i| all[*i].meta.plain_bytes) {
        let bytes = all[largest].meta.plain_bytes;
        let others = extent(&all[run.clone()]).1 - bytes;
        if bytes <= DOMINANT_BYTES || others >= bytes / AMPLIFICATION {
            break;
        }
        let (before, behind) = (run.start..largest, largest + 1..run.end);
        run = if before.len() > behind.len() { before } else { behind };
    }
    run
}

/// The row count and decoded size of some stripes.
fn extent(stripes: &[StripeDescriptor]) -> (u32, u64) {
    stripes
        .iter()
        .fold((0, 0), |(rows, bytes), StripeDescriptor { meta, .. }| (rows + meta.row_count, bytes + meta.plain_bytes))
}

/// Merges some stripes into one.
fn rewrite(store: &Store, group: &[StripeDescriptor], snapshot: &LatestMvcc) -> Result<(), OrochiError> {
    into_one(store, group, snapshot)?;
    counters::add(Counter::Merges, 1);
    Ok(())
}

/// Whether a stripe has reached half its row or size limit. The size matters for wide rows, because a merge holds them all in memory.
pub fn is_full(meta: &StripeMeta, limit: u32) -> bool {
    meta.row_count > limit / 2 || meta.plain_bytes > MERGED_BYTES / 2
}
