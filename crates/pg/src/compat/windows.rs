//! Window functions in paths and plans.

use crate::node::{NodeRef, Ref, children, items};
use crate::pg_sys::{self, CustomScan, FuncExpr, NodeTag, WindowAggPath, WindowFunc};

/// The conditions that the outer query has pushed into a window. Until 16 they belong to its clause.
pub fn run_conditions(path: Ref<WindowAggPath>) -> Vec<NodeRef> {
    #[cfg(any(feature = "pg15", feature = "pg16"))]
    return crate::node::field!(path.winclause).map_or_else(Vec::new, |clause| children!(clause.runCondition));
    #[cfg(not(any(feature = "pg15", feature = "pg16")))]
    return children!(path.runCondition);
}

// PRIVATE: [planner] Rewrites the window functions in the `custom_scan_tlist` of a finished plan, which may be cached,
// for EXPLAIN.
// Check: `get_windowfunc_expr_helper`.
/// From 18 on, EXPLAIN fails on a window function outside of its WindowAgg. This turns those in `custom_scan_tlist`,
/// which only describes columns once the plan is finished, into plain calls. A cached plan is changed once.
///
/// # Safety
/// `plan` must be a finished plan.
pub unsafe fn make_explainable(plan: *mut CustomScan) {
    fn plain(node: NodeRef) -> NodeRef {
        let Some(call) = node.cast::<WindowFunc>() else { return node.map_children(&mut plain) };
        let WindowFunc { winfnoid: funcid, wintype: funcresulttype, wincollid: funccollid, args, .. } = *call;
        let xpr = pg_sys::Expr { type_: NodeTag::T_FuncExpr };
        // SAFETY: the node has its tag, and the arguments of a well-formed call.
        unsafe { NodeRef::alloc(FuncExpr { xpr, funcid, funcresulttype, funccollid, args, ..Default::default() }) }
    }
    if cfg!(feature = "pg18") {
        // SAFETY: each entry is a palloc'd node, and its new expression is allocated in the same context.
        unsafe {
            let plan = Ref::of(plan);
            for entry in items!(plan.custom_scan_tlist, TargetEntry) {
                if entry.value().contains(&mut |node| node.tag() == NodeTag::T_WindowFunc) {
                    let old = pg_sys::MemoryContextSwitchTo(pgrx::pg_sys::GetMemoryChunkContext(entry.raw().cast()));
                    (*entry.raw()).expr = plain(entry.value()).raw();
                    pg_sys::MemoryContextSwitchTo(old);
                }
            }
        }
    }
}

/// Fails the build if a window call has a field that VectorWindow and the deparser do not know, such as that for IGNORE NULLS.
const _: fn(WindowFunc) = |call| {
    let WindowFunc {
        xpr: _,
        winfnoid: _,
        wintype: _,
        wincollid: _,
        inputcollid: _,
        args: _,
        aggfilter: _,
        #[cfg(not(any(feature = "pg15", feature = "pg16")))]
            runCondition: _,
        winref: _,
        winstar: _,
        winagg: _,
        location: _,
    } = call;
};
