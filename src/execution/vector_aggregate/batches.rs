//! Emits groups as batches for a vectorized parent.

use super::state::State;
use crate::execution::batch_node::Batch;
use crate::execution::batch_path::can_project;
use crate::execution::expression::{Compiler, Input, Program, Root, kind_of};
use crate::pg::compat::pointers;
use crate::pg::error::OrochiError;
use crate::pg::pg_sys::{self};
use orochi_encoding::Selection;
use orochi_kernels::batch::{Column, Kind};
use std::ops::Range;
use std::rc::Rc;

/// How the node's output comes out of its groups.
pub struct Output {
    program: Program,
    having: Vec<Root>,
    columns: Vec<Root>,

    /// The groups that came last, and what was asked for of them.
    last: Groups,
}

/// Some groups, and those of their columns that were asked for.
#[derive(Default)]
struct Groups {
    range: Range<usize>,
    columns: Vec<Option<Rc<Column>>>,
}

impl Output {
    /// Compiles the expressions of a node's plan; `None` if they cannot be evaluated for batches.
    ///
    /// # Safety
    /// `node` must be in its begin callback.
    pub unsafe fn new(node: *mut pg_sys::CustomScanState) -> Result<Option<Self>, OrochiError> {
        // SAFETY: the caller's promise.
        unsafe {
            let plan = (*node).ss.ps.plan;
            let entries = |list| pointers::<pg_sys::TargetEntry>(list).into_iter().map(|entry| (*entry).expr.cast());
            let targets: Vec<*mut pg_sys::Node> = entries((*plan).targetlist).collect();
            let usual = |expression: *mut pg_sys::Node| {
                kind_of(pg_sys::exprType(expression)).is_some()
                    && !pg_sys::contain_volatile_functions(expression)
                    && !pg_sys::contain_subplans(expression)
                    && !pg_sys::expression_returns_set(expression)
            };
            if !can_project((*plan).qual) || !targets.iter().all(|target| usual(*target)) {
                return Ok(None);
            }
            let scan = plan.cast::<pg_sys::CustomScan>();
            let kinds: Vec<Option<Kind>> =
                entries((*scan).custom_scan_tlist).map(|entry| kind_of(pg_sys::exprType(entry))).collect();
            let (parent, slot) = (&raw mut (*node).ss.ps, (*node).ss.ss_ScanTupleSlot);
            let mut compiler = Compiler::new(pg_sys::INDEX_VAR, kinds, parent, slot);
            let having = pointers((*plan).qual).into_iter().map(|clause| compiler.add(clause));
            let having = having.collect::<Result<_, _>>()?;
            let columns = targets.into_iter().map(|target| compiler.add(target)).collect::<Result<_, _>>()?;
            Ok(Some(Self { program: compiler.finish(), having, columns, last: Groups::default() }))
        }
    }

    /// Forgets what depends on parameters.
    pub fn restart(&mut self) {
        self.program.restart();
        self.last = Groups::default();
    }

    /// The selected groups that meet the conditions, with no more than the columns that are asked for.
    ///
    /// # Safety
    /// The node must be running; `state` is its state, but for this.
    pub unsafe fn next(
        &mut self,
        state: &mut State,
        range: Range<usize>,
        mut rows: Selection,
        wanted: &dyn Fn(usize) -> bool,
    ) -> Result<Batch, OrochiError> {
        self.program.forget_batch();
        self.last = Groups { range, columns: vec![None; state.kinds.len()] };
        let mut input = GroupInput { state, groups: &mut self.last, rows };
        for condition in &self.having {
            self.program.filter(*condition, &mut rows, &mut input)?;
            input.rows = rows;
        }
        let mut columns = Vec::with_capacity(self.columns.len());
        let nothing = Rc::new(Column::null(Kind::Truth));
        for (number, root) in self.columns.iter().enumerate() {
            columns.push(match wanted(number) && !rows.is_empty() {
                true => self.program.evaluate(*root, &rows, &mut input)?,
                false => nothing.clone(),
            });
        }
        Ok(Batch { rows, len: self.last.range.len(), columns })
    }

    /// Makes the columns that [`Self::next`] was not asked for, for some of the groups.
    ///
    /// # Safety
    /// As for [`Self::next`].
    pub unsafe fn complete(
        &mut self,
        state: &mut State,
        batch: &mut Batch,
        rows: &Selection,
        made: &dyn Fn(usize) -> bool,
    ) -> Result<(), OrochiError> {
        let mut input = GroupInput { state, groups: &mut self.last, rows: *rows };
        for (number, (column, root)) in batch.columns.iter_mut().zip(&self.columns).enumerate() {
            if !made(number) {
                *column = self.program.evaluate(*root, rows, &mut input)?;
            }
        }
        Ok(())
    }
}

/// Groups as inputs of expressions: the child's columns, of which the keys are there, and the aggregates behind them.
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
        if let Some(place) = self.groups.columns.get_mut(number) {
            *place = Some(column.clone());
        }
        Ok(column)
    }
}
