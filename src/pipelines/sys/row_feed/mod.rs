//! Rows that are computed in this process and fed to SQL statements or to COPY.
//!
//! An [`Evaluator`] turns strings and [`Expression`]s into values, and a [`RowBuffer`] collects them. All three must be dropped
//! before the transaction that created them ends.

mod buffer;
mod evaluator;
mod expression;
mod shortcuts;

pub use buffer::{Cell, RowBuffer};
pub use evaluator::Evaluator;
pub use expression::Expression;

use crate::pg::error::{Failure, OrochiError};
use crate::pg::executor::values;
use crate::pg::memory::ScratchContext;
use crate::pg::pg_sys;
use crate::pg::session_state::Scoped;
use crate::pg::transaction::subtransaction;

/// Runs `body` in a subtransaction, and frees what it allocates in the current memory context whether or not it fails.
pub fn isolated<R>(body: impl FnOnce() -> R) -> Result<R, Failure> {
    subtransaction::attempt(|| {
        // SAFETY: this is the new subtransaction's context, and `attempt` switches back to the caller's.
        unsafe { pg_sys::MemoryContextSwitchTo(pg_sys::CurTransactionContext) };
        let _scratch = ScratchContext::enter();
        body()
    })
}

/// Some rows and columns of a buffer, by index.
pub struct Selection<'a> {
    pub buffer: &'a RowBuffer<'a>,
    pub rows: &'a [usize],
    pub columns: &'a [usize],
}

thread_local! {
    static OFFERED: std::cell::Cell<*const Selection<'static>> = const { std::cell::Cell::new(std::ptr::null()) };
}

impl Selection<'_> {
    /// Runs `body`, during which [`serve`] returns this selection.
    pub fn offer<R>(&self, body: impl FnOnce() -> R) -> R {
        let _scope = Scoped::set(&OFFERED, std::ptr::from_ref(self).cast());
        body()
    }
}

/// Returns the offered rows as a function's result, with NULL for missing cells. Fails unless the query expects exactly their types.
///
/// # Safety
/// `info` must be the call frame of a function that returns SETOF record.
pub unsafe fn serve(info: pg_sys::FunctionCallInfo) {
    let misuse = || OrochiError::WrongObject { what: "pipeline_rows() can only be called by a pipeline".into() };
    // SAFETY: the pointer is set only while `offer` borrows the selection.
    let Some(Selection { buffer, rows, columns }) = (unsafe { OFFERED.get().as_ref() }) else { misuse().raise() };
    // SAFETY: InitMaterializedSRF checks the result info and creates the tuplestore, whose row type is compared with the buffer's.
    unsafe {
        pg_sys::InitMaterializedSRF(info, pg_sys::MAT_SRF_USE_EXPECTED_DESC);
        let result = &*(*info).resultinfo.cast::<pg_sys::ReturnSetInfo>();
        let expected = values::attributes(result.setDesc).iter().map(|column| (column.atttypid, column.atttypmod));
        let offered = columns.iter().map(|column| buffer.columns()[*column].kind);
        if !expected.eq(offered.map(|kind| (kind.oid, kind.typmod))) {
            misuse().raise();
        }
        let (mut datums, mut nulls) = (vec![pg_sys::Datum::null(); columns.len()], vec![true; columns.len()]);
        for row in *rows {
            let (cells, values) = (buffer.cells(*row), buffer.datums(*row));
            for (index, column) in columns.iter().enumerate() {
                (datums[index], nulls[index]) = (values[*column], cells[*column] != Cell::Value);
            }
            pg_sys::tuplestore_putvalues(result.setResult, result.setDesc, datums.as_mut_ptr(), nulls.as_mut_ptr());
        }
    }
}
