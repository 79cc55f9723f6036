//! The scan keys for the index conditions of a plan.

use crate::Rel;
use crate::executor::{EvalContext, ExecNode};
use crate::ffi::externs::guarded;
use crate::node::NodeList;
use crate::pg_sys::{self, IndexRuntimeKeyInfo, ScanKey};
use std::ffi::c_int;
use std::ptr::null_mut;

guarded! {
    /// Compiles index conditions (executor/nodeIndexscan.h).
    fn ExecIndexBuildScanKeys(
        node: *mut pg_sys::PlanState,
        index: pg_sys::Relation,
        conditions: *mut pg_sys::List,
        is_order_by: bool,
        keys: *mut ScanKey,
        count: *mut c_int,
        runtime_keys: *mut *mut IndexRuntimeKeyInfo,
        runtime_count: *mut c_int,
        array_keys: *mut *mut pg_sys::IndexArrayKeyInfo,
        array_count: *mut c_int
    );
    /// Computes the arguments that are not constant (executor/nodeIndexscan.h).
    fn ExecIndexEvalRuntimeKeys(context: *mut pg_sys::ExprContext, keys: *mut IndexRuntimeKeyInfo, count: c_int);
}

/// The keys and their number, in the current memory context.
///
/// # Safety
/// `conditions` must be part of the `indexqual` of a scan of this B-tree, with constants as operands.
pub(super) unsafe fn constant_keys(index: Rel, conditions: NodeList) -> (ScanKey, c_int) {
    let mut keys = null_mut();
    let mut count = 0;
    // SAFETY: the outputs are locals. Only operands that are not constant would need a node, and a B-tree searches arrays itself.
    unsafe {
        ExecIndexBuildScanKeys(
            null_mut(),
            index.raw(),
            conditions.raw(),
            false,
            &raw mut keys,
            &raw mut count,
            &mut null_mut(),
            &mut 0,
            null_mut(),
            null_mut(),
        );
    }
    (keys, count)
}

/// Lives in the memory of its query.
pub struct ScanKeys {
    keys: ScanKey,
    count: c_int,
    runtime_keys: *mut IndexRuntimeKeyInfo,
    runtime_count: c_int,
    /// Holds the computed arguments.
    context: EvalContext,
}

impl ScanKeys {
    /// # Safety
    /// `node` must be in its begin callback, and `conditions` must be the `indexqual` of a scan of this B-tree.
    pub unsafe fn new(node: ExecNode, index: Rel, conditions: NodeList) -> Self {
        let context = node.executor().new_eval_context();
        let mut new = Self { keys: null_mut(), count: 0, runtime_keys: null_mut(), runtime_count: 0, context };
        // SAFETY: the outputs are fields of the local. A B-tree searches arrays itself, so there are no array keys.
        unsafe {
            ExecIndexBuildScanKeys(
                node.raw(),
                index.raw(),
                conditions.raw(),
                false,
                &raw mut new.keys,
                &raw mut new.count,
                &raw mut new.runtime_keys,
                &raw mut new.runtime_count,
                null_mut(),
                null_mut(),
            );
        }
        new
    }

    pub fn count(&self) -> c_int {
        self.count
    }

    /// The keys for the current parameters.
    ///
    /// # Safety
    /// The query must be running, and the arguments of earlier results must not be used afterwards.
    pub unsafe fn evaluate(&mut self) -> ScanKey {
        // SAFETY: only those arguments point into the context, and the expressions read no row.
        unsafe {
            self.context.row_memory().reset();
            ExecIndexEvalRuntimeKeys(self.context.raw(), self.runtime_keys, self.runtime_count);
        }
        self.keys
    }
}
