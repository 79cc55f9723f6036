//! Calls PostgreSQL for each row of a batch: a function through its frame, or an expression through the interpreter.

use super::datums::{Datums, Gatherer};
use super::row_by_row::RowByRow;
use super::{MAX_RESULT_BYTES, Stop};
use crate::pg::executor::interrupts::check_unguarded;
use crate::pg::ffi::unguarded;
use crate::pg::fmgr::call_frame::CallFrame;
use crate::pg::memory::{Context, ScratchContext};
use crate::pg::node::NodeRef;
use crate::pg::pg_sys::ffi::pg_guard_ffi_boundary;
use crate::pg::pg_sys::{self, Datum, NullableDatum, Oid};
use crate::pg::types::varlena::needs_detoasting;
use orochi_encoding::Selection;
use orochi_kernels::batch::{Column, Kind};
use std::rc::Rc;

pub enum Function {
    Frame(CallFrame),
    Interpreted(RowByRow),
}

impl Function {
    /// Looks up the function that `expression` calls. The frame is allocated in the current memory context.
    pub fn new(function: Oid, expression: NodeRef, arguments: usize) -> Self {
        Self::Frame(CallFrame::new(function, expression, arguments, None))
    }

    /// The results for `rows`, and NULL for the others. The columns are those that the function was compiled for.
    pub fn call(&self, columns: &[Rc<Column>], kind: Kind, rows: &Selection, len: usize) -> Result<Column, Stop> {
        let arguments: Vec<_> =
            columns.iter().map(|column| (Datums::new(column, rows, len), column.null_rows())).collect();

        match *self {
            // SAFETY: the frame has a slot for each argument, and the function returns values of `kind`.
            Self::Frame(frame) => unsafe {
                let slots = frame.arguments().cast::<NullableDatum>();
                collect(kind, rows, len, |row| {
                    for (index, (values, nulls)) in arguments.iter().enumerate() {
                        *slots.add(index) = NullableDatum { value: values.get(row), isnull: nulls.contains(row) };
                    }
                    frame.invoke()
                })
            },
            // SAFETY: state and context belong to a running node, and the slot has a column for each input.
            Self::Interpreted(RowByRow { state, context, slot, ref inputs }) => unsafe {
                slot.clear().mark_filled();
                let before = std::mem::replace(&mut (*context.raw()).ecxt_scantuple, slot.raw());
                let results = collect(kind, rows, len, |row| {
                    for (number, (values, nulls)) in inputs.iter().zip(&arguments) {
                        slot.set_datum(*number, values.get(row), nulls.contains(row));
                    }
                    let mut is_null = false;
                    // The first call replaces `evalfunc` with a faster one.
                    let value = state.evalfunc?(state.raw(), context.raw(), &mut is_null);
                    (!is_null).then_some(value)
                });
                (*context.raw()).ecxt_scantuple = before;
                slot.clear();
                results
            },
        }
    }
}

/// Runs the calls under one error guard. Each result is copied at once, so the memory that calls leave behind can be freed between them.
///
/// # Safety
/// `call` must return values of `kind`. It must own nothing and call no guarded function, because an ERROR jumps over it.
unsafe fn collect(
    kind: Kind,
    rows: &Selection,
    len: usize,
    call: impl Fn(usize) -> Option<Datum>,
) -> Result<Column, Stop> {
    let (mut gatherer, mut outcome) = (Gatherer::new(kind), Ok(()));
    let mut words = vec![0; if kind.pointed_len().is_none() { len } else { 0 }];
    let mut nulls = Selection::first(len).and_not(rows);
    let _scratch = ScratchContext::enter();
    // SAFETY: the closure only borrows. The gatherer gets detoasted values, for which it does not call PostgreSQL.
    unsafe {
        let (memory, is_varlena) = (Context::current().raw(), kind.pointed_len() == Some(-1));
        pg_guard_ffi_boundary(|| {
            for row in rows.iter() {
                check_unguarded();
                match (call(row), words.get_mut(row)) {
                    (None, _) => nulls.insert(row),
                    (Some(value), Some(word)) => *word = value.value() as i64,
                    (Some(_), None) if gatherer.memory() > MAX_RESULT_BYTES => {
                        outcome = Err(Stop::TooLarge);
                        break;
                    }
                    (Some(mut value), None) => {
                        if is_varlena && needs_detoasting(value) {
                            value = unguarded::pg_detoast_datum_packed(value.cast_mut_ptr()).into();
                        }
                        gatherer.pad(row);
                        if let Err(error) = gatherer.push(Some(value)) {
                            outcome = Err(error.into());
                            break;
                        }
                    }
                }
                if (*memory).mem_allocated > pg_sys::ALLOCSET_DEFAULT_INITSIZE as usize
                    || !(*memory).firstchild.is_null()
                {
                    unguarded::MemoryContextReset(memory);
                }
            }
        });
    }
    outcome?;
    if kind.pointed_len().is_none() {
        return Ok(Column { values: super::datums::by_value(kind, words), nulls, same: false });
    }
    gatherer.pad(len);
    Ok(gatherer.finish()?)
}
