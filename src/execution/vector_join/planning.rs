//! Planner paths for VectorJoin.

use super::clauses::{Inequality, Sides};
use super::plan::{self, Columns, JoinKind, Shape};
use super::{node, robustness, semi_keys};
use crate::execution::batch_path::{
    any_source, batch_cost, batch_source, can_project, have_kinds, output_of, produces_batches, repays_setup,
    string_cost, unparameterized, vectorizable,
};
use crate::execution::custom_path::{BatchPathRef, PathType, Payload, PlanSource, child_columns, set_scan_columns};
use crate::execution::expression::{is_native_comparison, kind_of};
use crate::execution::toast_cost::join_toast_cost;
use crate::execution::vector_aggregate::key_type;
use crate::execution::{memory, settings};
use crate::pg::OidExt;
use crate::pg::catalog::equality::is_default_equality;
use crate::pg::catalog::{self, BuiltinType};
use crate::pg::node::infallible::is_infallible;
use crate::pg::node::{
    EntryKind, JoinKind as SqlJoin, NodeList, NodeRef, PathView, Planner, PlannerRel, Ref, children, construct, costs,
    field, nodes, relids, scan_paths, set,
};
use crate::pg::pg_sys::{self, CustomScan, JoinPathExtraData, OpExpr, Path, PlannerInfo, RelOptInfo, RestrictInfo};
use crate::planner::row_order::paths as row_order;
use orochi_kernels::aggregate::Equality;
use orochi_kernels::batch::{Kind, MAX_ROWS};
use pgrx::pg_guard;

pub(super) static PATH_TYPE: PathType<JoinPlan> = PathType::new(node::NAME, &node::SCAN_METHODS);

/// Adding a row to the table, in units of `cpu_operator_cost`; so much for each of its columns, too.
const BUILD_ROW_COST: f64 = 0.4;
const BUILD_COLUMN_COST: f64 = 0.1;
/// How much a build row costs in addition, relative to those, in a large table: page faults and cache misses dominate.
const LARGE_BUILD_FACTOR: f64 = 2.5;
/// Probing a small table, and the surcharge for one that exceeds the CPU caches, in the same unit.
const PROBE_COST: f64 = 0.15;
const MISS_COST: f64 = 0.35;
/// The table size above which most probes miss the caches.
const CACHE_BYTES: f64 = 4e6;
/// The cost of a shared build relative to a private one. Its barriers cost [`BARRIER_COST`] times `cpu_tuple_cost`.
const COPY_FACTOR: f64 = 1.5;
/// The penalty for a build that every process repeats, because they compete for CPUs and caches.
const REPEAT_FACTOR: f64 = 1.5;
const BARRIER_COST: f64 = 1000.0;
/// What remains of a scan's cost if a runtime filter drops all of its vectors.
const MIN_SCANNED_SHARE: f64 = 0.1;
/// Emitting one value, in units of `cpu_operator_cost`.
const VALUE_COST: f64 = 0.05;

/// How much more a join may cost than going through all pairs of the few rows that are expected.
const COST_TOLERANCE: f64 = 1.01;
const FEW_ROWS_COST: f64 = 1.0;
/// One step of a sort or of a binary search, in units of `cpu_operator_cost`.
const SEARCH_STEP_COST: f64 = 0.05;
/// With fewer build rows per key, testing each is faster than a binary search.
const MIN_RANGE_ROWS: f64 = 6.0;
/// From this many build rows on, string keys are hashed and rechecked instead of interned.
const MIN_HASHED_ROWS: f64 = 50_000.0;
/// A join without keys is left to PostgreSQL if it is expected to test fewer pairs.
const MIN_LOOP_PAIRS: f64 = 100.0;

#[derive(Clone, Copy)]
pub(super) struct JoinPlan {
    single_reader: bool,
    join_kind: JoinKind,
    clauses: Clauses,
}

/// Conditions of a join, in lists of expressions.
#[derive(Clone, Copy)]
struct Clauses {
    probe_keys: NodeList,
    build_keys: NodeList,
    /// The join quals other than the keys.
    residual: NodeList,
    /// The filter on the join's output.
    filters: NodeList,
    /// As in [`Shape`].
    null_safe: usize,
    hashed: usize,
    ranges: [Option<Inequality>; 3],
    /// The estimated build rows per key, if there are ranges.
    range_rows: Option<f64>,
}

impl Clauses {
    /// Each becomes two keys: the value, and whether it is null.
    fn find_null_safe_keys(&mut self, sides: Sides) {
        let mut quals = self.residual.to_vec();
        let is_guarded = !self.probe_keys.is_empty() || quals.iter().any(|qual| sides.null_safe_key(*qual).is_none());
        quals.retain(|qual| {
            let Some(key) =
                sides.null_safe_key(*qual).filter(|key| !is_guarded || key.iter().all(|side| is_infallible(*side)))
            else {
                return true;
            };
            for (keys, value) in [&mut self.probe_keys, &mut self.build_keys].into_iter().zip(key) {
                *keys = keys.insert(0, value).append(construct::is_null(value));
            }
            self.null_safe += 1;
            false
        });
        self.residual = NodeList::of(quals);
    }

    fn find_ranges(&mut self, sides: Sides) {
        let (quals, keys) = (self.residual.to_vec(), self.build_keys.to_vec());
        let ranges = sides.ranges(&quals, !keys.is_empty());
        if ranges.iter().all(Option::is_none) {
            return;
        }
        let rows = sides.build.rows / sides.root.group_count(&keys, sides.build.rows);
        if rows >= MIN_RANGE_ROWS || (keys.is_empty() && rows > 1.0) {
            let is_decided =
                |qual: &NodeRef| ranges.iter().flatten().any(|range| range.is_exact() && range.clause.is(*qual));
            self.residual = NodeList::of(quals.into_iter().filter(|qual| !is_decided(qual)));
            (self.ranges, self.range_rows) = (ranges, Some(rows));
        }
    }

    /// Moves the keys that are string columns to the end, and their clauses to the front of the quals.
    fn hash_string_keys(&mut self, restrictions: &[Ref<RestrictInfo>]) {
        for clause in restrictions.iter().filter_map(|info| info.condition().cast::<OpExpr>()) {
            let operands = children!(clause.args);
            let is_string = |key: &NodeRef| {
                operands.iter().any(|operand| operand.is(*key))
                    && key.without_relabeling().as_var().is_some()
                    && matches!(
                        BuiltinType::of(key.result_type()),
                        Some(BuiltinType::Text | BuiltinType::Bytea | BuiltinType::Uuid)
                    )
            };
            let mut keys: Vec<_> = self.probe_keys.iter().zip(self.build_keys.to_vec()).collect();
            let found = (self.null_safe..keys.len() - self.hashed)
                .find(|at| is_string(&keys[*at].0) && is_string(&keys[*at].1));
            if let Some(at) = found.filter(|_| is_key_equality(clause) && is_native_comparison(clause.node())) {
                keys[at..].rotate_left(1);
                (self.probe_keys, self.build_keys) =
                    (NodeList::of(keys.iter().map(|key| key.0)), NodeList::of(keys.iter().map(|key| key.1)));
                self.residual = self.residual.insert(0, clause);
                self.hashed += 1;
            }
        }
    }
}

/// A join that is being planned.
struct Join {
    root: Planner,
    output: PlannerRel,
    kind: SqlJoin,
    restrictions: Vec<Ref<RestrictInfo>>,
}

/// Adds VectorJoin paths.
///
/// # Safety
/// The arguments must be those of `set_join_pathlist_hook`.
#[pg_guard]
pub unsafe extern "C-unwind" fn add_paths(
    root: *mut PlannerInfo,
    output: *mut RelOptInfo,
    outer: *mut RelOptInfo,
    inner: *mut RelOptInfo,
    kind: pg_sys::JoinType::Type,
    extra: *mut JoinPathExtraData,
) {
    // SAFETY: `extra` outlives this call, and the other arguments live until planning ends.
    let (root, extra, [output, outer, inner]) =
        unsafe { (Ref::of(root), Ref::of(extra), [output, outer, inner].map(|rel| Ref::of(rel))) };
    let kind = SqlJoin::of(kind);
    // EvalPlanQual rechecks of locked or modified rows need a row-based join.
    let plain = root.only_reads();
    if !settings::enable_vectorized_execution()
        || !costs::enable_hashjoin()
        || !plain
        || !output.lateral_relids.is_null()
    {
        return;
    }
    let mut restrictions = Vec::from_iter(nodes!(extra.restrictlist).items::<RestrictInfo>());
    // Security barrier quals are evaluated first.
    restrictions.sort_by_key(|info| info.security_level);
    if restrictions.iter().any(|info| info.pseudoconstant) {
        return;
    }
    let join = Join { root, output, kind, restrictions };
    let (join_kind, swapped) = match kind {
        SqlJoin::Inner => (JoinKind::Inner, None),
        SqlJoin::Left => (JoinKind::ProbeOuter, None),
        SqlJoin::Right => (JoinKind::BuildOuter, None),
        SqlJoin::Full => (JoinKind::Full, None),
        // Not every version of the planner tries the swapped forms.
        SqlJoin::Semi => (JoinKind::ProbeSemi, Some(JoinKind::BuildSemi)),
        SqlJoin::Anti => (JoinKind::ProbeAnti, Some(JoinKind::BuildAnti)),
        _ => return,
    };

    join.add(outer, inner, join_kind);
    if let Some(join_kind) = swapped {
        join.add(inner, outer, join_kind);
    }
}

impl Join {
    /// Adds the paths that read `probe` in batches and keep `build` in memory.
    fn add(&self, probe: PlannerRel, build: PlannerRel, join_kind: JoinKind) {
        let Some(mut clauses) = self.clauses(probe, build) else { return };
        if join_kind == JoinKind::BuildSemi && !self.add_output_keys(&mut clauses, probe, build) {
            return;
        }
        // PostgreSQL keeps the order of the larger side of a hash join, and can keep that of both sides of a nested loop.
        let is_streamed = |side: PlannerRel| clauses.probe_keys.is_empty() || side.rows >= probe.rows.max(build.rows);
        if [probe, build].into_iter().any(|side| is_streamed(side) && row_order::keeps_order_of(self.root, side)) {
            return;
        }
        let sides = Sides { root: self.root, probe, build };
        clauses.find_null_safe_keys(sides);
        clauses.find_ranges(sides);
        if join_kind.emits_pairs() && clauses.range_rows.is_none() && build.rows >= MIN_HASHED_ROWS {
            clauses.hash_string_keys(&self.restrictions);
        }
        let is_small = probe.rows * build.rows < MIN_LOOP_PAIRS;
        if clauses.probe_keys.is_empty() && (is_small || !costs::enable_nestloop() || !can_project(clauses.filters)) {
            return;
        }
        // Heap rows are collected into batches only if PostgreSQL would test all pairs.
        let is_derived =
            matches!(probe.entry_kind(), EntryKind::Cte | EntryKind::Subquery) && repays_setup(self.root, probe);
        let collects = || is_derived || batch_source(nodes!(probe.partial_pathlist)).is_some() || is_loop(self.output);
        let rows = || any_source(nodes!(probe.pathlist)).filter(|_| collects()).map(|found| found.0);
        if let Some(source) = batch_source(nodes!(probe.pathlist)).or_else(rows)
            && let Some(table) = build_source(nodes!(build.pathlist), build, false)
        {
            let path = self.path(source, table, join_kind, clauses, self.output.rows, false);
            self.drop_loops(path);
            self.output.add_path(path);
        }
        if self.output.consider_parallel
            && let Some(source) = batch_source(nodes!(probe.partial_pathlist))
        {
            // As in `get_parallel_divisor`.
            let workers = f64::from(source.parallel_workers.max(1));
            let leader = if costs::parallel_leader_participation() { (1.0 - 0.3 * workers).max(0.0) } else { 0.0 };
            let rows = costs::clamp_rows(self.output.rows / (workers + leader));
            // A private table would have only its own process's match flags.
            if !join_kind.marks()
                && let Some(table) = build_source(nodes!(build.pathlist), build, true)
            {
                self.output.add_partial_path(self.path(source, table, join_kind, clauses, rows, false));
            }
            let whole = || build_source(nodes!(build.pathlist), build, true).filter(|_| join_kind.marks());
            if let Some(table) = build_source(nodes!(build.partial_pathlist), build, true).or_else(whole) {
                self.output.add_partial_path(self.path(source, table, join_kind, clauses, rows, true));
            }
        }
    }

    /// Makes each probe column in the output a join key (see [`semi_keys`]); false if one cannot be.
    fn add_output_keys(&self, clauses: &mut Clauses, probe: PlannerRel, build: PlannerRel) -> bool {
        for column in self.output.target().expressions() {
            if !self.root.relids_of(column).overlaps(relids!(probe.relids)) {
                continue;
            }
            let key_clauses: Vec<_> =
                self.restrictions.iter().copied().filter(|info| key_of(*info, probe, build).is_some()).collect();
            let build_keys = clauses.build_keys.to_vec();
            let Some(key) = semi_keys::identical_key(column, &build_keys, &key_clauses) else { return false };
            let mut pairs = clauses.probe_keys.iter().zip(build_keys);
            if !pairs.any(|(left, right)| right.is(key) && left.equals(column)) {
                clauses.probe_keys = clauses.probe_keys.append(column);
                clauses.build_keys = clauses.build_keys.append(key);
            }
        }
        true
    }

    /// Removes unparameterized nested loops that are barely cheaper. They win only on small row estimates, and take quadratic time if those
    /// are wrong.
    fn drop_loops(&self, ours: Ref<Path>) {
        let all_rows = robustness::needs_all_rows(self.root);
        let is_worse = |path: Ref<Path>| {
            all_rows && ours.total_cost <= path.total_cost * COST_TOLERANCE + FEW_ROWS_COST && visits_all_pairs(path)
        };
        let output = self.output;
        set!(output, pathlist = scan_paths::without(nodes!(output.pathlist), is_worse));
    }

    /// Classifies the clauses; `None` if batches cannot evaluate one.
    fn clauses(&self, probe: PlannerRel, build: PlannerRel) -> Option<Clauses> {
        let (nil, output) = (NodeList::EMPTY, self.output);
        let mut found = Clauses {
            probe_keys: nil,
            build_keys: nil,
            residual: nil,
            filters: nil,
            null_safe: 0,
            hashed: 0,
            ranges: [None; 3],
            range_rows: None,
        };
        let outer = matches!(self.kind, SqlJoin::Left | SqlJoin::Right | SqlJoin::Full | SqlJoin::Anti);
        for info in &self.restrictions {
            let clause = info.condition();
            // Clauses with subplans become output filters, which is equivalent only for inner joins.
            let by_row = clause.has_subplans();
            if clause.is_volatile() || (by_row && self.kind != SqlJoin::Inner) {
                return None;
            }
            let above = info.is_pushed_down || !relids!(info.required_relids).is_subset(relids!(output.relids));
            if by_row || (outer && above) {
                found.filters = found.filters.append(clause);
            } else if let Some((left, right)) = key_of(*info, probe, build) {
                found.probe_keys = found.probe_keys.append(left);
                found.build_keys = found.build_keys.append(right);
            } else {
                found.residual = found.residual.append(clause);
            }
        }
        // PostgreSQL rejects a full join without an equality, and hashes some that are no keys here. A wrong estimate would make testing all pairs ruinous.
        let has_equality = self.restrictions.iter().any(|info| {
            info.can_join
                && info.hashjoinoperator.is_valid()
                && found.residual.iter().any(|qual| qual.is(info.condition()))
        });
        let usable = !found.probe_keys.is_empty() || !(has_equality || self.kind == SqlJoin::Full);
        usable.then_some(found)
    }

    /// A path; `is_shared` if several processes build one table.
    fn path(
        &self,
        probe: Ref<Path>,
        build: Ref<Path>,
        join_kind: JoinKind,
        clauses: Clauses,
        rows: f64,
        is_shared: bool,
    ) -> Ref<Path> {
        let single_reader = is_shared && build.rel().paths().contains(&build);
        let path = PATH_TYPE.create(self.output, &[probe, build], JoinPlan { single_reader, join_kind, clauses });
        let (target, cost) = (self.output.target(), self.cost(probe, build, &clauses, rows, is_shared));
        let per_row = costs::cpu_tuple_cost() + self.filter_cost(&clauses) + target.cost.per_tuple;
        set!(path, batch_cost = cost.total, batches = can_project(clauses.filters), target = vectorizable(target));
        set!(
            path.header(),
            parallel_aware = is_shared,
            parallel_workers = probe.parallel_workers,
            rows = rows,
            startup_cost = cost.startup,
            total_cost = cost.total + rows * per_row + target.cost.startup
        );
        robustness::remember(self.root, path);
        path.header()
    }

    /// The cost of the output filter per row that passes it.
    fn filter_cost(&self, clauses: &Clauses) -> f64 {
        if !clauses.filters.node().is_some_and(NodeRef::has_subplans) {
            return clauses.filters.len() as f64 * PROBE_COST * costs::cpu_operator_cost();
        }
        // Only inner joins have subplans, which is the join type that `selectivity` assumes.
        self.root.list_cost(clauses.filters).per_tuple / self.root.selectivity(clauses.filters.iter()).max(1e-6)
    }

    /// The share of a table that is decoded if a runtime filter drops whole vectors, because the table is ordered by the key.
    fn scanned_share(&self, probe: Ref<Path>, clauses: &Clauses, rows: f64) -> f64 {
        let (table, share) = (probe.rel(), MIN_SCANNED_SHARE + rows / probe.rows.max(1.0));
        let fills_vectors = |key: NodeRef| {
            self.root.clustering(key) > 0.95
                && table.tuples > self.root.distinct_estimate(key).0 * MAX_ROWS as f64 / 2.0
        };
        let applies = share < 1.0 && table.is_base() && produces_batches(probe);
        if applies && clauses.probe_keys.iter().any(fills_vectors) { share } else { 1.0 }
    }

    /// The cost of producing the rows in batches.
    fn cost(&self, probe: Ref<Path>, build: Ref<Path>, clauses: &Clauses, rows: f64, is_shared: bool) -> PathCost {
        let keys = clauses.probe_keys.len().max(1) as f64;
        let columns = output_of(build).len() as f64;
        let built = if is_shared { build.rel().rows } else { build.rows };
        let bytes = table_bytes(build, built, keys);
        let uncached = bytes / (bytes + CACHE_BYTES);
        let mut table = build.rows * (BUILD_ROW_COST * keys + BUILD_COLUMN_COST * columns) * costs::cpu_operator_cost();
        table *= 1.0 + LARGE_BUILD_FACTOR * uncached;
        if is_shared {
            table = table * COPY_FACTOR + BARRIER_COST * costs::cpu_tuple_cost();
        }
        // Runtime filters remove most rows without a match before they reach the table. The root allows for estimation errors,
        // and for filters that test each key separately.
        let is_integer = |key: NodeRef| matches!(kind_of(key.result_type()), Some(Kind::Word(_)));
        let is_filtered =
            self.kind == SqlJoin::Inner && !clauses.probe_keys.is_empty() && clauses.probe_keys.iter().all(is_integer);
        let reaching = if is_filtered { (rows / probe.rows.max(1.0)).min(1.0).powf(0.5 / keys) } else { 1.0 };
        let miss = MISS_COST * uncached * reaching;
        let lookups = probe.rows * (PROBE_COST + miss) * keys * costs::cpu_operator_cost();
        let residual = self.root.list_cost(clauses.residual);
        let target = self.output.target();
        let values = nodes!(target.exprs).len() as f64;
        let pairs = rows * (values * VALUE_COST * costs::cpu_operator_cost() + residual.per_tuple * VALUE_COST);
        let search = clauses.range_rows.map_or(0.0, |rows| rows.log2() * SEARCH_STEP_COST * costs::cpu_operator_cost());
        let fetching =
            |path| join_toast_cost(self.root, path, [clauses.probe_keys, clauses.build_keys, clauses.residual], rows);
        let mut startup = batch_cost(build) + fetching(build) + table + 2.0 * built * search + residual.startup;
        if !is_shared && probe.parallel_workers > 0 {
            startup *= REPEAT_FACTOR;
        }
        let scanned = if is_filtered { self.scanned_share(probe, clauses, rows) } else { 1.0 };
        let skipped = (batch_cost(probe) - probe.startup_cost).max(0.0) * (1.0 - scanned);
        let mut run = batch_cost(probe) - skipped + fetching(probe) + lookups * scanned + probe.rows * search + pairs;
        if clauses.probe_keys.is_empty() && clauses.range_rows.is_none() {
            run += probe.rows
                * built
                * (costs::cpu_operator_cost() + residual.per_tuple + string_cost(clauses.residual))
                * PROBE_COST;
        }
        if bytes
            > memory::expected_limit() as f64 * if is_shared { f64::from(probe.parallel_workers) + 1.0 } else { 1.0 }
        {
            let pages = |path: Ref<Path>| path.rows * row_bytes(path) / f64::from(pg_sys::BLCKSZ);
            startup += (costs::seq_page_cost() + costs::cpu_tuple_cost() * 8.0) * pages(build);
            run += (costs::seq_page_cost() + costs::cpu_tuple_cost() * 8.0) * (pages(build) + 2.0 * pages(probe));
        }
        let before_first = startup + probe.startup_cost;
        PathCost { startup: before_first.min(startup + run), total: startup + run }
    }
}

struct PathCost {
    startup: f64,
    total: f64,
}

/// The least that a join spends on an input row.
pub fn probe_cost() -> f64 {
    PROBE_COST * costs::cpu_operator_cost()
}

/// Bytes of a row in a temporary file.
fn row_bytes(path: Ref<Path>) -> f64 {
    8.0 + f64::from(path.target().width) + 4.0 * output_of(path).len() as f64
}

/// The size of a hash table with `rows` rows of a path.
fn table_bytes(path: Ref<Path>, rows: f64, keys: f64) -> f64 {
    let columns = output_of(path).len() as f64;
    let width = f64::from(path.target().width).max(columns * 8.0);
    rows * (width + 8.0 * keys + 12.0)
}

/// The cheapest way to read the build side, among these.
fn build_source(paths: NodeList, rel: PlannerRel, parallel: bool) -> Option<Ref<Path>> {
    let own = rel.target();
    let own_fits = have_kinds(nodes!(own.exprs));
    let fits = |path: Ref<Path>| if path.target() == own { own_fits } else { have_kinds(output_of(path)) };
    unparameterized(paths)
        .filter(|path| (!parallel || path.parallel_safe) && fits(*path))
        .min_by(|a, b| batch_cost(*a).total_cmp(&batch_cost(*b)))
}

/// Whether the cheapest path so far tests all pairs.
fn is_loop(rel: PlannerRel) -> bool {
    unparameterized(nodes!(rel.pathlist))
        .min_by(|a, b| a.total_cost.total_cmp(&b.total_cost))
        .is_some_and(visits_all_pairs)
}

/// Whether a path is a nested loop whose inner side does not depend on the outer one.
fn visits_all_pairs(path: Ref<Path>) -> bool {
    let PathView::NestPath(join) = path.view() else { return false };
    path.param_info.is_null() && field!(join.jpath.innerjoinpath).is_some_and(|inner| inner.param_info.is_null())
}

/// The probe and build operands of a hashable equality.
fn key_of(info: Ref<RestrictInfo>, probe: PlannerRel, build: PlannerRel) -> Option<(NodeRef, NodeRef)> {
    let clause = info
        .condition()
        .as_op()
        .filter(|clause| info.can_join && info.hashjoinoperator.is_valid() && is_key_equality(*clause))?;
    let [left, right] = clause.operands()?;
    let joins = |a: PlannerRel, b: PlannerRel| {
        relids!(info.left_relids).is_subset(relids!(a.relids))
            && relids!(info.right_relids).is_subset(relids!(b.relids))
    };
    if joins(probe, build) { Some((left, right)) } else { joins(build, probe).then_some((right, left)) }
}

/// Whether the hash table can decide an operator.
pub fn is_key_equality(call: Ref<OpExpr>) -> bool {
    let &[left, right] = children!(call.args).as_slice() else { return false };
    let collations = [call.inputcollid, left.collation(), right.collation()];
    (collations == [call.inputcollid; 3] || collations.into_iter().all(catalog::is_deterministic))
        && have_same_key_type(left, right)
        && is_default_equality(call.opno, left.result_type())
}

/// Whether values of two expressions are equal where their words are.
fn have_same_key_type(left: NodeRef, right: NodeRef) -> bool {
    match (key_type(left), key_type(right)) {
        (Some((Kind::Word(_), _)), Some((Kind::Word(_), _))) => true,
        (Some((_, Equality::Content)), Some((_, Equality::Content))) => true,
        (Some(a), Some(b)) => a == b,
        _ => false,
    }
}

impl Payload for JoinPlan {
    fn plan(self, scan: Ref<CustomScan>, PlanSource { rel, path, .. }: PlanSource) {
        let Self { join_kind, clauses, single_reader } = self;
        let inputs = [0, 1].map(|side| child_columns(scan, side));
        let mut columns = Columns(inputs.concat());
        // The target list is empty if a projection will replace it, with expressions over the relation's target.
        columns.name_as_in(rel.target().expressions());
        columns.name_as_in(nodes!(scan.scan.plan.targetlist).values().chain(clauses.filters.iter()));
        set_scan_columns(scan, columns.0.iter().copied());
        let ranges = clauses.ranges.iter().flatten().flat_map(|range| [range.probe, range.build]);
        let expressions =
            clauses.probe_keys.iter().chain(clauses.build_keys.iter()).chain(ranges).chain(clauses.residual.iter());
        let [probe_batches, build_batches] = [0, 1].map(|side| path.child(side).is_some_and(produces_batches));
        let shape = Shape {
            join_kind,
            probe: inputs[0].len(),
            build: inputs[1].len(),
            keys: clauses.probe_keys.len(),
            probe_batches,
            build_batches,
            null_safe: clauses.null_safe,
            hashed: clauses.hashed,
            single_reader,
            bounds: clauses.ranges.map(|range| Some(range?.bound)),
        };
        set!(
            scan,
            scan.plan.qual = clauses.filters,
            custom_exprs = NodeList::of(expressions.map(|expression| columns.renamed(expression))),
            custom_private = plan::encode(&shape)
        );
    }
}
