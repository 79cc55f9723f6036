//! Custom paths with a typed payload, and their conversion to plans.

use super::batch_node;
use super::custom_node::Methods;
use crate::pg::error::OrochiError;
use crate::pg::node::named_columns::wanted_columns;
use crate::pg::node::{NodeList, NodeRef, Planner, PlannerRel, Ref, construct, nodes, paths, set};
use crate::pg::pg_sys::{
    self, CustomPath, CustomPathMethods, CustomScan, CustomScanMethods, List, Path, PathTarget, Plan, PlannerInfo,
    RelOptInfo,
};
use pgrx::pg_guard;
use std::ffi::CStr;
use std::marker::PhantomData;

/// The costs in `base` are those of returning rows one at a time.
#[derive(Clone, Copy)]
#[repr(C)]
pub struct BatchPath<T = ()> {
    pub base: CustomPath,
    /// The total cost if the rows are read in batches.
    pub batch_cost: f64,
    /// The node's quals can be evaluated on batches.
    pub batches: bool,
    /// A target that is known to be computable on batches, or null.
    pub target: *mut PathTarget,
    payload: T,
}

/// What a path passes on to its plan.
pub trait Payload: Copy {
    /// Completes a plan that has its methods, target list, children and the path's `custom_private`.
    fn plan(self, scan: Ref<CustomScan>, source: PlanSource);
}

#[derive(Clone, Copy)]
pub struct PlanSource {
    pub root: Planner,
    pub rel: PlannerRel,
    pub path: Ref<CustomPath>,
    /// The restrictions of a base relation.
    pub clauses: NodeList,
}

/// Invariant: every path with these methods has a payload of type `T`.
#[repr(C)]
pub struct PathType<T> {
    pub methods: Methods<CustomPathMethods>,
    scan: &'static Methods<CustomScanMethods>,
    payload: PhantomData<fn(T)>,
}

impl<T: Payload> PathType<T> {
    pub const fn new(name: &'static CStr, scan: &'static Methods<CustomScanMethods>) -> Self {
        let methods = CustomPathMethods {
            CustomName: name.as_ptr(),
            PlanCustomPath: Some(plan::<T>),
            ReparameterizeCustomPathByChild: None,
        };
        Self { methods: Methods(methods), scan, payload: PhantomData }
    }

    /// A path with the relation's target, and without rows and costs. It is parallel safe if the relation and the children are.
    pub fn create(&'static self, rel: PlannerRel, children: &[Ref<Path>], payload: T) -> Ref<BatchPath<T>> {
        let mut base = paths::custom_header(&self.methods.0, rel, children);
        base.path.parallel_safe = rel.consider_parallel && children.iter().all(|child| child.parallel_safe);
        base.flags = pg_sys::CUSTOMPATH_SUPPORT_PROJECTION;
        // SAFETY: the header has its tag, and its pointers come from handles.
        unsafe {
            Ref::alloc(BatchPath { base, batch_cost: 0.0, batches: false, target: std::ptr::null_mut(), payload })
        }
    }
}

impl BatchPath {
    /// The path, if it is that of a registered node type.
    pub fn of(path: Ref<Path>) -> Option<Ref<Self>> {
        let custom = path.node().cast::<CustomPath>().filter(|custom| batch_node::is_path(custom.methods))?;
        // SAFETY: paths with registered methods come from `PathType::create`, and the payload is their last field.
        Some(unsafe { Ref::of(custom.raw().cast()) })
    }
}

/// Methods of a path's handle.
pub trait BatchPathRef<T>: Sized {
    fn header(self) -> Ref<Path>;

    /// Copies the target, rows, costs, order, parameterization and parallelism of another path.
    fn imitate(self, model: Ref<Path>);

    fn duplicate(self) -> Self
    where
        T: Payload;

    fn allow_backward_scan(self);
}

impl<T> BatchPathRef<T> for Ref<BatchPath<T>> {
    fn header(self) -> Ref<Path> {
        // SAFETY: the structure starts with a custom path, which starts with a path.
        unsafe { Ref::of(self.raw().cast()) }
    }

    fn imitate(self, model: Ref<Path>) {
        let Path { type_, pathtype, parent, .. } = self.base.path;
        // SAFETY: the tags stay, and the pointers come from a well-formed path.
        unsafe { *self.header().raw() = Path { type_, pathtype, parent, ..*model } };
    }

    fn duplicate(self) -> Self
    where
        T: Payload,
    {
        // SAFETY: a flat copy of a well-formed path is well-formed, and includes the payload.
        unsafe { Ref::alloc(*self) }
    }

    fn allow_backward_scan(self) {
        set!(self, base.flags = self.base.flags | pg_sys::CUSTOMPATH_SUPPORT_BACKWARD_SCAN);
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn plan<T: Payload>(
    root: *mut PlannerInfo,
    rel: *mut RelOptInfo,
    path: *mut CustomPath,
    targets: *mut List,
    clauses: *mut List,
    plans: *mut List,
) -> *mut Plan {
    // SAFETY: only a `PathType<T>` has this callback, and it starts with the methods. The other arguments live until planning ends.
    let (kind, payload, source, [targets, plans]) = unsafe {
        let source =
            PlanSource { root: Ref::of(root), rel: Ref::of(rel), path: Ref::of(path), clauses: NodeList::new(clauses) };
        (
            &*(*path).methods.cast::<PathType<T>>(),
            (*path.cast::<BatchPath<T>>()).payload,
            source,
            [targets, plans].map(|list| NodeList::new(list)),
        )
    };
    let (scan, path) = (Ref::custom_scan(&kind.scan.0, targets), source.path);
    set!(scan, flags = path.flags, custom_plans = plans, custom_private = nodes!(path.custom_private));
    payload.plan(scan, source);
    scan.as_plan().raw()
}

/// The output expressions of one of a plan's children.
pub fn child_columns(scan: Ref<CustomScan>, index: usize) -> Vec<NodeRef> {
    let child =
        scan.child(index).unwrap_or_else(|| OrochiError::Internal("custom scan has no child plan".into()).raise());
    nodes!(child.targetlist).values().collect()
}

/// Sets `custom_scan_tlist` to copies of expressions.
pub fn set_scan_columns(scan: Ref<CustomScan>, columns: impl IntoIterator<Item = NodeRef>) {
    set!(scan, custom_scan_tlist = construct::target_list(columns.into_iter().map(NodeRef::copy)));
}

/// The expressions of `custom_scan_tlist`.
pub fn scan_columns(scan: Ref<CustomScan>) -> Vec<NodeRef> {
    nodes!(scan.custom_scan_tlist).values().collect()
}

/// The columns of `custom_scan_tlist` that the filter or the target list uses.
pub fn used_columns(scan: Ref<CustomScan>) -> Vec<usize> {
    let (plan, count) = (scan.as_plan(), nodes!(scan.custom_scan_tlist).len());
    // SAFETY: both are lists of the plan's expressions.
    let is_used = unsafe { wanted_columns([plan.targetlist, plan.qual], pg_sys::INDEX_VAR as u32, count as i32) };
    (0..count).filter(|column| is_used[*column]).collect()
}
