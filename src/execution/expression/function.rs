//! Calls PostgreSQL for each row of a batch: a function through its frame, or an expression through the interpreter.

use super::datums::{Datums, Gatherer, needs_detoasting};
use super::row_by_row::RowByRow;
use super::{MAX_RESULT_BYTES, Stop};
use crate::pg::error::OrochiError;
use crate::pg::ffi::unguarded;
use crate::pg::memory::ScratchContext;
use crate::pg::node::NodeRef;
use crate::pg::pg_sys::ffi::pg_guard_ffi_boundary;
use crate::pg::pg_sys::{self, Datum, FmgrInfo, FunctionCallInfo, NullableDatum, Oid};
use orochi_encoding::Selection;
use orochi_kernels::batch::{Column, Kind};
use std::rc::Rc;

pub enum Function {
    Frame(FunctionCallInfo),
    Interpreted(RowByRow),
}

impl Function {
    /// Looks up the function that `expression` calls. The frame is allocated in the current memory context.
    pub fn new(function: Oid, expression: NodeRef, arguments: usize) -> Self {
        // SAFETY: both structures are zeroed, and the frame has space for the arguments.
        unsafe {
            let info = pg_sys::palloc0(size_of::<FmgrInfo>()).cast::<FmgrInfo>();
            pg_sys::fmgr_info(function, info);
            (*info).fn_expr = expression.raw();
            let len = size_of::<pg_sys::FunctionCallInfoBaseData>() + arguments * size_of::<NullableDatum>();
            let frame = pg_sys::palloc0(len).cast::<pg_sys::FunctionCallInfoBaseData>();
            (*frame).flinfo = info;
            (*frame).fncollation = expression.input_collation();
            (*frame).nargs = arguments as i16;
            Self::Frame(frame)
        }
    }

    /// The results for `rows`, and NULL for the others. The columns are those that the function was compiled for.
    pub fn call(&self, columns: &[Rc<Column>], kind: Kind, rows: &Selection, len: usize) -> Result<Column, Stop> {
        let arguments: Vec<_> =
            columns.iter().map(|column| (Datums::new(column, rows, len), column.null_rows())).collect();
        let uninitialized = || OrochiError::Internal("a function or expression is not initialized".into());
        match *self {
            // SAFETY: the frame has a slot for each argument, and the function returns values of `kind`.
            Self::Frame(frame) => unsafe {
                let function = (*(*frame).flinfo).fn_addr.ok_or_else(uninitialized)?;
                let slots = (&raw mut (*frame).args).cast::<NullableDatum>();
                collect(kind, rows, len, |row| {
                    for (index, (values, nulls)) in arguments.iter().enumerate() {
                        *slots.add(index) = NullableDatum { value: values.get(row), isnull: nulls.contains(row) };
                    }
                    (*frame).isnull = false;
                    let value = function(frame);
                    (!(*frame).isnull).then_some(value)
                })
            },
            // SAFETY: state and context belong to a running node, and the slot has a column for each input.
            Self::Interpreted(RowByRow { state, context, slot, ref inputs }) => unsafe {
                pg_sys::ExecClearTuple(slot);
                pg_sys::ExecStoreVirtualTuple(slot);
                let before = std::mem::replace(&mut (*context).ecxt_scantuple, slot);
                let results = collect(kind, rows, len, |row| {
                    for (number, (values, nulls)) in inputs.iter().zip(&arguments) {
                        *(*slot).tts_values.add(*number) = values.get(row);
                        *(*slot).tts_isnull.add(*number) = nulls.contains(row);
                    }
                    let mut is_null = false;
                    // The first call replaces `evalfunc` with a faster one.
                    let value = (*state).evalfunc?(state, context, &mut is_null);
                    (!is_null).then_some(value)
                });
                (*context).ecxt_scantuple = before;
                pg_sys::ExecClearTuple(slot);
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
        let (memory, is_varlena) = (pg_sys::CurrentMemoryContext, kind.pointed_len() == Some(-1));
        pg_guard_ffi_boundary(|| {
            for row in rows.iter() {
                if (&raw const pg_sys::InterruptPending).read_volatile() != 0 {
                    unguarded::ProcessInterrupts();
                }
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
