//! Paths that scan heap tables in batches, with or without a columnstore index.
//!
//! Such a path turns on Orochi's joins and rewrites for its whole query. So a heap gets one only if the statement reads a columnar
//! table, a hypertable or a table with the index, or under `orochi.enable_heap_scan`.

use super::alternatives::choose_hashed;
use super::estimate::{self, EVERYTHING, Estimate};
use super::heap_eligibility::{gains_from_batches, needs_heap_semantics};
use super::planning::{self, BATCH_ROW_COST, PATH_TYPE, ScanPayload};
use crate::columnar;
use crate::columnstore::coverage::{self, Coverage};
use crate::columnstore::{am, scan};
use crate::execution::batch_path::{batch_cost, can_project, string_cost, unparameterized, vectorizable};
use crate::execution::custom_path::BatchPathRef;
use crate::execution::expression::kind_of;
use crate::execution::{lookup_cost, settings};
use crate::pg::catalog::{label, relations};
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::node::named_columns::wanted_columns;
use crate::pg::node::{
    NodeList, NodeRef, PathView, Planner, PlannerRel, Ref, View, costs, items, nodes, scan_paths, set,
};
use crate::pg::pg_sys::{Oid, PVC_RECURSE_PLACEHOLDERS, Path, PlannerInfo, RelOptInfo};
use crate::pg::server::shmem;
use crate::pg::{LockMode, OpenRel, Rel, catalog, compat, partition};
use orochi_kernels::batch::Kind;
use pgrx::pg_guard;
use std::cell::Cell;

/// The segments from which pruning is estimated.
const SAMPLED_SEGMENTS: u32 = 16;
/// Deciding the visibility of a tuple and reading its header, in units of `cpu_tuple_cost`.
const TUPLE_COST: f64 = 0.25;
/// Copying one of its values into a batch, in the same unit.
const VALUE_COST: f64 = 0.05;
/// Decoding and comparing a string or a uuid that no dictionary shares with other rows, in the same unit.
const STRING_COST: f64 = 0.8;
/// Looking a number up in the list of an IN, in the same unit.
const LIST_COST: f64 = 0.1;
/// Finding out that a stripe serves a heap block, in the same unit. Zone maps do not save it.
const BLOCK_COST: f64 = 0.1;
/// Opening the first stripe and starting to decode it, in units of `seq_page_cost`.
const START_COST: f64 = 10.0;
/// With more distinct values than this, a vector has few repeated ones.
const DICTIONARY_VALUES: f64 = 256.0;

/// What is known of the statement that is being planned.
#[derive(Clone, Copy, Default)]
pub struct Statement {
    /// It reads a columnar table, a hypertable or a table with a columnstore index.
    is_analytical: bool,
    pub(super) is_cursor: bool,
    /// Its heaps are being planned as if Orochi were not there.
    is_native: bool,
    /// The planner has opened a table with a columnstore index.
    has_index: bool,
}

impl Statement {
    const UNKNOWN: Self = Self { is_analytical: false, is_cursor: false, is_native: false, has_index: false };
}

thread_local! {
    static STATEMENT: Cell<Statement> = const { Cell::new(Statement::UNKNOWN) };
}

pub fn statement() -> Statement {
    STATEMENT.get()
}

/// Call before a statement is planned. Pass the result to [`end_statement`] afterwards.
#[inline]
pub fn begin_statement(is_cursor: bool) -> Statement {
    STATEMENT.replace(Statement { is_cursor, ..Statement::UNKNOWN })
}

/// While this is set, the statement's heaps get only PostgreSQL's paths and estimates.
#[inline]
pub fn plan_natively(is_native: bool) {
    STATEMENT.set(Statement { is_native, is_analytical: false, ..STATEMENT.get() });
}

#[inline]
pub fn end_statement(outer: Statement) {
    STATEMENT.set(outer);
}

/// Allows vectorized scans of the statement's heaps.
#[inline]
pub fn note_analytical_table() {
    let statement = STATEMENT.get();
    STATEMENT.set(Statement { is_analytical: !statement.is_native, ..statement });
}

/// Whether the heaps of the statement that is being planned may get a path.
#[inline]
pub fn may_concern() -> bool {
    STATEMENT.get().is_analytical || settings::enable_heap_scan()
}

/// Records and returns whether a table has a valid columnstore index that the statement may use. Allocates nothing.
#[inline]
pub fn note_index(rel: PlannerRel) -> bool {
    let has_index = am::is_in_use()
        && !STATEMENT.get().is_native
        && items!(rel.indexlist, IndexOptInfo).any(|index| am::is_planned_columnstore(&index));
    if has_index {
        STATEMENT.set(Statement { has_index, ..STATEMENT.get() });
    }
    has_index
}

#[inline]
pub fn has_seen_index() -> bool {
    STATEMENT.get().has_index
}

/// Whether a locked table is columnar, or a heap that would get a vectorized scan in any statement.
pub fn is_scanned_in_batches(table: Oid) -> bool {
    let Some(open) = OpenRel::locked(table) else { return false };
    let is_allowed = settings::enable_columnar_scan() && !STATEMENT.get().is_native;
    let is_enabled = || is_allowed && open.rel().is_heap() && !catalog::is_builtin(table);
    columnar::am::is_columnar(open.rel())
        || is_enabled() && (settings::enable_heap_scan() || am::is_indexed(open.rel()))
}

/// Whether the partitions or children of a locked table may get vectorized scans, here or on other nodes.
#[pg_guard]
pub extern "C-unwind" fn has_batch_members(table: Oid) -> bool {
    let is_columnar = |member: Oid| relations::class(member).is_some_and(|class| !catalog::is_builtin(class.relam));
    may_concern()
        || !STATEMENT.get().is_native && OpenRel::locked(table).is_some_and(|table| am::is_indexed(table.rel()))
        || label::get(table, 0, label::DISTRIBUTED).is_some()
        || partition::leaves(table).into_iter().any(is_columnar)
}

/// What a scan will read from a columnstore index.
#[derive(Clone, Copy)]
struct IndexUse {
    oid: Oid,
    /// The share of the heap's blocks that it covers.
    coverage: f64,
    /// The exact number of the other blocks. A scan that finds far more invalidates its plan.
    uncovered: u32,
    pages: f64,
    stripes: Estimate,
}

/// Adds the paths of a heap, if that is allowed and can help.
///
/// # Safety
/// The arguments must be those of `set_rel_pathlist_hook`.
#[pg_guard]
pub unsafe extern "C-unwind" fn set_paths(root: *mut PlannerInfo, rel: *mut RelOptInfo) {
    // SAFETY: the hook's arguments live until planning ends.
    let (root, rel) = unsafe { (Ref::of(root), Ref::of(rel)) };
    let is_enabled = settings::enable_columnar_scan() && shmem::is_preloaded() && !compat::snapshots_expire();
    if !is_enabled || !planning::is_plain_scan(rel, root.entry(rel)) || has_cheap_path(root, rel) {
        return;
    }
    let table = OpenRel::table(root.entry(rel).relid, LockMode::NoLock);
    let clauses = nodes!(rel.baserestrictinfo).actual_clauses();
    if !table.rel().is_heap() || catalog::is_builtin(table.rel().oid()) || needs_heap_semantics(root, rel, clauses) {
        return;
    }
    // SAFETY: both are lists of the relation's expressions.
    let wanted =
        unsafe { wanted_columns([rel.target().exprs, clauses.raw()], rel.relid, table.rel().descriptor().natts) };
    let index = choose_index(root, rel, table.rel(), &wanted).or_raise();
    if index.is_none() && !gains_from_batches(root, rel, clauses) {
        return;
    }
    let columns = wanted.iter().filter(|is_wanted| **is_wanted).count();
    if lookup_price(rel).is_some_and(|price| price <= batch_cost(path(root, rel, 0, index, columns))) {
        return;
    }
    planning::note_scans(true);
    choose_hashed(root, rel);
    // Without stripes, a sequential scan returns rows as fast. But an Append takes only the cheapest path of each partition.
    if !rel.is_base() || index.is_some_and(|index| index.coverage > 0.0) {
        planning::remove_seqscans(rel);
    }
    planning::add_paths(root, rel, f64::from(rel.pages), |workers| path(root, rel, workers, index, columns));
}

/// Whether PostgreSQL's path takes less time than planning and starting another one. With the setting, even tiny tables are vectorized.
fn has_cheap_path(root: Planner, rel: PlannerRel) -> bool {
    let is_cheap = |path: Ref<Path>| path.total_cost < lookup_cost::PLANNING_COST;
    let is_tiny = !settings::enable_heap_scan() && unparameterized(nodes!(rel.pathlist)).any(is_cheap);
    is_tiny
        || lookup_price(rel).is_some_and(|price| price < lookup_cost::negligible(1))
        || planning::has_short_ordered_path(root, rel)
}

/// The price of the cheapest path that reads only a part of the table.
fn lookup_price(rel: PlannerRel) -> Option<f64> {
    let price = |path: Ref<Path>| {
        let share = match path.view() {
            PathView::IndexPath(index) => index.indexselectivity,
            PathView::BitmapHeapPath(bitmap) => scan_paths::bitmap_selectivity(bitmap),
            _ => return None,
        };
        (share < 1.0).then(|| lookup_cost::of_scan(path.total_cost, share * rel.tuples))
    };
    unparameterized(nodes!(rel.pathlist)).filter_map(price).reduce(f64::min)
}

/// The smallest index that has all wanted columns.
fn choose_index(root: Planner, rel: PlannerRel, table: Rel, wanted: &[bool]) -> Result<Option<IndexUse>, OrochiError> {
    let mut indexes =
        Vec::from_iter(items!(rel.indexlist, IndexOptInfo).filter(|index| am::is_planned_columnstore(index)));
    indexes.sort_by_key(|index| index.ncolumns);
    let Some(store) = indexes.iter().find_map(|index| scan::open_index(table, index.indexoid, wanted)) else {
        return Ok(None);
    };
    let segments: Vec<_> = coverage::sample(table, store.relation(), SAMPLED_SEGMENTS).collect::<Result<_, _>>()?;
    let coverage = Coverage::exact(table, store.relation())?;
    let clauses = nodes!(rel.baserestrictinfo).actual_clauses();
    let conditions = estimate::known_conditions(root, rel, clauses, table.descriptor())?;
    // Without conditions the stripes differ little.
    let step = if conditions.is_empty() { segments.len() } else { 1 };
    let sampled = segments.iter().filter(|segment| segment.covered_blocks() > 0).step_by(step.max(1));
    let stripes = sampled.filter_map(|segment| segment.open_whole_stripe(&store).transpose());
    Ok(Some(IndexUse {
        oid: store.relation().oid(),
        coverage: coverage.share(),
        uncovered: coverage.uncovered() as u32,
        pages: store.relation().physical_blocks().into(),
        stripes: estimate::estimate_stripes(&store, stripes, rel.tuples * coverage.share(), wanted, &conditions)?,
    }))
}

/// The costs of a sequential scan for the uncovered blocks, and those of a columnar scan for the others.
fn path(root: Planner, rel: PlannerRel, workers: i32, index: Option<IndexUse>, columns: usize) -> Ref<Path> {
    let model = scan_paths::sequential(root, rel, workers);
    let (page_cost, clauses) = (scan_paths::page_cost(rel), nodes!(rel.baserestrictinfo).actual_clauses());
    let computing = (model.total_cost - model.startup_cost - page_cost * f64::from(rel.pages)).max(0.0);
    let (coverage, index_pages, stripes) =
        index.map_or((0.0, 0.0, EVERYTHING), |it| (it.coverage, it.pages, it.stripes));
    // Workers share the decoding of stripes. As in PostgreSQL, they do not share the cost of heap pages.
    let share = if rel.rows > 0.0 { (model.rows / rel.rows).min(1.0) } else { 1.0 };
    let stripe_pages = index_pages * coverage * stripes.columns * stripes.vectors * share;
    let covered_blocks = f64::from(rel.pages) * coverage;
    let opening = if coverage > 0.0 { START_COST + covered_blocks * BLOCK_COST * costs::cpu_tuple_cost() } else { 0.0 };
    let read = model.startup_cost + opening + page_cost * (f64::from(rel.pages) - covered_blocks + stripe_pages);
    let from_heap = 1.0 - coverage;
    let scanned = from_heap + coverage * stripes.vectors;
    let deforming = from_heap * (TUPLE_COST + VALUE_COST * columns as f64) * costs::cpu_tuple_cost();
    let lists = clauses.iter().filter(|clause| searches_numbers(*clause)).count();
    let per_row = (1.0 + clauses.len() as f64) * BATCH_ROW_COST + lists as f64 * LIST_COST;
    let filtering = scanned * per_row * costs::cpu_tuple_cost();
    let decoding = coverage * stripes.vectors * decoding_cost(root, clauses);
    let strings = scanned * string_cost(clauses);
    let uncovered = index.map_or(0, |index| index.uncovered);
    let path = PATH_TYPE.create(rel, &[], ScanPayload::Heap { index: index.map(|index| index.oid), uncovered });
    path.imitate(model);
    set!(
        path,
        base.path.total_cost = read + computing * scanned + rel.tuples * share * decoding,
        batch_cost = read + rel.tuples * share * (deforming + decoding + filtering + strings),
        batches = can_project(clauses),
        target = vectorizable(rel.target())
    );
    path.header()
}

/// Whether a condition is an IN list that is searched for each row. Strings are tested once per dictionary entry, or pay for their decoding.
fn searches_numbers(clause: NodeRef) -> bool {
    let View::ScalarArrayOpExpr(test) = clause.view() else { return false };
    nodes!(test.args).get(0).is_some_and(|value| !matches!(kind_of(value.result_type()), Some(Kind::Bytes(_))))
}

/// The cost per row of decoding the columns that conditions test. Numbers and dictionary codes cost no more than their pages.
fn decoding_cost(root: Planner, clauses: NodeList) -> f64 {
    let is_costly = |column: &NodeRef| {
        matches!(kind_of(column.result_type()), Some(Kind::Bytes(_)))
            && root.distinct_estimate(*column).0 > DICTIONARY_VALUES
    };
    let mut columns = Vec::new();
    // The cost of a string function includes decoding.
    for clause in clauses.iter().filter(|clause| string_cost(NodeList::of([*clause])) == 0.0) {
        for column in clause.pull_columns(PVC_RECURSE_PLACEHOLDERS).iter() {
            column.intern(&mut columns);
        }
    }
    columns.into_iter().filter(is_costly).count() as f64 * STRING_COST * costs::cpu_tuple_cost()
}
