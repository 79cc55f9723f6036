//! Builds stripes in parallel from disjoint sets of rows. The processes form a lock group, so the table lock excludes
//! only other sessions.

use super::{Effort, go_on, open, progress, set_progress};
use crate::columnar::store::metapage;
use crate::columnar::write::options::Options;
use crate::columnar::write::reservation;
use crate::pg::Rel;

/// Virtual blocks of a part, all of whose rows fit into one stripe.
fn part_length(table: Rel) -> u32 {
    (reservation::whole_stripe(Options::of(table).stripe_row_limit() + 1) - 1).max(1)
}

/// Into how many parts the rows that a table has now are divided, each about as large as a stripe.
pub fn parts(table: Rel) -> u32 {
    metapage::next_block(table).div_ceil(part_length(table))
}

/// Does one step with the rows of some parts; false if there is nothing left to be done. `next_part` gives the number of a part that nobody else gets.
pub fn fill(table: Rel, parts: u32, next_part: impl FnOnce() -> i64) -> bool {
    let Some(store) = open(table) else { return false };
    let mut now = progress(table);
    if go_on(&store, now) {
        return true;
    }
    let block = match now.block {
        Some(block) => block,
        None => {
            let Some(part) = u32::try_from(next_part()).ok().filter(|part| *part < parts) else { return false };
            let length = part_length(table);
            now.goal = Some((part + 1).saturating_mul(length));
            part.saturating_mul(length)
        }
    };
    now.drain(&store, block, Effort::Thorough);
    set_progress(table, now);
    true
}
