//! Plans and runs a SELECT in the middle of a statement, with that statement's parameters and transition tables.

use crate::executor::{Descriptor, ExecNode, Executor, Tuplestore};
use crate::memory::Context;
use crate::node::{EntryKind, NodeRef, Ref, field, set};
use crate::pg_sys::{self, PlannedStmt, Query, QueryEnvironment};
use std::ffi::CStr;
use std::ptr::null_mut;

/// Lives in the memory context in which it was planned.
pub struct SubqueryPlan {
    plan: Ref<PlannedStmt>,
    environment: *mut QueryEnvironment,
    parent: Executor,
}

impl SubqueryPlan {
    /// Plans a copy of a rewritten query. `find` supplies the named tuplestores that `parent` does not have.
    ///
    /// # Safety
    /// Each store must have rows of its descriptor's type, and outlive the plan.
    pub unsafe fn new(
        parent: Executor,
        query: Ref<Query>,
        find: impl Fn(&CStr) -> Option<(Tuplestore, Descriptor<'static>)>,
    ) -> Self {
        let query = query.copy();
        let entries = query.levels().into_iter().flat_map(|level| level.entries());
        // SAFETY: the planner may edit the copy. The entry of a named tuplestore has a terminated name, which is registered once.
        unsafe {
            let environment = pg_sys::create_queryEnv();
            for entry in entries.filter(|entry| entry.kind() == EntryKind::NamedTuplestore) {
                let mut relation = pg_sys::get_ENR(parent.es_queryEnv, entry.enrname);
                if relation.is_null()
                    && let Some((store, descriptor)) = find(CStr::from_ptr(entry.enrname))
                {
                    set!(entry, enrtuples = store.len() as f64);
                    let mut data =
                        pg_sys::EphemeralNamedRelationData { reldata: store.raw().cast(), ..Default::default() };
                    (data.md.name, data.md.tupdesc) = (entry.enrname, descriptor.raw());
                    relation = Context::current().alloc(data);
                }
                if !relation.is_null() && pg_sys::get_ENR(environment, entry.enrname).is_null() {
                    pg_sys::register_ENR(environment, relation);
                }
            }
            pg_sys::AcquireRewriteLocks(query.raw(), true, false);
            let plan = Ref::of(pg_sys::pg_plan_query(query.raw(), c"".as_ptr(), 0, parent.es_param_list_info));
            Self { plan, environment, parent }
        }
    }

    pub fn estimated_rows(&self) -> f64 {
        let plan = self.plan;
        field!(plan.planTree).map_or(0.0, |top| top.plan_rows)
    }

    /// Starts it with the active snapshot, lets `read` run its top node, and ends it.
    pub fn execute<R>(&self, read: impl FnOnce(ExecNode) -> R) -> R {
        // SAFETY: the parent is running, so a snapshot is active and its parameters are valid. The stores outlive the plan.
        unsafe {
            let query = pg_sys::CreateQueryDesc(
                self.plan.raw(),
                c"".as_ptr(),
                pg_sys::GetActiveSnapshot(),
                null_mut(),
                pg_sys::None_Receiver,
                self.parent.es_param_list_info,
                self.environment,
                0,
            );
            pg_sys::ExecutorStart(query, 0);
            let result = read(ExecNode::of((*query).planstate));
            pg_sys::ExecutorFinish(query);
            pg_sys::ExecutorEnd(query);
            pg_sys::FreeQueryDesc(query);
            result
        }
    }
}

/// Folds the parameters and the stable functions of an expression without columns or subqueries.
pub fn fold_with_parameters(parent: Executor, expression: NodeRef) -> NodeRef {
    use pg_sys::NodeTag::{T_PlannerGlobal, T_PlannerInfo};
    let mut global =
        pg_sys::PlannerGlobal { type_: T_PlannerGlobal, boundParams: parent.es_param_list_info, ..Default::default() };
    let mut root = pg_sys::PlannerInfo { type_: T_PlannerInfo, glob: &raw mut global, ..Default::default() };
    // SAFETY: folding uses only the planner's parameters and its list of dependencies. The result points to neither local.
    unsafe { Ref::of(pg_sys::estimate_expression_value(&raw mut root, expression.raw())) }.node()
}
