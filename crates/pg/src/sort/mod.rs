//! Sorts rows with PostgreSQL's tuplesort, carrying a number with each row.

pub mod comparator;
pub mod datum_sort;
pub mod tuplesort;

use super::executor::values;
use super::executor::values::fetch_columns;
use super::memory::new_context;
use super::{Rel, unwinding};
use crate::{check_for_interrupts, pg_sys};

/// A column to sort by.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SortKey {
    /// Number of the column.
    pub attribute: i16,
    /// Less-than or greater-than operator of its type.
    pub operator: pg_sys::Oid,
    /// Collation to compare under.
    pub collation: pg_sys::Oid,
    /// NULLs come before all values.
    pub nulls_first: bool,
}

/// Bytes that maintenance may take: the setting maintenance_work_mem.
pub fn maintenance_memory() -> usize {
    // SAFETY: only the main thread changes settings.
    unsafe { pg_sys::maintenance_work_mem.max(0) as usize * 1024 }
}

/// Begins a sort of rows that keeps up to `kilobytes` in memory.
///
/// # Safety
/// The current memory context must live as long as the sort, and `desc` too; the keys must be of its columns, and `options` be those of tuplesort.
pub unsafe fn begin(
    desc: pg_sys::TupleDesc,
    keys: &[SortKey],
    kilobytes: i32,
    options: u32,
) -> *mut pg_sys::Tuplesortstate {
    let mut attributes: Vec<i16> = keys.iter().map(|key| key.attribute).collect();
    let mut operators: Vec<pg_sys::Oid> = keys.iter().map(|key| key.operator).collect();
    let mut collations: Vec<pg_sys::Oid> = keys.iter().map(|key| key.collation).collect();
    let mut nulls_first: Vec<bool> = keys.iter().map(|key| key.nulls_first).collect();
    // SAFETY: the four arrays have an entry for each key and are copied, and `desc` outlives the sort.
    unsafe {
        pg_sys::tuplesort_begin_heap(
            desc,
            keys.len() as i32,
            attributes.as_mut_ptr(),
            operators.as_mut_ptr(),
            collations.as_mut_ptr(),
            nulls_first.as_mut_ptr(),
            kilobytes,
            std::ptr::null_mut(),
            options as i32,
        )
    }
}

/// Rows of a table on their way through a sort.
pub struct RowSorter {
    state: *mut pg_sys::Tuplesortstate,
    /// A child of the transaction's context, so that an abort frees the sort.
    context: pg_sys::MemoryContext,
    /// Holds fetched copies of one row's values.
    row_context: pg_sys::MemoryContext,
    /// The table's columns, followed by the row number.
    input: *mut pg_sys::TupleTableSlot,
    output: *mut pg_sys::TupleTableSlot,
    columns: usize,
    rows: u32,
}

impl RowSorter {
    /// Like [`Self::new`], but breaks ties by row number.
    pub fn stable(table: Rel, keys: &[SortKey], memory: usize) -> Self {
        // SAFETY: the descriptor is valid while the table is open.
        let columns = unsafe { values::attributes(table.desc()).len() };
        let number = SortKey {
            attribute: columns as i16 + 1,
            operator: pg_sys::Oid::from(pg_sys::Int8LessOperator),
            collation: pg_sys::InvalidOid,
            nulls_first: false,
        };
        Self::new(table, &[keys, &[number]].concat(), memory)
    }

    /// A sort of the rows of a table that keeps up to `memory` bytes in memory.
    pub fn new(table: Rel, keys: &[SortKey], memory: usize) -> Self {
        // SAFETY: the table is open; everything is made in a context of its own, and the keys are copied.
        unsafe {
            let context = new_context(pg_sys::TopTransactionContext, c"Orochi sort");
            let row_context = new_context(context, c"Orochi sort row");
            let old = pg_sys::MemoryContextSwitchTo(context);
            let columns = values::attributes(table.desc()).len();
            let desc = with_number(table.desc(), columns);
            let input = pg_sys::MakeSingleTupleTableSlot(desc, &raw const pg_sys::TTSOpsVirtual);
            let output = pg_sys::MakeSingleTupleTableSlot(desc, &raw const pg_sys::TTSOpsMinimalTuple);
            let kilobytes = (memory / 1024).clamp(64, i32::MAX as usize);
            let state = begin(desc, keys, kilobytes as i32, 0);
            pg_sys::MemoryContextSwitchTo(old);
            Self { state, context, row_context, input, output, columns, rows: 0 }
        }
    }

    /// Adds the row in a slot.
    ///
    /// # Safety
    /// `slot` must be a non-empty slot of the table's row type.
    pub unsafe fn put(&mut self, number: u64, slot: *mut pg_sys::TupleTableSlot) {
        // SAFETY: the slot holds a row of the table, and the input slot has one more column.
        unsafe {
            fetch_columns(slot, self.columns);
            let old = pg_sys::MemoryContextSwitchTo(self.row_context);
            pg_sys::ExecClearTuple(self.input);
            let (out, nulls) = ((*self.input).tts_values, (*self.input).tts_isnull);
            let attributes = values::attributes((*self.input).tts_tupleDescriptor);
            for (column, attribute) in attributes.iter().enumerate().take(self.columns) {
                let null = *(*slot).tts_isnull.add(column) || attribute.attisdropped;
                *nulls.add(column) = null;
                *out.add(column) = *(*slot).tts_values.add(column);
                if !null {
                    *out.add(column) = values::fetched(*out.add(column), attribute.attlen);
                }
            }
            *nulls.add(self.columns) = false;
            *out.add(self.columns) = pg_sys::Datum::from(number as i64);
            pg_sys::ExecStoreVirtualTuple(self.input);
            pg_sys::tuplesort_puttupleslot(self.state, self.input);
            pg_sys::MemoryContextSwitchTo(old);
            pg_sys::MemoryContextReset(self.row_context);
        }
        self.rows += 1;
    }

    /// Rows so far.
    pub fn rows(&self) -> u32 {
        self.rows
    }

    /// Sorts, and calls `each` with every row number and a slot that starts with the table's columns.
    pub fn finish<E>(
        self,
        mut each: impl FnMut(u64, *mut pg_sys::TupleTableSlot) -> std::result::Result<(), E>,
    ) -> std::result::Result<(), E> {
        // SAFETY: the sort is open, and the last column of its rows is the row number.
        unsafe {
            pg_sys::tuplesort_performsort(self.state);
            while pg_sys::tuplesort_gettupleslot(self.state, true, false, self.output, std::ptr::null_mut()) {
                check_for_interrupts();
                fetch_columns(self.output, self.columns + 1);
                let number = (*(*self.output).tts_values.add(self.columns)).value() as u64;
                each(number, self.output)?;
            }
            pg_sys::tuplesort_end(self.state);
        }
        Ok(())
    }
}

impl Drop for RowSorter {
    fn drop(&mut self) {
        if !unwinding() {
            // SAFETY: created in `new`, and deleted only here.
            unsafe { pg_sys::MemoryContextDelete(self.context) }
        }
    }
}

/// A copy of a descriptor with an additional bigint column.
///
/// # Safety
/// `desc` must be valid and have `columns` columns.
unsafe fn with_number(desc: pg_sys::TupleDesc, columns: usize) -> pg_sys::TupleDesc {
    // SAFETY: `desc` has `columns` entries, and every entry of the template is initialized.
    unsafe {
        let copy = pg_sys::CreateTemplateTupleDesc(columns as i32 + 1);
        for column in 1..=columns as i16 {
            pg_sys::TupleDescCopyEntry(copy, column, desc, column);
        }
        pg_sys::TupleDescInitEntry(copy, columns as i16 + 1, c"number".as_ptr(), pg_sys::INT8OID, -1, 0);
        copy
    }
}
