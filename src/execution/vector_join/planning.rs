//! Planner paths for VectorJoin.

use super::clauses::{Inequality, Sides};
use super::plan::{self, Columns, JoinKind, Shape};
use super::{node, semi_keys};
use crate::execution::batch_path::string_cost;
use crate::execution::batch_path::{
    BatchPath, any_source, batch_cost, batch_source, can_project, fitting_target, gives_batches, have_kinds,
};
use crate::execution::custom_node::Methods;
use crate::execution::expression::is_native_comparison;
use crate::execution::expression::kind_of;
use crate::execution::memory;
use crate::execution::settings;
use crate::execution::toast_cost::toast_cost;
use crate::execution::vector_aggregate::equality_of;
use crate::pg::OidExt;
use crate::pg::catalog::equality::is_default_equality;
use crate::pg::compat::{list, pointers};
use crate::pg::error::OrochiError;
use crate::pg::node::{NodeRef, Ref, children, list_of, null_test};
use crate::pg::pg_sys::*;
use crate::planner::infallible::is_infallible;
use orochi_kernels::aggregate::Equality;
use orochi_kernels::batch::Kind;

use pgrx::pg_guard;

/// Makes the plan of a path.
pub static PATH_METHODS: Methods<CustomPathMethods> = Methods(CustomPathMethods {
    CustomName: node::NAME.as_ptr(),
    PlanCustomPath: Some(plan_path),
    ReparameterizeCustomPathByChild: None,
});

/// Adding a row to the table, in units of `cpu_operator_cost`; so much for each of its columns, too.
const BUILD_ROW_COST: f64 = 0.4;
const BUILD_COLUMN_COST: f64 = 0.1;
/// How much a build row costs in addition, relative to those, in a large table: page faults and cache misses dominate.
const LARGE_BUILD_FACTOR: f64 = 2.5;
/// Looking for a row in a small table, likewise, and how much more where the table does not fit the processor's caches.
const PROBE_COST: f64 = 0.15;
const MISS_COST: f64 = 0.35;
/// Bytes from which on most looks at the table miss the caches.
const CACHE_BYTES: f64 = 4e6;
/// Building a table together costs so many times what a process needs for its rows alone, and the meetings so many times `cpu_tuple_cost`.
const COPY_FACTOR: f64 = 1.5;
/// What each process of a parallel plan does anew costs so many times what it costs once: processors and their caches are not without end.
const REPEAT_FACTOR: f64 = 1.5;
const MEETING_COST: f64 = 1000.0;
/// Giving a value, likewise.
const VALUE_COST: f64 = 0.05;

/// How much more a join may cost than going through all pairs of the few rows that are expected.
const COST_TOLERANCE: f64 = 1.01;
const FEW_ROWS_COST: f64 = 1.0;
/// One step of a sort or of a binary search, in units of `cpu_operator_cost`.
const SEARCH_STEP_COST: f64 = 0.05;
/// With fewer build rows per key, testing each is faster than a binary search.
const MIN_RANGE_ROWS: f64 = 6.0;
/// From so many build rows on, string keys are hashed and rechecked instead of interned.
const MIN_HASHED_ROWS: f64 = 50_000.0;
/// A join without keys is left to PostgreSQL if it is expected to test fewer pairs.
const MIN_LOOP_PAIRS: f64 = 100.0;

/// Our path: what all have that give batches, then ours.
#[repr(C)]
struct JoinPath {
    base: BatchPath,
    single_reader: bool,
    way: JoinKind,
    clauses: Clauses,
}

/// Conditions of a join, in lists of expressions.
#[derive(Clone, Copy)]
struct Clauses {
    probe_keys: *mut List,
    build_keys: *mut List,
    /// What pairs have to meet besides.
    residual: *mut List,
    /// What rows have to meet that come out.
    others: *mut List,
    /// As in [`Shape`].
    null_safe: usize,
    hashed: usize,
    ranges: [Option<Inequality>; 3],
    /// The estimated build rows per key, if there are ranges.
    range_rows: Option<f64>,
}

impl Clauses {
    fn quals(&self) -> Vec<NodeRef> {
        // SAFETY: the list holds expressions of the query that is being planned.
        unsafe { NodeRef::members(self.residual) }
    }

    /// Each becomes two keys: the value, and whether it is null.
    fn find_null_safe_keys(&mut self, sides: Sides) {
        let mut quals = self.quals();
        let is_guarded = !self.probe_keys.is_null() || quals.iter().any(|qual| sides.null_safe_key(*qual).is_none());
        quals.retain(|qual| {
            let Some(key) =
                sides.null_safe_key(*qual).filter(|key| !is_guarded || key.iter().all(|side| is_infallible(*side)))
            else {
                return true;
            };
            for (keys, value) in [&mut self.probe_keys, &mut self.build_keys].into_iter().zip(key) {
                // SAFETY: no path shares the lists yet.
                *keys = unsafe { lappend(lcons(value.raw(), *keys), null_test(value, NullTestType::IS_NULL).raw()) };
            }
            self.null_safe += 1;
            false
        });
        self.residual = list_of(quals);
    }

    fn find_ranges(&mut self, sides: Sides) {
        // SAFETY: the list holds expressions of the query that is being planned.
        let (quals, keys) = (self.quals(), unsafe { NodeRef::members(self.build_keys) });
        let ranges = sides.ranges(&quals, !keys.is_empty());
        if ranges.iter().all(Option::is_none) {
            return;
        }
        let rows = sides.build.rows / sides.root.group_count(&keys, sides.build.rows);
        if rows >= MIN_RANGE_ROWS || (keys.is_empty() && rows > 1.0) {
            let is_decided =
                |qual: &NodeRef| ranges.iter().flatten().any(|range| range.is_exact() && range.clause.is(*qual));
            self.residual = list_of(quals.into_iter().filter(|qual| !is_decided(qual)));
            (self.ranges, self.range_rows) = (ranges, Some(rows));
        }
    }

    /// Moves the keys that are string columns to the end, and their clauses to the front of the quals.
    ///
    /// # Safety
    /// The restrictions must be those that the clauses came from.
    unsafe fn hash_string_keys(&mut self, restrictions: &[*mut RestrictInfo]) {
        // SAFETY: all nodes belong to the join that is being planned, and no path shares the lists yet.
        unsafe {
            for clause in restrictions.iter().filter_map(|info| Ref::of(*info).condition().cast::<OpExpr>()) {
                let operands = children!(clause.args);
                let is_string = |key: &NodeRef| {
                    operands.iter().any(|operand| operand.is(*key))
                        && key.without_relabeling().tag() == NodeTag::T_Var
                        && matches!(key.result_type(), TEXTOID | BYTEAOID | UUIDOID)
                };
                let mut keys: Vec<_> =
                    NodeRef::members(self.probe_keys).into_iter().zip(NodeRef::members(self.build_keys)).collect();
                let found = (self.null_safe..keys.len() - self.hashed)
                    .find(|at| is_string(&keys[*at].0) && is_string(&keys[*at].1));
                if let Some(at) = found.filter(|_| is_key_equality(clause) && is_native_comparison(clause.raw().cast()))
                {
                    keys[at..].rotate_left(1);
                    (self.probe_keys, self.build_keys) =
                        (list_of(keys.iter().map(|key| key.0)), list_of(keys.iter().map(|key| key.1)));
                    self.residual = lcons(clause.raw().cast(), self.residual);
                    self.hashed += 1;
                }
            }
        }
    }
}

/// A join as the planner asks for it.
struct Join {
    root: *mut PlannerInfo,
    output: *mut RelOptInfo,
    kind: JoinType::Type,
    restrictions: Vec<*mut RestrictInfo>,
}

/// Adds paths that join batches, where one side gives such.
///
/// # Safety
/// Arguments as core passes them to `set_join_pathlist_hook`.
#[pg_guard]
pub unsafe extern "C-unwind" fn add_paths(
    root: *mut PlannerInfo,
    output: *mut RelOptInfo,
    outer: *mut RelOptInfo,
    inner: *mut RelOptInfo,
    kind: JoinType::Type,
    extra: *mut JoinPathExtraData,
) {
    // SAFETY: the caller's promise.
    unsafe {
        // Rows that are locked or changed are looked up again one by one.
        let plain = Ref::of(root).only_reads();
        if !settings::enable_vectorized_execution() || !enable_hashjoin || !plain || !(*output).lateral_relids.is_null()
        {
            return;
        }
        let mut restrictions = pointers::<RestrictInfo>((*extra).restrictlist);
        // What a security barrier has to see first comes first.
        restrictions.sort_by_key(|info| (**info).security_level);
        if restrictions.iter().any(|info| (**info).pseudoconstant) {
            return;
        }
        let join = Join { root, output, kind, restrictions };
        let (way, swapped) = match kind {
            JoinType::JOIN_INNER => (JoinKind::Inner, None),
            JoinType::JOIN_LEFT => (JoinKind::ProbeOuter, None),
            JoinType::JOIN_RIGHT => (JoinKind::BuildOuter, None),
            JoinType::JOIN_FULL => (JoinKind::Full, None),
            // The planner does not ask for these the other way round in all versions, so that is done here.
            JoinType::JOIN_SEMI => (JoinKind::ProbeSemi, Some(JoinKind::BuildSemi)),
            JoinType::JOIN_ANTI => (JoinKind::ProbeAnti, Some(JoinKind::BuildAnti)),
            _ => return,
        };

        join.add(outer, inner, way);
        if let Some(way) = swapped {
            join.add(inner, outer, way);
        }
    }
}

impl Join {
    /// Adds the paths that read `probe` in batches and keep `build` in memory.
    ///
    /// # Safety
    /// As for [`add_paths`], here and below.
    unsafe fn add(&self, probe: *mut RelOptInfo, build: *mut RelOptInfo, way: JoinKind) {
        // SAFETY: the caller's promise.
        unsafe {
            let Some(mut clauses) = self.clauses(probe, build) else { return };
            if way == JoinKind::BuildSemi && !self.add_output_keys(&mut clauses, probe, build) {
                return;
            }
            let sides = Sides { root: Ref::of(self.root), probe: Ref::of(probe), build: Ref::of(build) };
            clauses.find_null_safe_keys(sides);
            clauses.find_ranges(sides);
            if way.gives_pairs() && clauses.range_rows.is_none() && (*build).rows >= MIN_HASHED_ROWS {
                clauses.hash_string_keys(&self.restrictions);
            }
            let is_small = (*probe).rows * (*build).rows < MIN_LOOP_PAIRS;
            if clauses.probe_keys.is_null() && (is_small || !enable_nestloop || !can_project(clauses.others)) {
                return;
            }
            // Rows of heaps are collected into batches only where core would visit all pairs.
            let is_derived = matches!((*probe).rtekind, RTEKind::RTE_CTE | RTEKind::RTE_SUBQUERY);
            let collects = || is_derived || batch_source((*probe).partial_pathlist).is_some() || is_loop(self.output);
            let rows = || any_source((*probe).pathlist).filter(|_| collects()).map(|found| found.0);
            if let Some(source) = batch_source((*probe).pathlist).or_else(rows)
                && let Some(table) = build_source((*build).pathlist, build, false)
            {
                let path = self.path(source, table, way, clauses, (*self.output).rows, false).cast();
                self.drop_loops(path);
                add_path(self.output, path);
            }
            if (*self.output).consider_parallel
                && let Some(source) = batch_source((*probe).partial_pathlist)
            {
                // As core divides rows among the workers and the leader.
                let workers = f64::from((*source).parallel_workers.max(1));
                let leader = if parallel_leader_participation { (1.0 - 0.3 * workers).max(0.0) } else { 0.0 };
                let rows = clamp_row_est((*self.output).rows / (workers + leader));
                // A worker with a table of its own knows only which rows it met itself.
                if !way.marks()
                    && let Some(table) = build_source((*build).pathlist, build, true)
                {
                    add_partial_path(self.output, self.path(source, table, way, clauses, rows, false).cast());
                }
                let whole = || build_source((*build).pathlist, build, true).filter(|_| way.marks());
                if let Some(table) = build_source((*build).partial_pathlist, build, true).or_else(whole) {
                    add_partial_path(self.output, self.path(source, table, way, clauses, rows, true).cast());
                }
            }
        }
    }

    /// Makes each probe column in the output a join key (see [`semi_keys`]); false if one cannot be.
    ///
    /// # Safety
    /// `probe` and `build` must be the inputs of this join, and `clauses` theirs.
    unsafe fn add_output_keys(&self, clauses: &mut Clauses, probe: *mut RelOptInfo, build: *mut RelOptInfo) -> bool {
        // SAFETY: the planner's nodes are only read. The key lists were created for this path.
        unsafe {
            for column in pointers::<Node>((*(*self.output).reltarget).exprs) {
                if !bms_overlap(pull_varnos(self.root, column), (*probe).relids) {
                    continue;
                }
                let key_clauses: Vec<_> =
                    self.restrictions.iter().copied().filter(|info| key_of(*info, probe, build).is_some()).collect();
                let build_keys = pointers::<Node>(clauses.build_keys);
                let Some(key) = semi_keys::identical_key(column, &build_keys, &key_clauses) else { return false };
                let mut pairs = pointers::<Node>(clauses.probe_keys).into_iter().zip(build_keys);
                if !pairs.any(|(left, right)| right == key && equal(left.cast(), column.cast())) {
                    clauses.probe_keys = lappend(clauses.probe_keys, column.cast());
                    clauses.build_keys = lappend(clauses.build_keys, key.cast());
                }
            }
        }
        true
    }

    /// Removes nested loops that go through all pairs and cost little less than ours. They do where few rows are expected, of which there may be
    /// many more: then they take hours, and ours does not.
    ///
    /// # Safety
    /// As for [`add_paths`].
    unsafe fn drop_loops(&self, ours: *mut Path) {
        // SAFETY: the caller's promise.
        unsafe {
            let query = &*(*self.root).parse;
            // One that gives its first rows early may be what a LIMIT needs.
            let all_rows = (*self.root).tuple_fraction == 0.0
                || query.hasAggs
                || query.hasWindowFuncs
                || [query.sortClause, query.groupClause, query.distinctClause].iter().any(|list| !list.is_null());
            for path in pointers::<Path>((*self.output).pathlist) {
                let near = (*ours).total_cost <= (*path).total_cost * COST_TOLERANCE + FEW_ROWS_COST;
                if all_rows && near && visits_all_pairs(path) {
                    (*self.output).pathlist = list_delete_ptr((*self.output).pathlist, path.cast());
                }
            }
        }
    }

    /// Sorts the conditions; `None` if batches cannot evaluate one.
    unsafe fn clauses(&self, probe: *mut RelOptInfo, build: *mut RelOptInfo) -> Option<Clauses> {
        let nil = std::ptr::null_mut();
        let mut found = Clauses {
            probe_keys: nil,
            build_keys: nil,
            residual: nil,
            others: nil,
            null_safe: 0,
            hashed: 0,
            ranges: [None; 3],
            range_rows: None,
        };
        // SAFETY: the caller's promise.
        unsafe {
            let outer = matches!(
                self.kind,
                JoinType::JOIN_LEFT | JoinType::JOIN_RIGHT | JoinType::JOIN_FULL | JoinType::JOIN_ANTI
            );
            for info in &self.restrictions {
                let clause = (**info).clause.cast::<Node>();
                // What has a subquery is evaluated for rows that come out, which are the pairs of an inner join.
                let by_row = contain_subplans(clause);
                if contain_volatile_functions(clause) || (by_row && self.kind != JoinType::JOIN_INNER) {
                    return None;
                }
                let above = (**info).is_pushed_down || !bms_is_subset((**info).required_relids, (*self.output).relids);
                if by_row || (outer && above) {
                    found.others = lappend(found.others, clause.cast());
                } else if let Some((left, right)) = key_of(*info, probe, build) {
                    found.probe_keys = lappend(found.probe_keys, left.cast());
                    found.build_keys = lappend(found.build_keys, right.cast());
                } else {
                    found.residual = lappend(found.residual, clause.cast());
                }
            }
        }
        // PostgreSQL rejects a full join without an equality, and hashes some that are no keys here. A wrong estimate would make testing all pairs ruinous.
        // SAFETY: the restrictions are those of the join that is being planned.
        let has_equality = self.restrictions.iter().any(|info| unsafe {
            (**info).can_join
                && (**info).hashjoinoperator.is_valid()
                && list_member_ptr(found.residual, (**info).clause.cast())
        });
        let usable = !found.probe_keys.is_null() || !(has_equality || self.kind == JoinType::JOIN_FULL);
        usable.then_some(found)
    }

    /// A path; `together` if several processes build one table.
    unsafe fn path(
        &self,
        probe: *mut Path,
        build: *mut Path,
        way: JoinKind,
        clauses: Clauses,
        rows: f64,
        together: bool,
    ) -> *mut JoinPath {
        // SAFETY: the caller's promise; the path is zeroed, then its fields are set.
        unsafe {
            let target = (*self.output).reltarget;
            let found = palloc0(size_of::<JoinPath>()).cast::<JoinPath>();
            (*found).way = way;
            (*found).single_reader = together && list_member_ptr((*(*build).parent).pathlist, build.cast());
            (*found).clauses = clauses;
            (*found).base.batches = can_project(clauses.others);
            (*found).base.target = fitting_target(self.output);
            let base = &raw mut (*found).base.base;
            (*base).path.type_ = NodeTag::T_CustomPath;
            (*base).path.pathtype = NodeTag::T_CustomScan;
            (*base).path.parent = self.output;
            (*base).path.pathtarget = target;
            (*base).path.parallel_safe =
                (*self.output).consider_parallel && (*probe).parallel_safe && (*build).parallel_safe;
            (*base).path.parallel_aware = together;
            (*base).path.parallel_workers = (*probe).parallel_workers;
            (*base).path.rows = rows;
            (*base).custom_paths = list([probe, build]);
            (*base).flags = CUSTOMPATH_SUPPORT_PROJECTION;
            (*base).methods = &raw const PATH_METHODS.0;
            let cost = self.cost(probe, build, &clauses, rows, together);
            let conditions = self.cost_of_others(&clauses);
            (*found).base.batch_cost = cost.total;
            (*base).path.startup_cost = cost.startup;
            (*base).path.total_cost =
                cost.total + rows * (cpu_tuple_cost + conditions + (*target).cost.per_tuple) + (*target).cost.startup;
            found
        }
    }

    /// What it costs to evaluate the conditions of rows that come out, for each row that is left.
    unsafe fn cost_of_others(&self, clauses: &Clauses) -> Cost {
        // SAFETY: the caller's promise.
        unsafe {
            if !contain_subplans(clauses.others.cast()) {
                return f64::from(list_length(clauses.others)) * PROBE_COST * cpu_operator_cost;
            }
            let mut cost = QualCost::default();
            cost_qual_eval(&mut cost, clauses.others, self.root);
            let left = clauselist_selectivity(self.root, clauses.others, 0, self.kind, std::ptr::null_mut());
            cost.per_tuple / left.max(1e-6)
        }
    }

    /// What it costs to give the rows in batches.
    unsafe fn cost(
        &self,
        probe: *mut Path,
        build: *mut Path,
        clauses: &Clauses,
        rows: f64,
        together: bool,
    ) -> PathCost {
        // SAFETY: the caller's promise.
        unsafe {
            let keys = f64::from(list_length(clauses.probe_keys).max(1));
            let columns = f64::from(list_length((*(*build).pathtarget).exprs));
            let built = if together { (*(*build).parent).rows } else { (*build).rows };
            let bytes = table_bytes(build, built, keys);
            let uncached = bytes / (bytes + CACHE_BYTES);
            let mut table = (*build).rows * (BUILD_ROW_COST * keys + BUILD_COLUMN_COST * columns) * cpu_operator_cost;
            table *= 1.0 + LARGE_BUILD_FACTOR * uncached;
            if together {
                table = table * COPY_FACTOR + MEETING_COST * cpu_tuple_cost;
            }
            // Runtime filters remove most rows without a match before they reach the table. The root allows for estimation errors,
            // and for filters that test each key separately.
            let is_integer = |key: &*mut Node| matches!(kind_of(exprType(*key)), Some(Kind::Word(_)));
            let is_filtered = self.kind == JoinType::JOIN_INNER
                && !clauses.probe_keys.is_null()
                && pointers(clauses.probe_keys).iter().all(is_integer);
            let reaching = if is_filtered { (rows / (*probe).rows.max(1.0)).min(1.0).powf(0.5 / keys) } else { 1.0 };
            let miss = MISS_COST * uncached * reaching;
            let looks = (*probe).rows * (PROBE_COST + miss) * keys * cpu_operator_cost;
            let mut residual = QualCost::default();
            cost_qual_eval(&mut residual, clauses.residual, self.root);
            let values = f64::from(list_length((*(*self.output).reltarget).exprs));
            let pairs = rows * (values * VALUE_COST * cpu_operator_cost + residual.per_tuple * VALUE_COST);
            let search = clauses.range_rows.map_or(0.0, |rows| rows.log2() * SEARCH_STEP_COST * cpu_operator_cost);
            let fetching = |path| toast_cost(Ref::of(self.root), Ref::of(path));
            let mut startup = batch_cost(build) + fetching(build) + table + 2.0 * built * search + residual.startup;
            if !together && (*probe).parallel_workers > 0 {
                startup *= REPEAT_FACTOR;
            }
            let mut run = batch_cost(probe) + fetching(probe) + looks + (*probe).rows * search + pairs;
            if clauses.probe_keys.is_null() && clauses.range_rows.is_none() {
                run += (*probe).rows
                    * built
                    * (cpu_operator_cost + residual.per_tuple + string_cost(clauses.residual))
                    * PROBE_COST;
            }
            if bytes
                > memory::expected_limit() as f64
                    * if together { f64::from((*probe).parallel_workers) + 1.0 } else { 1.0 }
            {
                let pages = |path: *mut Path| (*path).rows * row_bytes(path) / f64::from(BLCKSZ);
                startup += (seq_page_cost + cpu_tuple_cost * 8.0) * pages(build);
                run += (seq_page_cost + cpu_tuple_cost * 8.0) * (pages(build) + 2.0 * pages(probe));
            }
            let before_first = startup + (*probe).startup_cost;
            PathCost { startup: before_first.min(startup + run), total: startup + run }
        }
    }
}

/// What a path costs.
struct PathCost {
    startup: Cost,
    total: Cost,
}

/// Bytes of a row in a temporary file.
///
/// # Safety
/// `path` must be a path.
unsafe fn row_bytes(path: *mut Path) -> f64 {
    // SAFETY: the caller's promise.
    unsafe { 8.0 + f64::from((*(*path).pathtarget).width) + 4.0 * f64::from(list_length((*(*path).pathtarget).exprs)) }
}

/// Bytes of a table with so many rows, as a path gives them.
///
/// # Safety
/// `path` must be a path.
unsafe fn table_bytes(path: *mut Path, rows: f64, keys: f64) -> f64 {
    // SAFETY: the caller's promise.
    unsafe {
        let columns = f64::from(list_length((*(*path).pathtarget).exprs));
        let width = f64::from((*(*path).pathtarget).width).max(columns * 8.0);
        rows * (width + 8.0 * keys + 12.0)
    }
}

/// The cheapest way to read the build side, among these.
///
/// # Safety
/// As for [`add_paths`].
unsafe fn build_source(paths: *mut List, rel: *mut RelOptInfo, parallel: bool) -> Option<*mut Path> {
    // SAFETY: the caller's promise.
    unsafe {
        let own = (*rel).reltarget;
        let own_fits = have_kinds((*own).exprs);
        let fits = |target: *mut PathTarget| if target == own { own_fits } else { have_kinds((*target).exprs) };
        let usable = pointers::<Path>(paths).into_iter().filter(|path| {
            (**path).param_info.is_null() && (!parallel || (**path).parallel_safe) && fits((**path).pathtarget)
        });
        usable.min_by(|a, b| batch_cost(*a).total_cmp(&batch_cost(*b)))
    }
}

/// Whether the cheapest way to join goes through all pairs.
///
/// # Safety
/// As for [`add_paths`].
unsafe fn is_loop(rel: *mut RelOptInfo) -> bool {
    // SAFETY: the caller's promise.
    unsafe {
        let paths = pointers::<Path>((*rel).pathlist).into_iter().filter(|path| (**path).param_info.is_null());
        paths.min_by(|a, b| (**a).total_cost.total_cmp(&(**b).total_cost)).is_some_and(|path| visits_all_pairs(path))
    }
}

/// Whether a path is a nested loop whose inner side does not depend on the outer one.
///
/// # Safety
/// `path` must be a path.
unsafe fn visits_all_pairs(path: *mut Path) -> bool {
    // SAFETY: the caller's promise; the path has the type that its tag says.
    unsafe {
        (*path).type_ == NodeTag::T_NestPath
            && (*path).param_info.is_null()
            && (*(*path.cast::<NestPath>()).jpath.innerjoinpath).param_info.is_null()
    }
}

/// The sides of an equality that a table can be searched by.
///
/// # Safety
/// As for [`add_paths`].
unsafe fn key_of(
    info: *mut RestrictInfo,
    probe: *mut RelOptInfo,
    build: *mut RelOptInfo,
) -> Option<(*mut Node, *mut Node)> {
    // SAFETY: the caller's promise; the node has the type that its tag says.
    unsafe {
        let clause = (*info).clause.cast::<OpExpr>();
        if !(*info).can_join || (*info).hashjoinoperator.is_invalid() || (*clause).xpr.type_ != NodeTag::T_OpExpr {
            return None;
        }
        let &[left, right] = pointers::<Node>((*clause).args).as_slice() else { return None };
        let lie = |a: *mut RelOptInfo, b: *mut RelOptInfo| {
            bms_is_subset((*info).left_relids, (*a).relids) && bms_is_subset((*info).right_relids, (*b).relids)
        };
        if !is_key_equality(Ref::of(clause)) {
            return None;
        }
        match (lie(probe, build), lie(build, probe)) {
            (true, _) => Some((left, right)),
            (_, true) => Some((right, left)),
            _ => None,
        }
    }
}

/// Whether the hash table can decide an operator.
pub fn is_key_equality(call: Ref<OpExpr>) -> bool {
    let &[left, right] = children!(call.args).as_slice() else { return false };
    // SAFETY: the operands are well-formed expressions, and planning runs in a transaction.
    unsafe {
        let collations = [call.inputcollid, left.collation(), right.collation()];
        (collations == [call.inputcollid; 3]
            || collations.iter().all(|collation| collation.is_invalid() || get_collation_isdeterministic(*collation)))
            && alike(left.raw(), right.raw())
            && is_default_equality(call.opno, left.result_type())
    }
}

/// Whether values of two expressions are equal where their words are.
///
/// # Safety
/// Both must be expressions of the query that is being planned.
unsafe fn alike(left: *mut Node, right: *mut Node) -> bool {
    let known = |side: *mut Node| -> Option<(Kind, Equality)> {
        // SAFETY: the caller's promise.
        unsafe { Some((kind_of(exprType(side))?, equality_of(side)?)) }
    };
    match (known(left), known(right)) {
        (Some((Kind::Word(_), _)), Some((Kind::Word(_), _))) => true,
        (Some((_, Equality::Content)), Some((_, Equality::Content))) => true,
        (Some(a), Some(b)) => a == b,
        _ => false,
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn plan_path(
    _root: *mut PlannerInfo,
    rel: *mut RelOptInfo,
    path: *mut CustomPath,
    targets: *mut List,
    _clauses: *mut List,
    plans: *mut List,
) -> *mut Plan {
    // SAFETY: core's arguments; the node is zeroed, then its fields are set.
    unsafe {
        let JoinPath { way, clauses, single_reader, .. } = *path.cast::<JoinPath>();
        let &[probe, build] = pointers::<Plan>(plans).as_slice() else {
            OrochiError::Internal("VectorJoin requires two child plans".into()).raise();
        };
        let output = |plan: *mut Plan| {
            pointers::<TargetEntry>((*plan).targetlist).into_iter().map(|entry| (*entry).expr.cast::<Node>())
        };
        let (probe_columns, build_columns) = (output(probe).count(), output(build).count());
        let mut columns = Columns(output(probe).chain(output(build)).collect());
        // There are no targets where a projection puts its own in their place afterwards; that is over what the relation puts out.
        columns.name_as_in(pointers::<Node>((*(*rel).reltarget).exprs));
        columns.name_as_in(pointers::<TargetEntry>(targets).into_iter().map(|entry| (*entry).expr.cast()));
        columns.name_as_in(pointers::<Node>(clauses.others));
        let scan = palloc0(size_of::<CustomScan>()).cast::<CustomScan>();
        (*scan).scan.plan.type_ = NodeTag::T_CustomScan;
        (*scan).scan.plan.targetlist = targets;
        (*scan).scan.plan.qual = clauses.others;
        (*scan).flags = (*path).flags;
        (*scan).methods = &raw const node::SCAN_METHODS.0;
        (*scan).custom_plans = plans;
        for (number, expression) in columns.0.iter().enumerate() {
            let copy = copyObjectImpl(expression.cast()).cast::<Expr>();
            let entry = makeTargetEntry(copy, number as i16 + 1, std::ptr::null_mut(), false);
            (*scan).custom_scan_tlist = lappend((*scan).custom_scan_tlist, entry.cast());
        }
        let ranges = list_of(clauses.ranges.iter().flatten().flat_map(|range| [range.probe, range.build]));
        for list in [clauses.probe_keys, clauses.build_keys, ranges, clauses.residual] {
            for condition in pointers::<Node>(list) {
                (*scan).custom_exprs = lappend((*scan).custom_exprs, columns.renamed(condition).cast());
            }
        }
        let keys = list_length(clauses.probe_keys) as usize;
        let sides: Vec<bool> =
            pointers::<Path>((*path).custom_paths).into_iter().map(|path| gives_batches(path)).collect();
        let (probe_batches, build_batches) = (sides.first() == Some(&true), sides.last() == Some(&true));
        let (probe, build) = (probe_columns, build_columns);
        (*scan).custom_private = plan::encode(&Shape {
            way,
            probe,
            build,
            keys,
            probe_batches,
            build_batches,
            null_safe: clauses.null_safe,
            hashed: clauses.hashed,
            single_reader,
            bounds: clauses.ranges.map(|range| Some(range?.bound)),
        });
        scan.cast()
    }
}
