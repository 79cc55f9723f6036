//! Reserves row number ranges for stripes.

use crate::columnar::store::key::{ROWS_PER_BLOCK, block_start};
use crate::columnar::store::{Store, metapage};
use crate::columnar::stripe;
use crate::pg::access::relation::NumberingLock;
use crate::pg::pg_sys;
use orochi_encoding::StripeMeta;

/// Virtual blocks that have numbers for as many rows.
pub fn whole_stripe(row_limit: u32) -> u32 {
    u64::from(row_limit).div_ceil(ROWS_PER_BLOCK) as u32
}

/// Row numbers that are reserved for rows in memory.
pub struct Interval {
    pub first: u64,
    pub last: u64,
    /// Where the reservation is in the storage relation.
    pub reservation: pg_sys::ItemPointerData,
}

/// Reserves the numbers of some virtual blocks, and tells others before the first is used.
pub fn reserve(store: &Store, blocks: u32, cid: pg_sys::CommandId) -> Interval {
    let table = store.table();
    let numbering = NumberingLock::take(table);
    let first = block_start(metapage::reserve_blocks(table, blocks)).0;
    let last = first + u64::from(blocks) * ROWS_PER_BLOCK - 1;
    // A number of its own: the stripe comes to stand beside it, and keys are unique.
    let number = metapage::reserve_stripe(table);
    let reservation = stripe::insert_meta(store, &StripeMeta::reservation(number, first, last), cid);
    drop(numbering);
    Interval { first, last, reservation }
}
