//! Batches of a columnar scan.

pub mod nearest;

use super::node::{self, State};
use crate::columnar::read::cursor::{Part, RowSink};
use crate::columnar::read::scan;
use crate::columnar::store::row_image::{Field, Layout};
use crate::execution::batch_node::Batch;
use crate::execution::batch_source::Rows;
use crate::execution::custom_node;
use crate::execution::expression::{Compiler, Gatherer, Input, Program, Root, is_native_comparison, kind_of, plain};
use crate::pg::compat::pointers;
use crate::pg::error::OrochiError;
use crate::pg::executor::values;
use crate::pg::pg_sys::{self, CustomScanState, TableScanDesc, TupleDesc};
use nearest::{DistanceCall, Pruner, SharedSearch};
use orochi_encoding::Selection;
use orochi_kernels::batch::{Column, Kind, column_of};
use std::rc::Rc;

/// What a scan needs to make batches.
pub struct Batches {
    program: Program,
    /// The node's conditions, and which of the scan's filter each is, if it is one.
    conditions: Vec<(Root, Option<usize>)>,
    output: Vec<Root>,
    /// The table's columns that are read, by number.
    kinds: Rc<[Option<Kind>]>,
    /// Columns of the batch that came last, and its rows, for the columns of the output that were not asked for yet.
    last: (Vec<Option<Rc<Column>>>, usize),
    /// In the place of these.
    nothing: Rc<Column>,
    pruner: Option<Pruner>,
    /// Rows that passed the conditions but whose output did not fit into the last batch, with their input columns.
    overflow: Option<(Selection, Vec<Option<Rc<Column>>>)>,
}

impl Batches {
    /// Compiles the expressions of a node's plan.
    ///
    /// # Safety
    /// `node` must have begun, and `state` be its state; the current memory context must live as long as it.
    unsafe fn new(
        node: *mut CustomScanState,
        state: &State,
        nearest: Option<(DistanceCall, SharedSearch)>,
    ) -> Result<Self, OrochiError> {
        // SAFETY: the caller's promise.
        unsafe {
            let plan = (*node).ss.ps.plan;
            let desc = (*(*node).ss.ss_currentRelation).rd_att;
            let relation = (*plan.cast::<pg_sys::Scan>()).scanrelid as i32;
            let kinds: Vec<Option<Kind>> =
                values::attributes(desc).iter().map(|a| (!a.attisdropped).then(|| kind_of(a.atttypid))?).collect();
            let parent = &raw mut (*node).ss.ps;
            let mut compiler = Compiler::new(relation, kinds.clone(), parent, (*node).ss.ss_ScanTupleSlot);
            let mut conditions = Vec::new();
            for clause in pointers::<pg_sys::Node>((*plan).qual) {
                let known = state.predicates.iter().position(|predicate| predicate.clause == clause);
                conditions.push((compiler.add(clause)?, known));
            }
            let native = state.predicates.iter().map(|predicate| is_native_comparison(predicate.clause));
            state.filter.0.borrow_mut().leave_to_batches(native.collect());
            let mut output = Vec::new();
            for entry in pointers::<pg_sys::TargetEntry>((*plan).targetlist) {
                output.push(compiler.add((*entry).expr.cast())?);
            }
            let pruner = nearest.map(|(call, search)| Pruner::new(call, search, &mut compiler)).transpose()?;
            let nothing = Rc::new(Column::null(Kind::Truth));
            Ok(Self {
                program: compiler.finish(),
                conditions,
                output,
                kinds: kinds.into(),
                last: (Vec::new(), 0),
                nothing,
                pruner,
                overflow: None,
            })
        }
    }

    /// Forgets what depends on parameters.
    pub fn restart(&mut self) {
        self.program.restart();
        self.overflow = None;
    }

    /// The output for as many of the input's rows as fit into a batch.
    fn project(&mut self, mut input: TableInput<'_>, wanted: &dyn Fn(usize) -> bool) -> Result<Batch, OrochiError> {
        let (mut rows, len) = (input.rows, input.len);
        let mut columns = Vec::with_capacity(self.output.len());
        for (number, root) in self.output.iter().enumerate() {
            columns.push(match wanted(number) {
                true => self.program.evaluate_prefix(*root, &mut rows, &mut input)?,
                false => self.nothing.clone(),
            });
        }
        self.overflow = (rows != input.rows).then(|| (input.rows.and_not(&rows), input.columns.clone()));
        self.last = (input.columns, len);
        Ok(Batch { rows, len, columns })
    }
}

/// The columns of the table, at a part of the scan.
struct TableInput<'a> {
    scan: TableScanDesc,
    desc: TupleDesc,
    kinds: &'a [Option<Kind>],
    /// The columns that were asked for, and all of a batch that was gathered.
    columns: Vec<Option<Rc<Column>>>,
    len: usize,
    /// Those that are still of interest.
    rows: Selection,
}

impl Input for TableInput<'_> {
    fn len(&self) -> usize {
        self.len
    }

    fn column(&mut self, number: usize) -> Result<Rc<Column>, OrochiError> {
        if let Some(Some(column)) = self.columns.get(number) {
            return Ok(column.clone());
        }
        let Some(Some(kind)) = self.kinds.get(number).copied() else {
            return Err(OrochiError::Internal(format!("column {} cannot be vectorized", number + 1)));
        };
        // SAFETY: the scan is at a vector.
        let column = match unsafe { scan::part_column(self.scan, number)? } {
            Some(vector) => {
                let compressed = vector.has_compressed();
                let column = column_of(vector, kind).ok_or_else(|| {
                    OrochiError::Internal(format!(
                        "stored type of column {} does not match the column type",
                        number + 1
                    ))
                })?;
                if compressed { plain(column, &self.rows)? } else { column }
            }
            None => self.missing(number, kind)?,
        };
        let column = Rc::new(column);
        if let Some(place) = self.columns.get_mut(number) {
            *place = Some(column.clone());
        }
        Ok(column)
    }
}

impl TableInput<'_> {
    /// The value that a column has in stripes which were written before it was added.
    fn missing(&self, number: usize, kind: Kind) -> Result<Column, OrochiError> {
        let Some(value) = values::missing_value(self.desc, number) else { return Ok(Column::null(kind)) };
        let mut gatherer = Gatherer::new(kind);
        // SAFETY: the value is of the column's type.
        unsafe { gatherer.push(Some(value))? };
        gatherer.finish_same()
    }
}

/// The next batch of a scan.
///
/// # Safety
/// As [`BatchNode`](crate::execution::batch_node::BatchNode) says.
pub unsafe fn next(node: *mut CustomScanState, wanted: &dyn Fn(usize) -> bool) -> Result<Option<Batch>, OrochiError> {
    // SAFETY: the caller's promise.
    unsafe { custom_node::instrumented(node.cast(), || search(node, wanted), |batch| batch.rows.count()) }
}

/// Makes the columns of the batch that came last which [`next`] was not asked for, for some of its rows.
///
/// # Safety
/// As for [`next`].
pub unsafe fn complete(
    node: *mut CustomScanState,
    batch: &mut Batch,
    rows: &Selection,
    made: &dyn Fn(usize) -> bool,
) -> Result<(), OrochiError> {
    // SAFETY: the caller's promise.
    unsafe {
        let Some(batches) = &mut node::state(node).batches else { return Ok(()) };
        let (columns, len) = std::mem::take(&mut batches.last);
        let (desc, table) = ((*node).ss.ss_currentScanDesc, (*(*node).ss.ss_currentRelation).rd_att);
        let mut input = TableInput { scan: desc, desc: table, kinds: &batches.kinds, columns, len, rows: *rows };
        for (number, (column, root)) in batch.columns.iter_mut().zip(&batches.output).enumerate() {
            if !made(number) {
                *column = batches.program.evaluate(*root, rows, &mut input)?;
            }
        }
        batches.last = (input.columns, len);
        Ok(())
    }
}

/// # Safety
/// As for [`next`].
unsafe fn search(node: *mut CustomScanState, wanted: &dyn Fn(usize) -> bool) -> Result<Option<Batch>, OrochiError> {
    // SAFETY: the caller's promise.
    unsafe {
        let state = node::state(node);
        if state.finished {
            return Ok(None);
        }
        node::prepare(node, state);
        if state.batches.is_none() {
            let old = pg_sys::MemoryContextSwitchTo((*(*node).ss.ps.state).es_query_cxt);
            state.batches = Some(Batches::new(node, state, None)?);
            pg_sys::MemoryContextSwitchTo(old);
        }
        let desc = (*node).ss.ss_currentScanDesc;
        let Some(batches) = &mut state.batches else { return Ok(None) };
        let (kinds, table) = (batches.kinds.clone(), (*(*node).ss.ss_currentRelation).rd_att);
        if let Some((rows, columns)) = batches.overflow.take() {
            batches.program.forget_batch();
            let input = TableInput { scan: desc, desc: table, kinds: &kinds, columns, len: batches.last.1, rows };
            return batches.project(input, wanted).map(Some);
        }
        // What it held of the last vector gives its memory to the next one.
        batches.last = (Vec::new(), 0);
        loop {
            batches.program.forget_batch();
            pg_sys::MemoryContextReset((*(*node).ss.ps.ps_ExprContext).ecxt_per_tuple_memory);
            let part = scan::next_part(desc)?;
            let columns = vec![None; batches.kinds.len()];
            let rows = Selection::none();
            let mut input = TableInput { scan: desc, desc: table, kinds: &kinds, columns, len: 0, rows };
            let mut all_decided = false;
            let (mut rows, filtered) = match part {
                Part::End => {
                    // Frees the result caches for the scans of further partitions.
                    batches.restart();
                    return Ok(None);
                }
                Part::Vector { rows, len, decided } => {
                    input.len = len;
                    all_decided = decided;
                    (rows, true)
                }
                Part::Rows => {
                    let rows = gather(state.filter.0.borrow().columns(), &mut input)?;
                    crate::pg::compat::count_scan_rows((*desc).rs_rd, rows.count() as i64);
                    (rows, false)
                }
            };
            let filter = state.filter.0.borrow();
            let done = |known: Option<usize>| {
                known.is_some_and(|number| all_decided || (filtered && filter.is_decided(number)))
            };
            let (mut before, mut removed) = (rows.count(), 0);
            // Comparisons of numbers take less time than anything else.
            for (condition, known) in batches.conditions.iter().filter(|(_, known)| filter.is_left(*known)) {
                if !done(*known) {
                    input.rows = rows;
                    batches.program.filter(*condition, &mut rows, &mut input)?;
                }
            }
            removed += before - rows.count();
            input.rows = rows;
            state.runtime_filters.sort_by_key(|runtime_filter| runtime_filter.pass_rate());
            for runtime_filter in &mut state.runtime_filters {
                state.filtered_out += runtime_filter.narrow(&mut rows, |column| input.column(column))?;
            }
            before = rows.count();
            for (condition, known) in batches.conditions.iter().filter(|(_, known)| !filter.is_left(*known)) {
                if !done(*known) {
                    input.rows = rows;
                    batches.program.filter(*condition, &mut rows, &mut input)?;
                }
            }
            removed += before - rows.count();
            input.rows = rows;
            drop(filter);
            count_filtered(node, removed);
            if let Some(pruner) = batches.pruner.as_ref().filter(|_| filtered && !rows.is_empty()) {
                pruner.prune(&mut batches.program, &mut input)?;
                rows = input.rows;
            }
            if rows.is_empty() {
                continue;
            }
            if let Some(pruner) = &batches.pruner {
                pruner.record(&mut batches.program, &mut input)?;
            }
            return batches.project(input, wanted).map(Some);
        }
    }
}

/// Adds to what EXPLAIN ANALYZE shows as rows removed by the filter.
///
/// # Safety
/// `node` must have begun.
pub(super) unsafe fn count_filtered(node: *mut CustomScanState, rows: usize) {
    // SAFETY: the caller's promise.
    unsafe {
        if let Some(instrument) = (*node).ss.ps.instrument.as_mut() {
            instrument.nfiltered1 += rows as f64;
        }
    }
}

/// Collects rows of the row store, and says which of them count.
///
/// # Safety
/// As for [`next`]; the scan must be at rows.
unsafe fn gather(wanted: &[bool], input: &mut TableInput<'_>) -> Result<Selection, OrochiError> {
    // SAFETY: the caller's promise.
    unsafe {
        let read = || input.kinds.iter().zip(wanted).map(|(kind, wanted)| kind.filter(|_| *wanted));
        let layout = Layout::new(values::attributes(input.desc), read().map(|kind| kind.is_some()));
        let mut rows = StoredRows { rows: Rows::new(read()), desc: input.desc, failed: None };
        let dead = scan::part_rows(input.scan, &layout, &mut rows)?;
        input.len = rows.rows.len;
        input.columns = rows.rows.finish()?;
        let mut counted = Selection::first(input.len);
        dead.into_iter().for_each(|row| counted.remove(row));
        Ok(counted)
    }
}

/// Rows of the row store on their way into columns.
struct StoredRows {
    rows: Rows,
    desc: TupleDesc,
    failed: Option<OrochiError>,
}

impl RowSink for StoredRows {
    #[inline]
    fn take(&mut self, column: usize, field: Field<'_>) {
        let Some(Some(gatherer)) = self.rows.gatherers.get_mut(column) else { return };
        let taken = match field {
            Field::Value(value) => {
                let before = gatherer.memory();
                let pushed = gatherer.push_stored(value);
                // A compressed value takes more than it has.
                self.rows.bytes += value.len().max(gatherer.memory() - before);
                pushed
            }
            // SAFETY: a value that stands for missing ones is of the column's type.
            Field::Missing => unsafe { gatherer.push(values::missing_value(self.desc, column)) },
            // SAFETY: there is no value.
            Field::Null => unsafe { gatherer.push(None) },
        };
        if let Err(error) = taken {
            self.failed.get_or_insert(error);
        }
    }

    fn end_row(&mut self) -> Result<bool, OrochiError> {
        self.rows.len += 1;
        self.failed.take().map_or(Ok(self.rows.has_room()), Err)
    }
}
