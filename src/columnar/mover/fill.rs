//! Builds stripes in parallel from disjoint sets of rows. The processes form a lock group, so the table lock excludes
//! only other sessions.

use super::{Effort, open, progress, resume, set_progress};
use crate::columnar::store::key::{block_start, ranges};
use crate::columnar::store::{Store, metapage};
use crate::columnar::write::options::Options;
use crate::columnar::write::reservation;
use crate::pg::Rel;
use crate::pg::transaction::snapshot::Snap;

/// Virtual blocks of a part, all of whose rows fit into one stripe.
fn part_length(table: Rel) -> u32 {
    (reservation::whole_stripe(Options::of(table).stripe_row_limit() + 1) - 1).max(1)
}

/// The number of stripe-sized parts in a table.
pub fn parts(table: Rel) -> u32 {
    metapage::next_block(table).div_ceil(part_length(table))
}

/// Runs one step; false if no work remains. `next_part` claims a part for this process.
pub fn fill(table: Rel, parts: u32, next_part: impl FnMut() -> i64) -> bool {
    let Some(store) = open(table) else { return false };
    let mut now = progress(table);
    if resume(&store, now) {
        return true;
    }
    let block = match now.block {
        Some(block) => block,
        None => {
            let Some(part) = claim_part(&store, parts, next_part) else { return false };
            let length = part_length(table);
            now.goal = Some((part + 1).saturating_mul(length));
            part.saturating_mul(length)
        }
    };
    now.drain(&store, block, Effort::Thorough);
    set_progress(table, now);
    true
}

/// Claims parts until one has rows in the row store. Each claimed part would otherwise cost a transaction.
fn claim_part(store: &Store, parts: u32, mut next_part: impl FnMut() -> i64) -> Option<u32> {
    let (length, mut occupied) = (part_length(store.table()), None);
    loop {
        let part = u32::try_from(next_part()).ok().filter(|part| *part < parts)?;
        if occupied < Some(part) {
            let rest = ranges::rows_from(block_start(part * length));
            occupied = Some(store.scan(rest, Snap::latest()).next_any()?.key.id / length);
        }
        if occupied == Some(part) {
            return Some(part);
        }
    }
}
