//! Exact nearest-neighbor search: for `ORDER BY embedding <-> query LIMIT k`, skips rows that cannot be among the first k.
//!
//! The scan tracks the k smallest distances that it has returned. Cached 8-bit codes give a guaranteed lower bound for each further row,
//! and only rows whose bound does not exceed the k-th distance are read. Their distances are computed by the ordinary SQL function.

use super::{Batches, TableInput};
use crate::columnar::read::reader::RowReader;
use crate::columnar::settings;
use crate::columnar::store::Store;
use crate::columnar::stripe::codes::{Codes, Quantized};
use crate::execution::append_input;
use crate::execution::columnar_scan::lineage;
use crate::execution::columnar_scan::node::ColumnarScan;
use crate::execution::expression::{Compiler, Gatherer, Program, Root};
use crate::pg::error::OrochiError;
use crate::pg::executor::ExecNode;
use crate::pg::memory::stack;
use crate::pg::node::{NodeRef, nodes};
use crate::pg::pg_sys::{self, OpExpr};
use orochi_encoding::{AlignedBuf, Selection};
use orochi_kernels::batch::{Column, Kind};
use orochi_vectors::exact::{Bounds, DistanceFunction};
use std::cell::RefCell;
use std::ffi::CStr;
use std::rc::Rc;

/// With a larger LIMIT too few rows are skipped.
const MAX_LIMIT: usize = 4096;
/// Values are read one by one if at most one in this many rows of a vector remain.
const SPARSE: usize = 4;

/// A search, shared by the top-N node and all scans below it.
#[derive(Default)]
pub struct NearestSearch {
    limit: usize,
    /// The smallest distances so far, ascending.
    distances: Vec<f64>,
    /// Bytes of cached codes used so far.
    code_bytes: usize,
    /// Rows skipped, for EXPLAIN.
    pub skipped: u64,
}

pub type SharedSearch = Rc<RefCell<NearestSearch>>;

impl NearestSearch {
    /// Tells the scans that produce `child`'s rows that only the `limit` smallest values of an output column, and their ties, are needed.
    /// `None` if that column is not a distance in any of them.
    pub fn push_down(child: ExecNode, output: usize, limit: usize) -> Result<Option<SharedSearch>, OrochiError> {
        let search = Rc::new(RefCell::new(Self { limit, ..Self::default() }));
        if limit <= MAX_LIMIT {
            attach(child, output, &search)?;
        }
        Ok((Rc::strong_count(&search) > 1).then_some(search))
    }

    /// Must be called on every rescan.
    pub fn restart(&mut self) {
        self.distances.clear();
        self.code_bytes = 0;
    }

    fn cutoff(&self) -> Option<f64> {
        self.distances.get(self.limit - 1).copied()
    }

    /// A table that is too large for the cache keeps the codes of its first rows instead of evicting them in every scan.
    fn may_cache_more(&self) -> bool {
        self.code_bytes < settings::cache_size_bytes() / 4 * 3
    }
}

fn attach(child: ExecNode, output: usize, search: &SharedSearch) -> Result<(), OrochiError> {
    stack::check_depth();
    if let Some(append) = append_input::append(child) {
        return append.members().try_for_each(|member| attach(member, output, search));
    }
    let plan = child.plan();
    if let Some(scan) = ColumnarScan::of(child)
        && let Some(call) = nodes!(plan.targetlist).values().nth(output).and_then(DistanceCall::of)
    {
        // SAFETY: an ancestor is being initialized, so the scan is not running.
        let state = unsafe { scan.state() };
        state.batches = Some(Batches::new(state, Some((call, search.clone())))?);
    }
    Ok(())
}

/// The distance between a column and a value that is the same for all rows.
pub(super) struct DistanceCall {
    expression: NodeRef,
    function: DistanceFunction,
    column: usize,
    query: NodeRef,
}

impl DistanceCall {
    fn of(expression: NodeRef) -> Option<Self> {
        let operator = expression.cast::<OpExpr>().map(|call| (call.opfuncid, nodes!(call.args)));
        let (function, arguments) =
            operator.or_else(|| expression.as_func().map(|call| (call.funcid, nodes!(call.args))))?;
        let [left, right] = arguments.pair()?;
        let (column, query) = [(left, right), (right, left)].into_iter().find_map(|(column, query)| {
            let is_constant = !query.has_columns() && !query.has_subplans();
            is_constant.then_some((lineage::column_of(column.without_relabeling())?, query))
        })?;
        let (mut library, mut symbol) = (std::ptr::null_mut(), std::ptr::null_mut());
        // SAFETY: `fmgr_symbol` sets both pointers to C strings if it sets the first.
        let symbol = unsafe {
            pg_sys::fmgr_symbol(function, &mut library, &mut symbol);
            (!library.is_null() && CStr::from_ptr(library).to_bytes().ends_with(b"orochi"))
                .then(|| CStr::from_ptr(symbol))?
        };
        Some(Self { expression, function: DistanceFunction::of_symbol(symbol.to_str().ok()?)?, column, query })
    }
}

/// One scan's part of a search.
pub(super) struct Pruner {
    search: SharedSearch,
    function: DistanceFunction,
    column: usize,
    query: Root,
    distance: Root,
}

impl Pruner {
    pub fn new(call: DistanceCall, search: SharedSearch, compiler: &mut Compiler) -> Result<Self, OrochiError> {
        let (query, distance) = (compiler.add(call.query)?, compiler.add(call.expression)?);
        Ok(Self { search, function: call.function, column: call.column, query, distance })
    }

    /// Removes rows that are too far away from `input.rows`, which have passed all quals. The input must be a vector of a stripe.
    pub fn prune(&self, program: &mut Program, input: &mut TableInput) -> Result<(), OrochiError> {
        let (Some(cutoff), Some(kind)) = (self.search.borrow().cutoff(), input.kinds[self.column]) else {
            return Ok(());
        };
        let rows = input.rows;
        let query = program.evaluate(self.query, &rows, input)?;
        let payload = query.bytes().filter(|_| !query.is_null(0)).map(|bytes| bytes.content(bytes.entry(0)));
        let Some(bounds) = payload.and_then(|payload| self.function.prepare(payload)) else { return Ok(()) };
        let scan = input.scan;
        let prune = |store: &Store, reader: &mut RowReader| {
            let Some(codes) = self.codes(store, reader, &bounds)? else { return Ok(()) };
            rows.iter()
                .filter(|row| bounds.is_beyond(&codes.block, *row, cutoff))
                .for_each(|row| input.rows.remove(row));
            let remaining = input.rows.count();
            self.search.borrow_mut().skipped += (rows.count() - remaining) as u64;
            if (1..=codes.locations.len() / SPARSE).contains(&remaining) && input.columns[self.column].is_none() {
                input.columns[self.column] = Some(Rc::new(self.read_rows(store, reader, &codes, &input.rows, kind)?));
            }
            Ok(())
        };
        scan.with_reader(prune)
    }

    /// The codes of the reader's vector, if they are cached or it is time to compute them.
    fn codes(
        &self,
        store: &Store,
        reader: &mut RowReader,
        bounds: &Bounds,
    ) -> Result<Option<Rc<Quantized>>, OrochiError> {
        let stripe = reader.stripe().clone();
        // Cold stripes are read in large ranges, and frozen ones must raise their error.
        let Some(vector) = reader.vector().filter(|_| stripe.meta.cold.is_none()) else { return Ok(None) };
        let codes = match stripe.cached_codes(self.column, vector) {
            None => Codes::SearchedOnce,
            Some(Codes::SearchedOnce) if self.search.borrow().may_cache_more() => {
                match reader.column(store, self.column)? {
                    Some(values) => stripe.quantize(store, self.column, vector, &values, bounds)?,
                    None => Codes::Unsuitable,
                }
            }
            Some(codes) => codes,
        };
        stripe.cache_codes(self.column, vector, codes.clone());
        self.search.borrow_mut().code_bytes += codes.memory();
        Ok(if let Codes::Ready(ready) = codes { Some(ready) } else { None })
    }

    /// The column with only the values of `rows`, none of which is NULL.
    fn read_rows(
        &self,
        store: &Store,
        reader: &RowReader,
        codes: &Quantized,
        rows: &Selection,
        kind: Kind,
    ) -> Result<Column, OrochiError> {
        let (mut column, mut value) = (Gatherer::new(kind), AlignedBuf::new());
        for (row, location) in codes.locations.iter().enumerate() {
            if rows.contains(row) {
                reader.stripe().read_value(store, self.column, *location, &mut value)?;
                column.push_image(value.as_slice())?;
            } else {
                column.push_null();
            }
        }
        column.finish()
    }

    /// Records the distances of the rows that the scan returns. The program keeps them for the output.
    pub fn record(&self, program: &mut Program, input: &mut TableInput) -> Result<(), OrochiError> {
        let rows = input.rows;
        let column = program.evaluate(self.distance, &rows, input)?;
        let Some(words) = column.words() else { return Ok(()) };
        let search = &mut *self.search.borrow_mut();
        let (cutoff, rows) = (search.cutoff().unwrap_or(f64::INFINITY), rows.and_not(&column.null_rows()));
        let distances = rows.iter().map(|row| f64::from_bits(words.get(row) as u64));
        search.distances.extend(distances.filter(|distance| *distance < cutoff));
        search.distances.sort_by(f64::total_cmp);
        search.distances.truncate(search.limit);
        Ok(())
    }
}
