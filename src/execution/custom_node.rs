//! Code shared by Orochi's custom scan nodes.

use crate::pg::check_for_interrupts;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::executor::{CompiledExpr, CustomNode, ExecNode, Slot};
use crate::pg::ffi::unguarded;
use crate::pg::memory::ContextOwned;
use crate::pg::node::{Ref, field, make};
use crate::pg::pg_sys::ffi::pg_guard_ffi_boundary;
use crate::pg::pg_sys::{self, CustomExecMethods, CustomScanState, PlanState, ScanState, TargetEntry, TupleTableSlot};
use pgrx::pg_guard;

/// A constant for PostgreSQL.
pub struct Methods<T>(pub T);
// SAFETY: names and function pointers, never written.
unsafe impl<T> Sync for Methods<T> {}

/// A target entry with the type and name of another: a reference to the scan tuple if `is_output`, and otherwise a placeholder.
///
/// # Safety
/// `entry` must be well-formed.
pub unsafe fn column(entry: *mut TargetEntry, is_output: bool) -> *mut TargetEntry {
    // SAFETY: the entry is well-formed, and only read.
    let entry = unsafe { Ref::of(entry) };
    let value =
        if is_output { entry.value().as_column(pg_sys::INDEX_VAR, entry.resno) } else { entry.value().as_null() };
    make!(TargetEntry, expr = value, resno = entry.resno, resname = field!(entry.resname), resjunk = entry.resjunk)
        .raw()
}

/// The defaults for callbacks that a node does not implement.
pub const NO_METHODS: CustomExecMethods = CustomExecMethods {
    CustomName: std::ptr::null(),
    BeginCustomScan: None,
    ExecCustomScan: None,
    EndCustomScan: None,
    ReScanCustomScan: None,
    MarkPosCustomScan: None,
    RestrPosCustomScan: None,
    EstimateDSMCustomScan: None,
    InitializeDSMCustomScan: None,
    ReInitializeDSMCustomScan: None,
    InitializeWorkerCustomScan: None,
    ShutdownCustomScan: None,
    ExplainCustomScan: None,
};

/// Declares a node's name, scan methods, registration and state accessor. The module must define `create`. A node that produces batches
/// also passes its `BatchNode`.
macro_rules! named_node {
    ($name:literal, $state:ty $(, $batches:expr)?) => {
        /// Name of the node in plans.
        pub const NAME: &std::ffi::CStr = $name;

        /// Creates the executor node from its plan.
        pub static SCAN_METHODS: $crate::execution::custom_node::Methods<pgrx::pg_sys::CustomScanMethods> =
            $crate::execution::custom_node::Methods(pgrx::pg_sys::CustomScanMethods {
                CustomName: NAME.as_ptr(),
                CreateCustomScanState: Some(create),
            });

        /// Registers the node for parallel workers and vectorized parents. Once, in `_PG_init`.
        pub fn register() {
            $($crate::execution::batch_node::register($batches);)?
            // SAFETY: called while the library is loaded; the methods are constant.
            unsafe { pgrx::pg_sys::RegisterCustomScanMethods(&raw const SCAN_METHODS.0) }
        }

        /// The node's state.
        ///
        /// # Safety
        /// `node` must be of this kind and have its state, and no other reference to that may be in use.
        #[allow(dead_code)]
        pub unsafe fn state<'a>(node: *mut pgrx::pg_sys::CustomScanState) -> &'a mut $state {
            // SAFETY: nodes of this kind have a state of this type, and it is not borrowed.
            unsafe { $crate::execution::custom_node::state(node) }
        }
    };
}
pub(crate) use named_node;

/// Like [`named_node`], for a module that also defines the callbacks `begin`, `execute` and `end`, and the further ones that it lists.
/// With `lazy`, it need not define `create`, and the node has no state until `begin`.
macro_rules! row_node {
    (lazy $name:literal, $state:ty $(, $method:ident: $callback:ident)*) => {
        $crate::execution::custom_node::row_node!($name, $state $(, $method: $callback)*);

        #[pgrx::pg_guard]
        unsafe extern "C-unwind" fn create(_plan: *mut pgrx::pg_sys::CustomScan) -> *mut pgrx::pg_sys::Node {
            // SAFETY: the executor creates nodes in the query's memory context.
            unsafe { $crate::execution::custom_node::create::<$state>(&raw const EXEC_METHODS.0, None).cast() }
        }
    };
    ($name:literal, $state:ty $(, $method:ident: $callback:ident)*) => {
        $crate::execution::custom_node::named_node!($name, $state);

        static EXEC_METHODS: $crate::execution::custom_node::Methods<pgrx::pg_sys::CustomExecMethods> =
            $crate::execution::custom_node::Methods(pgrx::pg_sys::CustomExecMethods {
                CustomName: NAME.as_ptr(),
                BeginCustomScan: Some(begin),
                ExecCustomScan: Some(execute),
                EndCustomScan: Some(end),
                $($method: Some($callback),)*
                ..$crate::execution::custom_node::NO_METHODS
            });
    };
}
pub(crate) use row_node;

/// A `CustomScanState` followed by its Rust state.
#[repr(C)]
pub struct Node<T> {
    base: CustomScanState,
    state: ContextOwned<T>,
}

/// Allocates a node. Its state can also be set later.
///
/// # Safety
/// The current memory context must outlive the node, and all nodes with these methods must have the same `T`.
pub unsafe fn create<T>(methods: *const CustomExecMethods, state: Option<T>) -> *mut Node<T> {
    // SAFETY: the node is zeroed, then its fields are set.
    unsafe {
        let node = pg_sys::palloc0(size_of::<Node<T>>()).cast::<Node<T>>();
        (*node).base.ss.ps.type_ = pg_sys::NodeTag::T_CustomScanState;
        (*node).base.methods = methods;
        let state = state.map_or_else(ContextOwned::bind_nothing, ContextOwned::bind);
        (&raw mut (*node).state).write(state);
        node
    }
}

/// The state of a node, if it has one; raises nothing.
///
/// # Safety
/// `node` must come from [`create`] with the same `T`, and its state must not be borrowed.
#[inline]
pub unsafe fn try_state<'a, T>(node: *mut CustomScanState) -> Option<&'a mut T> {
    // SAFETY: `create` allocated a `Node<T>`, whose state lives as long as the node and is not borrowed.
    unsafe { (*node.cast::<Node<T>>()).state.get() }
}

/// The state of a node.
///
/// # Safety
/// As for [`try_state`].
pub unsafe fn state<'a, T>(node: *mut CustomScanState) -> &'a mut T {
    // SAFETY: `node` is a `Node<T>` whose state is not borrowed.
    let found = unsafe { try_state(node) };
    found
        .ok_or_else(|| OrochiError::Internal("custom scan state is not initialized or was already released".into()))
        .or_raise()
}

/// Gives a node its state.
///
/// # Safety
/// As for [`try_state`].
pub unsafe fn set_state<T>(node: *mut CustomScanState, state: T) {
    // SAFETY: `node` is a `Node<T>` whose state is not borrowed.
    unsafe { (*node.cast::<Node<T>>()).state.set(state) }
}

/// Lets the state release its external resources, ends the children, and drops the state.
///
/// # Safety
/// As for [`try_state`]. Only in the node's end callback.
pub unsafe fn end<T>(node: *mut CustomScanState, close: impl FnOnce(&mut T)) {
    // SAFETY: `node` is a `Node<T>` that is being ended, so nothing uses its state or its children afterwards.
    unsafe {
        if let Some(state) = try_state::<T>(node) {
            close(state);
        }
        CustomNode::of(node).children().into_iter().for_each(|child| child.end());
        drop_state::<T>(node);
    }
}

/// Drops the state of a node.
///
/// # Safety
/// As for [`try_state`].
pub unsafe fn drop_state<T>(node: *mut CustomScanState) {
    // SAFETY: `node` is a `Node<T>` whose state is not borrowed.
    drop(unsafe { (*node.cast::<Node<T>>()).state.take() });
}

/// [`downcast`] for raw pointers.
///
/// # Safety
/// `node` must be initialized.
pub unsafe fn with_methods(node: *mut PlanState, methods: *const CustomExecMethods) -> Option<*mut CustomScanState> {
    // SAFETY: an initialized node meets the handle's invariant.
    downcast(unsafe { ExecNode::of(node) }, methods).map(CustomNode::raw)
}

/// The node, if it has these methods. `None` during an EvalPlanQual recheck, in which nodes only return rows.
pub fn downcast(node: ExecNode, methods: *const CustomExecMethods) -> Option<CustomNode> {
    node.as_custom().filter(|node| node.methods == methods && !node.executor().is_rechecking())
}

/// Puts the next row into the scan slot and returns it; an empty one at the end.
pub type Next = unsafe extern "C-unwind" fn(*mut ScanState) -> *mut TupleTableSlot;

/// The next row of `next` that passes the quals, projected. Unguarded and owns nothing, so that errors keep all their fields.
///
/// # Safety
/// `node` must have begun, and `next` be its own.
pub unsafe fn computed_row(node: *mut CustomScanState, next: Next) -> *mut TupleTableSlot {
    // SAFETY: a node that has begun has an executor state, and `next` fills its scan slot.
    unsafe {
        match (*(*node).ss.ps.state).es_epq_active.is_null() {
            true => unguarded::ExecScan(&raw mut (*node).ss, Some(next), Some(recheck)),
            false => rechecked_row(node, next),
        }
    }
}

/// An EvalPlanQual row only has to pass the quals, which ExecScan checks.
pub extern "C-unwind" fn recheck(_scan: *mut ScanState, _slot: *mut TupleTableSlot) -> bool {
    true
}

/// [`computed_row`] during an EvalPlanQual recheck. ExecScan would substitute the rechecked row, but a subquery's node must return its usual rows.
///
/// # Safety
/// As for [`computed_row`].
#[pg_guard]
unsafe extern "C-unwind" fn rechecked_row(node: *mut CustomScanState, next: Next) -> *mut TupleTableSlot {
    // SAFETY: these are the steps of ExecScan. The qual and the projection are the node's own, and read the scan row that is set before.
    unsafe {
        let node = CustomNode::of(node).base();
        let (context, projection) = (node.eval_context(), node.ps_ProjInfo);
        loop {
            check_for_interrupts();
            context.row_memory().reset();
            let slot = Slot::of(pg_guard_ffi_boundary(|| next(node.raw().cast())));
            if slot.is_empty() {
                return slot.raw();
            }
            context.set_scan_row(slot);
            if CompiledExpr::new(node.qual).is_some_and(|qual| !qual.is_true(context)) {
                continue;
            }
            if projection.is_null() {
                return slot.raw();
            }
            let state = &raw mut (*projection).pi_state;
            let result = Slot::of((*state).resultslot).clear();
            crate::pg::compat::evaluate_projection(state, (*projection).pi_exprContext);
            return result.mark_filled().raw();
        }
    }
}

/// [`ExecNode::rescan_child`] for raw pointers.
///
/// # Safety
/// Both nodes must be initialized.
pub unsafe fn rescan_child(node: *mut CustomScanState, child: *mut PlanState) {
    // SAFETY: initialized nodes meet the handles' invariant.
    unsafe { CustomNode::of(node).base().rescan_child(ExecNode::of(child)) }
}
