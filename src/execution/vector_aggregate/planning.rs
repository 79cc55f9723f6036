//! Planner paths for VectorAggregate.

use super::dependence::all_depend;
use super::functions::arguments;
use super::group_count::group_count;
use super::grouping_sets::{Sets, as_below, names_above, renamed};
use super::key_types::is_key_equality;
use super::node;
use super::plan::{self, Grouping, Mode};
use super::shape::Shape;
use super::strategy::{Strategy, partition_bits};
use crate::execution::batch_path::string_cost;
use crate::execution::batch_path::{BatchPath, any_source, can_project, gives_batches};
use crate::execution::custom_node::Methods;
use crate::execution::settings;
use crate::pg::catalog::statistic;
use crate::pg::compat::pointers;
use crate::pg::error::OrRaise;
use crate::pg::error::OrochiError;
use crate::pg::node::{NodeRef, Ref, child, children, items};
use crate::pg::pg_sys::*;
use pgrx::pg_guard;
use std::result::Result;

/// Makes the plan of a path.
pub static PATH_METHODS: Methods<CustomPathMethods> = Methods(CustomPathMethods {
    CustomName: node::NAME.as_ptr(),
    PlanCustomPath: Some(plan_path),
    ReparameterizeCustomPathByChild: None,
});

/// Adding a value to a group, or finding the group by a key, in units of `cpu_operator_cost`.
const VALUE_COST: f64 = 0.15;

/// Looking whether another process has a group, too, likewise.
const GROUP_COST: f64 = 2.0;
/// Giving a group to others, and putting it together with theirs, likewise.
const EXCHANGE_COST: f64 = 4.0;
/// With more groups than this, rows bypass the table in serial plans too, so their exchange costs little more.
const MAX_EXCHANGED_GROUPS: f64 = 250_000.0;
/// Beyond this many groups, cache misses multiply [`VALUE_COST`] by up to [`CACHE_MISS_FACTOR`].
const CACHED_GROUPS: f64 = 4000.0;
const CACHE_MISS_FACTOR: f64 = 3.0;
/// Waiting for each other, in units of `cpu_tuple_cost`.
const MEETING_COST: f64 = 1000.0;

/// Giving a value of a group in a batch, likewise.
const OUTPUT_COST: f64 = 0.3;
/// With this many input rows in batches, aggregating them row by row is never faster.
const MANY_ROWS: f64 = 10_000.0;

/// Our path: what all have that give batches, then ours.
#[repr(C)]
struct AggregatePath {
    base: BatchPath,
    /// The conditions of HAVING.
    having: *mut List,
    mode: Mode,
    /// All that is put out is a key, as for SELECT DISTINCT.
    keys_only: bool,
    /// The estimated number of groups before HAVING.
    groups: f64,
}

/// What a query's aggregation consists of.
struct Aggregation {
    root: *mut PlannerInfo,
    output: *mut RelOptInfo,
    having: *mut List,
    groups: Vec<*mut Node>,
    /// Expressions that have to be computed: the output's and those of HAVING.
    wanted: Vec<*mut Node>,
    /// The output.
    target: *mut PathTarget,
    keys_only: bool,
    /// How many grouping sets there are, if there are any.
    sets: usize,
}

/// Adds a path that aggregates in batches, if all that the query's aggregation needs is vectorised.
///
/// # Safety
/// Arguments as core passes them to `create_upper_paths_hook` for `UPPERREL_GROUP_AGG`.
pub unsafe fn add_paths(
    root: *mut PlannerInfo,
    input: *mut RelOptInfo,
    output: *mut RelOptInfo,
    extra: *mut GroupPathExtraData,
) {
    // SAFETY: the caller's promise.
    unsafe {
        let query = (*root).parse;
        if !settings::enable_vectorized_execution()
            || extra.is_null()
            || returns_states(Ref::of(root))
            || !uses_key_equality(root, (*query).groupClause)
        {
            return;
        }
        let having = (*extra).havingQual.cast::<List>();
        let target = (*output).reltarget;
        let wanted = pointers::<Node>((*target).exprs).into_iter().chain(pointers::<Node>(having));
        let wanted = wanted.map(|expression| as_below(root, expression)).collect();
        let groups = group_expressions(root);
        let sets = list_length((*query).groupingSets) as usize;
        Aggregation { root, output, having, groups, wanted, target, keys_only: false, sets }.add(input);
    }
}

/// Adds a path that leaves out the rows of SELECT DISTINCT that were there before, if all columns are of types that can be told apart.
///
/// # Safety
/// Arguments as core passes them to `create_upper_paths_hook` for `UPPERREL_DISTINCT`.
pub unsafe fn add_distinct_paths(root: *mut PlannerInfo, input: *mut RelOptInfo, output: *mut RelOptInfo) {
    // SAFETY: the caller's promise.
    unsafe {
        // Grouping sets can give equal expressions different values.
        let has_sets = !(*(*root).parse).groupingSets.is_null();
        if !settings::enable_vectorized_execution()
            || (*(*root).parse).hasDistinctOn
            || has_sets
            || !uses_key_equality(root, (*(*root).parse).distinctClause)
        {
            return;
        }
        let Some((child, _)) = any_source((*input).pathlist) else { return };
        let target = (*child).pathtarget;
        let (groups, wanted, having) = (distinct_expressions(root), Vec::new(), std::ptr::null_mut());
        Aggregation { root, output, having, groups, wanted, target, keys_only: true, sets: 0 }.add(input);
    }
}

/// # Safety
/// As for [`add_paths`].
unsafe fn group_expressions(root: *mut PlannerInfo) -> Vec<*mut Node> {
    // SAFETY: the caller's promise. From 16 on the clauses that are left are in the planner's own list.
    unsafe {
        let clauses = crate::pg::compat::group_clauses(root);
        let expressions = pointers::<Node>(get_sortgrouplist_exprs(clauses, (*root).processed_tlist));
        expressions.into_iter().map(|expression| as_below(root, expression)).collect()
    }
}

impl Aggregation {
    /// Adds the paths that there are above those of a relation.
    ///
    /// # Safety
    /// As for [`add_paths`].
    unsafe fn add(&self, input: *mut RelOptInfo) {
        // SAFETY: the caller's promise.
        unsafe {
            if let Some((child, cost)) = any_source((*input).pathlist)
                && let Ok(grouping) = self.grouping(child)
            {
                let path = if self.sets > 0 && Strategy::new(self.root, &grouping.calls).has_partial_states() {
                    self.path_of_sets(child, cost, &grouping)
                } else {
                    self.path(child, cost, &grouping, Mode::Whole, self.target)
                };
                let path = path.cast::<Path>();
                self.drop_dearer_sorted(path);
                self.drop_row_aggregations(child);
                add_path(self.output, path);
            }
            if (*self.output).consider_parallel
                && let Some((child, cost)) = any_source((*input).partial_pathlist)
                && let Ok(grouping) = self.grouping(child)
            {
                let has_partial_states = Strategy::new(self.root, &grouping.calls).has_partial_states();
                // A final node would lack the columns that DISTINCT does not compare.
                let has_extra_columns =
                    self.keys_only && list_length((*self.target).exprs) as usize > self.groups.len();
                if has_partial_states && !has_extra_columns {
                    self.add_parallel_path(child, cost, &grouping);
                }
                if !has_partial_states || !grouping.keys.is_empty() && self.sets == 0 {
                    self.add_common_paths(child, cost, &grouping);
                }
            }
        }
    }

    /// Removes sorted paths that cost no less than ours with a sort of its groups. Where most of the cost lies below, which both share, the planner
    /// takes them to be equal, and the sorted one to be better; but that one asks for rows, of which there may be many more than it expects.
    ///
    /// # Safety
    /// As for [`add_paths`].
    unsafe fn drop_dearer_sorted(&self, ours: *mut Path) {
        // SAFETY: the caller's promise.
        unsafe {
            let groups = (*ours).rows.max(2.0);
            // Estimates of grouping sets are far too high, since their keys are usually hierarchical.
            let sort = if self.sets > 0 { 0.0 } else { groups * (groups.log2() * 2.0 + 1.0) * cpu_operator_cost };
            for path in pointers::<Path>((*self.output).pathlist) {
                let dearer = (*path).total_cost >= (*ours).total_cost + sort;
                // One that gives its first rows early may be what a LIMIT needs.
                if dearer
                    && !(*path).pathkeys.is_null()
                    && (self.sets > 0 || (*path).startup_cost >= (*ours).startup_cost * 0.99)
                {
                    (*self.output).pathlist = list_delete_ptr((*self.output).pathlist, path.cast());
                }
            }
        }
    }

    /// Removes PostgreSQL's aggregations that have no cheaper input than ours. They could otherwise win only because
    /// PostgreSQL charges less for string functions, or because a costly input hides the difference.
    ///
    /// # Safety
    /// As for [`add_paths`]. A path above `child` must be added next.
    unsafe fn drop_row_aggregations(&self, child: *mut Path) {
        // SAFETY: no other path refers to those of the output relation yet.
        unsafe {
            if (*child).rows < MANY_ROWS || !(gives_batches(child) || (*child).pathtype == NodeTag::T_CteScan) {
                return;
            }
            let input = (*child).total_cost + if (*child).parallel_workers > 0 { parallel_setup_cost } else { 0.0 };
            for path in pointers::<Path>((*self.output).pathlist) {
                if (*path).pathtype == NodeTag::T_Agg && (*path).startup_cost >= input {
                    (*self.output).pathlist = list_delete_ptr((*self.output).pathlist, path.cast());
                }
            }
        }
    }

    /// How the output comes out of a child's rows.
    ///
    /// # Safety
    /// As for [`add_paths`], here and below.
    unsafe fn grouping(&self, child: *mut Path) -> Result<Grouping, &'static str> {
        // SAFETY: the caller's promise.
        let columns = unsafe { pointers::<Node>((*(*child).pathtarget).exprs) };
        // SAFETY: as above.
        let found = unsafe { Grouping::find(&columns, &self.groups, &self.wanted) }?;
        // Without keys there is a group also of no rows.
        if found.keys.is_empty() && (self.keys_only || !self.groups.is_empty()) {
            return Err("no grouping keys");
        }
        let others: Vec<*mut Node> =
            found.keys.iter().map(|key| columns[*key]).filter(|key| !self.is_group(*key)).collect();
        // SAFETY: as above.
        if !others.is_empty() && !unsafe { all_depend(self.root, &others) } {
            return Err("ungrouped columns in an expression evaluated after ORDER BY and LIMIT");
        }
        if self.sets > 0 {
            // SAFETY: the caller's promise.
            unsafe { Sets::find(self.root, &found, &columns, &self.groups)? };
            // SAFETY: only walks expressions of this query.
            if self.wanted.iter().any(|node| !self.is_group(*node) && unsafe { contain_subplans(*node) }) {
                return Err("a subquery with grouping sets");
            }
        } else if !found.questions.is_empty() {
            return Err("GROUPING without grouping sets");
        }
        Ok(found)
    }

    fn is_group(&self, expression: *mut Node) -> bool {
        // SAFETY: both are expressions of the query that is being planned.
        self.groups.iter().any(|group| unsafe { equal(group.cast(), expression.cast()) })
    }

    /// How many groups so many rows have.
    unsafe fn group_count(&self, rows: f64) -> f64 {
        if self.groups.is_empty() {
            return 1.0;
        }
        // SAFETY: the caller's promise.
        unsafe { group_count(self.root, &self.groups, rows) }
    }

    /// The cost of the expressions that have subqueries, except those that the child computes.
    ///
    /// # Safety
    /// `expressions` and `child` must belong to the query that is being planned.
    unsafe fn subquery_cost(&self, expressions: *mut List, child: *mut Path) -> QualCost {
        let mut cost = QualCost::default();
        // SAFETY: the lists hold preprocessed expressions of `root`, which these functions only read.
        unsafe {
            let is_costly =
                |node: &*mut Node| contain_subplans(*node) && !list_member((*(*child).pathtarget).exprs, node.cast());
            cost_qual_eval(
                &mut cost,
                crate::pg::compat::list(pointers(expressions).into_iter().filter(is_costly)),
                self.root,
            );
        }
        cost
    }

    /// A path above a child, reading which costs `cost`.
    unsafe fn path(
        &self,
        child: *mut Path,
        cost: Cost,
        grouping: &Grouping,
        mode: Mode,
        target: *mut PathTarget,
    ) -> *mut AggregatePath {
        // SAFETY: the caller's promise; the path is zeroed, then its fields are set.
        unsafe {
            let groups = self.group_count((*child).rows);
            let calls = grouping.calls.len();
            let having = if mode == Mode::Partial { std::ptr::null_mut() } else { self.having };
            // PostgreSQL has estimated what HAVING leaves, and groups by the values of each expression alone.
            let known = pointers::<Path>((*self.output).pathlist).first().map(|path| (**path).rows);
            let known = known.map(|known| if self.sets == 0 { known.min(groups) } else { known });
            let misses = (groups / CACHED_GROUPS).clamp(1.0, CACHE_MISS_FACTOR) - 1.0;
            let misses = if misses > 0.0 { misses * (1.0 - self.clustering(child)) } else { 0.0 };
            let values = (grouping.keys.len() * 2 + calls) as f64 * (1.0 + misses);
            let path = palloc0(size_of::<AggregatePath>()).cast::<AggregatePath>();
            let base = &raw mut (*path).base.base;
            (*base).path.type_ = NodeTag::T_CustomPath;
            (*base).path.pathtype = NodeTag::T_CustomScan;
            (*base).path.parent = self.output;
            (*base).path.pathtarget = target;
            (*base).path.parallel_safe = (*self.output).consider_parallel && (*child).parallel_safe;
            (*base).path.parallel_workers = if mode == Mode::Partial { (*child).parallel_workers } else { 0 };
            (*base).path.rows = known.filter(|_| mode != Mode::Partial).unwrap_or(groups);
            let sets = if mode != Mode::Partial { self.sets.max(1) as f64 } else { 1.0 };
            (*base).path.startup_cost = cost
                + (*child).rows
                    * sets
                    * (values * VALUE_COST + Strategy::new(self.root, &grouping.calls).row_cost)
                    * cpu_operator_cost;
            if mode != Mode::Final {
                let arguments: Cost = grouping.calls.iter().map(|call| string_cost((**call).args)).sum();
                (*base).path.startup_cost += (*child).rows * (arguments + string_cost((*(*child).pathtarget).exprs));
            }
            let output = cpu_tuple_cost + cpu_operator_cost * (calls + list_length(having) as usize) as f64;
            let (conditions, projection) =
                (self.subquery_cost(having, child), self.subquery_cost((*target).exprs, child));
            (*base).path.startup_cost += conditions.startup + projection.startup;
            (*base).path.total_cost = (*base).path.startup_cost
                + groups * (output + conditions.per_tuple)
                + (*base).path.rows * projection.per_tuple;
            (*base).custom_paths = lappend(std::ptr::null_mut(), child.cast());
            (*base).flags = CUSTOMPATH_SUPPORT_PROJECTION;
            (*base).methods = &raw const PATH_METHODS.0;
            (*path).base.batch_cost =
                (*base).path.startup_cost + groups * calls as f64 * OUTPUT_COST * cpu_operator_cost;
            (*path).base.batches = can_project(having);
            (*path).base.target = if can_project((*target).exprs) { target } else { std::ptr::null_mut() };
            (*path).having = having;
            (*path).mode = mode;
            (*path).groups = groups;
            (*path).keys_only = self.keys_only;
            path
        }
    }

    /// A path that groups by all keys, and the groups by sets of them.
    unsafe fn path_of_sets(&self, child: *mut Path, cost: Cost, grouping: &Grouping) -> *mut AggregatePath {
        // SAFETY: the caller's promise.
        unsafe {
            let target = partial_target(self.root, child, grouping);
            let groups = self.path(child, cost, grouping, Mode::Partial, target).cast::<Path>();
            self.path(groups, (*groups).total_cost, grouping, Mode::Final, self.target)
        }
    }

    /// Adds a path that puts together what workers have aggregated.
    unsafe fn add_parallel_path(&self, child: *mut Path, cost: Cost, grouping: &Grouping) {
        // SAFETY: the caller's promise.
        unsafe {
            let target = partial_target(self.root, child, grouping);
            let partial = &raw mut (*self.path(child, cost, grouping, Mode::Partial, target)).base.base.path;
            let mut rows = (*partial).rows * f64::from((*partial).parallel_workers.max(1) + 1);
            let gather = create_gather_path(self.root, self.output, partial, target, std::ptr::null_mut(), &mut rows);
            let gather = gather.cast::<Path>();
            let path = self.path(gather, (*gather).total_cost, grouping, Mode::Final, self.target);
            self.drop_row_aggregations(child);
            add_path(self.output, path.cast());
        }
    }
}

impl Aggregation {
    /// Adds paths in which each process gives a part of the groups.
    ///
    /// # Safety
    /// As for [`add_paths`].
    unsafe fn add_common_paths(&self, child: *mut Path, cost: Cost, grouping: &Grouping) {
        // SAFETY: the caller's promise.
        unsafe {
            let path = &raw mut (*self.path(child, cost, grouping, Mode::Whole, self.target)).base.base.path;
            let all = (*(*child).parent).rows;
            let share = if all > 0.0 { ((*child).rows / all).min(1.0) } else { 1.0 };
            // Partitioned input needs no further exchange.
            let is_partitioned =
                Strategy::new(self.root, &grouping.calls).is_partitioned(self.group_count((*child).rows), self.sets);
            let common = if is_partitioned { 0.0 } else { 1.0 - self.clustering(child) };
            let each = (GROUP_COST + common * EXCHANGE_COST) * cpu_operator_cost;
            let exchange =
                MEETING_COST * cpu_tuple_cost + self.group_count((*child).rows).min(MAX_EXCHANGED_GROUPS) * each;
            let mut rows = (*path).rows;
            (*path).rows = clamp_row_est(rows * share);
            (*path).parallel_aware = true;
            (*path).parallel_workers = (*child).parallel_workers;
            (*path).total_cost = (*path).startup_cost + exchange + ((*path).total_cost - (*path).startup_cost) * share;
            (*path).startup_cost += exchange;
            (*path.cast::<BatchPath>()).batch_cost += exchange;
            add_partial_path(self.output, path);
            let gather = create_gather_path(self.root, self.output, path, self.target, std::ptr::null_mut(), &mut rows);
            self.drop_row_aggregations(child);
            add_path(self.output, gather.cast());
        }
    }
}

impl Aggregation {
    /// How far rows of one group lie together in what a path gives, from 0 to 1: what is known of the keys that are columns of the table whose scan
    /// is divided.
    ///
    /// # Safety
    /// As for [`add_paths`].
    unsafe fn clustering(&self, child: *mut Path) -> f64 {
        // SAFETY: the caller's promise; each node has the type that its tag says.
        unsafe {
            let mut scan = child;
            loop {
                let below = match (*scan).type_ {
                    NodeTag::T_CustomPath => {
                        pointers::<Path>((*scan.cast::<CustomPath>()).custom_paths).first().copied()
                    }
                    NodeTag::T_ProjectionPath => Some((*scan.cast::<ProjectionPath>()).subpath),
                    _ => None,
                };
                match below {
                    Some(below) => scan = below,
                    None => break,
                }
            }
            let columns = self.groups.iter().filter(|group| {
                (***group).type_ == NodeTag::T_Var
                    && bms_is_member((*group.cast::<Var>()).varno, (*(*scan).parent).relids)
            });
            columns.map(|column| statistic::correlation(self.root, *column).abs()).fold(0.0, f64::max)
        }
    }
}

/// What a partial aggregation puts out: the keys, and of each aggregate its state, as `bytea`.
///
/// # Safety
/// As for [`add_paths`].
unsafe fn partial_target(root: *mut PlannerInfo, child: *mut Path, grouping: &Grouping) -> *mut PathTarget {
    // SAFETY: the caller's promise.
    unsafe {
        let target = create_empty_pathtarget();
        let columns = pointers::<Node>((*(*child).pathtarget).exprs);
        for key in grouping.keys.iter().filter_map(|key| columns.get(*key)) {
            add_column_to_pathtarget(target, key.cast(), 0);
        }
        for call in &grouping.calls {
            let partial = palloc0(size_of::<Aggref>()).cast::<Aggref>();
            *partial = **call;
            (*partial).aggsplit = AggSplit::AGGSPLIT_INITIAL_SERIAL;
            (*partial).aggtype = BYTEAOID;
            (*partial).aggcollid = InvalidOid;
            add_column_to_pathtarget(target, partial.cast(), 0);
        }
        set_pathtarget_cost_width(root, target)
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn plan_path(
    root: *mut PlannerInfo,
    _rel: *mut RelOptInfo,
    path: *mut CustomPath,
    targets: *mut List,
    _clauses: *mut List,
    plans: *mut List,
) -> *mut Plan {
    // SAFETY: core's arguments; the node is zeroed, then its fields are set.
    unsafe {
        let AggregatePath { having, mode, keys_only, groups: group_count, .. } = *path.cast::<AggregatePath>();
        let Some(child) = pointers::<Plan>(plans).first().copied() else {
            OrochiError::Internal("VectorAggregate has no child plan".into()).raise();
        };
        let columns: Vec<*mut Node> =
            pointers::<TargetEntry>((*child).targetlist).iter().map(|entry| (**entry).expr.cast()).collect();
        let mut wanted: Vec<*mut Node> =
            pointers::<TargetEntry>(targets).iter().map(|entry| (**entry).expr.cast()).collect();
        if targets.is_null() {
            // A projection above will supply the target list.
            wanted = pointers((*(*path).path.pathtarget).exprs);
        }
        wanted.extend(pointers::<Node>(having));
        let below: Vec<*mut Node> = wanted.iter().map(|expression| as_below(root, *expression)).collect();
        // What a partial aggregation puts out is keys and states.
        let (groups, below) = match mode {
            _ if keys_only => (distinct_expressions(root), Vec::new()),
            Mode::Partial => (Vec::new(), below),
            _ => (group_expressions(root), below),
        };
        let unplanned = |reason| OrochiError::Internal(format!("could not create VectorAggregate plan: {reason}"));
        let mut grouping = Grouping::find(&columns, &groups, &below).map_err(unplanned).or_raise();
        let sets = match mode {
            Mode::Final | Mode::Whole if !keys_only => {
                Sets::find(root, &grouping, &columns, &groups).map_err(unplanned).or_raise()
            }
            _ => Sets::default(),
        };
        let known = columns.iter().copied().chain(grouping.questions.iter().map(|question| question.cast()));
        let mut names = names_above(root, &known.collect::<Vec<_>>(), &wanted);
        grouping.questions = names.split_off(columns.len()).into_iter().map(|question| question.cast()).collect();
        let scan = palloc0(size_of::<CustomScan>()).cast::<CustomScan>();
        (*scan).scan.plan.type_ = NodeTag::T_CustomScan;
        (*scan).scan.plan.targetlist = targets;
        (*scan).scan.plan.qual = having;
        (*scan).flags = (*path).flags;
        (*scan).methods = &raw const node::SCAN_METHODS.0;
        (*scan).custom_plans = plans;
        let batches = pointers::<Path>((*path).custom_paths).first().is_some_and(|child| gives_batches(*child));
        let strategy = Strategy::new(root, &grouping.calls);
        let shape = Shape {
            mode,
            batches,
            is_partitioned: strategy.is_partitioned(group_count, sets.sets.len()),
            partition_bits: partition_bits((*child).plan_rows),
            bitmap_counts: strategy.bitmap_counts(group_count, (*child).plan_rows),
            first_elements: strategy.first_elements,
            sets: sets.sets,
            questions: sets.questions,
            ..Shape::default()
        };
        fill(scan, &names, &grouping, shape);
        if let Some(arguments) = NodeRef::new((*scan).custom_exprs).filter(|_| names != columns) {
            let [columns, names] = [columns, names].map(|nodes| NodeRef::members(crate::pg::compat::list(nodes)));
            (*scan).custom_exprs = renamed(arguments, &columns, &names).copy().raw();
        }
        scan.cast()
    }
}

/// Sets the lists that describe the aggregation.
///
/// # Safety
/// `scan` must be the plan that is being made.
unsafe fn fill(scan: *mut CustomScan, columns: &[*mut Node], grouping: &Grouping, mut shape: Shape) {
    // SAFETY: the caller's promise.
    unsafe {
        let mut list = std::ptr::null_mut();
        let calls = grouping.calls.iter().map(|call| call.cast());
        let questions = grouping.questions.iter().map(|question| question.cast());
        let entries = columns.iter().copied().chain(calls).chain(questions);
        for (number, expression) in entries.enumerate() {
            let copy = copyObjectImpl(expression.cast()).cast::<Expr>();
            let entry = makeTargetEntry(copy, number as i16 + 1, std::ptr::null_mut(), false);
            list = lappend(list, entry.cast());
        }
        (*scan).custom_scan_tlist = list;
        let mut expressions: Vec<*mut Node> = Vec::new();
        for call in &grouping.calls {
            if shape.mode == Mode::Final {
                shape.calls.push([plan::state_column(columns, *call), None]);
                continue;
            }
            let mut append = |nodes: &[NodeRef]| {
                expressions.extend(nodes.iter().map(|node| node.raw::<Node>()));
                (!nodes.is_empty()).then(|| expressions.len() - nodes.len())
            };
            let call = Ref::of(*call);
            shape.calls.push([
                append(&[arguments(call), children!(call.aggdirectargs)].concat()),
                append(child!(call.aggfilter).as_slice()),
            ]);
        }
        for expression in expressions {
            (*scan).custom_exprs = lappend((*scan).custom_exprs, copyObjectImpl(expression.cast()));
        }
        (shape.columns, shape.keys) = (columns.len(), grouping.keys.clone());
        (*scan).custom_private = shape.encode();
    }
}

/// Whether GROUP BY or DISTINCT compares all keys with their default equality.
///
/// # Safety
/// The clauses must belong to the query that `root` plans.
unsafe fn uses_key_equality(root: *mut PlannerInfo, clauses: *mut List) -> bool {
    // SAFETY: each clause refers to an entry of the target list.
    unsafe {
        pointers::<SortGroupClause>(clauses).into_iter().all(|clause| {
            NodeRef::new(get_sortgroupclause_expr(clause, (*root).processed_tlist))
                .is_some_and(|key| is_key_equality((*clause).eqop, key))
        })
    }
}

/// Whether a coordinator has asked for PostgreSQL's transition states, which it marks with empty column names.
fn returns_states(root: Ref<PlannerInfo>) -> bool {
    items!(root.processed_tlist, TargetEntry).any(|entry| {
        // SAFETY: a name that is not null is terminated.
        let is_marked = unsafe { entry.resname.as_ref() } == Some(&0);
        is_marked && entry.value().without_relabeling().tag() == NodeTag::T_Aggref
    })
}

/// The keys of SELECT DISTINCT. Its input may also have columns that only a window or GROUP BY needed.
///
/// # Safety
/// `root` must be the planner's.
unsafe fn distinct_expressions(root: *mut PlannerInfo) -> Vec<*mut Node> {
    // SAFETY: each clause refers to an entry of the target list.
    unsafe { pointers(get_sortgrouplist_exprs((*(*root).parse).distinctClause, (*root).processed_tlist)) }
}
