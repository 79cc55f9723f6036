//! Moving rows of the row store into a small stripe.

use super::batch::{self, Batch, MovedRows};
use super::rewrite::{all_missing, command, describe, fresh_snapshot};
use super::{Effort, transfer};
use crate::columnar::settings;
use crate::columnar::store::{Store, metapage};
use crate::columnar::stripe::blob;
use crate::monitor::counters::{self, Counter};
use crate::pg::error::OrochiError;
use crate::pg::transaction::snapshot::Snap;
use std::time::{Duration, Instant};

/// The result of a step.
#[derive(Default)]
pub struct Drained {
    /// The moved rows.
    pub out: MovedRows,
    /// For how long the first of them has been locked.
    pub locked_for: Duration,
    /// Where to continue; `None` at the end of the table.
    pub next_block: Option<u32>,
    /// The first block of rows that were left because they are too few for a stripe.
    pub too_few: Option<u32>,
}

/// Moves up to `limit` rows from block `from` on, before block `goal` if there is one.
pub fn drain(
    store: &Store,
    from: u32,
    goal: Option<u32>,
    limit: usize,
    effort: Effort,
) -> Result<Drained, OrochiError> {
    let end = metapage::next_block(store.table()).min(goal.unwrap_or(u32::MAX));
    if from >= end {
        return Ok(Drained::default());
    }
    let thorough = effort == Effort::Thorough;
    // Prevents VACUUM from reusing the collected TIDs.
    let snapshot = fresh_snapshot();
    let most = if thorough { usize::MAX } else { limit };
    let batch = batch::collect(store, from, end, most, snapshot.snap())?;
    let (next_block, rows) = (batch.next_block, batch.taken.len());
    if thorough && rows > limit {
        transfer::begin(store, batch)?;
        // The pass is not over before these rows are in the stripe.
        return Ok(Drained { next_block: next_block.or(Some(end)), ..Default::default() });
    }
    let few = !thorough && next_block.is_none() && rows < settings::row_store_rows();
    if rows == 0 || few {
        let too_few = batch.taken.first().map(|first| first.row.block());
        return Ok(Drained { next_block, too_few, ..Default::default() });
    }
    let written = write(store, batch, snapshot.snap())?;
    Ok(Drained { next_block: written.next_block.or(next_block), ..written })
}

/// Writes the stripe and deletes its rows from the row store. The next step continues with those that exceeded the time limit.
fn write(store: &Store, batch: Batch, snapshot: Snap) -> Result<Drained, OrochiError> {
    let cid = command();
    let (meta, rows) = batch.write(store, cid)?;
    let mut missing = all_missing(store, &meta)?;
    // From here on rows are locked.
    let started = Instant::now();
    let (out, done) = batch::move_rows(store, &rows, &mut missing, snapshot, cid)?;
    if out.rows == 0 {
        // An empty stripe would only be merged away, and the next step would write another.
        blob::delete(store, meta.blob, command());
        return Ok(Drained { out, locked_for: started.elapsed(), ..Default::default() });
    }
    describe(store, meta, &missing, cid)?;
    counters::add(Counter::StripesWritten, 1);
    counters::add(Counter::RowsMoved, out.rows as u64);
    // Rows that exceeded the time limit are left for the next batch.
    let late = rows.get(done).map(|taken| taken.row.block());
    Ok(Drained { out, locked_for: started.elapsed(), next_block: late, too_few: None })
}
