//! Emits matched pairs as batches or tuple slots.

use super::state::{Joined, State};
use crate::execution::batch_node::Batch;
use crate::execution::contexts::Contexts;
use crate::execution::expression::Input;
use crate::execution::slot_rows::SlotRows;
use crate::pg::error::OrochiError;
use crate::pg::executor::Slot;
use orochi_encoding::Selection;

/// Rows on their way into slots.
pub struct Rows {
    left: Selection,
    columns: SlotRows,
}

impl State {
    /// The next batch of the node's output.
    pub fn next_output(&mut self, contexts: Contexts) -> Result<Option<Batch>, OrochiError> {
        loop {
            let joined = match self.overflow.take() {
                Some(rest) => {
                    crate::pg::check_for_interrupts();
                    self.program.release_batch();
                    Some(rest)
                }
                None => self.next_joined(contexts)?,
            };
            let Some(Joined { mut pairs, rows: all }) = joined else { return Ok(None) };
            let mut rows = pairs.fitting(&self.wanted, &all)?;
            let (len, mut rest) = (pairs.len(), all.and_not(&rows));
            let columns = contexts.in_batch(|| {
                let before = rows.count();
                for condition in &self.filters {
                    self.program.filter(*condition, &mut rows, &mut pairs)?;
                }
                self.removed += before - rows.count();
                if rows.is_empty() {
                    return Ok(Vec::new());
                }
                let (columns, deferred) = self.program.project(&self.output, &mut rows, &mut pairs)?;
                rest = rest.or(&deferred);
                Ok::<_, OrochiError>(columns)
            })?;
            self.overflow = (!rest.is_empty()).then_some(Joined { pairs, rows: rest });
            if !rows.is_empty() {
                return Ok(Some(Batch { rows, len, columns }));
            }
        }
    }

    /// Stores the next row before the node's filter, or leaves the slot empty.
    ///
    /// # Safety
    /// `slot` must be the node's scan slot.
    pub unsafe fn store_next(&mut self, slot: Slot, contexts: Contexts) -> Result<(), OrochiError> {
        loop {
            if let Some(rows) = &mut self.rows
                && let Some(row) = rows.left.at_or_after(0)
            {
                rows.left.remove(row);
                // SAFETY: the row is selected, the slot has the wanted columns, and it is cleared before they are dropped.
                unsafe { rows.columns.store(row, slot) };
                return Ok(());
            }
            slot.clear();
            self.rows = None;
            let Some(Joined { mut pairs, rows }) = self.next_joined(contexts)? else { return Ok(()) };
            let columns =
                SlotRows::of_columns(self.wanted.iter().copied(), &rows, pairs.len(), |column| pairs.column(column))?;
            self.rows = Some(Rows { left: rows, columns });
        }
    }
}
