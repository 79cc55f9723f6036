//! Removes unused lock tuples and the reservations of finished transactions.

use super::Effort;
use super::rewrite::{command, fresh_snapshot};
use crate::columnar::store::key::{Item, KeyRange, RowNumber, block_start};
use crate::columnar::store::{Store, activity, metapage};
use crate::columnar::stripe;
use crate::pg::access::heap;
use crate::pg::error::OrochiError;
use crate::pg::pg_sys;
use crate::pg::transaction::snapshot::Snap;

/// Lock tuples removed in one transaction at most.
const BATCH: usize = 4096;
/// In the background fewer lock tuples than this are left alone: rows that are locked often would only need them again.
const WORTH_IT: usize = 1024;

/// Removes unused lock tuples; true if there may be more.
pub fn sweep(store: &Store, effort: Effort) -> Result<bool, OrochiError> {
    // Keeps VACUUM from handing the places that are noted to other tuples.
    let snapshot = fresh_snapshot();
    let mut unused = Vec::new();
    let numbers_end = block_start(metapage::next_block(store.table()));
    let mut items = store.scan(KeyRange::lock_tuples(RowNumber(0), numbers_end), Snap::latest());
    while unused.len() < BATCH
        && let Some(stored) = items.next_visible()
    {
        if let Item::LockTuple(_) = stored.item
            && u32::from(stored.pinned.header().t_infomask) & pg_sys::HEAP_XMAX_INVALID != 0
        {
            unused.push(stored.pinned.tid());
        }
    }
    drop(items);
    let stale = stripe::stale_reservations(store, snapshot.snap())?;
    let wanted = if effort == Effort::Thorough { 1 } else { WORTH_IT };
    // The snapshot of such a build would see both the lock tuple that goes and the row's next one, which is frozen.
    if unused.len() < wanted || !store.exclude_concurrent_build() {
        unused.clear();
    }
    if unused.is_empty() && stale.is_empty() {
        return Ok(false);
    }
    let cid = command();
    activity::publish_move()?;
    for at in unused.iter().chain(&stale) {
        heap::delete(store.relation(), *at, cid, std::ptr::null_mut(), false, false);
    }
    Ok(unused.len() == BATCH)
}
