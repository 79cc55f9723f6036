//! Expressions that PostgreSQL evaluates, row by row.

use super::Input;
use super::datums::{Datums, Gatherer};
use crate::pg::error::OrochiError;
use crate::pg::ffi::unguarded;
use crate::pg::pg_sys::ffi::pg_guard_ffi_boundary;
use crate::pg::pg_sys::{self, Datum, ExprContext, ExprState, TupleTableSlot};
use orochi_encoding::Selection;
use orochi_kernels::batch::{Column, Kind};

/// An expression and where its Vars find their values.
pub struct RowByRow {
    pub state: *mut ExprState,
    pub context: *mut ExprContext,
    /// The slot that Vars refer to.
    pub slot: *mut TupleTableSlot,
    /// The inputs that it names, each the place of its column in the slot.
    pub inputs: Vec<usize>,
}

impl RowByRow {
    /// Evaluates without inputs. The value lies in the context's short-lived memory.
    pub fn datum(&mut self) -> Option<Datum> {
        let mut null = false;
        // SAFETY: state and context are those of a node that is running.
        let value = unsafe { pg_sys::ExecEvalExprSwitchContext(self.state, self.context, &mut null) };
        (!null).then_some(value)
    }

    /// The same as a column.
    pub fn same(&mut self, kind: Kind) -> Result<Column, OrochiError> {
        let mut gatherer = Gatherer::new(kind);
        let value = self.datum();
        // SAFETY: the value is of the expression's type.
        unsafe { gatherer.push(value)? };
        gatherer.finish_same()
    }

    /// Evaluates for rows of a batch.
    pub fn evaluate(&mut self, kind: Kind, rows: &Selection, input: &mut dyn Input) -> Result<Column, OrochiError> {
        let len = input.len();
        let mut columns = Vec::with_capacity(self.inputs.len());
        for number in &self.inputs {
            let column = input.column(*number)?;
            columns.push((*number, Datums::new(&column, rows, len), column));
        }
        let mut results: Vec<Option<Datum>> = vec![None; len];
        let (state, context, slot) = (self.state, self.context, self.slot);
        let wanted: Vec<usize> = rows.iter().collect();
        // SAFETY: state, context and slot are those of a node that is running, and the slot has room for each input. Within the guard nothing is
        // allocated or dropped and no guarded function called, so that an ERROR may pass over it.
        unsafe {
            let Some(evaluate) = (*state).evalfunc else {
                return Err(OrochiError::Internal("expression state is not initialized".into()));
            };
            let copied = kind.pointed_len().filter(|_| pg_sys::contain_subplans((*state).expr.cast()));
            pg_sys::ExecClearTuple(slot);
            pg_sys::ExecStoreVirtualTuple(slot);
            let before = (*context).ecxt_scantuple;
            (*context).ecxt_scantuple = slot;
            let old = pg_sys::MemoryContextSwitchTo((*context).ecxt_per_tuple_memory);
            let (columns, results, wanted) = (columns.as_slice(), results.as_mut_slice(), wanted.as_slice());
            pg_guard_ffi_boundary(|| {
                for row in wanted {
                    for (number, values, column) in columns {
                        *(*slot).tts_values.add(*number) = values.get(*row);
                        *(*slot).tts_isnull.add(*number) = column.is_null(*row);
                    }
                    let mut null = false;
                    let value = evaluate(state, context, &mut null);
                    // A subquery's value lasts until the subquery is executed for another row.
                    results[*row] = match copied {
                        _ if null => None,
                        Some(len) => Some(unguarded::datumCopy(value, false, len)),
                        None => Some(value),
                    };
                }
            });
            pg_sys::MemoryContextSwitchTo(old);
            (*context).ecxt_scantuple = before;
            pg_sys::ExecClearTuple(slot);
        }
        let mut gatherer = Gatherer::new(kind);
        for result in results {
            // SAFETY: the values are of the expression's type.
            unsafe { gatherer.push(result)? };
        }
        gatherer.finish()
    }
}
