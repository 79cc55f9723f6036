//! Emits groups as tuple slots. They are finalized a batch at a time.

use super::state::State;
use crate::execution::expression::Datums;
use crate::pg::error::OrochiError;
use crate::pg::pg_sys::{self, TupleTableSlot};
use orochi_encoding::Selection;
use orochi_kernels::batch::Column;
use std::ops::Range;

#[derive(Default)]
pub struct RowOutput {
    /// With their positions in the slot.
    columns: Vec<(usize, Datums, Column)>,
    /// The rows yet to be emitted, the next one last.
    rows: Vec<usize>,
}

impl RowOutput {
    pub fn new(state: &mut State, groups: Range<usize>, selected: &Selection) -> Result<Self, OrochiError> {
        let mut output = Self { columns: Vec::new(), rows: selected.iter().collect() };
        output.rows.reverse();
        for number in state.keys.clone().into_iter().chain(state.child_columns..state.kinds.len()) {
            let column = state.column(number, groups.clone(), selected)?;
            output.columns.push((number, Datums::new(&column, selected, groups.len()), column));
        }
        Ok(output)
    }

    /// The values of the last row stay valid, since a parent may still hold it.
    pub fn discard(&mut self) {
        self.rows.clear();
    }

    /// Stores the next row; false if there is none.
    ///
    /// # Safety
    /// `slot` must be the node's virtual scan slot.
    pub unsafe fn store(&mut self, slot: *mut TupleTableSlot) -> bool {
        let Some(row) = self.rows.pop() else { return false };
        // SAFETY: the positions are within `custom_scan_tlist`. Clearing a virtual slot only matters if a parent has materialized it.
        unsafe {
            if u32::from((*slot).tts_flags) & pg_sys::TTS_FLAG_SHOULDFREE != 0 {
                pg_sys::ExecClearTuple(slot);
            }
            let len = (*(*slot).tts_tupleDescriptor).natts;
            std::slice::from_raw_parts_mut((*slot).tts_isnull, len as usize).fill(true);
            for (number, datums, column) in &self.columns {
                *(*slot).tts_values.add(*number) = datums.get(row);
                *(*slot).tts_isnull.add(*number) = column.is_null(row);
            }
            (*slot).tts_flags &= !(pg_sys::TTS_FLAG_EMPTY as u16);
            (*slot).tts_nvalid = len as i16;
        }
        true
    }
}
