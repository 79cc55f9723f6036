//! Emits groups as batches for a vectorized parent.

use super::state::State;
use crate::execution::batch_node::Batch;
use crate::execution::batch_path::can_project;
use crate::execution::custom_path::scan_columns;
use crate::execution::expression::{Compiler, Input, Program, Root, kind_of, kinds_of, needs_row_order};
use crate::pg::error::OrochiError;
use crate::pg::executor::CustomNode;
use crate::pg::node::{NodeRef, nodes};
use orochi_encoding::Selection;
use orochi_kernels::batch::{Column, Kind};
use std::ops::Range;
use std::rc::Rc;

/// The compiled HAVING clause and target list.
pub struct Output {
    program: Program,
    having: Vec<Root>,
    columns: Vec<Root>,

    /// The groups of the last batch.
    last: Groups,
}

/// A range of groups, with the columns computed so far.
#[derive(Default)]
struct Groups {
    range: Range<usize>,
    columns: Vec<Option<Rc<Column>>>,
    /// The groups that have passed HAVING, but whose output did not fit into the batch.
    deferred: Option<Selection>,
}

impl Output {
    /// Compiles the expressions of a node's plan; `None` if they cannot be evaluated for batches.
    pub fn new(node: CustomNode) -> Result<Option<Self>, OrochiError> {
        let plan = node.base().plan();
        let is_supported = |value: NodeRef| {
            kind_of(value.result_type()).is_some()
                && !needs_row_order(value)
                && !value.has_subplans()
                && !value.returns_set()
        };
        if !can_project(nodes!(plan.qual)) || !nodes!(plan.targetlist).values().all(is_supported) {
            return Ok(None);
        }
        let mut compiler = Compiler::for_node(node, kinds_of(&scan_columns(node.plan())));
        let having = compiler.add_all(nodes!(plan.qual).iter())?;
        let columns = compiler.add_all(nodes!(plan.targetlist).values())?;
        Ok(Some(Self { program: compiler.finish(), having, columns, last: Groups::default() }))
    }

    /// Discards the values that depend on parameters.
    pub fn restart(&mut self) {
        self.program.restart();
        self.last = Groups::default();
    }

    /// Starts a range of groups, and returns the selected ones that pass HAVING.
    pub fn begin(
        &mut self,
        state: &mut State,
        range: Range<usize>,
        mut rows: Selection,
    ) -> Result<Selection, OrochiError> {
        self.program.release_batch();
        self.last = Groups { range, columns: vec![None; state.kinds.len()], deferred: None };
        let mut input = GroupInput { state, groups: &mut self.last, rows };
        for condition in &self.having {
            self.program.filter(*condition, &mut rows, &mut input)?;
            input.rows = rows;
        }
        Ok(rows)
    }

    /// The groups of the current range that are yet to be returned.
    pub fn take_deferred(&mut self) -> Option<Selection> {
        self.last.deferred.take().inspect(|_| self.program.release_batch())
    }

    /// The wanted columns of as many of these groups as fit into a batch.
    pub fn project(
        &mut self,
        state: &mut State,
        all: Selection,
        wanted: &dyn Fn(usize) -> bool,
    ) -> Result<Batch, OrochiError> {
        let mut rows = all;
        let mut input = GroupInput { state, groups: &mut self.last, rows };
        let mut columns = Vec::with_capacity(self.columns.len());
        let placeholder = Rc::new(Column::null(Kind::Truth));
        for (number, root) in self.columns.iter().enumerate() {
            columns.push(match wanted(number) {
                true => self.program.evaluate_prefix(*root, &mut rows, &mut input)?,
                false => placeholder.clone(),
            });
        }
        self.last.deferred = (rows != all).then(|| all.and_not(&rows));
        Ok(Batch { rows, len: self.last.range.len(), columns })
    }

    /// Computes the deferred columns of the last batch, for some of its groups.
    pub fn complete(
        &mut self,
        state: &mut State,
        batch: &mut Batch,
        rows: &Selection,
        is_present: &dyn Fn(usize) -> bool,
    ) -> Result<(), OrochiError> {
        // Each aggregate is finalized once for the range.
        let needed = self.last.deferred.map_or(*rows, |deferred| deferred.or(rows));
        let mut input = GroupInput { state, groups: &mut self.last, rows: needed };
        for (number, (column, root)) in batch.columns.iter_mut().zip(&self.columns).enumerate() {
            if !is_present(number) {
                *column = self.program.evaluate(*root, rows, &mut input)?;
            }
        }
        Ok(())
    }
}

/// Groups as the input of expressions: the child's columns, of which only the keys are set, followed by the aggregates.
struct GroupInput<'a> {
    state: &'a mut State,
    groups: &'a mut Groups,

    /// The groups that are still needed. Only these are finalized.
    rows: Selection,
}

impl Input for GroupInput<'_> {
    fn len(&self) -> usize {
        self.groups.range.len()
    }

    fn column(&mut self, number: usize) -> Result<Rc<Column>, OrochiError> {
        if let Some(Some(column)) = self.groups.columns.get(number) {
            return Ok(column.clone());
        }
        let column = Rc::new(self.state.column(number, self.groups.range.clone(), &self.rows)?);
        if let Some(cached) = self.groups.columns.get_mut(number) {
            *cached = Some(column.clone());
        }
        Ok(column)
    }
}
