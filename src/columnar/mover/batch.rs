//! A batch of row store rows to be moved into a stripe.

use super::builder;
use crate::columnar::settings;
use crate::columnar::store::key::{Item, Key, KeyRange, RowNumber, SPARSE_SPAN};
use crate::columnar::store::slot::OwnSlot;
use crate::columnar::store::{Store, Stored, activity, metapage, row};
use crate::columnar::stripe::blob;
use crate::columnar::write::options::Options;
use crate::columnar::write::stripe_builder::StripeBuilder;
use crate::columnar::write::write_buffer;
use crate::pg::access::heap::{self, TM_Result};
use crate::pg::access::page::on_one_page;
use crate::pg::access::page_delete;
use crate::pg::access::tuple::View;
use crate::pg::error::OrochiError;
use crate::pg::pg_sys;
use crate::pg::server::process::yield_cpu;
use crate::pg::transaction::snapshot::Snap;
use orochi_encoding::{DeleteBitmap, StripeMeta};
use std::time::Instant;

/// Rows that are moved however long that takes, so that every step gets somewhere.
const MIN_ROWS: usize = 64;

/// A row of a batch.
pub struct BatchRow {
    pub row: RowNumber,
    /// Where it lies in the row store.
    at: pg_sys::ItemPointerData,
    parts: u32,
    /// Its place in the stripe, once that is finished.
    ordinal: u32,
}

/// What has been taken out of the row store.
#[derive(Debug, Clone, Copy, Default)]
pub struct TakenOut {
    /// Number of rows.
    pub rows: usize,
    /// The first block of rows that are still there, because somebody else was at them or the stripe.
    pub left: Option<u32>,
}

/// Neighbouring rows, already put into a stripe that is not written yet.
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
    let (slot, mut failed) = (OwnSlot::new(store), None);
    store.while_wanted(KeyRange::blocks(from, end), snapshot, |seen| {
        let Item::Row { row, part: 0 } = seen.item else { return true };
        let spans = batch.taken.first().map_or(0, |first| row.block() - first.row.block());
        let full = batch.taken.len() >= limit || batch.builder.should_flush(row_limit);
        if full || spans >= SPARSE_SPAN {
            batch.next_block = Some(row.block());
            return false;
        }
        // SAFETY: the slot is one of ours, of the table's row type.
        let pushed = unsafe {
            row::put(store, row, seen.tuple, slot.raw())
                .and_then(|()| batch.builder.push(row.0, slot.raw()).map_err(fail))
        };
        batch.taken.push(BatchRow { row, at: seen.tid, parts: row::part_count(seen.tuple), ordinal: 0 });
        failed = pushed.err();
        failed.is_none()
    });
    failed.map_or(Ok(batch), Err)
}

impl Batch {
    /// Writes the bytes of the stripe. Returns its description, which is not written yet, and the rows with their places in it.
    pub fn write(self, store: &Store, cid: pg_sys::CommandId) -> Result<(StripeMeta, Vec<BatchRow>), OrochiError> {
        let Self { builder, mut taken, .. } = self;
        let built = builder.finish().map_err(|error| write_buffer::writer_error(store.table(), &error))?;
        let ordinals = built.ordinals(taken.len());
        taken.iter_mut().zip(ordinals).for_each(|(taken, ordinal)| taken.ordinal = ordinal);
        let bytes = blob::write(store, &built.finished.pieces, cid);
        let stripe_id = metapage::reserve_stripe(store.table());
        Ok((StripeMeta::finished(stripe_id, bytes.id, &built.finished.summary), taken))
    }
}

/// Takes rows out of the row store, and out of the bitmap of those that their stripe does not have, for as long as rows may be locked. Returns what came
/// of it, and how many rows that was about. Those that somebody else is at stay in both.
pub fn move_rows(
    store: &Store,
    rows: &[BatchRow],
    missing: &mut DeleteBitmap,
    snapshot: Snap,
    cid: pg_sys::CommandId,
) -> Result<(TakenOut, usize), OrochiError> {
    activity::publish_move()?;
    let (started, target) = (Instant::now(), settings::mover_lock_target());
    let (mut out, mut done) = (TakenOut::default(), 0);
    while done < rows.len() && (done < MIN_ROWS || started.elapsed() < target) {
        let rest = &rows[done..];
        let page = &rest[..on_one_page(rest.iter().map(|taken| &taken.at))];
        let gone = take_out(store, page, snapshot, cid);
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

/// Deletes rows that lie on one page from the row store. The answer has a bit for each, set if it was there and nobody else is at it.
fn take_out(store: &Store, rows: &[BatchRow], snapshot: Snap, cid: pg_sys::CommandId) -> u64 {
    yield_cpu();
    let places: Vec<_> = rows.iter().map(|taken| taken.at).collect();
    let keys: Vec<_> = rows.iter().map(|taken| Item::Row { row: taken.row, part: 0 }.key()).collect();
    // VACUUM, or an update within the page, may have put another tuple where one was.
    let is_same = |number: usize, tuple: View<'_>| {
        tuple.key().zip(keys.get(number)).is_some_and(|((id, seq), key)| *key == Key { id, seq })
    };
    let mut out = page_delete::delete(store.relation(), &places, cid, is_same);
    for (number, taken) in rows.iter().enumerate() {
        if out >> number & 1 == 0 {
            out |= u64::from(taken.take_out_alone(store, snapshot, cid)) << number;
        }
        if taken.parts > 1 && out >> number & 1 == 1 {
            row::delete_rest(store, taken.row, cid);
        }
    }
    out
}

impl BatchRow {
    fn take_out_alone(&self, store: &Store, snapshot: Snap, cid: pg_sys::CommandId) -> bool {
        let there = store.fetch(self.at, snapshot).filter(Stored::visible);
        there.is_some_and(|stored| stored.item == (Item::Row { row: self.row, part: 0 }))
            && heap::delete(store.relation(), self.at, cid, std::ptr::null_mut(), false, false).0 == TM_Result::TM_Ok
    }
}
