//! Navigation in finished plans.

use super::{NodeList, PlanView, Ref, field, make, nodes};
use crate::pg::pg_sys::{CustomScan, CustomScanMethods, Plan, PlannedStmt, RangeTblEntry};

impl Ref<PlannedStmt> {
    #[inline]
    pub fn entry(self, index: i32) -> Option<Ref<RangeTblEntry>> {
        field!(self.rtable)?.member(index)?.cast()
    }

    #[inline]
    pub fn entries(self) -> impl Iterator<Item = Ref<RangeTblEntry>> {
        nodes!(self.rtable).items()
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

    pub fn child(self, index: usize) -> Option<Ref<Plan>> {
        nodes!(self.custom_plans).get(index)?.cast()
    }
}
