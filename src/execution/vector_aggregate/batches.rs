//! Emits groups as batches for a vectorized parent.

use super::output::datum;
use super::state::State;
use crate::execution::batch_node::Batch;
use crate::execution::batch_path::can_project;
use crate::execution::expression::{Compiler, Gatherer, Input, Program, Root, kind_of};
use crate::pg::compat::pointers;
use crate::pg::error::OrochiError;
use crate::pg::pg_sys::{self, Datum};
use orochi_encoding::Selection;
use orochi_kernels::aggregate::KeyValue;
use orochi_kernels::batch::{Column, Kind, MAX_ROWS, Values};
use std::ops::Range;
use std::rc::Rc;

/// How the node's output comes out of its groups.
pub struct Output {
    program: Program,
    having: Vec<Root>,
    columns: Vec<Root>,
    /// Kinds of the columns of `custom_scan_tlist`.
    kinds: Vec<Option<Kind>>,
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
            let mut compiler = Compiler::new(pg_sys::INDEX_VAR, kinds.clone(), parent, slot);
            let having = pointers((*plan).qual).into_iter().map(|clause| compiler.add(clause));
            let having = having.collect::<Result<_, _>>()?;
            let columns = targets.into_iter().map(|target| compiler.add(target)).collect::<Result<_, _>>()?;
            Ok(Some(Self { program: compiler.finish(), having, columns, kinds, last: Groups::default() }))
        }
    }

    /// Forgets what depends on parameters.
    pub fn restart(&mut self) {
        self.program.restart();
        self.last = Groups::default();
    }

    /// The groups from `state.next` on that meet the conditions, with no more than the columns that are asked for.
    ///
    /// # Safety
    /// The node must be running; `state` is its state, but for this.
    pub unsafe fn next(&mut self, state: &mut State, wanted: &dyn Fn(usize) -> bool) -> Result<Batch, OrochiError> {
        let range = state.next..state.groups.len().min(state.next + MAX_ROWS);
        state.next = range.end;
        let mut rows = Selection::first(range.len());
        let given = state.given.get(range.clone()).unwrap_or_default();
        given.iter().enumerate().filter(|(_, given)| **given).for_each(|(row, _)| rows.remove(row));
        self.program.forget_batch();
        self.last = Groups { range, columns: vec![None; self.kinds.len()] };
        let mut input = GroupInput { state, groups: &mut self.last, kinds: &self.kinds, rows };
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
        let mut input = GroupInput { state, groups: &mut self.last, kinds: &self.kinds, rows: *rows };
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
    kinds: &'a [Option<Kind>],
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
        let missing = || OrochiError::Internal(format!("VectorAggregate output has no column {number}"));
        let kind = self.kinds.get(number).copied().flatten().ok_or_else(missing)?;
        let column = if let Some(key) = self.state.keys.iter().position(|place| *place == number) {
            self.state.key_column(key, kind, self.groups.range.clone(), &self.rows)?
        } else if let Some((_, question)) = self.state.questions.iter().find(|(place, _)| *place == number) {
            let answers = self.groups.range.clone().map(|group| self.state.answer(group, question)).collect();
            Column { values: Values::Words(answers), nulls: Selection::none(), same: false }
        } else {
            let call = self.state.calls.iter().position(|call| call.place == number).ok_or_else(missing)?;
            self.state.outcomes(call, kind, self.groups.range.clone(), &self.rows)?
        };
        let column = Rc::new(column);
        if let Some(place) = self.groups.columns.get_mut(number) {
            *place = Some(column.clone());
        }
        Ok(column)
    }
}

impl State {
    /// A key of groups as a column.
    pub fn key_column(
        &self,
        key: usize,
        kind: Kind,
        groups: Range<usize>,
        rows: &Selection,
    ) -> Result<Column, OrochiError> {
        if let Some(column) = self.groups.words(key, groups.clone()) {
            return Ok(column);
        }
        let mut gatherer = Gatherer::new(kind);
        for (row, group) in groups.enumerate() {
            match if rows.contains(row) { self.groups.key(group, key) } else { KeyValue::Null } {
                // SAFETY: NULL is of any type.
                KeyValue::Null => unsafe { gatherer.push(None)? },
                // SAFETY: the word is that of a key of this kind.
                KeyValue::Word(word) => unsafe { gatherer.push(Some(Datum::from(word)))? },
                KeyValue::Bytes(bytes) => gatherer.push_image(bytes)?,
            }
        }
        gatherer.finish()
    }

    /// What an aggregate comes to for groups, as a column.
    fn outcomes(
        &mut self,
        call: usize,
        kind: Kind,
        groups: Range<usize>,
        rows: &Selection,
    ) -> Result<Column, OrochiError> {
        let Self { calls, aggregates, server, .. } = self;
        let Some(call) = calls.get(call) else { return Ok(Column::null(kind)) };
        if let Some(column) = aggregates.get(call.number).and_then(|aggregate| aggregate.column(groups.clone())) {
            return Ok(column);
        }
        let mut gatherer = Gatherer::new(kind);
        for (row, group) in groups.enumerate() {
            let outcome = aggregates
                .get(call.number)
                .filter(|_| rows.contains(row))
                .map(|aggregate| aggregate.outcome(group, server));
            // SAFETY: the outcome is that of an aggregate of the type, and the type is of this kind.
            unsafe { gatherer.push(outcome.and_then(|outcome| datum(outcome, call)))? };
        }
        gatherer.finish()
    }
}
