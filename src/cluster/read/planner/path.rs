//! The path and the plan node of a DistributedScan.

use super::estimate;
use crate::cluster::read::executor::scan;
use crate::cluster::read::remote_query::RemoteQuery;
use crate::cluster::snapshot;
use crate::execution::custom_node::Methods;
use crate::pg::memory::ContextOwned;
use crate::pg::node::{NodeRef, Planner, PlannerRel, Ref, field, list_of};
use crate::pg::pg_sys::{
    self, Cost, CustomPath, CustomPathMethods, CustomScan, List, NodeTag, Path, PathTarget, RestrictInfo,
};
use std::ptr::null_mut;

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
    /// Null unless the scan merges sorted rows.
    pub pathkeys: *mut List,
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
            pathkeys: null_mut(),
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
        let path = Path {
            type_: NodeTag::T_CustomPath,
            pathtype: NodeTag::T_CustomScan,
            parent: self.rel.raw(),
            pathtarget: self.target.raw(),
            param_info: self.parameterization.map_or(null_mut(), Ref::raw),
            pathkeys: self.pathkeys,
            rows: self.rows,
            startup_cost: self.startup_cost.min(self.total_cost),
            total_cost: self.total_cost,
            ..Default::default()
        };
        // SAFETY: all pointers come from handles. PostgreSQL does not look into a path's private list, whose closure lives as long as the path.
        unsafe {
            let custom_private =
                crate::pg::compat::list([Ref::alloc(ContextOwned::<Plan>::bind(Box::new(plan))).raw()]);
            let custom_paths = list_of(self.local.into_iter().chain(inputs).map(Ref::node));
            Ref::of(
                Ref::alloc(CustomPath {
                    path,
                    custom_paths,
                    custom_private,
                    methods: &raw const METHODS.0,
                    ..Default::default()
                })
                .raw()
                .cast(),
            )
        }
    }
}

/// Whether a path is a DistributedScan, possibly below a projection or a cache.
pub fn is_distributed(path: Ref<Path>) -> bool {
    let projected = path.node().cast::<pg_sys::ProjectionPath>().and_then(|path| field!(path.subpath));
    let below = projected.or_else(|| path.node().cast::<pg_sys::MemoizePath>().and_then(|path| field!(path.subpath)));
    below
        .unwrap_or(path)
        .node()
        .cast::<CustomPath>()
        .is_some_and(|path| std::ptr::eq(path.methods, &raw const METHODS.0))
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
    // SAFETY: core's arguments, for a path that `ScanPath::build` has made.
    let (chosen, plan) = unsafe {
        let clauses = NodeRef::members(clauses).into_iter().filter_map(NodeRef::cast::<RestrictInfo>);
        // A Result node above checks pseudoconstant conditions.
        let conditions = clauses.filter(|clause| !clause.pseudoconstant).map(Ref::condition).collect();
        let outputs = Ref::of((*path).path.pathtarget).expressions();
        let plan = (*pg_sys::list_nth((*path).custom_private, 0).cast::<ContextOwned<Plan>>()).get();
        (Chosen { root: Ref::of(root), rel: Ref::of(rel), path: Ref::of(path.cast()), outputs, conditions }, plan)
    };
    let relation = chosen.rel.relid;
    let Some(Scan { query, columns, filter }) = plan.map(|plan| plan(chosen)) else {
        unreachable!("path without a closure")
    };
    snapshot::note_plan();
    let [custom_private, custom_exprs] = query.encode();
    let plan =
        pg_sys::Plan { type_: NodeTag::T_CustomScan, targetlist: targets, qual: list_of(filter), ..Default::default() };
    let custom_plans = if query.includes_coordinator && query.inputs.is_empty() { null_mut() } else { children };
    // SAFETY: the list holds the plans of the path's children.
    let is_scrollable = !query.inputs.is_empty()
        || unsafe { NodeRef::members(custom_plans).iter().all(|child| pg_sys::ExecSupportsBackwardScan(child.raw())) };
    let scan = CustomScan {
        scan: pg_sys::Scan { plan, scanrelid: if columns.is_some() { 0 } else { relation } },
        flags: if is_scrollable { pg_sys::CUSTOMPATH_SUPPORT_BACKWARD_SCAN } else { 0 },
        custom_plans,
        custom_scan_tlist: list_of(
            columns
                .into_iter()
                .flatten()
                .zip(1..)
                .map(|(column, number)| column.copy().as_target(number, "column").node()),
        ),
        custom_exprs,
        custom_private,
        methods: &raw const scan::SCAN_METHODS.0,
        ..Default::default()
    };
    // SAFETY: the node has its tag, and its lists are core's or new.
    unsafe { NodeRef::alloc(scan) }.raw()
}
