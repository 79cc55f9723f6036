//! AND, OR and conditional expressions, with short-circuit evaluation through row selections.

use super::blend::blend;
use super::kernels::{Kernel, kernel};
use super::native::CompareAs;
use super::{Input, Program, Stop, kind_of};
use crate::pg::pg_sys;
use orochi_encoding::Selection;
use orochi_kernels::batch::{Column, Comparison, Kind};
use std::rc::Rc;

/// How conditions are connected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Connective {
    And,
    Or,
}

impl Program {
    /// Conditions in turn, each for the rows that the ones before it have not decided.
    pub(super) fn connect(
        &mut self,
        connective: Connective,
        conditions: &[usize],
        rows: &Selection,
        input: &mut dyn Input,
    ) -> Result<Rc<Column>, Stop> {
        let mut open = *rows;
        let mut nulls = Selection::none();
        let mut decided = Selection::none();
        for condition in conditions {
            if open.is_empty() {
                break;
            }
            let value = self.value(*condition, &open, input)?;
            let (yes, unknown) = (value.true_rows(), open.and(&value.null_rows()));
            let settles = match connective {
                Connective::And => open.and_not(&yes).and_not(&unknown),
                Connective::Or => open.and(&yes),
            };
            decided = decided.or(&settles);
            nulls = nulls.or(&unknown);
            open = open.and_not(&settles);
        }
        // A NULL counts where nothing has decided.
        let nulls = nulls.and_not(&decided);
        let truth = match connective {
            Connective::And => rows.and_not(&decided).and_not(&nulls),
            Connective::Or => decided,
        };
        Ok(Rc::new(Column::truth(truth, nulls)))
    }

    /// The result of the first condition that is true.
    pub(super) fn case(
        &mut self,
        branches: &[(usize, usize)],
        otherwise: Option<usize>,
        kind: Kind,
        rows: &Selection,
        input: &mut dyn Input,
    ) -> Result<Rc<Column>, Stop> {
        let mut open = *rows;
        let mut parts = Vec::with_capacity(branches.len() + 1);
        for (condition, result) in branches {
            if open.is_empty() {
                break;
            }
            let taken = open.and(&self.value(*condition, &open, input)?.true_rows());
            if !taken.is_empty() {
                parts.push((taken, self.value(*result, &taken, input)?));
            }
            open = open.and_not(&taken);
        }
        if let (Some(otherwise), false) = (otherwise, open.is_empty()) {
            parts.push((open, self.value(otherwise, &open, input)?));
        }
        blend(kind, &parts, input.len())
    }

    /// Evaluates two operands, and their equality for the rows where neither is NULL.
    fn equality(
        &mut self,
        [left, right, equality]: [usize; 3],
        rows: &Selection,
        input: &mut dyn Input,
    ) -> Result<[Rc<Column>; 3], Stop> {
        let (left, right) = (self.value(left, rows, input)?, self.value(right, rows, input)?);
        let both = rows.and_not(&left.null_rows()).and_not(&right.null_rows());
        let equal = self.value(equality, &both, input)?;
        Ok([left, right, Rc::new(Column::truth(both.and(&equal.true_rows()), both.and(&equal.null_rows())))])
    }

    pub(super) fn null_if(
        &mut self,
        nodes: [usize; 3],
        kind: Kind,
        rows: &Selection,
        input: &mut dyn Input,
    ) -> Result<Rc<Column>, Stop> {
        let [left, _, equal] = self.equality(nodes, rows, input)?;
        blend(kind, &[(rows.and_not(&equal.true_rows()), left)], input.len())
    }

    pub(super) fn is_distinct(
        &mut self,
        nodes: [usize; 3],
        rows: &Selection,
        input: &mut dyn Input,
    ) -> Result<Rc<Column>, Stop> {
        let [left, right, equal] = self.equality(nodes, rows, input)?;
        let alike = left.null_rows().and(&right.null_rows()).or(&equal.true_rows());
        Ok(Rc::new(Column::truth(rows.and_not(&alike).and_not(&equal.nulls), equal.nulls)))
    }

    /// The first value that is not NULL.
    pub(super) fn coalesce(
        &mut self,
        choices: &[usize],
        kind: Kind,
        rows: &Selection,
        input: &mut dyn Input,
    ) -> Result<Rc<Column>, Stop> {
        let mut open = *rows;
        let mut parts = Vec::with_capacity(choices.len());
        for choice in choices {
            if open.is_empty() {
                break;
            }
            let value = self.value(*choice, &open, input)?;
            let taken = open.and_not(&value.null_rows());
            open = open.and_not(&taken);
            parts.push((taken, value));
        }
        blend(kind, &parts, input.len())
    }
}

/// GREATEST and LEAST, which ignore NULLs and return the first of equal values.
pub fn extreme(expression: &pg_sys::MinMaxExpr) -> Option<Kernel> {
    let (r#type, kind) = (expression.minmaxtype, kind_of(expression.minmaxtype)?);
    let comparison =
        if expression.op == pg_sys::MinMaxOp::IS_GREATEST { Comparison::Greater } else { Comparison::Less };
    let way = CompareAs::of(comparison, r#type, r#type, expression.inputcollid)?;
    kernel(move |arguments| {
        let (rows, len) = (arguments.rows, arguments.len);
        let mut best = arguments.columns.first().filter(|_| arguments.columns.len() > 1)?.clone();
        for other in &arguments.columns[1..] {
            let present = rows.and_not(&other.null_rows());
            let better = way.compare(comparison, other, &best, &present.and_not(&best.null_rows()), len)?;
            let taken = better.or(&best.null_rows()).and(&present);
            best = blend(kind, &[(rows.and_not(&taken), best), (taken, other.clone())], len).ok()?;
        }
        rows.and(&best.nulls).iter().try_for_each(|row| arguments.null::<()>(row))?;
        Some(Rc::unwrap_or_clone(best).values)
    })
}
