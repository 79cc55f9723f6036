//! Planner paths of VectorSort and VectorWindow, and their conversion to plans.

use super::node;
use super::plan::SortPlan;
use crate::execution::batch_path::{batch_cost, can_project, have_kinds, output_of, produces_batches, string_cost};
use crate::execution::custom_path::{
    BatchPath, BatchPathRef, PathType, Payload, PlanSource, child_columns, set_scan_columns,
};
use crate::execution::toast_cost::toast_cost;
use crate::pg::node::{EntryKind, NodeList, NodeRef, Planner, PlannerRel, Ref, costs, field, nodes, set};
use crate::pg::pg_sys::{CustomScan, Path};
use orochi_kernels::order::Method;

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

#[derive(Clone, Copy, Default)]
pub struct OperatorPlan {
    /// Columns that the node adds to its child's.
    pub computed: NodeList,
    pub expressions: NodeList,
    pub filters: NodeList,
}

/// The cost of reading a path in batches.
pub fn input_cost(root: Planner, path: Ref<Path>) -> f64 {
    if !produces_batches(path) {
        return path.total_cost
            + toast_cost(root, path)
            + path.rows * path.target().expressions().len() as f64 * COLLECT_COLUMN_COST * costs::cpu_operator_cost();
    }
    batch_cost(path) + toast_cost(root, path)
}

/// The paths that an operator can read, cheapest first.
pub fn inputs(root: Planner, mut paths: Vec<Ref<Path>>) -> Vec<Ref<Path>> {
    paths.retain(|path| {
        // setrefs.c finds columns by their expressions. Equal ones can differ if they are volatile or nulled by grouping sets.
        let columns = path.target().expressions();
        let is_ambiguous = |(index, column): (usize, &NodeRef)| {
            column.is_volatile()
                || !root.query().groupingSets.is_null()
                    && (column.as_const().is_some() || columns[..index].iter().any(|other| other.equals(*column)))
        };
        // Heaps, index scans and remote scans keep PostgreSQL's nodes.
        let is_table = field!(path.parent).is_some_and(|rel| rel.is_base() && rel.entry_kind() == EntryKind::Relation);
        let fits = have_kinds(output_of(*path));
        fits && path.param_info.is_null()
            && !columns.iter().enumerate().any(is_ambiguous)
            && (!is_table || produces_batches(*path))
    });
    paths.sort_by(|a, b| input_cost(root, *a).total_cmp(&input_cost(root, *b)));
    paths
}

/// The paths of ORDER BY's input that need a sort. PostgreSQL adds the others to the output, where `add_path` may free them.
pub fn unsorted(root: Planner, input: PlannerRel) -> Vec<Ref<Path>> {
    let needs_sort = |path: &Ref<Path>| {
        // A freed path stays within the planner's memory, and no longer has this parent once it is overwritten.
        path.parent == input.raw() && !path.is_sorted_by(nodes!(root.sort_pathkeys))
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
    let custom = path.as_custom(&node::PATH_TYPE.methods.0)?;
    Some((SortPlan::decode(nodes!(custom.custom_private)), custom.child(0)?))
}

impl OperatorPlan {
    /// A path with the rows, columns and order of its child. It costs `batches` below a vectorized parent, and `rows` more below others.
    pub fn path(
        self,
        kind: &'static PathType<Self>,
        rel: PlannerRel,
        child: Ref<Path>,
        private: NodeList,
        [batches, rows]: [f64; 2],
    ) -> Ref<BatchPath<Self>> {
        let path = kind.create(rel, &[child], self);
        path.imitate(child);
        set!(path, base.custom_private = private, batch_cost = batches, batches = can_project(self.filters));
        set!(
            path.header(),
            parallel_aware = false,
            parallel_safe = child.parallel_safe && (rel.consider_parallel || child.parallel_workers > 0),
            startup_cost = child.startup_cost.min(batches),
            total_cost = batches + rows
        );
        path
    }
}

impl Payload for OperatorPlan {
    fn plan(self, scan: Ref<CustomScan>, _: PlanSource) {
        set_scan_columns(scan, child_columns(scan, 0).into_iter().chain(self.computed.iter()));
        set!(scan, scan.plan.qual = self.filters, custom_exprs = self.expressions.copy());
    }
}

/// A VectorSort path. With `exchanges`, each process gets whole groups of the hashed keys.
pub fn sort(
    root: Planner,
    rel: PlannerRel,
    child: Ref<Path>,
    mut plan: SortPlan,
    pathkeys: NodeList,
    exchanges: bool,
) -> Ref<Path> {
    let columns = child.target().expressions();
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
    let is_scan = field!(child.parent).is_some_and(|rel| !rel.is_upper()) && produces_batches(child);
    let strings = if is_scan { child.rows * string_cost(output_of(child)) } else { 0.0 };
    let cost = input_cost(root, child) + strings + (work + sorted * per_row) * costs::cpu_operator_cost();
    let rows = if plan.is_distinct { groups / processes } else { sorted - plan.offset as f64 };
    let rows = if plan.count > 0 { rows.min(plan.count as f64) } else { rows }.max(1.0).round();
    let path = OperatorPlan::default().path(
        &node::PATH_TYPE,
        rel,
        child,
        plan.encode(),
        [cost, rows * costs::cpu_operator_cost()],
    );
    path.allow_backward_scan();
    set!(path.header(), rows = rows, pathkeys = pathkeys, startup_cost = cost, parallel_aware = exchanges);
    path.header()
}

/// Gather Merge above a sorted partial path, or Gather above an unsorted one.
pub fn gather(root: Planner, rel: PlannerRel, path: Ref<Path>) -> Ref<Path> {
    let rows = (path.rows * processes(path)).round();
    if path.pathkeys.is_null() {
        root.gather(rel, path, path.target(), Some(rows))
    } else {
        root.gather_merge(rel, path, rows)
    }
}

/// Offers a new serial or partial path. The planner may free it, so nothing else may refer to it.
pub fn offer(rel: PlannerRel, path: Ref<Path>) {
    if path.parallel_workers == 0 {
        rel.add_path(path);
    } else if rel.consider_parallel && path.parallel_safe {
        rel.add_partial_path(path);
    }
}
