//! Removes unused lock tuples and the reservations of finished transactions.

use super::Effort;
use super::rewrite::{command, fresh_snapshot};
use crate::columnar::store::key::{Item, RowNumber, block_start, ranges};
use crate::columnar::store::{Store, activity, metapage};
use crate::columnar::stripe;
use crate::pg::access::heap;
use crate::pg::error::OrochiError;
use crate::pg::transaction::snapshot::Snap;

/// Maximum number of lock tuples removed per transaction.
const BATCH: usize = 4096;
/// The background job ignores fewer lock tuples, because frequently locked rows would need them again.
const MIN_REMOVABLE: usize = 1024;

/// Removes unused lock tuples; true if there may be more.
pub fn sweep(store: &Store, effort: Effort) -> Result<bool, OrochiError> {
    // Prevents VACUUM from reusing the collected TIDs.
    let snapshot = fresh_snapshot();
    let mut unused = Vec::new();
    let numbers_end = block_start(metapage::next_block(store.table()));
    let mut items = store.scan(ranges::lock_tuples(RowNumber(0), numbers_end), Snap::latest());
    while unused.len() < BATCH
        && let Some(stored) = items.next_visible()
    {
        if let Item::LockTuple(_) = stored.item
            && !stored.pinned.view().has_deleter()
        {
            unused.push(stored.pinned.tid());
        }
    }
    drop(items);
    let stale = stripe::stale_reservations(store, snapshot.snap())?;
    let wanted = if effort == Effort::Thorough { 1 } else { MIN_REMOVABLE };
    // A concurrent index build would see both the deleted lock tuple and the row's next one, which is frozen.
    if unused.len() < wanted || !store.exclude_concurrent_build() {
        unused.clear();
    }
    if unused.is_empty() && stale.is_empty() {
        return Ok(false);
    }
    let cid = command();
    activity::publish_move()?;
    for at in unused.iter().chain(&stale) {
        heap::delete(store.relation(), *at, cid, None, false, false);
    }
    Ok(unused.len() == BATCH)
}
