//! Creates paths and offers them to the planner.

use super::{NodeList, NodeRef, Planner, PlannerRel, Ref, Relids, field, nodes};
use crate::compat;
use crate::pg_sys::{self, CustomPath, CustomPathMethods, NodeTag, Path, PathTarget};
use std::ptr::null_mut;

/// A custom path with its relation's target, for the first field of a larger structure. Rows and costs are zero.
pub fn custom_header(methods: &'static CustomPathMethods, rel: PlannerRel, children: &[Ref<Path>]) -> CustomPath {
    let (type_, pathtype) = (NodeTag::T_CustomPath, NodeTag::T_CustomScan);
    let mut path = Path { type_, pathtype, parent: rel.raw(), pathtarget: rel.reltarget, ..Default::default() };
    for child in children {
        compat::inherit_disabled_nodes(&mut path, child);
    }
    let custom_paths = NodeList::of(children.iter().copied()).raw();
    CustomPath { path, methods, custom_paths, ..Default::default() }
}

/// A [`custom_header`] on its own.
pub fn custom(methods: &'static CustomPathMethods, rel: PlannerRel, children: &[Ref<Path>]) -> Ref<CustomPath> {
    // SAFETY: the header has its tag, and its pointers are static or come from a handle.
    unsafe { Ref::alloc(custom_header(methods, rel, children)) }
}

impl Ref<CustomPath> {
    pub fn as_path(self) -> Ref<Path> {
        // SAFETY: a CustomPath starts with a Path.
        unsafe { Ref::of(self.raw().cast()) }
    }

    pub fn child(self, index: usize) -> Option<Ref<Path>> {
        nodes!(self.custom_paths).get(index)?.cast()
    }
}

impl Ref<Path> {
    pub fn target(self) -> Ref<PathTarget> {
        field!(self.pathtarget).unwrap_or_else(|| unreachable!("path without a target"))
    }

    pub fn rel(self) -> PlannerRel {
        field!(self.parent).unwrap_or_else(|| unreachable!("path without a relation"))
    }

    /// The path, if it is a custom one with these methods.
    pub fn as_custom(self, methods: &CustomPathMethods) -> Option<Ref<CustomPath>> {
        self.node().cast::<CustomPath>().filter(|path| std::ptr::eq(path.methods, methods))
    }

    pub fn is_sorted_by(self, keys: NodeList) -> bool {
        // SAFETY: compares the pointers in the lists of two handles.
        unsafe { pg_sys::pathkeys_contained_in(keys.raw(), self.pathkeys) }
    }
}

impl Ref<PathTarget> {
    /// The sort or group reference of a column, counted from 0; 0 if it has none.
    pub fn reference(self, column: usize) -> u32 {
        let exists = !self.sortgrouprefs.is_null() && column < nodes!(self.exprs).len();
        // SAFETY: the array has an element for each expression.
        if exists { unsafe { *self.sortgrouprefs.add(column) } } else { 0 }
    }
}

impl PlannerRel {
    /// The planner frees this path or the relation's other paths if they lose, so handles of them must not be used afterwards.
    pub fn add_path(self, path: Ref<Path>) {
        // SAFETY: both come from handles, and the relation takes the path over.
        unsafe { pg_sys::add_path(self.raw(), path.raw()) };
    }

    /// Like [`Self::add_path`], for a parallel-safe path of a relation that considers parallelism.
    pub fn add_partial_path(self, path: Ref<Path>) {
        // SAFETY: both come from handles, and the relation takes the path over.
        unsafe { pg_sys::add_partial_path(self.raw(), path.raw()) };
    }

    /// Records that the relation is empty.
    pub fn mark_dummy(self) {
        // SAFETY: replaces the paths of a handle's relation without freeing them.
        unsafe { pg_sys::mark_dummy_rel(self.raw()) };
    }

    /// The number of workers for a parallel scan of so many table pages.
    pub fn workers_for(self, pages: f64, limit: i32) -> i32 {
        // SAFETY: reads scalar fields of a handle's relation.
        unsafe { pg_sys::compute_parallel_worker(self.raw(), pages, -1.0, limit) }
    }
}

impl Planner {
    /// A projection above a path, which is not changed.
    pub fn projection(self, rel: PlannerRel, path: Ref<Path>, target: Ref<PathTarget>) -> Ref<Path> {
        // SAFETY: all arguments come from handles, and the new node starts with a Path.
        unsafe { Ref::of(pg_sys::create_projection_path(self.raw(), rel.raw(), path.raw(), target.raw()).cast()) }
    }

    /// Changes the target of a path in place if it can project, and otherwise adds a projection.
    pub fn apply_projection(self, rel: PlannerRel, path: Ref<Path>, target: Ref<PathTarget>) -> Ref<Path> {
        // SAFETY: all arguments come from handles, and the result is the same path or a new one.
        unsafe { Ref::of(pg_sys::apply_projection_to_path(self.raw(), rel.raw(), path.raw(), target.raw())) }
    }

    /// Gather above a partial path. Without `rows`, it has the relation's.
    pub fn gather(self, rel: PlannerRel, path: Ref<Path>, target: Ref<PathTarget>, mut rows: Option<f64>) -> Ref<Path> {
        let (root, rows) = (self.raw(), rows.as_mut().map_or(null_mut(), std::ptr::from_mut));
        // SAFETY: `rows` is only read during the call, and the new node starts with a Path.
        unsafe {
            Ref::of(pg_sys::create_gather_path(root, rel.raw(), path.raw(), target.raw(), null_mut(), rows).cast())
        }
    }

    /// Gather Merge above a sorted partial path, with its target and order.
    pub fn gather_merge(self, rel: PlannerRel, path: Ref<Path>, mut rows: f64) -> Ref<Path> {
        let (root, rel, target, keys) = (self.raw(), rel.raw(), path.pathtarget, path.pathkeys);
        // SAFETY: `rows` is only read during the call, and the new node starts with a Path.
        unsafe {
            Ref::of(pg_sys::create_gather_merge_path(root, rel, path.raw(), target, keys, null_mut(), &mut rows).cast())
        }
    }

    /// Adds Gather and Gather Merge paths for a relation's partial paths.
    pub fn add_gather_paths(self, rel: PlannerRel) {
        // SAFETY: both come from handles.
        unsafe { pg_sys::generate_gather_paths(self.raw(), rel.raw(), false) };
    }

    /// Adds Append paths over members whose cheapest paths have been selected.
    pub fn add_append_paths(self, rel: PlannerRel, members: &[PlannerRel]) {
        assert!(members.iter().all(|member| !member.cheapest_total_path.is_null()));
        // SAFETY: the list is new, and each member has a cheapest path.
        unsafe { pg_sys::add_paths_to_append_rel(self.raw(), rel.raw(), NodeList::of(members.iter().copied()).raw()) };
    }

    /// One step of the query's aggregation: hashed, or plain without GROUP BY. The aggregates themselves are not costed.
    pub fn hash_aggregation(
        self,
        output: PlannerRel,
        input: Ref<Path>,
        split: pg_sys::AggSplit::Type,
        having: NodeList,
        groups: f64,
    ) -> Ref<Path> {
        use pg_sys::AggStrategy::{AGG_HASHED, AGG_PLAIN, AGG_SORTED};
        // With only constant keys, no input gives no group.
        let without_keys = if self.query().groupClause.is_null() { AGG_PLAIN } else { AGG_SORTED };
        let strategy = if self.group_keys().is_empty() { without_keys } else { AGG_HASHED };
        let (clauses, costs) = (self.group_clauses().raw(), pg_sys::AggClauseCosts::default());
        let (root, rel, input, target, having) =
            (self.raw(), output.raw(), input.raw(), output.reltarget, having.raw());
        // SAFETY: `costs` is only read during the call, the rest comes from handles, and the new node starts with a Path.
        unsafe {
            Ref::of(
                pg_sys::create_agg_path(root, rel, input, target, strategy, split, clauses, having, &costs, groups)
                    .cast(),
            )
        }
    }

    /// The pathkeys for sort clauses that refer to a target list.
    pub fn pathkeys(self, clauses: NodeList, targets: NodeList) -> NodeList {
        let (clauses, targets) = (clauses.raw_of::<pg_sys::SortGroupClause>(), targets.raw_of::<pg_sys::TargetEntry>());
        // SAFETY: the members of both lists have been checked, and the result is a new list.
        unsafe { NodeList::new(pg_sys::make_pathkeys_for_sortclauses(self.raw(), clauses, targets)) }
    }

    /// What a scan of a base relation needs from other relations; `None` if `outer` is empty.
    pub fn parameterization(self, rel: PlannerRel, outer: Relids) -> Option<Ref<pg_sys::ParamPathInfo>> {
        // SAFETY: all arguments come from handles, and the result is null or belongs to the relation.
        unsafe { Ref::new(pg_sys::get_baserel_parampathinfo(self.raw(), rel.raw(), outer.raw())) }
    }

    /// The cost of evaluating an expression.
    pub fn cost(self, expression: NodeRef) -> pg_sys::QualCost {
        let mut cost = pg_sys::QualCost::default();
        // SAFETY: walks a handle's tree, and writes to a local.
        unsafe { pg_sys::cost_qual_eval_node(&mut cost, expression.raw(), self.raw()) };
        cost
    }

    /// The cost of evaluating expressions or RestrictInfos.
    pub fn list_cost(self, expressions: NodeList) -> pg_sys::QualCost {
        expressions.node().map(|list| self.cost(list)).unwrap_or_default()
    }
}
