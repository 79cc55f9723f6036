//! Paths that scan columnar tables.

use super::alternatives::choose_hashed;
use super::estimate::{EVERYTHING, Estimate, estimate, estimate_group, known_conditions};
use super::{cold_cost, node};
use crate::columnar::am;
use crate::columnar::stripe::{columns, summaries};
use crate::execution::batch_path::{
    batch_cost, can_project, produces_batches, string_cost, unparameterized, vectorizable,
};
use crate::execution::custom_path::{BatchPathRef, PathType, Payload, PlanSource};
use crate::execution::expression::json_access::JsonAccess;
use crate::execution::{lookup_cost, settings};
use crate::pg::catalog::RelKind;
use crate::pg::error::OrRaise;
use crate::pg::node::infallible::is_infallible;
use crate::pg::node::named_columns::wanted_columns;
use crate::pg::node::{NodeList, PathView, Planner, PlannerRel, Ref, View, costs, nodes, relids, scan_paths, set};
use crate::pg::pg_sys::{
    self, CustomPath, CustomScan, NodeTag, Oid, Path, PlannerInfo, RangeTblEntry, RelOptInfo, RestrictInfo,
};
use crate::pg::server::shmem;
use crate::pg::{LockMode, OpenRel};
use std::cell::Cell;
use std::sync::OnceLock;

pub(super) static PATH_TYPE: PathType<ScanPayload> = PathType::new(node::NAME, &node::SCAN_METHODS);

/// Positions in `custom_private`: a list that is empty unless a prefilter is allowed, the chunks of a group, and a heap's columnstore index.
pub(super) const PREFILTER: usize = 0;
pub(super) const CHUNKS: usize = 1;
pub(super) const COLUMNSTORE: usize = 2;
/// With that index, the number of uncovered blocks that the plan's cost assumed.
pub(super) const UNCOVERED: usize = 3;

/// Decoding a vector of one column, in units of `seq_page_cost`.
const DECODING_COST: f64 = 0.5;
/// Decoding a kilobyte of vectors, in the same unit.
const KILOBYTE_COST: f64 = 2.0;
/// Reading one value of a stored vector, in the same unit.
const VALUE_COST: f64 = 0.25;
/// Putting one field of a shredded document back, in the same unit.
const FIELD_COST: f64 = 0.05;
/// Finding a row by its TID and taking its values out of vectors that are decoded, in units of `cpu_tuple_cost`.
const FETCH_COST: f64 = 15.0;
/// An ordered index scan that reaches its LIMIT within this many rows needs no comparison with a scan.
const FEW_ROWS: f64 = 16.0;

/// The least share of rows that conditions on `jsonb` fields are assumed to keep. An underestimate costs more than an overestimate.
const MIN_FIELD_SELECTIVITY: f64 = 0.05;

/// Heap pages per columnar page, because PostgreSQL derives the number of workers from pages.
const COMPRESSION: f64 = 5.0;
/// Processing one row of a batch, in units of `cpu_tuple_cost`.
pub(super) const BATCH_ROW_COST: f64 = 0.02;

thread_local! {
    /// Whether the query that is being planned has a columnar scan so far.
    static SCANS: Cell<bool> = const { Cell::new(false) };
    static JSON_SCANS: Cell<u64> = const { Cell::new(0) };
}

/// The number of scans that have been planned to output whole `jsonb` documents.
#[inline]
pub fn json_scans() -> u64 {
    JSON_SCANS.get()
}

/// Sets whether the query that is being planned has columnar scans; what that was.
pub fn note_scans(any: bool) -> bool {
    SCANS.replace(any)
}

/// Whether the query being planned has a columnar scan so far. Only then are vectorized nodes considered.
pub fn has_scans() -> bool {
    SCANS.get()
}

/// Replaces the sequential scans of a columnar table with ColumnarScan.
///
/// # Safety
/// The arguments must be those of `set_rel_pathlist_hook`.
pub unsafe fn set_rel_pathlist(root: *mut PlannerInfo, rel: *mut RelOptInfo, index: u32, entry: *mut RangeTblEntry) {
    // SAFETY: the hook's arguments live until planning ends.
    let (root, rel, entry) = unsafe { (Ref::of(root), Ref::of(rel), Ref::of(entry)) };
    if !entry.tablesample.is_null()
        && !entry.inh
        && am::is_columnar(OpenRel::table(entry.relid, LockMode::NoLock).rel())
    {
        return prevent_physical_tlist(rel);
    }
    let chunks = entry.covered_tables().oids();
    if !settings::enable_columnar_scan() && chunks.is_empty() || !shmem::is_preloaded() || !is_plain_scan(rel, entry) {
        return;
    }
    let table = OpenRel::table(entry.relid, LockMode::NoLock);
    if !am::is_columnar(table.rel()) {
        return;
    }
    note_scans(true);
    choose_hashed(root, rel);
    let is_lookup = force_key_lookup(root, rel);
    let clauses = nodes!(rel.baserestrictinfo).actual_clauses();
    let descriptor = table.rel().descriptor();
    // SAFETY: both are lists of the relation's expressions.
    let wanted = unsafe { wanted_columns([rel.target().exprs, clauses.raw()], index, descriptor.natts) };
    let found = if !chunks.is_empty() {
        // Other paths would read only the first chunk.
        rel.set_paths([], []);
        estimate_group_rows(root, rel, &chunks, clauses);
        estimate_group(&chunks, &wanted, &known_conditions(root, rel, clauses, descriptor).or_raise()).or_raise()
    } else if (has_cheap_path(rel) || has_short_ordered_path(root, rel)) && !summaries::is_cold(entry.relid) {
        EVERYTHING
    } else {
        let conditions = known_conditions(root, rel, clauses, descriptor).or_raise();
        estimate(table.rel(), &wanted, &conditions).or_raise()
    };

    let count = wanted.iter().filter(|wanted| **wanted).count();
    add_decoding(nodes!(rel.pathlist), rel, &found, count);
    add_decoding(nodes!(rel.partial_pathlist), rel, &found, count);
    if !is_lookup {
        limit_field_selectivity(root, rel, clauses);
        remove_seqscans(rel);
        add_paths(root, rel, f64::from(rel.pages) * COMPRESSION, |workers| path(root, rel, workers, &found));
    }
    prevent_physical_tlist(rel);
}

/// The planner has applied the selectivity in the first chunk to the whole group.
fn estimate_group_rows(root: Planner, rel: PlannerRel, chunks: &[Oid], clauses: NodeList) {
    if clauses.is_empty() {
        return;
    }
    let clauses = clauses.to_vec();
    let rows_in = |chunk: &Oid| root.rows_in(rel, OpenRel::table(*chunk, LockMode::NoLock).rel(), &clauses);
    correct_rows(root, rel, chunks.iter().map(rows_in).sum());
}

/// Without an index or extended statistics, PostgreSQL assumes 0.5 % for each condition on a `jsonb` field, so two leave hardly a row.
fn limit_field_selectivity(root: Planner, rel: PlannerRel, clauses: NodeList) {
    // The column's statistics cover a test for NULL documents.
    let mut reads_field = |node| JsonAccess::of(node).is_some_and(|access| !access.is_column_null_test());
    let on_fields = Vec::from_iter(clauses.iter().filter(|clause| clause.contains(&mut reads_field)));
    if on_fields.is_empty() || !rel.statlist.is_null() || !unparameterized(nodes!(rel.pathlist)).all(is_seqscan) {
        return;
    }
    let others = clauses.iter().filter(|clause| !on_fields.iter().any(|known| known.is(*clause)));
    correct_rows(root, rel, (rel.tuples * root.selectivity(others) * MIN_FIELD_SELECTIVITY).round().max(rel.rows));
}

fn correct_rows(root: Planner, rel: PlannerRel, rows: f64) {
    let assumed = rel.rows;
    rel.set_rows(rows);
    root.append_ancestors(rel).for_each(|above| above.set_rows(above.rows + rel.rows - assumed));
}

/// True if the relation is one that a sequential scan reads.
pub(super) fn is_plain_scan(rel: PlannerRel, entry: Ref<RangeTblEntry>) -> bool {
    let is_table = entry.is_relation()
        && matches!(RelKind::new(entry.relkind), RelKind::TABLE | RelKind::MATVIEW)
        && !entry.inh
        && entry.tablesample.is_null();
    // Only a TID scan finds the row that a cursor is on.
    let uses_cursor = |info: Ref<RestrictInfo>| matches!(info.condition().view(), View::CurrentOfExpr(_));
    is_table && !rel.is_dummy() && !nodes!(rel.baserestrictinfo).items().any(uses_cursor)
}

/// Replaces the scan with index paths if a statement modifies or locks one row by a unique key. The planner would scan a small table, but without
/// HOT a frequently updated one has many dead versions, which a lookup skips. At SERIALIZABLE a lookup visits them too.
fn force_key_lookup(root: Planner, rel: PlannerRel) -> bool {
    let applies = (relids!(root.all_result_relids).contains(rel.index()) || !root.query().rowMarks.is_null())
        && costs::enable_indexscan()
        && !crate::pg::transaction::state::is_serializable()
        && nodes!(rel.pathlist).items().any(is_seqscan)
        && scan_paths::is_unique_lookup(root, rel);
    if applies {
        set!(rel, pathlist = scan_paths::without(nodes!(rel.pathlist), is_seqscan));
        // SAFETY: `rel` is a plain table of this query, and no other path refers to its paths yet.
        unsafe { pg_sys::create_index_paths(root.raw(), rel.raw()) };
    }
    applies && unparameterized(nodes!(rel.pathlist)).next().is_some()
}

/// Whether a path is so cheap that reading stripe metadata would not pay off.
fn has_cheap_path(rel: PlannerRel) -> bool {
    unparameterized(nodes!(rel.pathlist)).any(|path| path.total_cost < lookup_cost::PLANNING_COST)
}

/// Whether an index returns the query's order, and fetches few rows before its LIMIT, as in a search for the latest row.
pub(super) fn has_short_ordered_path(root: Planner, rel: PlannerRel) -> bool {
    let is_short = |path: Ref<Path>| {
        matches!(path.view(), PathView::IndexPath(index)
            if index.indexorderbys.is_null() && index.indexselectivity * rel.tuples * root.limit_tuples <= FEW_ROWS * path.rows)
    };
    let order = nodes!(root.query_pathkeys);
    root.limit_tuples > 0.0
        && !order.is_empty()
        && relids!(root.all_baserels).only().is_some()
        && costs::enable_indexscan()
        && unparameterized(nodes!(rel.pathlist)).any(|path| is_short(path) && path.is_sorted_by(order))
}

/// Prevents a physical target list, with which index and bitmap scans would decode every column. PostgreSQL uses one unless a system column is needed.
fn prevent_physical_tlist(rel: PlannerRel) {
    let ctid = pg_sys::SelfItemPointerAttributeNumber - i32::from(rel.min_attr);
    if !rel.attr_needed.is_null() && ctid >= 0 {
        // SAFETY: the array has a set for each attribute from `min_attr` on.
        unsafe {
            let needed = rel.attr_needed.add(ctid as usize);
            *needed = pg_sys::bms_add_members(*needed, rel.relids);
        }
    }
}

/// Adds the cost of decoding vectors and fetching rows to index and bitmap scans, for which PostgreSQL charges only pages.
fn add_decoding(list: NodeList, rel: PlannerRel, estimate: &Estimate, columns: usize) {
    for path in list.items::<Path>() {
        let fetched = match path.view() {
            PathView::IndexPath(index) if path.pathtype == NodeTag::T_IndexScan => index.indexselectivity * rel.tuples,
            PathView::BitmapHeapPath(bitmap) => scan_paths::bitmap_selectivity(bitmap) * rel.tuples,
            _ => continue,
        };
        let in_stripes = fetched.max(1.0) * estimate.stripe_share(rel.tuples);
        let touched = estimate.touched(in_stripes);
        let kilobytes = estimate.vector_bytes * estimate.columns / 1024.0;
        let by_vectors = touched * (columns as f64 * DECODING_COST + kilobytes * KILOBYTE_COST);
        // A compressed vector is decompressed even for one value.
        let by_values = in_stripes * (columns as f64 + estimate.subcolumns) * VALUE_COST
            + touched * estimate.compressed_bytes / 1024.0 * KILOBYTE_COST;
        let per_row = FETCH_COST * costs::cpu_tuple_cost() + estimate.subcolumns * FIELD_COST;
        let decoding = by_vectors.min(by_values) + in_stripes * per_row;
        set!(path, total_cost = path.total_cost + decoding + cold_cost::of_fetches(estimate, in_stripes));
    }
}

pub(super) fn remove_seqscans(rel: PlannerRel) {
    set!(rel, pathlist = scan_paths::without(nodes!(rel.pathlist), is_seqscan));
    set!(rel, partial_pathlist = scan_paths::without(nodes!(rel.partial_pathlist), is_seqscan));
}

/// Adds a serial and a parallel path, given their number of workers. That follows from the size of the table as a heap.
pub(super) fn add_paths(root: Planner, rel: PlannerRel, heap_pages: f64, path: impl Fn(i32) -> Ref<Path>) {
    rel.add_path(path(0));
    if !rel.lateral_relids.is_null() {
        return;
    }
    set!(rel, pathlist = keeping_batches(nodes!(rel.pathlist), || path(0)));
    if settings::enable_parallel_query() && rel.consider_parallel {
        let workers = rel.workers_for(heap_pages, max_workers(root));
        if workers > 0 {
            rel.add_partial_path(path(workers));
            set!(rel, partial_pathlist = keeping_batches(nodes!(rel.partial_pathlist), || path(workers)));
        }
    }
}

/// The number of servers on this machine that run a statement at once.
static SERVER_COUNT: OnceLock<fn(Planner) -> i32> = OnceLock::new();

/// Once, in `_PG_init`.
pub fn register_server_count(count: fn(Planner) -> i32) {
    let _ = SERVER_COUNT.set(count);
}

/// The worker limit of a scan. Batches are CPU-bound, so workers beyond the number of CPUs only add startup time.
fn max_workers(root: Planner) -> i32 {
    let servers = SERVER_COUNT.get().map_or(1, |count| count(root));
    let cpus = crate::workers::settings::share_of_cpus(servers);
    let (most, leader) = (costs::max_parallel_workers_per_gather(), costs::parallel_leader_participation());
    most.min(settings::parallel_workers()).min(cpus - i32::from(leader))
}

/// Limits vectorized Appends to the workers of one scan. PostgreSQL raises their number with that of the partitions.
///
/// # Safety
/// `rel` must be a relation of the query that `root` plans.
pub unsafe fn limit_workers(root: *mut PlannerInfo, rel: *mut RelOptInfo) {
    // SAFETY: both live until planning ends.
    let (root, rel) = unsafe { (Ref::of(root), Ref::of(rel)) };
    let limit = max_workers(root);
    let is_oversized = |path: Ref<Path>| {
        matches!(path.view(), PathView::AppendPath(_)) && path.parallel_workers > limit && produces_batches(path)
    };
    // Adding a path can free others, so the list is searched again each time.
    while let Some(path) = nodes!(rel.partial_pathlist).items().find(|path| is_oversized(*path)) {
        set!(rel, partial_pathlist = scan_paths::without(nodes!(rel.partial_pathlist), |other| other == path));
        if let (PathView::AppendPath(append), 1..) = (path.view(), limit) {
            rel.add_partial_path(scan_paths::append_with_workers(root, rel, append, limit));
        }
    }
}

/// Retains a path that is the cheapest in batches. `add_path` compares only the costs of rows, and would leave no input for vectorized parents.
fn keeping_batches(paths: NodeList, path: impl FnOnce() -> Ref<Path>) -> NodeList {
    // A disabled scan is only a last resort.
    if !costs::enable_seqscan() || paths.items::<CustomPath>().next().is_some() {
        return paths;
    }
    let path = path();
    let cost = batch_cost(path);
    if unparameterized(paths).any(|other| other.total_cost <= cost) {
        return paths;
    }
    // The list is ordered by total cost.
    let position = paths.items::<Path>().position(|other| other.total_cost > path.total_cost).unwrap_or(paths.len());
    paths.insert(position, path)
}

fn is_seqscan(path: Ref<Path>) -> bool {
    path.pathtype == NodeTag::T_SeqScan
}

/// What a scan costs a new process beyond `parallel_setup_cost`. It loads the code of the operators, reads the table's metadata, and maps
/// each buffer and later unmaps it, which takes about as long as starting it. Members of an Append are exempt, since each would be charged in full.
fn worker_cost(root: Planner, rel: PlannerRel) -> f64 {
    if root.append_ancestors(rel).next().is_some() { 0.0 } else { costs::parallel_setup_cost() }
}

/// The path of a columnar scan: that of a sequential scan, less the columns and vectors that are not read.
fn path(root: Planner, rel: PlannerRel, workers: i32, estimate: &Estimate) -> Ref<Path> {
    let model = scan_paths::sequential(root, rel, workers);
    let reading = scan_paths::page_cost(rel) * f64::from(rel.pages);
    let computing = model.total_cost - model.startup_cost - reading;
    // Reading is mostly decoding, which the workers share. PostgreSQL divides only the CPU cost.
    let share = if rel.rows > 0.0 { (model.rows / rel.rows).min(1.0) } else { 1.0 };
    let read =
        model.startup_cost + reading * estimate.columns * estimate.vectors * share + cold_cost::of_scan(estimate);
    let (rows, clauses) = (estimate.rows(rel.tuples), nodes!(rel.baserestrictinfo).actual_clauses());
    let (scanned, work) = (rows * rel.tuples * share, 1.0 + clauses.len() as f64);
    let strings = scanned * string_cost(clauses);
    let read = read + if workers > 0 { worker_cost(root, rel) } else { 0.0 };
    let path = PATH_TYPE.create(rel, &[], ScanPayload::Columnar);
    path.imitate(model);
    if root.entry(rel).covered_tables().is_empty() {
        path.allow_backward_scan();
    }
    set!(
        path,
        base.path.total_cost = read + computing.max(0.0) * rows + strings,
        batch_cost = read + scanned * work * BATCH_ROW_COST * costs::cpu_tuple_cost() + strings,
        batches = can_project(clauses),
        target = vectorizable(rel.target())
    );
    path.header()
}

#[derive(Clone, Copy)]
pub(super) enum ScanPayload {
    Columnar,
    Heap { index: Option<Oid>, uncovered: u32 },
}

impl Payload for ScanPayload {
    fn plan(self, scan: Ref<CustomScan>, PlanSource { root, rel, clauses, .. }: PlanSource) {
        // A leakproof condition may precede a policy, which PostgreSQL allows only if it costs less.
        let mut ordered = Vec::from_iter(clauses.items::<RestrictInfo>());
        ordered.sort_by_key(|info| !(info.security_level > 0 && info.leakproof && is_infallible(info.condition())));
        set!(scan, scan.plan.qual = NodeList::of(ordered).actual_clauses(), scan.scanrelid = rel.relid);
        let target = rel.target();
        if nodes!(target.exprs).items::<pg_sys::Var>().any(|var| columns::is_jsonb(var.vartype)) {
            JSON_SCANS.set(json_scans() + 1);
        }
        let (mut private, chunks) = ([NodeList::EMPTY; 4], root.entry(rel).covered_tables());
        if !clauses.is_empty() && super::prefilter::is_suitable(root, rel) {
            private[PREFILTER] = NodeList::of_ints([1]);
        }
        if !chunks.is_empty() {
            private[CHUNKS] = chunks;
            root.depend_on_partitions(chunks.oids().into_iter().skip(1));
            rel.exempt_from_pruning();
        }
        if let Self::Heap { index, uncovered } = self {
            let methods = if index.is_some() { &node::INDEX_METHODS } else { &node::HEAP_METHODS };
            private[COLUMNSTORE] = NodeList::of_oids(index);
            private[UNCOVERED] = NodeList::of_ints(index.map(|_| uncovered.cast_signed()));
            // SAFETY: the plan is new, and both sets of methods create the same node.
            unsafe { (*scan.raw()).methods = &raw const methods.0 };
        }
        set!(scan, custom_private = NodeList::of_lists(private));
    }
}
