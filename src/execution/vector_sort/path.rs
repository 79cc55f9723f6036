//! Planner paths of VectorSort and VectorWindow, and their conversion to plans.

use super::node;
use super::plan::SortPlan;
use crate::execution::batch_path::{BatchPath, batch_cost, can_project, gives_batches, have_kinds, string_cost};
use crate::pg::compat::{list, pointers};
use crate::pg::node::{NodeRef, Planner, PlannerRel, Ref, children, field, items, list_of};
use crate::pg::pg_sys::*;
use orochi_kernels::order::Method;
use pgrx::pg_guard;
use std::ptr::null_mut;

// Costs per row, in units of `cpu_operator_cost`.
const SORT_COST: f64 = 2.0;
const KEY_COST: f64 = 1.0;
const COMPARATOR_KEY_COST: f64 = 4.0;
const COLUMN_COST: f64 = 0.5;
const EXCHANGE_COLUMN_COST: f64 = 0.3;
const PRUNE_COST: f64 = 0.5;
const PRUNE_COLUMN_COST: f64 = 0.25;
const COLLECT_COLUMN_COST: f64 = 0.5;
/// Sorting buckets, relative to one large sort.
const HASHED_FACTOR: f64 = 0.7;
/// The fixed cost of buckets. It also keeps small inputs in sort order, as PostgreSQL returns them.
const BUCKETS_COST: f64 = 30_000.0;

#[repr(C)]
pub struct OperatorPath {
    pub base: BatchPath,
    /// Columns that the node adds to its child's.
    pub computed: *mut List,
    pub expressions: *mut List,
    pub filters: *mut List,
}

pub fn operator_cost() -> Cost {
    // SAFETY: a setting, which only this thread changes.
    unsafe { cpu_operator_cost }
}

pub fn target(path: Ref<Path>) -> Ref<PathTarget> {
    field!(path.pathtarget).unwrap_or_else(|| unreachable!("path without a target"))
}

pub fn is_vectorized(path: Ref<Path>) -> bool {
    // SAFETY: the handle points to a well-formed path.
    unsafe { gives_batches(path.raw()) }
}

/// The cost of reading a path in batches.
pub fn input_cost(path: Ref<Path>) -> Cost {
    if !is_vectorized(path) {
        return path.total_cost
            + path.rows * target(path).expressions().len() as f64 * COLLECT_COLUMN_COST * operator_cost();
    }
    // SAFETY: the handle points to a well-formed path.
    unsafe { batch_cost(path.raw()) }
}

/// The paths that an operator can read, cheapest first.
pub fn inputs(root: Planner, mut paths: Vec<Ref<Path>>) -> Vec<Ref<Path>> {
    paths.retain(|path| {
        // setrefs.c finds columns by their expressions. Equal ones can differ if they are volatile or nulled by grouping sets.
        let columns = target(*path).expressions();
        let is_ambiguous = |(index, column): (usize, &NodeRef)| {
            column.is_volatile()
                || !root.query().groupingSets.is_null()
                    && (column.tag() == NodeTag::T_Const || columns[..index].iter().any(|other| other.equals(*column)))
        };
        // Collecting a table's rows would detoast values that PostgreSQL's nodes leave alone.
        let is_table = field!(path.parent)
            .is_some_and(|rel| rel.reloptkind == RelOptKind::RELOPT_BASEREL && rel.rtekind == RTEKind::RTE_RELATION);
        // SAFETY: a target has a list of expressions.
        let fits = unsafe { have_kinds(target(*path).exprs) };
        fits && path.param_info.is_null()
            && !columns.iter().enumerate().any(is_ambiguous)
            && (!is_table || is_vectorized(*path))
    });
    paths.sort_by(|a, b| input_cost(*a).total_cmp(&input_cost(*b)));
    paths
}

/// The paths of ORDER BY's input that need a sort. Core adds the others to the output itself, where `add_path` may free them.
pub fn unsorted(root: Planner, input: PlannerRel) -> Vec<Ref<Path>> {
    // SAFETY: a freed path stays within the planner's memory, and no longer has this parent once it is overwritten.
    let needs_sort = |path: &Ref<Path>| {
        path.parent == input.raw() && !unsafe { pathkeys_contained_in(root.sort_pathkeys, path.pathkeys) }
    };
    input.paths().into_iter().filter(needs_sort).collect()
}

/// The processes among which a path's rows are divided, as `get_parallel_divisor` counts them.
pub fn processes(path: Ref<Path>) -> f64 {
    let workers = f64::from(path.parallel_workers);
    workers + (1.0 - 0.3 * workers).max(0.0)
}

/// The plan and the input of a VectorSort path.
pub fn as_sort(path: Ref<Path>) -> Option<(SortPlan, Ref<Path>)> {
    let custom =
        path.node().cast::<CustomPath>().filter(|custom| std::ptr::eq(custom.methods, &node::PATH_METHODS.0))?;
    // SAFETY: `sort` made the path, with an encoded plan and one child.
    unsafe { Some((SortPlan::decode(custom.custom_private), Ref::of(pointers(custom.custom_paths)[0]))) }
}

impl OperatorPath {
    /// A path with the rows, columns and order of its child. It lives in the planner's memory.
    pub fn new(
        methods: &'static CustomPathMethods,
        rel: PlannerRel,
        child: Ref<Path>,
        private: *mut List,
    ) -> &'static mut Self {
        // SAFETY: zero is valid for all fields, and the list holds a path.
        let (path, children) = unsafe { (&mut *palloc0(size_of::<Self>()).cast::<Self>(), list([child.raw()])) };
        let custom = &mut path.base.base;
        custom.path = Path {
            type_: NodeTag::T_CustomPath,
            pathtype: NodeTag::T_CustomScan,
            parent: rel.raw(),
            parallel_aware: false,
            ..*child
        };
        custom.path.parallel_safe &= rel.consider_parallel || child.parallel_workers > 0;
        (custom.methods, custom.flags) = (methods, CUSTOMPATH_SUPPORT_PROJECTION);
        (custom.custom_paths, custom.custom_private) = (children, private);
        path
    }

    pub fn path(&mut self) -> &mut Path {
        &mut self.base.base.path
    }

    /// Sets the total costs: `batches` for a vectorized parent, and `rows` more for others.
    pub fn finish(&'static mut self, batches: Cost, rows: Cost) -> Ref<Path> {
        self.base.batch_cost = batches;
        self.path().startup_cost = self.path().startup_cost.min(batches);
        self.path().total_cost = batches + rows;
        // SAFETY: the filters are a list of expressions, and the path is complete.
        unsafe {
            self.base.batches = can_project(self.filters);
            Ref::of(std::ptr::from_mut(self).cast())
        }
    }
}

/// A VectorSort path. With `exchanges`, each process gets whole groups of the hashed keys.
pub fn sort(
    root: Planner,
    rel: PlannerRel,
    child: Ref<Path>,
    mut plan: SortPlan,
    pathkeys: *mut List,
    exchanges: bool,
) -> Ref<Path> {
    let columns = target(child).expressions();
    let values: Vec<NodeRef> = plan.keys.iter().map(|key| columns[key.column]).collect();
    let methods: Vec<_> =
        plan.keys.iter().zip(&values).map(|(key, value)| key.method(*value, value.collation())).collect();
    let (width, processes) = (columns.len() as f64, if exchanges { processes(child) } else { 1.0 });
    let count_groups =
        |keys: &[NodeRef]| if keys.is_empty() { 1.0 } else { root.group_count(keys, child.rows * processes) };
    let groups = count_groups(&values[..plan.group_keys]);
    let can_prune = methods[..plan.group_keys].iter().all(|(_, equality)| equality.is_some())
        && methods.get(plan.group_keys).is_none_or(|(method, _)| method.is_number());
    let (mut sorted, mut work) = (child.rows, 0.0);
    let survivors = groups * plan.top as f64;
    if plan.top > 0 && can_prune && survivors * 2.0 < child.rows {
        work += child.rows * (PRUNE_COST + width * PRUNE_COLUMN_COST);
        sorted = survivors;
    } else {
        plan.top = 0;
    }
    let is_ranked =
        |index: usize| methods[index].0 == Method::Comparator && (index >= plan.hashed || methods[index].1.is_none());
    let keys: f64 = (0..methods.len()).map(|index| if is_ranked(index) { COMPARATOR_KEY_COST } else { KEY_COST }).sum();
    let mut per_row = SORT_COST + keys + width * COLUMN_COST;
    if plan.hashed > 0 {
        work += BUCKETS_COST;
        per_row *= HASHED_FACTOR;
    }
    if exchanges {
        let hashable: Vec<NodeRef> =
            (0..plan.hashed).filter(|index| methods[*index].1.is_some()).map(|index| values[index]).collect();
        per_row = (per_row + width * EXCHANGE_COLUMN_COST) * (processes / count_groups(&hashable)).max(1.0);
    }
    let is_scan =
        field!(child.parent).is_some_and(|rel| rel.reloptkind != RelOptKind::RELOPT_UPPER_REL) && is_vectorized(child);
    // SAFETY: a target has a list of expressions.
    let strings = if is_scan { child.rows * unsafe { string_cost(target(child).exprs) } } else { 0.0 };
    let cost = input_cost(child) + strings + (work + sorted * per_row) * operator_cost();
    let rows = if plan.is_distinct { groups / processes } else { sorted - plan.offset as f64 };
    let rows = if plan.count > 0 { rows.min(plan.count as f64) } else { rows }.max(1.0).round();
    let path = OperatorPath::new(&node::PATH_METHODS.0, rel, child, plan.encode());
    path.base.base.flags |= CUSTOMPATH_SUPPORT_BACKWARD_SCAN;
    *path.path() = Path { rows, pathkeys, startup_cost: cost, parallel_aware: exchanges, ..*path.path() };
    path.finish(cost, rows * operator_cost())
}

/// Gather Merge above a sorted partial path, or Gather above an unsorted one.
pub fn gather(root: Planner, rel: PlannerRel, path: Ref<Path>) -> Ref<Path> {
    let (root, rel, mut rows) = (root.raw(), rel.raw(), (path.rows * processes(path)).round());
    // SAFETY: the handles belong to the query that is being planned.
    unsafe {
        Ref::of(match path.pathkeys.is_null() {
            true => create_gather_path(root, rel, path.raw(), path.pathtarget, null_mut(), &mut rows).cast(),
            false => {
                create_gather_merge_path(root, rel, path.raw(), path.pathtarget, path.pathkeys, null_mut(), &mut rows)
                    .cast()
            }
        })
    }
}

/// Offers a new serial or partial path. The planner may free it, so nothing else may refer to it.
pub fn offer(rel: PlannerRel, path: Ref<Path>) {
    // SAFETY: the handles belong to the query that is being planned, and partial paths meet `add_partial_path`'s conditions.
    unsafe {
        if path.parallel_workers == 0 {
            add_path(rel.raw(), path.raw());
        } else if rel.consider_parallel && path.parallel_safe {
            add_partial_path(rel.raw(), path.raw());
        }
    }
}

#[pg_guard]
pub unsafe extern "C-unwind" fn plan(
    _root: *mut PlannerInfo,
    _rel: *mut RelOptInfo,
    path: *mut CustomPath,
    targets: *mut List,
    _clauses: *mut List,
    plans: *mut List,
) -> *mut Plan {
    // SAFETY: only an `OperatorPath` has this callback. Core has planned its one child, and the node is registered under the path's name.
    unsafe {
        let (own, child) = (Ref::of(path.cast::<OperatorPath>()), Ref::of(pointers::<Plan>(plans)[0]));
        let columns = items!(child.targetlist, TargetEntry).map(|entry| entry.value()).chain(children!(own.computed));
        let entries =
            columns.zip(1..).map(|(column, number)| makeTargetEntry(column.copy().raw(), number, null_mut(), false));
        let scan = &mut *palloc0(size_of::<CustomScan>()).cast::<CustomScan>();
        (scan.scan.plan.type_, scan.scan.plan.targetlist, scan.scan.plan.qual) =
            (NodeTag::T_CustomScan, targets, own.filters);
        (scan.flags, scan.methods) = ((*path).flags, GetCustomScanMethods((*(*path).methods).CustomName, false));
        (scan.custom_plans, scan.custom_private, scan.custom_scan_tlist) =
            (plans, (*path).custom_private, list(entries));
        scan.custom_exprs = list_of(children!(own.expressions).into_iter().map(NodeRef::copy));
        std::ptr::from_mut(scan).cast()
    }
}
