//! Custom scans whose rows come in slots of their own kind.

use crate::pg_sys;

/// Says in which kind of slot a scan node's rows come. To be called when the node is made.
///
/// # Safety
/// `node` must be valid.
pub unsafe fn set_slot_ops(node: *mut pg_sys::CustomScanState, ops: *const pg_sys::TupleTableSlotOps) {
    #[cfg(feature = "pg15")]
    let _ = (node, ops);
    #[cfg(not(feature = "pg15"))]
    // SAFETY: `node` is a valid state that the executor has not initialized yet; `ops` is only stored.
    unsafe {
        (*node).slotOps = ops;
    }
}

// PRIVATE: [executor] On PostgreSQL 15, replaces a custom scan's slot and compiles its expressions again.
// Check: `ExecInitCustomScan`.
/// The same, to be called when the node begins. PostgreSQL 15 has by then prepared the node for a virtual slot, and
/// its expressions are compiled again.
///
/// # Safety
/// `node` must be in its begin callback.
pub unsafe fn apply_slot_ops(
    node: *mut pg_sys::CustomScanState,
    estate: *mut pg_sys::EState,
    ops: *const pg_sys::TupleTableSlotOps,
) {
    #[cfg(not(feature = "pg15"))]
    let _ = (node, estate, ops);
    #[cfg(feature = "pg15")]
    // SAFETY: ExecInitCustomScan sets the plan and scan slot of `node` before its begin callback. Compiling again rebuilds the list of subplans.
    unsafe {
        let scan = &raw mut (*node).ss;
        let plan = (*scan).ps.plan;
        let desc = (*(*scan).ss_ScanTupleSlot).tts_tupleDescriptor;
        let relation = (*plan.cast::<pg_sys::Scan>()).scanrelid as i32;
        pg_sys::ExecInitScanTupleSlot(estate, scan, desc, ops);
        (*scan).ps.subPlan = std::ptr::null_mut();
        pg_sys::ExecAssignScanProjectionInfoWithVarno(scan, if relation == 0 { pg_sys::INDEX_VAR } else { relation });
        (*scan).ps.qual = pg_sys::ExecInitQual((*plan).qual, &raw mut (*scan).ps);
    }
}

/// Lets `explain` add properties to each node of EXPLAIN's output. Before PostgreSQL 18 only custom scans can, and it is never called.
/// Once, in `_PG_init`.
pub fn on_explain_node(explain: fn(&pg_sys::PlanState, &mut pg_sys::ExplainState)) {
    #[cfg(not(feature = "pg18"))]
    let _ = explain;
    #[cfg(feature = "pg18")]
    {
        use std::ffi::c_char;
        type Hooks = (pg_sys::explain_per_node_hook_type, fn(&pg_sys::PlanState, &mut pg_sys::ExplainState));
        static HOOKS: std::sync::OnceLock<Hooks> = std::sync::OnceLock::new();

        #[pgrx::pg_guard]
        unsafe extern "C-unwind" fn hook(
            node: *mut pg_sys::PlanState,
            ancestors: *mut pg_sys::List,
            relationship: *const c_char,
            name: *const c_char,
            out: *mut pg_sys::ExplainState,
        ) {
            let Some((previous, explain)) = HOOKS.get() else { return };
            // SAFETY: EXPLAIN passes a valid node and state, which the previous hook gets unchanged.
            unsafe {
                if let Some(previous) = previous {
                    pg_sys::ffi::pg_guard_ffi_boundary(|| previous(node, ancestors, relationship, name, out));
                }
                explain(&*node, &mut *out);
            }
        }

        // SAFETY: libraries are loaded by a single thread.
        HOOKS.get_or_init(|| (unsafe { (&raw mut pg_sys::explain_per_node_hook).replace(Some(hook)) }, explain));
    }
}
