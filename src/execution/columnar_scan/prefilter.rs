//! Vectorized filters for a scan that returns rows. They drop rows before the other columns are decoded; PostgreSQL checks the rest again.

use super::node::ColumnarScan;
use super::predicate::Predicate;
use crate::columnar::read::reader::RowReader;
use crate::columnar::store::Store;
use crate::execution::batch_path::can_project;
use crate::execution::contexts::Contexts;
use crate::execution::expression::{Compiler, FieldRead, FieldValues, Input, Program, Root};
use crate::execution::{settings, speculation};
use crate::pg::error::OrochiError;
use crate::pg::executor::{ExecNode, SlotKind};
use crate::pg::node::{NodeList, NodeRef, Planner, PlannerRel, field, nodes};
use orochi_encoding::Selection;
use orochi_kernels::batch::{Column, Kind, column_of};
use std::rc::Rc;

/// Smaller tables do not repay compiling the filter.
const MIN_ROWS: f64 = 10_000.0;
/// After a vector of which most rows pass, this many are left to PostgreSQL.
const SKIPPED_VECTORS: usize = 15;

/// Whether filters may run ahead of the rows that are returned. Below a LIMIT or a cursor, that work may be wasted.
pub fn is_suitable(root: Planner, rel: PlannerRel) -> bool {
    let mut levels = std::iter::successors(Some(root), |&level| field!(level.parent_root));
    settings::enable_vectorized_execution() && rel.tuples >= MIN_ROWS && levels.all(|level| level.tuple_fraction == 0.0)
}

/// Invariant: `node` is initialized and owns this value.
pub struct Prefilter {
    node: ExecNode,
    program: Program,
    /// Each with its position among the zone map conditions.
    conditions: Vec<(Root, Option<usize>)>,
    kinds: Vec<Option<Kind>>,
    /// The executor parameters that the conditions read.
    parameters: Vec<NodeRef>,
    paused: usize,
    /// A condition has raised an error, possibly for a row that is never fetched. That leaves the program unusable.
    has_failed: bool,
}

struct VectorInput<'a> {
    store: &'a Store<'a>,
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

    fn field(&mut self, read: &FieldRead, rows: &Selection) -> Result<FieldValues, OrochiError> {
        read.read(self.store, self.reader, rows)
    }
}

impl Prefilter {
    /// Compiles the leading clauses that can be evaluated twice. `None` if zone map conditions cover them.
    pub fn new(scan: ColumnarScan, predicates: &[Predicate]) -> Result<Option<Self>, OrochiError> {
        let (node, plan) = (scan.node().base(), scan.node().base().plan());
        let is_repeatable = |clause: &NodeRef| {
            can_project(NodeList::of([*clause])) && !clause.is_volatile() && speculation::is_recoverable(*clause)
        };
        let clauses: Vec<NodeRef> = nodes!(plan.qual).iter().take_while(is_repeatable).collect();
        let positions =
            clauses.iter().map(|clause| predicates.iter().position(|predicate| predicate.clause.is(*clause)));
        if positions.clone().all(|position| position.is_some_and(|position| !predicates[position].is_on_field())) {
            return Ok(None);
        }
        let mut parameters = Vec::new();
        for clause in &clauses {
            clause.walk(|part| parameters.extend(part.as_param().filter(|it| it.is_exec()).map(|it| it.node())));
        }
        Contexts(node).in_query(|| {
            let (kinds, slot) =
                (scan.column_kinds(), node.executor().new_slot(scan.table().descriptor().copy(), SlotKind::Virtual));
            let mut compiler = Compiler::new(scan.index(), kinds.clone(), node, slot);
            compiler.has_subcolumns = true;
            let conditions = compiler.add_all(clauses.iter().copied())?.into_iter().zip(positions).collect();
            Ok(Some(Self {
                node,
                program: compiler.finish(),
                conditions,
                kinds,
                parameters,
                paused: 0,
                has_failed: false,
            }))
        })
    }

    /// Discards the values that depend on parameters.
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
        // SAFETY: the parameters come from the node's own quals.
        let is_awaited = |parameter: &NodeRef| unsafe { self.node.eval_context().awaits_subquery(*parameter) };
        if self.has_failed || self.parameters.iter().any(is_awaited) {
            return Ok(());
        }
        self.paused = self.paused.saturating_sub(1);
        let has_all_columns = usize::from(reader.stripe().meta.column_count) >= self.kinds.len();
        let Some(vector) = reader.vector().filter(|_| self.paused == 0 && has_all_columns) else { return Ok(()) };
        let (before, len) = (rows.count(), reader.stripe().rows_of(store, vector)?);
        let mut input = VectorInput { store, reader, kinds: &self.kinds, rows: *rows, len };
        let is_open = |position: Option<usize>| position.and_then(|position| decided.get(position)) != Some(&true);
        let mut open = self.conditions.iter().filter(|(_, position)| is_open(*position));
        let outcome = speculation::attempt(|| {
            open.try_for_each(|(condition, _)| self.program.filter(*condition, rows, &mut input))
        });
        self.has_failed = outcome.transpose()?.is_none();
        self.program.release_batch();
        if rows.count() * 4 > before * 3 {
            self.paused = SKIPPED_VECTORS + 1;
        }
        Contexts(self.node).reset_batch();
        self.node.count_filtered(before - rows.count());
        Ok(())
    }
}
