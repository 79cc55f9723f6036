//! Builds full stripes on demand. Rows leave the row store over several transactions but are sorted and encoded once.
//!
//! The stripe is written with every row set in its delete bitmap. Each transaction then deletes some rows from the row
//! store and clears their bits, so every snapshot sees each row exactly once and locks are short. Rows that are locked,
//! or were updated or deleted concurrently, are skipped. An interrupted transfer leaves a stripe with many deleted
//! rows, which is rewritten like any other.

use super::batch::{self, Batch, BatchRow, MovedRows};
use super::rewrite::{all_missing, command, describe, fresh_snapshot, replace_descriptor};
use crate::columnar::settings;
use crate::columnar::store::Store;
use crate::columnar::stripe::{self, StripeDescriptor};
use crate::monitor::counters::{self, Counter};
use crate::pg::access::relation::FileId;
use crate::pg::error::OrochiError;
use crate::pg::transaction::snapshot::Snap;
use orochi_encoding::DeleteBitmap;
use std::cell::RefCell;
use std::collections::HashMap;

thread_local! {
    static TRANSFERS: RefCell<HashMap<FileId, Transfer>> = RefCell::new(HashMap::new());
}

/// A stripe with rows that are still in the row store.
struct Transfer {
    stripe: StripeDescriptor,
    /// Rows that the stripe does not have.
    missing: DeleteBitmap,
    rows: Vec<BatchRow>,
    /// The number of processed rows.
    done: usize,
}

/// Writes a batch's stripe with all rows marked as deleted. [`resume`] moves them.
pub fn begin(store: &Store, batch: Batch) -> Result<(), OrochiError> {
    let cid = command();
    let (meta, rows) = batch.write(store, cid)?;
    let missing = all_missing(store, &meta)?;
    let stripe = describe(store, meta, &missing, cid)?;
    counters::add(Counter::StripesWritten, 1);
    let transfer = Transfer { stripe, missing, rows, done: 0 };
    TRANSFERS.with_borrow_mut(|transfers| transfers.insert(store.table().file(), transfer));
    Ok(())
}

/// Abandons a table's transfer; its rows stay where they are.
pub fn forget(file: FileId) {
    TRANSFERS.with_borrow_mut(|transfers| transfers.remove(&file));
}

/// Moves more rows into the current stripe; `None` if no transfer is in progress.
pub fn resume(store: &Store) -> Result<Option<MovedRows>, OrochiError> {
    let file = store.table().file();
    // Removed meanwhile, because an error leaves its state unknown.
    let Some(mut transfer) = TRANSFERS.with_borrow_mut(|transfers| transfers.remove(&file)) else { return Ok(None) };
    let snapshot = fresh_snapshot();
    // Another process may have rewritten the stripe.
    if !stripe::is_unchanged(store, &transfer.stripe, snapshot.snap())? {
        let left = transfer.rows.get(transfer.done).map(|taken| taken.row.block());
        return Ok(Some(MovedRows { rows: 0, left }));
    }
    let out = transfer.move_some(store, snapshot.snap())?;
    if transfer.done < transfer.rows.len() {
        TRANSFERS.with_borrow_mut(|transfers| transfers.insert(file, transfer));
    }
    Ok(Some(out))
}

impl Transfer {
    /// Moves one transaction's worth of rows, within the batch size and lock time target.
    fn move_some(&mut self, store: &Store, snapshot: Snap) -> Result<MovedRows, OrochiError> {
        let cid = command();
        let end = self.rows.len().min(self.done + settings::mover_batch_rows());
        let (out, done) = batch::move_rows(store, &self.rows[self.done..end], &mut self.missing, snapshot, cid)?;
        self.done += done;
        if out.rows > 0 {
            self.stripe = replace_descriptor(store, &self.stripe, &self.missing, cid)?;
            counters::add(Counter::RowsMoved, out.rows as u64);
        }
        Ok(out)
    }
}
