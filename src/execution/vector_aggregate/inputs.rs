//! Evaluates the filters and arguments of aggregates.

use super::aggregates::filtered;
use super::approximate::Approximate;
use crate::execution::batch_node::{Batch, Columns};
use crate::execution::expression::{Program, Root};
use crate::pg::error::OrochiError;
use orochi_encoding::Selection;
use orochi_kernels::batch::{Column, Kind};
use std::rc::Rc;

pub struct Expression {
    pub root: Root,
    pub kind: Kind,
    /// An earlier column that selects the rows for which this one is evaluated.
    pub filter: Option<usize>,
    pub approximate: Option<Approximate>,
    /// Only `sum` and `avg` read it.
    pub is_summand: bool,
}

pub struct Inputs {
    pub program: Program,
    pub expressions: Vec<Expression>,
}

impl Inputs {
    /// Appends a column for each expression. If their values are large, `selected` shrinks to its first rows.
    pub fn evaluate(
        &mut self,
        batch: &Batch,
        selected: &mut Selection,
        columns: &mut Vec<Rc<Column>>,
    ) -> Result<(), OrochiError> {
        for expression in &self.expressions {
            let wanted = filtered(columns, selected, expression.filter);
            let mut rows = wanted;
            // Without rows, even a constant expression must not raise its error.
            if rows.is_empty() {
                columns.push(Rc::new(Column::null(expression.kind)));
                continue;
            }
            let evaluate = if expression.is_summand { Program::evaluate_summands } else { Program::evaluate_prefix };
            let column =
                evaluate(&mut self.program, expression.root, &mut rows, &mut Columns(&batch.columns, batch.len))?;
            if let Some(end) = wanted.and_not(&rows).at_or_after(0) {
                *selected = selected.and(&Selection::first(end));
            }
            columns.push(match &expression.approximate {
                // SAFETY: the expression is the first argument of that call.
                Some(approximate) => unsafe { approximate.input(column, &rows, batch.len) },
                None => column,
            });
        }
        self.program.release_batch();
        Ok(())
    }
}
