//! Folds a stripe's tombstones into its delete bitmap.

use super::old_tombstones::OldTombstones;
use super::rewrite::{command, replace_descriptor};
use crate::columnar::store::Store;
use crate::columnar::store::tombstones::TombstoneSet;
use crate::columnar::stripe::{self, StripeDescriptor};
use crate::columnar::write::write_buffer;
use crate::monitor::counters::{self, Counter};
use crate::pg::error::OrochiError;
use crate::pg::server::process::yield_cpu_at;
use crate::pg::transaction::snapshot::LatestMvcc;
use orochi_encoding::DeleteBitmap;

/// Moves the tombstones that all snapshots see into the stripe's delete bitmap; false if there are none. Readers read
/// tombstones before descriptors, so they find the deletion in one or the other.
pub fn fold(store: &Store, described: &StripeDescriptor, snapshot: &LatestMvcc) -> Result<bool, OrochiError> {
    let mut passed = OldTombstones::default();
    let rows = passed.load(store, described, snapshot);
    fold_loaded(store, described, passed, &rows)
}

/// Like [`fold`], for tombstones and their rows that are already loaded.
pub fn fold_loaded(
    store: &Store,
    described: &StripeDescriptor,
    mut passed: OldTombstones,
    rows: &TombstoneSet,
) -> Result<bool, OrochiError> {
    let fail = |error| write_buffer::writer_error(store.table(), &error);
    let old = stripe::open_described(store, *described)?;
    let mut bitmap = match old.deleted() {
        Some(deleted) => deleted.clone(),
        None => DeleteBitmap::new(described.meta.row_count).map_err(fail)?,
    };
    let mut folded = 0;
    for (step, row) in rows.rows().enumerate() {
        yield_cpu_at(step);
        let Some(at) = old.find(store, row)? else { continue };
        bitmap.insert(old.footer().ordinal(at).map_err(fail)?).map_err(fail)?;
        passed.mark_dropped(row);
        folded += 1;
    }
    if folded == 0 {
        return Ok(false);
    }
    let cid = command();
    replace_descriptor(store, described, &bitmap, cid)?;
    counters::add(Counter::MarksFolded, folded);
    passed.remove_spent(store, cid)?;
    Ok(true)
}
