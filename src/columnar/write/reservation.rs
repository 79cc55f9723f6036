//! Reserves row number ranges for stripes.

use crate::columnar::store::key::{ROWS_PER_BLOCK, block_start};
use crate::columnar::store::{Store, metapage};
use crate::columnar::stripe;
use crate::pg::access::relation::NumberingLock;
use crate::pg::access::tid::Tid;
use crate::pg::transaction::ids::Cid;
use orochi_encoding::StripeMeta;

/// The virtual blocks needed for this many rows.
pub fn whole_stripe(row_limit: u32) -> u32 {
    u64::from(row_limit).div_ceil(ROWS_PER_BLOCK) as u32
}

/// Row numbers that are reserved for rows in memory.
pub struct Interval {
    pub first: u64,
    pub last: u64,
    /// Where the reservation is in the storage relation.
    pub reservation: Tid,
}

/// Reserves the row numbers of some virtual blocks, and publishes the reservation before they are used.
pub fn reserve(store: &Store, blocks: u32, cid: Cid) -> Interval {
    let table = store.table();
    let numbering = NumberingLock::take(table);
    let first = block_start(metapage::reserve_blocks(table, blocks)).0;
    let last = first + u64::from(blocks) * ROWS_PER_BLOCK - 1;
    // It needs its own stripe id, because it coexists with the stripe and keys are unique.
    let number = metapage::reserve_stripe(table);
    let reservation = stripe::insert_meta(store, &StripeMeta::reservation(number, first, last), cid);
    drop(numbering);
    Interval { first, last, reservation }
}
