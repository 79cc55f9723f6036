//! Navigation in finished plans.

use super::{NodeList, NodeRef, PlanView, Ref, field, make, nodes, relids, set};
use crate::compat;
use crate::pg_sys::{self, CustomScan, CustomScanMethods, Plan, PlannedStmt, RangeTblEntry};
use std::ffi::CStr;

impl Ref<PlannedStmt> {
    #[inline]
    pub fn entry(self, index: i32) -> Option<Ref<RangeTblEntry>> {
        field!(self.rtable)?.member(index)?.cast()
    }

    #[inline]
    pub fn entries(self) -> impl Iterator<Item = Ref<RangeTblEntry>> {
        nodes!(self.rtable).items()
    }

    /// The run-time partition pruning of one of its nodes.
    #[inline]
    pub fn pruning(self, append: Ref<pg_sys::Append>) -> Option<Ref<pg_sys::PartitionPruneInfo>> {
        // SAFETY: the result is null or part of the plan, in which the node's index is valid.
        unsafe { Ref::new(compat::pruning(self.raw(), append.raw())) }
    }

    /// The top nodes of the main plan and of its subplans.
    pub fn roots(self) -> impl Iterator<Item = Ref<Plan>> {
        field!(self.planTree).into_iter().chain(nodes!(self.subplans).items())
    }
}

impl Ref<Plan> {
    /// The plans directly below, without subplans and the inputs of BitmapAnd and BitmapOr.
    pub fn children(self) -> impl Iterator<Item = Self> {
        let (members, subquery) = match self.view() {
            PlanView::Append(append) => (nodes!(append.appendplans), None),
            PlanView::MergeAppend(append) => (nodes!(append.mergeplans), None),
            PlanView::CustomScan(scan) => (nodes!(scan.custom_plans), None),
            PlanView::SubqueryScan(scan) => (NodeList::EMPTY, field!(scan.subplan)),
            _ => (NodeList::EMPTY, None),
        };
        members.items().chain([subquery, field!(self.lefttree), field!(self.righttree)].into_iter().flatten())
    }

    /// Its outputs, and the conjuncts of its filters and of its join and index conditions.
    pub fn expressions(self) -> Vec<NodeRef> {
        let join_filter = self.node().cast::<pg_sys::Join>().map_or(NodeList::EMPTY, |join| nodes!(join.joinqual));
        let others = match self.view() {
            PlanView::HashJoin(join) => nodes!(join.hashclauses),
            PlanView::MergeJoin(join) => nodes!(join.mergeclauses),
            PlanView::IndexScan(scan) => nodes!(scan.indexqual),
            PlanView::IndexOnlyScan(scan) => nodes!(scan.indexqual),
            PlanView::BitmapHeapScan(scan) => nodes!(scan.bitmapqualorig),
            PlanView::CustomScan(scan) => nodes!(scan.custom_exprs),
            PlanView::Result(result) => {
                field!(result.resconstantqual).map_or(NodeList::EMPTY, |it| it.node().as_list())
            }
            _ => NodeList::EMPTY,
        };
        let conditions = [nodes!(self.qual), join_filter, others].into_iter().flat_map(NodeList::iter);
        nodes!(self.targetlist).values().chain(conditions.flat_map(NodeRef::conjuncts)).collect()
    }

    /// The input columns, from 0, by which an Agg, Sort, Merge Append or Gather Merge groups or orders. Empty for other nodes.
    pub fn key_columns(self) -> Vec<usize> {
        let (numbers, count) = match self.view() {
            PlanView::Agg(node) => (node.grpColIdx, node.numCols),
            PlanView::Sort(node) => (node.sortColIdx, node.numCols),
            PlanView::MergeAppend(node) => (node.sortColIdx, node.numCols),
            PlanView::GatherMerge(node) => (node.sortColIdx, node.numCols),
            _ => return Vec::new(),
        };
        // SAFETY: the array of a well-formed plan has `numCols` elements.
        (0..count as usize).map(|index| unsafe { *numbers.add(index) } as usize - 1).collect()
    }

    pub fn can_scan_backward(self) -> bool {
        // SAFETY: only reads a handle's plan.
        unsafe { pg_sys::ExecSupportsBackwardScan(self.raw()) }
    }

    /// A custom scan with this finished plan as its outer child, and with the same estimates and parameters.
    pub fn below_custom_scan(self, methods: &'static CustomScanMethods, targets: NodeList) -> Ref<CustomScan> {
        let scan = Ref::custom_scan(methods, targets);
        set!(
            scan.as_plan(),
            lefttree = self,
            startup_cost = self.startup_cost,
            total_cost = self.total_cost,
            plan_rows = self.plan_rows,
            plan_width = self.plan_width,
            extParam = relids!(self.extParam),
            allParam = relids!(self.allParam),
            // Only parallel nodes need a unique ID.
            plan_node_id = -1
        );
        scan
    }

    /// The node, if it is a custom scan with these methods.
    #[inline]
    pub fn as_custom(self, methods: &CustomScanMethods) -> Option<Ref<CustomScan>> {
        self.node().cast::<CustomScan>().filter(|scan| std::ptr::eq(scan.methods, methods))
    }
}

impl Ref<CustomScan> {
    pub fn custom_scan(methods: &'static CustomScanMethods, targets: NodeList) -> Self {
        make!(CustomScan, methods = methods, scan.plan.targetlist = targets)
    }

    #[inline]
    pub fn as_plan(self) -> Ref<Plan> {
        // SAFETY: a CustomScan starts with a Plan.
        unsafe { Ref::of(self.raw().cast()) }
    }

    /// The name of its type, as EXPLAIN shows it.
    pub fn name(self) -> &'static CStr {
        // SAFETY: the methods of a custom scan are static, and have a terminated name.
        unsafe { CStr::from_ptr((*self.methods).CustomName) }
    }

    pub fn child(self, index: usize) -> Option<Ref<Plan>> {
        nodes!(self.custom_plans).get(index)?.cast()
    }
}
