//! Planner paths for VectorTopN.

use super::node;
use super::plan::{self, SortColumn, TopNSpec};
use crate::execution::batch_path::string_cost;
use crate::execution::batch_path::{batch_cost, batch_source};
use crate::execution::custom_node::Methods;
use crate::execution::expression::kind_of;
use crate::execution::memory;
use crate::execution::settings;
use crate::execution::vector_sort::keys::default_equality;
use crate::execution::vector_sort::path::unsorted;
use crate::pg::compat::{list, pointers};
use crate::pg::error::OrochiError;
use crate::pg::node::{NodeRef, Ref};
use crate::pg::pg_sys::*;
use orochi_kernels::batch::MAX_ROWS;
use pgrx::pg_guard;

static PATH_METHODS: Methods<CustomPathMethods> = Methods(CustomPathMethods {
    CustomName: node::NAME.as_ptr(),
    PlanCustomPath: Some(plan_path),
    ReparameterizeCustomPathByChild: None,
});

/// Comparing a row of a batch with the last one that is kept, in units of `cpu_operator_cost`.
const ROW_COST: f64 = 0.2;
/// Replacing a group's first row, which can happen once per group and batch; likewise.
const REPLACE_COST: f64 = 6.0;

/// Bytes that a row takes besides its values, about: tuple header, keys, allocator.
const ROW_OVERHEAD: f64 = 128.0;

/// Keys that tell groups apart.
const MAX_KEYS: usize = 60;

/// Our path: core's part, then ours.
#[repr(C)]
struct TopPath {
    base: CustomPath,
    /// What the node gets to know.
    private: *mut List,
}

/// Adds a path that finds the first rows of batches, if the query asks for no more than some and types allow it.
///
/// # Safety
/// Arguments as core passes them to `create_upper_paths_hook` for `UPPERREL_ORDERED`.
pub unsafe fn add_paths(root: *mut PlannerInfo, input: *mut RelOptInfo, output: *mut RelOptInfo) {
    // SAFETY: the caller's promise.
    unsafe {
        // Where only constants are sorted by there is nothing to do. PostgreSQL then takes the input's paths for the output's own, too, and so may free one
        // that a path of ours would still need.
        if !settings::enable_vectorized_execution() || (*root).sort_pathkeys.is_null() {
            return;
        }
        let Some(limit) = limit(root) else { return };
        let target = (*root).upper_targets[UpperRelationKind::UPPERREL_ORDERED as usize];

        let partial = batch_source((*input).partial_pathlist);
        let serial = batch_source(list(unsorted(Ref::of(root), Ref::of(input)).into_iter().map(Ref::raw)));
        for child in serial.into_iter().chain(partial) {
            let mut rows = (*child).rows.min(f64::from(limit));
            let Some(columns) = sort_columns((*(*root).parse).sortClause, child).filter(|_| fits(child, rows)) else {
                continue;
            };
            let mut path = path(output, child, TopNSpec::First(limit), &columns, rows).cast::<Path>();
            (*path).pathkeys = (*root).sort_pathkeys;
            let first_key = columns.first().map(|column| pointers::<Node>((*(*child).pathtarget).exprs)[column.place]);
            let is_number =
                first_key.and_then(|key| kind_of(exprType(key))).is_some_and(|kind| kind.pointed_len().is_none());
            if is_number
                && (*input).rtekind == RTEKind::RTE_RELATION
                && (*input).reloptkind == RelOptKind::RELOPT_BASEREL
            {
                // A serial scan skips most rows by zone maps or distance bounds, before any string is filtered.
                if Some(child) == partial {
                    continue;
                }
                let clauses = extract_actual_clauses((*input).baserestrictinfo, false);
                let saved = (string_cost(clauses) * (*input).tuples).min(batch_cost(child) * 0.9);
                (*path).startup_cost -= saved;
                (*path).total_cost -= saved;
            }
            if Some(child) == partial {
                // The final target, which may be restricted to the leader, is computed above Gather Merge.
                (*path).parallel_safe = true;
                (*path).parallel_workers = (*child).parallel_workers;
                path = create_gather_merge_path(
                    root,
                    output,
                    path,
                    (*path).pathtarget,
                    (*path).pathkeys,
                    std::ptr::null_mut(),
                    &mut rows,
                )
                .cast();
            }
            let same = target.is_null() || target == (*path).pathtarget;
            add_path(output, if same { path } else { apply_projection_to_path(root, output, path, target) });
        }
    }
}

/// Adds a path that finds the first row of each group, for DISTINCT ON.
///
/// # Safety
/// Arguments as core passes them to `create_upper_paths_hook` for `UPPERREL_DISTINCT`.
pub unsafe fn add_distinct_paths(root: *mut PlannerInfo, input: *mut RelOptInfo, output: *mut RelOptInfo) {
    // SAFETY: the caller's promise.
    unsafe {
        let query = &*(*root).parse;
        if !settings::enable_vectorized_execution() || !query.hasDistinctOn || query.hasTargetSRFs {
            return;
        }
        let Some(child) = batch_source((*input).pathlist) else { return };
        // What is DISTINCT comes first in ORDER BY, unless that says less.
        let keys = list_length(query.distinctClause);
        let (order, pathkeys) = match list_length(query.sortClause) >= keys {
            true => (query.sortClause, (*root).sort_pathkeys),
            false => (query.distinctClause, (*root).distinct_pathkeys),
        };
        let Some(columns) = sort_columns(order, child) else { return };
        let expressions = pointers::<Node>((*(*child).pathtarget).exprs);
        let groups: Vec<*mut Node> =
            columns.iter().take(keys as usize).map(|column| expressions[column.place]).collect();
        if groups.len() > MAX_KEYS
            || groups.iter().any(|group| NodeRef::new(*group).and_then(default_equality).is_none())
        {
            return;
        }
        let rows = estimate_num_groups(root, list(groups), (*child).rows, std::ptr::null_mut(), std::ptr::null_mut());
        if !fits(child, rows) {
            return;
        }
        let path = path(output, child, TopNSpec::PerGroup(keys), &columns, rows).cast::<Path>();
        let replacing = (*child).rows * (rows / MAX_ROWS as f64).min(1.0) * REPLACE_COST * cpu_operator_cost;
        (*path).startup_cost += replacing;
        (*path).total_cost += replacing;
        (*path).pathkeys = pathkeys;
        add_path(output, path);
    }
}

/// Whether so many rows of a child have room in memory, with some to spare.
///
/// # Safety
/// `child` must be a path.
unsafe fn fits(child: *mut Path, rows: f64) -> bool {
    // SAFETY: the caller's promise.
    unsafe { rows * (f64::from((*(*child).pathtarget).width) + ROW_OVERHEAD) < memory::expected_limit() as f64 / 2.0 }
}

/// How many rows the query asks for, those that OFFSET leaves out included, if that is known and no other node asks for more.
///
/// # Safety
/// As for [`add_paths`].
unsafe fn limit(root: *mut PlannerInfo) -> Option<i32> {
    // SAFETY: the caller's promise; each node has the type that its tag says.
    unsafe {
        let query = &*(*root).parse;
        // Rows that have changed when they are locked may fall out, and the next ones come in their place.
        if query.limitCount.is_null()
            || query.limitOption != LimitOption::LIMIT_OPTION_COUNT
            || !query.rowMarks.is_null()
            || query.hasTargetSRFs
        {
            return None;
        }
        let number = |node: *mut Node| {
            if node.is_null() {
                return Some(0);
            }
            let known = &*node.cast::<Const>();
            (known.xpr.type_ == NodeTag::T_Const && !known.constisnull).then_some(known.constvalue.value() as i64)
        };
        let (count, offset) = (number(query.limitCount)?, number(query.limitOffset)?);
        let all = count.checked_add(offset).filter(|all| count > 0 && offset >= 0 && *all > 0)?;
        i32::try_from(all).ok()
    }
}

/// The columns of a path that clauses of the query sort by, if their order is known here.
///
/// # Safety
/// As for [`add_paths`].
unsafe fn sort_columns(order: *mut List, child: *mut Path) -> Option<Vec<SortColumn>> {
    // SAFETY: the caller's promise.
    unsafe {
        let target = (*child).pathtarget;
        // setrefs.c would map equal volatile expressions to the same column.
        if (*target).sortgrouprefs.is_null() || contain_volatile_functions((*target).exprs.cast()) {
            return None;
        }
        let expressions = pointers::<Node>((*target).exprs);
        let references = std::slice::from_raw_parts((*target).sortgrouprefs, expressions.len());
        let column = |clause: *mut SortGroupClause| {
            let place = references.iter().position(|reference| *reference == (*clause).tleSortGroupRef)?;
            let type_oid = exprType(expressions[place]);
            let known = lookup_type_cache(type_oid, (TYPECACHE_LT_OPR | TYPECACHE_GT_OPR) as i32);
            let descending = match (*clause).sortop {
                operator if operator == (*known).lt_opr => false,
                operator if operator == (*known).gt_opr => true,
                _ => return None,
            };
            Some(SortColumn { place, descending, nulls_first: (*clause).nulls_first })
        };
        pointers::<SortGroupClause>(order).into_iter().map(column).collect()
    }
}

/// # Safety
/// As for [`add_paths`].
unsafe fn path(
    output: *mut RelOptInfo,
    child: *mut Path,
    wanted: TopNSpec,
    columns: &[SortColumn],
    rows: f64,
) -> *mut TopPath {
    // SAFETY: the caller's promise; the path is zeroed, then its fields are set.
    unsafe {
        let path = palloc0(size_of::<TopPath>()).cast::<TopPath>();
        (*path).private = plan::encode(wanted, columns);
        let base = &raw mut (*path).base;
        (*base).path.type_ = NodeTag::T_CustomPath;
        (*base).path.pathtype = NodeTag::T_CustomScan;
        (*base).path.parent = output;
        (*base).path.pathtarget = (*child).pathtarget;
        (*base).path.parallel_safe = (*output).consider_parallel && (*child).parallel_safe;
        (*base).path.rows = rows;
        let kept = rows.max(2.0);
        let walked = if matches!(wanted, TopNSpec::First(_)) { (kept / MAX_ROWS as f64 - 1.0).max(0.0) } else { 0.0 };
        // Each batch that changes the heap walks all of it.
        let looking = (*child).rows * (columns.len() as f64 + walked) * ROW_COST;
        (*base).path.startup_cost = batch_cost(child) + (looking + kept * kept.log2() * 2.0) * cpu_operator_cost;
        (*base).path.total_cost = (*base).path.startup_cost + (*base).path.rows * cpu_tuple_cost;
        (*base).custom_paths = lappend(std::ptr::null_mut(), child.cast());
        // PostgreSQL's sort, if it has to help, does not leave rows out on the way back.
        let backwards = if matches!(wanted, TopNSpec::First(_)) { CUSTOMPATH_SUPPORT_BACKWARD_SCAN } else { 0 };
        (*base).flags = CUSTOMPATH_SUPPORT_PROJECTION | backwards;
        (*base).methods = &raw const PATH_METHODS.0;
        path
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn plan_path(
    _root: *mut PlannerInfo,
    _rel: *mut RelOptInfo,
    path: *mut CustomPath,
    targets: *mut List,
    _clauses: *mut List,
    plans: *mut List,
) -> *mut Plan {
    // SAFETY: core's arguments; the node is zeroed, then its fields are set.
    unsafe {
        let Some(child) = pointers::<Plan>(plans).first().copied() else {
            OrochiError::Internal("VectorTopN has no child plan".into()).raise();
        };
        let scan = palloc0(size_of::<CustomScan>()).cast::<CustomScan>();
        (*scan).scan.plan.type_ = NodeTag::T_CustomScan;
        (*scan).scan.plan.targetlist = targets;
        (*scan).flags = (*path).flags;
        (*scan).methods = &raw const node::SCAN_METHODS.0;
        (*scan).custom_plans = plans;
        for (number, entry) in pointers::<TargetEntry>((*child).targetlist).into_iter().enumerate() {
            let copy = copyObjectImpl((*entry).expr.cast()).cast::<Expr>();
            let entry = makeTargetEntry(copy, number as i16 + 1, std::ptr::null_mut(), false);
            (*scan).custom_scan_tlist = lappend((*scan).custom_scan_tlist, entry.cast());
        }
        (*scan).custom_private = (*path.cast::<TopPath>()).private;
        scan.cast()
    }
}
