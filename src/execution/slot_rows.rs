//! Stores the rows of a batch in a virtual slot, for a parent that reads one row at a time.

use super::batch_node::Batch;
use super::expression::Datums;
use crate::pg::error::OrochiError;
use crate::pg::executor::Slot;
use orochi_encoding::Selection;
use orochi_kernels::batch::Column;
use std::rc::Rc;

/// Columns with their positions in the slot.
#[derive(Default)]
pub struct SlotRows(Vec<(usize, Datums, Rc<Column>)>);

impl SlotRows {
    pub fn of_batch(batch: Batch) -> Self {
        let columns = batch.columns.into_iter().enumerate();
        Self(
            columns
                .map(|(position, column)| (position, Datums::new(&column, &batch.rows, batch.len), column))
                .collect(),
        )
    }

    /// Fetches the columns at some positions, for the selected ones of `len` rows.
    pub fn of_columns(
        positions: impl IntoIterator<Item = usize>,
        rows: &Selection,
        len: usize,
        mut fetch: impl FnMut(usize) -> Result<Rc<Column>, OrochiError>,
    ) -> Result<Self, OrochiError> {
        let convert = |position| fetch(position).map(|column| (position, Datums::new(&column, rows, len), column));
        positions.into_iter().map(convert).collect::<Result<_, _>>().map(Self)
    }

    /// Leaves the slot's other columns unchanged. It calls PostgreSQL only if a parent has materialized the previous row.
    ///
    /// # Safety
    /// `row` must be selected. The slot must be virtual and have these columns, and must not be read after `self` is dropped.
    #[inline]
    pub unsafe fn store(&self, row: usize, slot: Slot) {
        if slot.owns_row() {
            slot.clear();
        }
        // SAFETY: each position is a column of the value's type, and `self` keeps the values alive.
        unsafe {
            for (position, values, column) in &self.0 {
                slot.set_datum(*position, values.get(row), column.is_null(row));
            }
            slot.mark_filled();
        }
    }
}
