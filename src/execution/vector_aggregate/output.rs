//! Emits groups as tuple slots. They are finalized a batch at a time.

use super::state::State;
use crate::execution::slot_rows::SlotRows;
use crate::pg::error::OrochiError;
use crate::pg::executor::Slot;
use orochi_encoding::Selection;
use std::ops::Range;
use std::rc::Rc;

#[derive(Default)]
pub struct RowOutput {
    columns: SlotRows,
    /// The rows yet to be emitted, the next one last.
    rows: Vec<usize>,
}

impl RowOutput {
    pub fn new(state: &mut State, groups: Range<usize>, selected: &Selection) -> Result<Self, OrochiError> {
        let positions = state.keys.clone().into_iter().chain(state.child_columns..state.kinds.len());
        let columns = SlotRows::of_columns(positions, selected, groups.len(), |number| {
            state.column(number, groups.clone(), selected).map(Rc::new)
        })?;
        let mut rows: Vec<usize> = selected.iter().collect();
        rows.reverse();
        Ok(Self { columns, rows })
    }

    pub fn is_exhausted(&self) -> bool {
        self.rows.is_empty()
    }

    /// The values of the last row stay valid, since a parent may still hold it.
    pub fn discard(&mut self) {
        self.rows.clear();
    }

    /// Stores the next row, or clears the slot.
    ///
    /// # Safety
    /// `slot` must be the node's scan slot, and must not be read after `self` is dropped.
    pub unsafe fn store(&mut self, slot: Slot) {
        let Some(row) = self.rows.pop() else {
            slot.clear();
            return;
        };
        slot.set_all_null();
        // SAFETY: the row is selected, and the positions are within `custom_scan_tlist`.
        unsafe { self.columns.store(row, slot) };
    }
}
