//! Expressions that PostgreSQL evaluates, row by row.

use super::datums::Gatherer;
use super::rewrite::substitute;
use crate::pg::error::OrochiError;
use crate::pg::executor::{CompiledExpr, Descriptor, EvalContext, Slot, SlotKind};
use crate::pg::node::NodeRef;
use crate::pg::pg_sys::Datum;
use orochi_kernels::batch::{Column, Kind};

/// An expression and where its Vars find their values.
pub struct RowByRow {
    pub state: CompiledExpr,
    pub context: EvalContext,
    /// The slot that Vars refer to.
    pub slot: Slot,
    /// The positions in the slot of the columns that it reads.
    pub inputs: Vec<usize>,
}

impl RowByRow {
    /// Evaluates an expression without inputs. The value is in the per-tuple memory.
    pub fn datum(&mut self) -> Option<Datum> {
        // SAFETY: the expression reads no columns, and the context is that of its node.
        unsafe { self.state.evaluate(self.context) }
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
    pub fn of_arguments(expression: NodeRef, arguments: &[NodeRef], context: EvalContext) -> Self {
        let body = substitute(expression, &|node| {
            let index = arguments.iter().position(|argument| argument.equals(node))?;
            Some(if node.as_const().is_some() { node } else { node.as_column(1, index as i16 + 1) })
        });
        let slot = Slot::standalone(Descriptor::of_expressions(arguments.iter().copied()), SlotKind::Virtual);
        let state = CompiledExpr::standalone(body);
        Self { state, context, slot, inputs: (0..arguments.len()).collect() }
    }
}
