//! Rows that replace the file or client as the input of a COPY.

use super::{CopyInput, Load, Router, Statement, TypedRows};
use crate::node::NodeRef;
use crate::{Rel, check_for_interrupts, pg_sys};

/// What COPY was processing when it failed.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Blame {
    #[default]
    Unknown,
    /// Probably this row.
    Row(usize),
    /// A column default, which does not depend on the row.
    Default,
}

pub trait RowSource {
    fn table(&self) -> Rel<'_>;

    /// Whether producing a row may read the table.
    fn has_volatile_defaults(&self) -> bool;

    /// The number and size of the current row.
    fn position(&self) -> (u64, usize);

    /// Sets what errors refer to, and returns the previous value.
    fn blame(&self, blame: Blame) -> Blame;

    /// Fills in the values of the next row; false at the end. They stay valid until the next call.
    ///
    /// # Safety
    /// `slot` must be an empty slot of the table, and `context` an expression context whose per-tuple memory is current.
    unsafe fn next(&self, context: *mut pg_sys::ExprContext, slot: *mut pg_sys::TupleTableSlot) -> bool;

    /// Its batches, if parallel workers can take them over.
    fn batches(&self) -> Option<&TypedRows<'_>> {
        None
    }
}

/// # Safety
/// `default` must be a column's default, and the current memory context must outlive the COPY.
pub unsafe fn prepare_default(default: NodeRef, table: Rel, is_volatile: &mut bool) -> *mut pg_sys::ExprState {
    // SAFETY: the steps of BeginCopyFrom, on an analyzed expression.
    unsafe {
        let planned = pg_sys::expression_planner(default.raw());
        *is_volatile |= pg_sys::contain_volatile_functions_not_nextval(planned.cast());
        pg_sys::ExecInitExpr(super::defaults::rewritten(planned, table).unwrap_or(planned), std::ptr::null_mut())
    }
}

impl Statement {
    /// Stores all rows in the statement's plain or partitioned table, and returns their number. Checks no privileges.
    pub fn load(&self, table: Rel, router: fn(&Load) -> Box<dyn Router>) -> u64 {
        let columns = self.columns(table);
        let parse = self.parse_state(table, &columns);
        // SAFETY: `parse` is this statement's, and outlives the input and the load.
        let (mut load, mut input) = unsafe {
            let mut input = CopyInput::begin(self, table, &parse, columns.len());
            (Load::begin(table, &parse, self.command(), !input.has_volatile_defaults()), input)
        };
        let mut router = table.is_partitioned().then(|| router(&load));
        while load.read(&mut input) {
            check_for_interrupts();
            match &mut router {
                Some(router) => router.store(&mut load, &mut input),
                None => load.store_unrouted(&mut input),
            }
        }
        load.forget_batches(&mut input);
        let rows = load.end(router.map(Router::end));
        input.end();
        rows
    }
}
