//! Emits matched pairs as batches or tuple slots.

use super::build::Contexts;
use super::state::{Joined, State};
use crate::execution::batch_node::Batch;
use crate::execution::expression::{Datums, Input};
use crate::pg::error::OrochiError;
use crate::pg::pg_sys::{self, TupleTableSlot};
use orochi_encoding::Selection;
use orochi_kernels::batch::Column;
use std::rc::Rc;

/// Rows on their way into slots.
pub struct Rows {
    left: Selection,
    /// The columns that are asked for: their places in the slot, and their values.
    columns: Vec<(usize, Datums, Rc<Column>)>,
}

impl State {
    /// The next batch of the node's output.
    ///
    /// # Safety
    /// The node must be running, in these contexts.
    pub unsafe fn next_output(&mut self, contexts: Contexts) -> Result<Option<Batch>, OrochiError> {
        loop {
            let joined = match self.overflow.take() {
                Some(rest) => {
                    crate::pg::check_for_interrupts();
                    self.program.forget_batch();
                    Some(rest)
                }
                // SAFETY: the node is running in these contexts.
                None => unsafe { self.next_joined(contexts)? },
            };
            let Some(Joined { mut pairs, rows: all }) = joined else { return Ok(None) };
            let mut rows = pairs.fitting(&self.wanted, &all)?;
            let (len, mut rest) = (pairs.len(), all.and_not(&rows));
            // SAFETY: as above.
            let columns = unsafe {
                contexts.in_batch(|| {
                    let before = rows.count();
                    for condition in &self.others {
                        self.program.filter(*condition, &mut rows, &mut pairs)?;
                    }
                    self.removed += before - rows.count();
                    if rows.is_empty() {
                        return Ok(Vec::new());
                    }
                    let (columns, deferred) = self.program.project(&self.output, &mut rows, &mut pairs)?;
                    rest = rest.or(&deferred);
                    Ok::<_, OrochiError>(columns)
                })?
            };
            self.overflow = (!rest.is_empty()).then_some(Joined { pairs, rows: rest });
            if !rows.is_empty() {
                return Ok(Some(Batch { rows, len, columns }));
            }
        }
    }

    /// Puts the next row into a slot; false at the end. Conditions on what comes out are not checked.
    ///
    /// # Safety
    /// As for [`Self::next_output`]; `slot` must have the plan's `custom_scan_tlist` as its columns.
    pub unsafe fn next_row(&mut self, slot: *mut TupleTableSlot, contexts: Contexts) -> Result<bool, OrochiError> {
        // SAFETY: the caller's promise.
        unsafe {
            pg_sys::ExecClearTuple(slot);
            loop {
                if let Some(rows) = &mut self.rows
                    && let Some(row) = rows.left.at_or_after(0)
                {
                    rows.left.remove(row);
                    for (place, values, column) in &rows.columns {
                        *(*slot).tts_values.add(*place) = values.get(row);
                        *(*slot).tts_isnull.add(*place) = column.is_null(row);
                    }
                    pg_sys::ExecStoreVirtualTuple(slot);
                    return Ok(true);
                }
                self.rows = None;
                let Some(Joined { mut pairs, rows }) = self.next_joined(contexts)? else { return Ok(false) };
                let mut columns = Vec::with_capacity(self.wanted.len());
                for place in &self.wanted {
                    let column = pairs.column(*place)?;
                    columns.push((*place, Datums::new(&column, &rows, pairs.len()), column));
                }
                self.rows = Some(Rows { left: rows, columns });
            }
        }
    }
}
