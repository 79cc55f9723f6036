//! A batch of row store rows to be moved into a stripe.

use super::builder;
use crate::columnar::settings;
use crate::columnar::store::key::{Item, Key, RowNumber, SPARSE_SPAN, ranges};
use crate::columnar::store::slot::OwnedColumnarSlot;
use crate::columnar::store::{Store, Stored, activity, metapage, row};
use crate::columnar::stripe::blob;
use crate::columnar::write::options::Options;
use crate::columnar::write::stripe_builder::StripeBuilder;
use crate::columnar::write::write_buffer;
use crate::pg::access::heap::{self, TM_Result};
use crate::pg::access::page::on_one_page;
use crate::pg::access::page_delete;
use crate::pg::access::tid::Tid;
use crate::pg::access::tuple::View;
use crate::pg::error::OrochiError;
use crate::pg::server::process::yield_cpu;
use crate::pg::transaction::ids::Cid;
use crate::pg::transaction::snapshot::Snap;
use orochi_encoding::{DeleteBitmap, StripeMeta};
use std::time::Instant;

/// Rows that are moved regardless of the time limit, so that every step makes progress.
const MIN_ROWS: usize = 64;

pub struct BatchRow {
    pub row: RowNumber,
    /// Its tuple in the row store.
    at: Tid,
    parts: u32,
    /// Its position in the finished stripe.
    ordinal: u32,
}

/// The result of removing rows from the row store.
#[derive(Debug, Clone, Copy, Default)]
pub struct MovedRows {
    pub rows: usize,
    /// The first block with rows that were skipped because of a concurrent lock or change.
    pub left: Option<u32>,
}

/// Adjacent rows in a stripe that is not written yet.
pub struct Batch {
    pub builder: StripeBuilder,
    pub taken: Vec<BatchRow>,
    /// Where the next batch begins; `None` at the end of the blocks.
    pub next_block: Option<u32>,
}

/// Collects up to `limit` rows of the blocks from `from` up to `end`, as far as they fit into one stripe.
pub fn collect(store: &Store, from: u32, end: u32, limit: usize, snapshot: Snap) -> Result<Batch, OrochiError> {
    let row_limit = Options::of(store.table()).stripe_row_limit();
    let fail = |error| write_buffer::writer_error(store.table(), &error);
    let mut batch = Batch { builder: builder(store.table())?, taken: Vec::new(), next_block: None };
    // SAFETY: the slot is read only after it has taken ownership of a row of this table.
    let (slot, mut failed) = (unsafe { OwnedColumnarSlot::new(store) }, None);
    store.visit_while(ranges::blocks(from, end), snapshot, |seen| {
        let Item::Row { row, part: 0 } = seen.item else { return true };
        let spans = batch.taken.first().map_or(0, |first| row.block() - first.row.block());
        let full = batch.taken.len() >= limit || batch.builder.should_flush(row_limit);
        if full || spans >= SPARSE_SPAN {
            batch.next_block = Some(row.block());
            return false;
        }
        let pushed = row::put(store, row, seen.tuple, slot.handle())
            .and_then(|()| batch.builder.push(row.0, *slot).map_err(fail));
        batch.taken.push(BatchRow { row, at: seen.tid, parts: row::part_count(seen.tuple), ordinal: 0 });
        failed = pushed.err();
        failed.is_none()
    });
    failed.map_or(Ok(batch), Err)
}

impl Batch {
    /// Writes the stripe's blob. Returns its unwritten descriptor, and the rows with their positions.
    pub fn write(self, store: &Store, cid: Cid) -> Result<(StripeMeta, Vec<BatchRow>), OrochiError> {
        let Self { builder, mut taken, .. } = self;
        let built = builder.finish().map_err(|error| write_buffer::writer_error(store.table(), &error))?;
        let ordinals = built.ordinals(taken.len());
        taken.iter_mut().zip(ordinals).for_each(|(taken, ordinal)| taken.ordinal = ordinal);
        let bytes = blob::write(store, &built.finished.pieces, cid);
        let stripe_id = metapage::reserve_stripe(store.table());
        Ok((StripeMeta::finished(stripe_id, bytes.id, &built.finished.summary), taken))
    }
}

/// Deletes rows from the row store and clears their bits in `missing`, until the lock time target is reached. Locked or
/// changed rows are skipped. Also returns the number of rows processed.
pub fn move_rows(
    store: &Store,
    rows: &[BatchRow],
    missing: &mut DeleteBitmap,
    snapshot: Snap,
    cid: Cid,
) -> Result<(MovedRows, usize), OrochiError> {
    activity::publish_move()?;
    let (started, target) = (Instant::now(), settings::mover_lock_target());
    let (mut out, mut done) = (MovedRows::default(), 0);
    while done < rows.len() && (done < MIN_ROWS || started.elapsed() < target) {
        let rest = &rows[done..];
        let page = &rest[..on_one_page(rest.iter().map(|taken| &taken.at))];
        let gone = delete_from_page(store, page, snapshot, cid);
        for (number, row) in page.iter().enumerate() {
            if gone >> number & 1 == 1 {
                out.rows += usize::from(missing.remove(row.ordinal));
            } else {
                out.left = out.left.or(Some(row.row.block()));
            }
        }
        done += page.len();
    }
    Ok((out, done))
}

/// Deletes rows on one page from the row store, and returns a bitmap of those deleted.
fn delete_from_page(store: &Store, rows: &[BatchRow], snapshot: Snap, cid: Cid) -> u64 {
    yield_cpu();
    let tids: Vec<_> = rows.iter().map(|taken| taken.at).collect();
    let keys: Vec<_> = rows.iter().map(|taken| Item::Row { row: taken.row, part: 0 }.key()).collect();
    // VACUUM or pruning may have reused a line pointer.
    let is_same = |number: usize, tuple: View<'_>| {
        tuple.key().zip(keys.get(number)).is_some_and(|((id, seq), key)| *key == Key { id, seq })
    };
    let mut out = page_delete::delete(store.relation(), &tids, cid, is_same);
    for (number, taken) in rows.iter().enumerate() {
        if out >> number & 1 == 0 {
            out |= u64::from(taken.delete_individually(store, snapshot, cid)) << number;
        }
        if taken.parts > 1 && out >> number & 1 == 1 {
            row::delete_rest(store, taken.row, cid);
        }
    }
    out
}

impl BatchRow {
    fn delete_individually(&self, store: &Store, snapshot: Snap, cid: Cid) -> bool {
        let there = store.fetch(self.at, snapshot).filter(Stored::visible);
        there.is_some_and(|stored| stored.item == (Item::Row { row: self.row, part: 0 }))
            && heap::delete(store.relation(), self.at, cid, None, false, false).0 == TM_Result::TM_Ok
    }
}
