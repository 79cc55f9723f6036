//! Evaluates the filters and arguments of aggregates.

use super::aggregates::filtered;
use super::approximate::Approximate;
use crate::execution::batch_node::Batch;
use crate::execution::expression::{Input, Program, Root};
use crate::pg::error::OrochiError;
use orochi_kernels::batch::{Column, Kind};
use std::rc::Rc;

pub struct Expression {
    pub root: Root,
    pub kind: Kind,
    /// An earlier column that selects the rows for which this one is evaluated.
    pub filter: Option<usize>,
    pub approximate: Option<Approximate>,
}

pub struct Inputs {
    pub program: Program,
    pub expressions: Vec<Expression>,
}

impl Inputs {
    /// Appends a column for each expression.
    pub fn evaluate(&mut self, batch: &Batch, columns: &mut Vec<Rc<Column>>) -> Result<(), OrochiError> {
        for expression in &self.expressions {
            let rows = filtered(columns, &batch.rows, expression.filter);
            // Without rows, even a constant expression must not raise its error.
            if rows.is_empty() {
                columns.push(Rc::new(Column::null(expression.kind)));
                continue;
            }
            let column = self.program.evaluate(expression.root, &rows, &mut ChildInput(batch))?;
            columns.push(match &expression.approximate {
                // SAFETY: the expression is the first argument of that call.
                Some(approximate) => unsafe { approximate.input(column, &rows, batch.len) },
                None => column,
            });
        }
        self.program.forget_batch();
        Ok(())
    }
}

/// The columns of a batch.
struct ChildInput<'a>(&'a Batch);

impl Input for ChildInput<'_> {
    fn len(&self) -> usize {
        self.0.len
    }

    fn column(&mut self, number: usize) -> Result<Rc<Column>, OrochiError> {
        let missing = || OrochiError::Internal(format!("VectorAggregate input has no column {number}"));
        self.0.columns.get(number).cloned().ok_or_else(missing)
    }
}
