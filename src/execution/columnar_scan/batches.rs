//! Batches of a columnar scan.

pub(super) mod nearest;
pub(super) mod runs;

use super::node::State;
use super::runtime_filter::RuntimeFilter;
use super::source::{self, Source};
use crate::columnar::read::cursor::{Part, RowSink};
use crate::columnar::read::scan::TableScan;
use crate::columnar::store::row_image::{Field, Layout};
use crate::execution::batch_node::Batch;
use crate::execution::batch_source::Rows;
use crate::execution::contexts::Contexts;
use crate::execution::expression::{
    Compiler, FieldRead, FieldValues, Gatherer, Input, Program, Root, is_native_comparison, plain,
};
use crate::pg::access::table_stats;
use crate::pg::error::OrochiError;
use crate::pg::executor::Descriptor;
use crate::pg::node::nodes;
use nearest::{DistanceCall, Pruner, SharedSearch};
use orochi_encoding::Selection;
use orochi_kernels::batch::{Column, Kind, column_of};
use runs::RunCollapser;
use std::rc::Rc;
use std::sync::atomic::Ordering;

/// The compiled filter and projection of a scan.
pub struct Batches {
    program: Program,
    /// The quals, each with its position among the zone map conditions.
    conditions: Vec<(Root, Option<usize>)>,
    output: Vec<Root>,
    /// The table's columns that are read, by number.
    kinds: Rc<[Option<Kind>]>,
    /// The input columns and length of the last batch, for late materialization.
    last: (Vec<Option<Rc<Column>>>, usize),
    /// The placeholder of a deferred column.
    placeholder: Rc<Column>,
    pruner: Option<Pruner>,
    /// Rows that passed the conditions but whose output did not fit into the last batch, with their input columns.
    overflow: Option<(Selection, Vec<Option<Rc<Column>>>)>,
    /// The part at which the scan stands, if a batch of collapsed runs had to precede it.
    deferred: Option<Part>,
    /// Whether the last batch comes from a stripe.
    is_vector: bool,
}

impl Batches {
    /// Compiles the expressions of a node's plan.
    fn new(state: &State, nearest: Option<(DistanceCall, SharedSearch)>) -> Result<Self, OrochiError> {
        let (node, kinds) = (state.scan.node(), state.scan.column_kinds());
        let plan = node.base().plan();
        let mut compiler = Compiler::new(state.scan.index(), kinds.clone(), node.base(), node.scan_slot());
        compiler.has_subcolumns = state.filter.0.borrow().fields.is_some();
        let mut conditions = Vec::new();
        for clause in nodes!(plan.qual).iter() {
            let known = state.predicates.iter().position(|predicate| predicate.clause.is(clause));
            conditions.push((compiler.add(clause)?, known));
        }
        let native =
            state.predicates.iter().map(|predicate| !predicate.is_on_field() && is_native_comparison(predicate.clause));
        state.filter.0.borrow_mut().leave_to_batches(native.collect());
        let mut output = compiler.add_all(nodes!(plan.targetlist).values())?;
        let pruner = nearest.map(|(call, search)| Pruner::new(call, search, &mut compiler)).transpose()?;
        let placeholder = Rc::new(Column::null(Kind::Truth));
        let mut program = compiler.finish();
        if state.scan.reads_heap() {
            program.expect_toasted(&Vec::from_iter(kinds.iter().map(|kind| kind.is_some_and(source::keeps_toasted))));
            program.pass_on_toasted(&mut output, &state.toasted_outputs);
        }
        Ok(Self {
            program,
            conditions,
            output,
            kinds: kinds.into(),
            last: (Vec::new(), 0),
            placeholder,
            pruner,
            overflow: None,
            deferred: None,
            is_vector: false,
        })
    }

    /// Discards the values that depend on parameters.
    pub fn restart(&mut self) {
        self.program.restart();
        self.overflow = None;
        self.deferred = None;
    }

    /// Advances to the next part that the collapser does not absorb.
    fn next_part(&mut self, scan: &Source, mut collapser: Option<&mut RunCollapser>) -> Result<Part, OrochiError> {
        loop {
            let part = self.deferred.take().map_or_else(|| scan.next_part(), Ok)?;
            let (Some(collapser), Part::Vector { rows, len, decided: true }) = (&mut collapser, part) else {
                return Ok(part);
            };
            let is_whole = rows.count() == len && self.conditions.iter().all(|(_, known)| known.is_some());
            if !is_whole || !collapser.add(len, |column| scan.vector_column(column))? {
                return Ok(part);
            }
        }
    }

    /// The output for as many of the input's rows as fit into a batch.
    fn project(&mut self, mut input: TableInput<'_>, wanted: &dyn Fn(usize) -> bool) -> Result<Batch, OrochiError> {
        let (mut rows, len) = (input.rows, input.len);
        let mut columns = Vec::with_capacity(self.output.len());
        for (number, root) in self.output.iter().enumerate() {
            columns.push(match wanted(number) {
                true => self.program.evaluate_prefix(*root, &mut rows, &mut input)?,
                false => self.placeholder.clone(),
            });
        }
        self.overflow = (rows != input.rows).then(|| (input.rows.and_not(&rows), input.columns.clone()));
        self.last = (input.columns, len);
        Ok(Batch { rows, len, columns })
    }
}

/// The columns of the table, at a part of the scan.
struct TableInput<'a> {
    scan: &'a Source,
    /// False for rows of the row store or of a heap.
    is_vector: bool,
    desc: Descriptor<'static>,
    kinds: &'a [Option<Kind>],
    /// The columns decoded so far. Rows from the row store have all of them.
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
        let column = match self.scan {
            Source::Heap(heap) if !self.is_vector => {
                source::heap_column(heap.borrow_mut().rows(), self.desc, number, kind, &self.rows)?
            }
            _ => self.vector_column(number, kind)?,
        };
        let column = Rc::new(column);
        if let Some(cached) = self.columns.get_mut(number) {
            *cached = Some(column.clone());
        }
        Ok(column)
    }

    fn field(&mut self, read: &FieldRead, rows: &Selection) -> Result<FieldValues, OrochiError> {
        if !self.is_vector || self.columns[read.field.column].is_some() {
            return Ok(read.without_subcolumns());
        }
        self.scan.with_reader(|store, reader| read.read(store, reader, rows))
    }
}

impl TableInput<'_> {
    fn vector_column(&self, number: usize, kind: Kind) -> Result<Column, OrochiError> {
        let Some(vector) = self.scan.vector_column(number)? else { return self.missing(number, kind) };
        let is_compressed = vector.has_compressed();
        let column = column_of(vector, kind).ok_or_else(|| {
            OrochiError::Internal(format!("stored type of column {} does not match the column type", number + 1))
        })?;
        if is_compressed { plain(column, &self.rows) } else { Ok(column) }
    }

    /// The value that a column has in stripes which were written before it was added.
    fn missing(&self, number: usize, kind: Kind) -> Result<Column, OrochiError> {
        let Some(value) = self.desc.missing_value(number) else { return Ok(Column::null(kind)) };
        let mut gatherer = Gatherer::new(kind);
        // SAFETY: the value is of the column's type.
        unsafe { gatherer.push(Some(value))? };
        gatherer.finish_same()
    }
}

/// Computes the deferred columns of the last batch, for some of its rows.
pub fn complete(
    state: &mut State,
    batch: &mut Batch,
    rows: &Selection,
    is_present: &dyn Fn(usize) -> bool,
) -> Result<(), OrochiError> {
    let source = state.source();
    let (Some(batches), Some(scan)) = (&mut state.batches, &source) else { return Ok(()) };
    let (columns, len) = std::mem::take(&mut batches.last);
    let (is_vector, desc) = (batches.is_vector, state.scan.descriptor());
    let mut input = TableInput { scan, is_vector, desc, kinds: &batches.kinds, columns, len, rows: *rows };
    for (number, (column, root)) in batch.columns.iter_mut().zip(&batches.output).enumerate() {
        if !is_present(number) {
            *column = batches.program.evaluate(*root, rows, &mut input)?;
        }
    }
    batches.last = (input.columns, len);
    Ok(())
}

/// The next batch that has rows.
pub fn next(state: &mut State, wanted: &dyn Fn(usize) -> bool) -> Result<Option<Batch>, OrochiError> {
    let node = state.scan.node().base();
    if state.finished {
        return Ok(None);
    }
    state.prepare();
    if state.batches.is_none() {
        state.batches = Some(Contexts(node).in_query(|| Batches::new(state, None))?);
    }
    loop {
        if let Some(batch) = next_in_table(state, wanted)? {
            return Ok(Some(batch));
        }
        if !state.next_chunk() {
            // Frees the result caches for the scans of further partitions.
            state.batches.iter_mut().for_each(Batches::restart);
            return Ok(None);
        }
    }
}

fn next_in_table(state: &mut State, wanted: &dyn Fn(usize) -> bool) -> Result<Option<Batch>, OrochiError> {
    let (node, source) = (state.scan.node().base(), state.source());
    let (Some(batches), Some(scan)) = (state.batches.as_mut(), &source) else { return Ok(None) };
    let (kinds, desc) = (batches.kinds.clone(), state.scan.descriptor());
    if let Some((rows, columns)) = batches.overflow.take() {
        batches.program.release_batch();
        let (is_vector, len) = (batches.is_vector, batches.last.1);
        let input = TableInput { scan, is_vector, desc, kinds: &kinds, columns, len, rows };
        return batches.project(input, wanted).map(Some);
    }
    // Releases the last vector, so that the next one reuses its memory.
    batches.last = (Vec::new(), 0);
    loop {
        batches.program.release_batch();
        Contexts(node).reset_batch();
        state.scan.complete_conditions(&state.predicates, &state.filter, &state.awaited);
        let mut collapser = state.collapser.as_deref_mut().filter(|_| state.runtime_filters.is_empty());
        let part = batches.next_part(scan, collapser.as_deref_mut())?;
        if let Some((batch, vectors)) = collapser.map_or(Ok(None), RunCollapser::flush)? {
            batches.deferred = Some(part);
            state.filter.0.borrow().counts().vectors_collapsed.fetch_add(vectors, Ordering::Relaxed);
            return Ok(Some(batch));
        }
        let columns = vec![None; batches.kinds.len()];
        let rows = Selection::none();
        batches.is_vector = matches!(part, Part::Vector { .. });
        let mut input = TableInput { scan, is_vector: batches.is_vector, desc, kinds: &kinds, columns, len: 0, rows };
        let mut all_decided = false;
        let (mut rows, filtered) = match part {
            Part::End => return Ok(None),
            Part::Vector { rows, len, decided } => {
                input.len = len;
                all_decided = decided;
                (rows, true)
            }
            Part::Rows => match scan {
                Source::Heap(heap) => {
                    input.len = heap.borrow_mut().rows().tuples().len();
                    (Selection::first(input.len), false)
                }
                Source::Columnar(desc) => {
                    // SAFETY: the scan of a source is open and not borrowed.
                    let table_scan = unsafe { TableScan::from_raw(*desc) };
                    let rows = gather(table_scan, state.filter.0.borrow().columns(), &mut input)?;
                    table_stats::count_returned(state.scan.table(), rows.count() as i64);
                    (rows, false)
                }
            },
        };
        let filter = state.filter.0.borrow();
        let done =
            |known: Option<usize>| known.is_some_and(|number| all_decided || (filtered && filter.is_decided(number)));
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
        state.filter.0.borrow_mut().defers_conditions =
            state.runtime_filters.iter().any(RuntimeFilter::empties_batches);
        node.count_filtered(removed);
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

/// Collects a batch from the row store, and returns its visible rows.
fn gather(scan: &mut TableScan, wanted: &[bool], input: &mut TableInput<'_>) -> Result<Selection, OrochiError> {
    let read = || input.kinds.iter().zip(wanted).map(|(kind, wanted)| kind.filter(|_| *wanted));
    let layout = Layout::new(input.desc.attributes(), read().map(|kind| kind.is_some()));
    let mut rows = StoredRows { rows: Rows::new(read()), desc: input.desc, failed: None };
    let dead = scan.part_rows(&layout, &mut rows)?;
    input.len = rows.rows.len;
    input.columns = rows.rows.finish()?;
    let mut counted = Selection::first(input.len);
    dead.into_iter().for_each(|row| counted.remove(row));
    Ok(counted)
}

/// Rows of the row store on their way into columns.
struct StoredRows {
    rows: Rows,
    desc: Descriptor<'static>,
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
            Field::Missing => unsafe { gatherer.push(self.desc.missing_value(column)) },
            // SAFETY: NULL is a value of every type.
            Field::Null => unsafe { gatherer.push(None) },
        };
        if let Err(error) = taken {
            self.failed.get_or_insert(error);
        }
    }

    #[inline]
    fn end_row(&mut self) -> Result<bool, OrochiError> {
        self.rows.len += 1;
        self.failed.take().map_or(Ok(self.rows.has_capacity()), Err)
    }
}
