//! Expressions that PostgreSQL evaluates, row by row.

use super::datums::Gatherer;
use super::rewrite::substitute;
use crate::pg::error::OrochiError;
use crate::pg::node::{NodeRef, list_of};
use crate::pg::pg_sys::{self, Datum, ExprContext, ExprState, TupleTableSlot};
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

    /// Prepares an expression without subqueries to read the values of some subexpressions from a slot of its own.
    pub fn of_arguments(expression: NodeRef, arguments: &[NodeRef], context: *mut ExprContext) -> Self {
        let body = substitute(expression, &|node| {
            let index = arguments.iter().position(|argument| argument.equals(node))?;
            Some(if node.tag() == pg_sys::NodeTag::T_Const { node } else { node.as_column(1, index as i16 + 1) })
        });
        // SAFETY: only subqueries and aggregates need a parent node. A virtual slot holds nothing but memory of the current context.
        let (state, slot) = unsafe {
            let descriptor = pg_sys::ExecTypeFromExprList(list_of(arguments.iter().copied()));
            let slot = pg_sys::MakeSingleTupleTableSlot(descriptor, &raw const pg_sys::TTSOpsVirtual);
            (pg_sys::ExecInitExpr(body.raw(), std::ptr::null_mut()), slot)
        };
        Self { state, context, slot, inputs: (0..arguments.len()).collect() }
    }
}
