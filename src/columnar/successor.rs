//! Loads a columnar table with the existing rows of another table.

use super::read::cursor::{All, Cursor, Sequential};
use super::store::slot::OwnedColumnarSlot;
use super::store::{Store, metapage};
use super::write::{insert, write_buffer};
use crate::columnar::store::slot::TableSlot;
use crate::pg::error::OrRaise;
use crate::pg::executor::{Slot, SlotKind};
use crate::pg::pg_sys::Datum;
use crate::pg::transaction::ids::{Cid, current_full_xid};
use crate::pg::transaction::snapshot::Snap;
use crate::pg::{OpenRel, Rel, check_for_interrupts};

/// Calls `take` with each live row of an exclusively locked table, until it returns false.
pub fn for_each_row(table: Rel, mut take: impl FnMut(&[Datum], &[bool]) -> bool) {
    write_buffer::flush_table(table);
    let Some(store) = Store::open(table) else { return };
    // SAFETY: the slot gets only rows of this table, and each is read before its reader moves on.
    let slot = unsafe { OwnedColumnarSlot::new(&store) };
    let mut cursor = Cursor::new(&store, Snap::latest(), All, metapage::next_block(table)).or_raise();
    while cursor.next(&store, &mut Sequential, true, slot.handle()).or_raise() {
        check_for_interrupts();
        // SAFETY: the slot does not change until `take` has returned.
        let (values, nulls) = unsafe { slot.slot().arrays(slot.slot().descriptor().len()) };
        if !take(values, nulls) {
            break;
        }
    }
}

/// A table that is being filled. Snapshots from before this transaction get an error from it instead of no rows.
pub struct Successor {
    table: OpenRel,
    slot: Slot,
    cid: Cid,
}

impl Successor {
    /// `table` must be a columnar table that this transaction has created, without rows that others need.
    pub fn begin(table: OpenRel) -> Self {
        metapage::set_rewrite_xid(table.rel(), current_full_xid());
        let slot = Slot::standalone(table.rel().descriptor(), SlotKind::Virtual);
        Self { slot, cid: Cid::for_write(), table }
    }

    /// Stores a row.
    ///
    /// # Safety
    /// There must be a valid value for each column.
    pub unsafe fn store(&mut self, columns: impl Iterator<Item = (Datum, bool)>) {
        // SAFETY: the slot has the table's row type, and gets one valid value per column before it is read.
        unsafe {
            self.slot.store(columns.map(|(value, is_null)| (!is_null).then_some(value)));
            insert::insert(self.table.rel(), &[TableSlot::of(self.slot.raw())], self.cid);
        }
    }

    /// Flushes the remaining rows, and closes the table. The rows have no index entries.
    pub fn end(self) {
        write_buffer::flush_table(self.table.rel());
        // SAFETY: `begin` created the standalone slot, and this consumes its only handle.
        unsafe { self.slot.free() };
    }
}
