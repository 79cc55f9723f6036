//! The path and the plan node of a DistributedScan.

use super::estimate;
use crate::cluster::executor::exchange::decode;
use crate::cluster::executor::read::scan;
use crate::cluster::executor::remote_query::RemoteQuery;
use crate::cluster::transaction::snapshot;
use crate::execution::custom_node::Methods;
use crate::pg::compat;
use crate::pg::memory::{Context, ContextOwned};
use crate::pg::node::{NodeList, NodeRef, PathView, Planner, PlannerRel, Ref, field, paths, set};
use crate::pg::pg_sys::{self, Cost, CustomPath, CustomPathMethods, List, Path, PathTarget, RestrictInfo};

static METHODS: Methods<CustomPathMethods> = Methods(CustomPathMethods {
    CustomName: scan::NAME.as_ptr(),
    PlanCustomPath: Some(create_plan),
    ReparameterizeCustomPathByChild: None,
});

/// A path that the planner has chosen.
pub struct Chosen {
    pub root: Planner,
    pub rel: PlannerRel,
    pub path: Ref<Path>,
    /// What the node has to return.
    pub outputs: Vec<NodeRef>,
    /// For a base relation: the conditions to check, in order.
    pub conditions: Vec<NodeRef>,
}

/// What the plan node does.
pub struct Scan {
    pub query: RemoteQuery,
    /// The expressions that the query returns; `None` for rows of the relation's table.
    pub columns: Option<Vec<NodeRef>>,
    /// Checked on the coordinator.
    pub filter: Vec<NodeRef>,
}

type Plan = Box<dyn Fn(Chosen) -> Scan>;

#[derive(Clone, Copy)]
pub struct ScanPath {
    pub rel: PlannerRel,
    pub target: Ref<PathTarget>,
    /// Reads the coordinator's own shards.
    pub local: Option<Ref<Path>>,
    pub parameterization: Option<Ref<pg_sys::ParamPathInfo>>,
    /// Empty unless the scan merges sorted rows.
    pub pathkeys: NodeList,
    pub rows: f64,
    pub startup_cost: Cost,
    pub total_cost: Cost,
}

impl ScanPath {
    /// All rows of a relation: first those of `local`, then those of the other nodes.
    pub fn new(rel: PlannerRel, local: Option<Ref<Path>>) -> Self {
        let (local_rows, startup_cost, local_cost) =
            local.map_or((0.0, 0.0, 0.0), |local| (local.rows, local.startup_cost, local.total_cost));
        let total_cost =
            local_cost + estimate::fan_out_cost() + estimate::transfer_cost((rel.rows - local_rows).max(1.0));
        Self {
            rel,
            target: rel.target(),
            local,
            parameterization: None,
            pathkeys: NodeList::EMPTY,
            rows: rel.rows,
            startup_cost,
            total_cost,
        }
    }

    /// For a path that returns its first row only when all nodes have finished.
    pub fn with_blocking_cost(self, cost: Cost) -> Self {
        Self { startup_cost: cost, total_cost: cost, ..self }
    }

    /// `plan` is called if the planner chooses the path.
    pub fn build(self, plan: impl Fn(Chosen) -> Scan + 'static) -> Ref<Path> {
        self.build_with_inputs(Vec::new(), plan)
    }

    /// The same for a query that reads the rows of other paths from exchanges. If there are any, `local` must be `None`.
    pub fn build_with_inputs(self, inputs: Vec<Ref<Path>>, plan: impl Fn(Chosen) -> Scan + 'static) -> Ref<Path> {
        let children = Vec::from_iter(self.local.into_iter().chain(inputs));
        let custom = paths::custom(&METHODS.0, self.rel, &children);
        set!(
            custom,
            path.pathtarget = self.target,
            path.param_info = self.parameterization,
            path.pathkeys = self.pathkeys,
            path.rows = self.rows,
            path.startup_cost = self.startup_cost.min(self.total_cost),
            path.total_cost = self.total_cost
        );
        let plan = Context::current().alloc(ContextOwned::<Plan>::bind(Box::new(plan)));
        // SAFETY: PostgreSQL does not read a path's private list, and the closure lives in the same context as the path.
        unsafe { (*custom.raw()).custom_private = compat::list([plan]) };
        custom.as_path()
    }
}

/// Whether a path is a DistributedScan, possibly below a projection, a cache or a DecodeBatches.
pub fn is_distributed(path: Ref<Path>) -> bool {
    let below = match path.view() {
        PathView::ProjectionPath(path) => field!(path.subpath),
        PathView::MemoizePath(path) => field!(path.subpath),
        _ => None,
    };
    let path = below.unwrap_or(path);
    decode::child_of_path(path).unwrap_or(path).as_custom(&METHODS.0).is_some()
}

#[pgrx::pg_guard]
unsafe extern "C-unwind" fn create_plan(
    root: *mut pg_sys::PlannerInfo,
    rel: *mut pg_sys::RelOptInfo,
    path: *mut CustomPath,
    targets: *mut List,
    clauses: *mut List,
    children: *mut List,
) -> *mut pg_sys::Plan {
    // SAFETY: the planner passes its own state, the chosen path, and three lists of nodes, which all outlive the call.
    let (root, rel, path, [targets, clauses, children]) = unsafe {
        (Ref::of(root), Ref::of(rel), Ref::of(path), [targets, clauses, children].map(|list| NodeList::new(list)))
    };
    // SAFETY: only `build_with_inputs` creates paths with this callback, and it stores the closure there.
    let plan = unsafe { (*pg_sys::list_nth(path.custom_private, 0).cast::<ContextOwned<Plan>>()).get() };
    // A Result node above checks pseudoconstant conditions.
    let conditions =
        clauses.items::<RestrictInfo>().filter(|clause| !clause.pseudoconstant).map(Ref::condition).collect();
    let chosen = Chosen { root, rel, path: path.as_path(), outputs: path.as_path().target().expressions(), conditions };

    let Some(Scan { query, columns, filter }) = plan.map(|plan| plan(chosen)) else {
        unreachable!("path without a closure")
    };
    snapshot::note_plan();
    let [private, expressions] = query.encode();
    let children = if query.includes_coordinator && query.inputs.is_empty() { NodeList::EMPTY } else { children };
    let is_scrollable = !query.inputs.is_empty() || children.items().all(Ref::can_scan_backward);
    let outputs = columns.iter().flatten().zip(1..).map(|(column, number)| column.copy().as_target(number, "column"));
    let node = Ref::custom_scan(&scan::SCAN_METHODS.0, targets);
    set!(
        node,
        scan.plan.qual = filter,
        scan.scanrelid = if columns.is_some() { 0 } else { rel.relid },
        flags = if is_scrollable { pg_sys::CUSTOMPATH_SUPPORT_BACKWARD_SCAN } else { 0 },
        custom_plans = children,
        custom_scan_tlist = NodeList::of(outputs),
        custom_exprs = expressions,
        custom_private = private
    );
    node.as_plan().raw()
}
