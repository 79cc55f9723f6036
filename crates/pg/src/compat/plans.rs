//! Paths, plans and their executor state.

use crate::pg_sys;

/// The clauses that a query groups by, without those that the planner found to be needless, unless all are: without any key there would be a group
/// also of no rows.
///
/// # Safety
/// `root` must be the planner's.
pub unsafe fn group_clauses(root: *mut pg_sys::PlannerInfo) -> *mut pg_sys::List {
    // SAFETY: `root` is being planned, so `parse` points to its query.
    unsafe {
        #[cfg(feature = "pg15")]
        return (*(*root).parse).groupClause;
        #[cfg(not(feature = "pg15"))]
        return match (*root).processed_groupClause.is_null() {
            true => (*(*root).parse).groupClause,
            false => (*root).processed_groupClause,
        };
    }
}

/// Whether expressions above an aggregation are marked where its grouping sets may make them NULL.
///
/// # Safety
/// `root` must be the planner's.
pub unsafe fn marks_groups(root: *mut pg_sys::PlannerInfo) -> bool {
    // SAFETY: `root` is being planned, so `parse` points to its query.
    unsafe { cfg!(feature = "pg18") && !(*(*root).parse).groupingSets.is_null() }
}

/// An expression without these marks.
///
/// # Safety
/// `expression` must be one of the query that `root` plans.
pub unsafe fn without_group_marks(root: *mut pg_sys::PlannerInfo, expression: *mut pg_sys::Node) -> *mut pg_sys::Node {
    #[cfg(feature = "pg18")]
    // SAFETY: `root` is being planned, and `expression` belongs to it. The function returns a copy, and accepts null for no exceptions.
    unsafe {
        if marks_groups(root) && (*root).group_rtindex > 0 {
            let mark = pg_sys::bms_make_singleton((*root).group_rtindex);
            return pg_sys::remove_nulling_relids(expression, mark, std::ptr::null());
        }
    }
    #[cfg(not(feature = "pg18"))]
    let _ = root;
    expression
}

/// Computes the values of a projection into its slot, which has to be empty.
///
/// # Safety
/// `state` must be that of a projection, and `context` its context.
pub unsafe fn evaluate_projection(state: *mut pg_sys::ExprState, context: *mut pg_sys::ExprContext) {
    // SAFETY: `state` was compiled for `context`. On 18 a projection ends with EEOP_DONE_NO_RETURN, which never writes the null flag.
    unsafe {
        let old = pg_sys::MemoryContextSwitchTo((*context).ecxt_per_tuple_memory);
        let mut null = false;
        // From 18 on there is no result of which to say that it is NULL.
        let null = if cfg!(feature = "pg18") { std::ptr::null_mut() } else { &raw mut null };
        if let Some(evaluate) = (*state).evalfunc {
            pg_sys::ffi::pg_guard_ffi_boundary(|| evaluate(state, context, null));
        }
        pg_sys::MemoryContextSwitchTo(old);
    }
}

/// How many nodes of a plan are of a kind that is switched off. Before 18 such nodes cost very much instead.
///
/// # Safety
/// `plan` must be valid.
pub unsafe fn disabled_nodes(plan: *mut pg_sys::Plan) -> i32 {
    #[cfg(not(feature = "pg18"))]
    {
        let _ = plan;
        0
    }
    // SAFETY: `plan` is a valid node, and every plan type begins with these fields.
    #[cfg(feature = "pg18")]
    unsafe {
        (*plan).disabled_nodes
    }
}

/// Has a path lose against those that settings have switched off. Before 18 its cost is enough for that.
pub fn disable(path: &mut pg_sys::Path) {
    #[cfg(not(feature = "pg18"))]
    let _ = path;
    #[cfg(feature = "pg18")]
    {
        path.disabled_nodes = 1_000;
    }
}

/// Charges a path for the disabled nodes of one of its inputs. Before 18 they are part of that input's cost.
pub fn inherit_disabled_nodes(path: &mut pg_sys::Path, input: &pg_sys::Path) {
    #[cfg(not(feature = "pg18"))]
    let _ = (path, input);
    #[cfg(feature = "pg18")]
    {
        path.disabled_nodes += input.disabled_nodes;
    }
}

/// Calls a function with each node of a query's plan.
///
/// # Safety
/// `root` must be the initialised plan of a query, or null.
pub unsafe fn visit_plan_states(root: *mut pg_sys::PlanState, mut visit: impl FnMut(*mut pg_sys::PlanState)) {
    #[pgrx::pg_guard]
    unsafe extern "C-unwind" fn step(node: *mut pg_sys::PlanState, context: *mut std::ffi::c_void) -> bool {
        // SAFETY: the walker passes valid nodes, and the context is the function that it was started with.
        unsafe {
            let visit = &mut *context.cast::<&mut dyn FnMut(*mut pg_sys::PlanState)>();
            let mut node = node;
            visit(node);
            // The plan of a statement on one row is such a chain, and the guards around core's walker cost more than the visits.
            while has_no_child_but_outer(&*node) {
                node = (*node).lefttree;
                if node.is_null() {
                    return false;
                }
                visit(node);
            }
            #[cfg(feature = "pg15")]
            return pg_sys::planstate_tree_walker(node, Some(step), context);
            #[cfg(not(feature = "pg15"))]
            return pg_sys::planstate_tree_walker_impl(node, Some(step), context);
        }
    }
    let mut visit: &mut dyn FnMut(*mut pg_sys::PlanState) = &mut visit;
    // SAFETY: `root` is an initialized plan state, and the context points to `visit`, which has the type that `step` expects and outlives the walk.
    unsafe {
        if !root.is_null() {
            step(root, (&raw mut visit).cast());
        }
    }
}

fn has_no_child_but_outer(node: &pg_sys::PlanState) -> bool {
    use pg_sys::NodeTag::*;
    matches!(node.type_, T_ModifyTableState | T_IndexScanState | T_IndexOnlyScanState | T_ResultState)
        && node.initPlan.is_null()
        && node.subPlan.is_null()
        && node.righttree.is_null()
}

/// Whether EXPLAIN names tables with their columns: if there is more than one.
///
/// # Safety
/// `out` must be valid.
pub(crate) unsafe fn explains_tables(out: *mut pg_sys::ExplainState) -> bool {
    // SAFETY: `out` is the state of a running EXPLAIN, whose range table is NIL or a list.
    unsafe {
        #[cfg(not(feature = "pg18"))]
        let tables = pg_sys::list_length((*out).rtable);
        // From 18 on what is grouped by has an entry there too.
        #[cfg(feature = "pg18")]
        let tables = (*out).rtable_size;
        (*out).verbose || tables > 1
    }
}
