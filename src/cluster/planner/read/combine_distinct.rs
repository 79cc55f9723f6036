//! The states of `count(DISTINCT x)` combine like those of `count(x)` if each value of `x` is on only one node.
//!
//! A Finalize Aggregate accepts no DISTINCT, but the plan above it looks for the query's own calls. A CombineDistinct node between them
//! declares these as its columns.

use crate::cluster::executor::read::combine_distinct::{NAME, SCAN_METHODS};
use crate::execution::custom_node::Methods;
use crate::pg::node::{Nil, NodeList, NodeRef, PlannerRel, Ref, construct, copy_with, paths, set};
use crate::pg::pg_sys::{self, CustomPath, CustomPathMethods, List, Path, PathTarget};

static METHODS: Methods<CustomPathMethods> = Methods(CustomPathMethods {
    CustomName: NAME.as_ptr(),
    PlanCustomPath: Some(create_plan),
    ReparameterizeCustomPathByChild: None,
});

/// A copy for the Finalize Aggregate. Its calls keep their numbers, so they differ from the query's calls without DISTINCT.
pub fn without_distinct(expression: NodeRef) -> NodeRef {
    match expression.as_aggref() {
        Some(call) => copy_with!(call, aggdistinct = Nil).node(),
        None => expression.map_children(&mut without_distinct),
    }
}

/// `finalize` must return the expressions of `target` [`without_distinct`], in the same order.
pub fn path(rel: PlannerRel, finalize: Ref<Path>, target: Ref<PathTarget>) -> Ref<Path> {
    let custom = paths::custom(&METHODS.0, rel);
    set!(
        custom,
        path.pathtarget = target,
        path.rows = finalize.rows,
        path.startup_cost = finalize.startup_cost,
        path.total_cost = finalize.total_cost,
        custom_paths = [finalize]
    );
    custom.as_path()
}

#[pgrx::pg_guard]
unsafe extern "C-unwind" fn create_plan(
    _root: *mut pg_sys::PlannerInfo,
    _rel: *mut pg_sys::RelOptInfo,
    path: *mut CustomPath,
    targets: *mut List,
    _clauses: *mut List,
    children: *mut List,
) -> *mut pg_sys::Plan {
    // SAFETY: the planner passes the chosen path and lists of nodes, which all outlive the call.
    let (path, targets, children) = unsafe { (Ref::of(path), NodeList::new(targets), NodeList::new(children)) };
    let columns = path.as_path().target().expressions().into_iter().map(NodeRef::copy);
    let node = Ref::custom_scan(&SCAN_METHODS.0, targets);
    set!(node, custom_plans = children, custom_scan_tlist = construct::target_list(columns));
    node.as_plan().raw()
}
