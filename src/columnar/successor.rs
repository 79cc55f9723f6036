//! Loads a columnar table with the existing rows of another table.

use super::read::cursor::{All, Cursor, Sequential};
use super::store::{Store, metapage, slot};
use super::write::{insert, write_buffer};
use crate::pg::error::OrRaise;
use crate::pg::transaction::snapshot::Snap;
use crate::pg::{OpenRel, Rel, check_for_interrupts, pg_sys};

/// Calls `take` with the columns of each living row of a table that is locked against everybody else, until it returns false.
pub fn for_each_row(table: Rel, mut take: impl FnMut(&[pg_sys::Datum], &[bool]) -> bool) {
    write_buffer::settle(table);
    let Some(store) = Store::open(table) else { return };
    let slot = slot::OwnSlot::new(&store);
    let mut cursor = Cursor::new(&store, Snap::latest(), All, metapage::next_block(table)).or_raise();
    // SAFETY: the slot is one of ours, of the table's row type, whose arrays have a member for each column.
    unsafe {
        while cursor.next(&store, &mut Sequential, true, slot.raw()).or_raise() {
            check_for_interrupts();
            pg_sys::slot_getallattrs(slot.raw());
            let columns = (*(*slot.raw()).tts_tupleDescriptor).natts as usize;
            let values = std::slice::from_raw_parts((*slot.raw()).tts_values, columns);
            if !take(values, std::slice::from_raw_parts((*slot.raw()).tts_isnull, columns)) {
                break;
            }
        }
    }
}

/// A table that is being filled. Snapshots from before this transaction get an error from it instead of no rows.
pub struct Successor {
    table: OpenRel,
    slot: *mut pg_sys::TupleTableSlot,
    cid: pg_sys::CommandId,
}

impl Successor {
    /// `table` must be columnar, made by this transaction, and have no rows that others need.
    pub fn begin(table: OpenRel) -> Self {
        // SAFETY: within a transaction; the descriptor is valid while the table is open.
        unsafe {
            metapage::set_rewrite_xid(table.rel(), pg_sys::GetCurrentFullTransactionId().value);
            let slot = pg_sys::MakeSingleTupleTableSlot(table.rel().desc(), &raw const pg_sys::TTSOpsVirtual);
            Self { slot, cid: pg_sys::GetCurrentCommandId(true), table }
        }
    }

    /// Stores a row.
    ///
    /// # Safety
    /// There must be a valid value for each column.
    pub unsafe fn store(&mut self, columns: impl Iterator<Item = (pg_sys::Datum, bool)>) {
        // SAFETY: the caller's promise.
        unsafe {
            pg_sys::ExecClearTuple(self.slot);
            for (number, (value, is_null)) in columns.enumerate() {
                *(*self.slot).tts_values.add(number) = value;
                *(*self.slot).tts_isnull.add(number) = is_null;
            }
            pg_sys::ExecStoreVirtualTuple(self.slot);
            insert::insert(self.table.rel(), &[self.slot], self.cid);
        }
    }

    /// Writes what is left, and closes the table. Its indexes have none of the rows.
    pub fn end(self) {
        write_buffer::settle(self.table.rel());
        // SAFETY: made above.
        unsafe { pg_sys::ExecDropSingleTupleTableSlot(self.slot) };
    }
}
