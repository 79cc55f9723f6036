//! INSERT and COPY: the first rows of a statement go to the row store, the others through a write buffer into stripes.

use super::route::{Route, count_stripe, route};
use super::stripe_builder::StripeBuilder;
use super::{pressure, write_buffer};
use crate::columnar::store::key::{Item, RowNumber, ranges};
use crate::columnar::store::row::{self, First};
use crate::columnar::store::slot::{SystemColumns, TableSlot};
use crate::columnar::store::{Store, numbers};
use crate::monitor::counters::{self, Counter};
use crate::pg::Rel;
use crate::pg::access::{heap, speculative};
use crate::pg::logical::publication::wants_change;
use crate::pg::pg_sys::Datum;
use crate::pg::transaction::ids::{Cid, Xid};
use crate::pg::transaction::snapshot::Snap;

/// Inserts the rows in some slots and sets the slots' TIDs.
pub fn insert(table: Rel, slots: &[TableSlot], cid: Cid) {
    let mut rest = slots;
    while !rest.is_empty() {
        let taken = match route(table, cid, rest.len()) {
            Route::RowStore(count) => {
                for slot in rest.iter().take(count) {
                    let row = into_row_store(table, *slot, cid, First::Insert);
                    finish(table, &[*slot], row, cid);
                }
                count
            }
            Route::Buffer(stripes) => {
                let pushed = write_buffer::push(table, rest, cid, stripes);
                if pushed.closed {
                    count_stripe(table);
                }
                finish(table, rest.get(..pushed.count).unwrap_or_default(), pushed.first, cid);
                pushed.count
            }
        };
        rest = rest.get(taken..).unwrap_or_default();
    }
}

/// Whether a columnar table needs nothing for a new row but storing it, apart from triggers and NOT NULL.
pub fn accepts_columns(table: Rel) -> bool {
    !(table.has_indexes() || table.is_partition() || wants_change(table) || table.descriptor().has_checks())
        && table.descriptor().attributes().iter().all(|attribute| attribute.attgenerated == 0)
}

/// Appends up to `count` rows to the command's write buffer, and returns how many: none if it has no unsorted buffer.
///
/// # Safety
/// `values_of` must return `count` values of a column's type.
pub unsafe fn insert_columns<I: Iterator<Item = Option<Datum>>>(
    table: Rel,
    cid: Cid,
    count: usize,
    values_of: impl Fn(usize) -> I,
) -> usize {
    // SAFETY: the builder is this table's, and takes at most `count` rows.
    let fill = |builder: &mut StripeBuilder, first, room: usize| unsafe {
        builder.push_columns(first, room.min(count), values_of)
    };
    let Some(pushed) = write_buffer::extend(table, cid, fill) else { return 0 };
    if pushed.closed {
        count_stripe(table);
    }
    table.count_inserted(pushed.count as u64);
    heap::check_serializable_write(table, None);
    pushed.count
}

/// Inserts a row speculatively, for ON CONFLICT.
pub fn insert_speculative(table: Rel, slot: TableSlot, cid: Cid, token: u32) {
    let row = into_row_store(table, slot, cid, First::Speculate(token));
    finish(table, &[slot], row, cid);
}

fn into_row_store(table: Rel, slot: TableSlot, cid: Cid, first: First) -> RowNumber {
    pressure::admit(table, cid);
    let store = Store::open_for_write(table);
    let number = numbers::next(table);
    let tuple = slot.to_tuple(table);
    row::insert(&store, number, tuple.image(), cid, first);
    counters::add(Counter::RowsInsertedRowStore, 1);
    number
}

/// Sets the slots' TIDs from `first` on, counts the rows, and checks for serialization conflicts.
fn finish(table: Rel, slots: &[TableSlot], first: RowNumber, cid: Cid) {
    let xmin = Xid::current();
    for (slot, row) in slots.iter().zip(first.0..) {
        slot.set_row(RowNumber(row));
        slot.set_table(table.oid());
        slot.set_system(SystemColumns { xmin, xmax: Xid::INVALID, cid });
    }
    table.count_inserted(slots.len() as u64);
    heap::check_serializable_write(table, None);
}

/// Confirms or aborts a speculative insertion.
pub fn complete_speculative(table: Rel, row: RowNumber, succeeded: bool) {
    let store = Store::open_for_write(table);
    let mut items = store.scan(ranges::row(row), Snap::any());
    let mut tids = Vec::new();
    while let Some(stored) = items.next_any() {
        if let Item::Row { part, .. } = stored.item
            && (part == 0 || !succeeded)
        {
            tids.push(stored.pinned.tid());
        }
    }
    drop(items);
    for at in tids {
        if succeeded {
            speculative::confirm(store.relation(), at);
        } else {
            speculative::abort(store.relation(), at);
        }
    }
}
