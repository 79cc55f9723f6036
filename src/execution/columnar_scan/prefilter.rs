//! Vectorized filters for a scan that returns rows. They drop rows before the other columns are decoded; PostgreSQL checks the rest again.

use super::predicate::{Predicate, calls_user_functions};
use crate::columnar::read::reader::RowReader;
use crate::columnar::store::Store;
use crate::execution::batch_path::can_project;
use crate::execution::expression::{Compiler, Input, Program, Root, kind_of};
use crate::execution::settings;
use crate::pg::error::OrochiError;
use crate::pg::executor::values;
use crate::pg::node::{NodeRef, Planner, PlannerRel, field, list_of};
use crate::pg::pg_sys::{self, CustomScanState};
use orochi_encoding::Selection;
use orochi_kernels::batch::{Column, Kind, column_of};
use std::rc::Rc;

/// Smaller tables do not repay compiling the filter.
const MIN_ROWS: f64 = 10_000.0;
/// After a vector of which most rows pass, this many are left to PostgreSQL.
const SKIPPED_VECTORS: usize = 15;

/// Whether filters may run ahead of the rows that are returned. Below a LIMIT or a cursor, they could fail on a row that is never fetched.
pub fn is_suitable(root: Planner, rel: PlannerRel) -> bool {
    let mut levels = std::iter::successors(Some(root), |&level| field!(level.parent_root));
    settings::enable_vectorized_execution() && rel.tuples >= MIN_ROWS && levels.all(|level| level.tuple_fraction == 0.0)
}

/// Invariant: `node` is initialized and owns this value.
pub struct Prefilter {
    node: *mut CustomScanState,
    program: Program,
    /// Each with its position among the zone map conditions.
    conditions: Vec<(Root, Option<usize>)>,
    kinds: Vec<Option<Kind>>,
    paused: usize,
}

struct VectorInput<'a> {
    store: &'a Store,
    reader: &'a mut RowReader,
    kinds: &'a [Option<Kind>],
    rows: Selection,
    len: usize,
}

impl Input for VectorInput<'_> {
    fn len(&self) -> usize {
        self.len
    }

    fn column(&mut self, number: usize) -> Result<Rc<Column>, OrochiError> {
        let unreadable = || OrochiError::Internal(format!("column {} cannot be vectorized", number + 1));
        let vector = self.reader.column(self.store, number)?.ok_or_else(unreadable)?;
        let is_compressed = vector.has_compressed();
        let column = self.kinds[number].and_then(|kind| column_of(vector, kind)).ok_or_else(unreadable)?;
        Ok(Rc::new(if is_compressed { crate::execution::expression::plain(column, &self.rows)? } else { column }))
    }
}

impl Prefilter {
    /// Compiles the leading clauses that can be evaluated twice. `None` if zone map conditions cover them.
    ///
    /// # Safety
    /// `node` must be an initialized ColumnarScan with these predicates, and outlive the result.
    pub unsafe fn new(node: *mut CustomScanState, predicates: &[Predicate]) -> Result<Option<Self>, OrochiError> {
        // SAFETY: the clauses are the node's own, and their state is allocated in the query's context.
        unsafe {
            let (parent, desc) = (&raw mut (*node).ss.ps, (*(*node).ss.ss_currentRelation).rd_att);
            let scan = &*(*parent).plan.cast::<pg_sys::Scan>();
            let is_repeatable = |clause: &NodeRef| {
                can_project(list_of([*clause]))
                    && !pg_sys::contain_subplans(clause.raw())
                    && !calls_user_functions(clause.raw(), std::ptr::null_mut())
            };
            let clauses: Vec<NodeRef> =
                NodeRef::members(scan.plan.qual).into_iter().take_while(is_repeatable).collect();
            let position = |clause: &NodeRef| predicates.iter().position(|predicate| predicate.clause == clause.raw());
            if clauses.iter().all(|clause| position(clause).is_some()) {
                return Ok(None);
            }
            let caller = pg_sys::MemoryContextSwitchTo((*(*parent).state).es_query_cxt);
            let kinds: Vec<_> = values::attributes(desc)
                .iter()
                .map(|column| (!column.attisdropped).then(|| kind_of(column.atttypid))?)
                .collect();
            let slot = pg_sys::ExecInitExtraTupleSlot(
                (*parent).state,
                pg_sys::CreateTupleDescCopy(desc),
                &raw const pg_sys::TTSOpsVirtual,
            );
            let mut compiler = Compiler::new(scan.scanrelid as i32, kinds.clone(), parent, slot);
            let conditions = clauses
                .iter()
                .map(|clause| Ok((compiler.add(clause.raw())?, position(clause))))
                .collect::<Result<_, OrochiError>>();
            pg_sys::MemoryContextSwitchTo(caller);
            Ok(Some(Self { node, program: compiler.finish(), conditions: conditions?, kinds, paused: 0 }))
        }
    }

    /// Forgets the values of parameters.
    pub fn restart(&mut self) {
        self.program.restart();
    }

    /// Removes rows of the reader's vector. `decided` says which zone map conditions all of them meet.
    pub fn narrow(
        &mut self,
        store: &Store,
        reader: &mut RowReader,
        decided: &[bool],
        rows: &mut Selection,
    ) -> Result<(), OrochiError> {
        self.paused = self.paused.saturating_sub(1);
        let has_all_columns = usize::from(reader.stripe().meta.column_count) >= self.kinds.len();
        let Some(vector) = reader.vector().filter(|_| self.paused == 0 && has_all_columns) else { return Ok(()) };
        let (before, len) = (rows.count(), reader.stripe().rows_of(store, vector)?);
        let mut input = VectorInput { store, reader, kinds: &self.kinds, rows: *rows, len };
        for (condition, position) in &self.conditions {
            if position.and_then(|position| decided.get(position)) != Some(&true) {
                self.program.filter(*condition, rows, &mut input)?;
            }
        }
        self.program.forget_batch();
        if rows.count() * 4 > before * 3 {
            self.paused = SKIPPED_VECTORS + 1;
        }
        // SAFETY: the node is running. ExecScan is fetching a row, so nothing refers to its per-tuple memory.
        unsafe {
            pg_sys::MemoryContextReset((*(*self.node).ss.ps.ps_ExprContext).ecxt_per_tuple_memory);
            super::batches::count_filtered(self.node, before - rows.count());
        }
        Ok(())
    }
}
