//! The plans of one deferred statement, by destination. They live and are invalidated with its placeholder.
//!
//! The choice between custom and generic plans is PostgreSQL's, except that all local shards share the statistics for it.

use super::route::Destination;
use crate::pg::catalog::invalidation::Generation;
use crate::pg::memory::{Context, ScratchContext};
use crate::pg::node::{NodeList, NodeRef, Ref, field, nodes, set};
use crate::pg::pg_sys::{self, Oid, ParamListInfo, ParamListInfoData, PlanCacheMode, PlanInvalItem, PlannedStmt};
use crate::pg::storage::locks;
use crate::pg::{LockMode, server};
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::ptr::null_mut;
use std::rc::Rc;

/// As in plancache.c.
const MIN_CUSTOM_PLANS: f64 = 5.0;
const PLANNING_OPERATORS_PER_TABLE: f64 = 1000.0;
/// Beyond this many generic plans, further destinations and roles are planned for each execution.
const MAX_PLANS: usize = 1024;

pub struct PlanCache {
    placeholder: Ref<PlannedStmt>,
    memory: Context,
    /// The role is 0 unless the plan depends on it. A replaced plan may still be running, so it is not freed.
    generic: RefCell<BTreeMap<(Destination, u32), Rc<Generic>>>,
    stored: Cell<usize>,
    /// For each kind of destination.
    costs: [Cell<Costs>; 4],
}

struct Generic {
    plan: Ref<PlannedStmt>,
    planned_at: Generation,
    relations: Vec<(Oid, LockMode)>,
}

#[derive(Clone, Copy, Default)]
struct Costs {
    custom_plans: f64,
    custom_total: f64,
    generic: f64,
}

// PRIVATE: [planner] Repeats the plan cache's choice between custom and generic plans.
// Check: `choose_custom_plan`, `cached_plan_cost`.
impl Costs {
    fn prefer_custom(self, destination: Destination) -> bool {
        // The other node chooses its own plans.
        let minimum = if destination == Destination::Remote { 1.0 } else { MIN_CUSTOM_PLANS };
        // SAFETY: reads a setting of this process.
        match unsafe { pg_sys::plan_cache_mode }.cast_unsigned() {
            PlanCacheMode::PLAN_CACHE_MODE_FORCE_GENERIC_PLAN => false,
            PlanCacheMode::PLAN_CACHE_MODE_FORCE_CUSTOM_PLAN => true,
            _ => self.custom_plans < minimum || self.generic >= self.custom_total / self.custom_plans,
        }
    }

    fn with_custom(self, plan: Ref<PlannedStmt>) -> Self {
        // SAFETY: reads a setting of this process.
        let per_table = PLANNING_OPERATORS_PER_TABLE * unsafe { pg_sys::cpu_operator_cost };
        let total = cost(plan) + per_table * (nodes!(plan.rtable).len() + 1) as f64;
        Self { custom_plans: self.custom_plans + 1.0, custom_total: self.custom_total + total, ..self }
    }
}

fn cost(plan: Ref<PlannedStmt>) -> f64 {
    field!(plan.planTree).map_or(0.0, |top| top.total_cost)
}

/// Whether the planner may treat parameters as constants. Before PostgreSQL 18, it may not in an SQL function.
fn are_constant(list: &Ref<ParamListInfoData>) -> bool {
    // SAFETY: it is called only for a list with an array that is not empty.
    let flags = || unsafe { (*(*list.raw()).params.as_ptr()).pflags };
    list.numParams > 0 && (list.paramFetch.is_some() || u32::from(flags()) & pg_sys::PARAM_FLAG_CONST != 0)
}

impl PlanCache {
    /// `memory` is that of the placeholder.
    pub fn new(placeholder: Ref<PlannedStmt>, memory: Context) -> Self {
        Self { placeholder, memory, generic: RefCell::default(), stored: Cell::new(0), costs: Default::default() }
    }

    /// A plan whose relations are locked, and its memory if it is not cached.
    pub fn get(
        &self,
        destination: Destination,
        parameters: Option<Ref<ParamListInfoData>>,
        plan: &dyn Fn(ParamListInfo) -> Ref<PlannedStmt>,
    ) -> (Ref<PlannedStmt>, Option<Context>) {
        let costs = &self.costs[match destination {
            Destination::Shard(_) => 0,
            Destination::Local => 1,
            Destination::Remote => 2,
            Destination::Unknown => 3,
        }];
        let parameters = parameters.filter(are_constant);
        let wants_generic = || parameters.is_none() || !costs.get().prefer_custom(destination);
        if wants_generic()
            && let Some(generic) = self.find(destination).or_else(|| self.add(destination, plan))
        {
            // One large shard must not turn off the generic plans of all others.
            if costs.get().generic == 0.0 {
                costs.set(Costs { generic: cost(generic), ..costs.get() });
            }
            if wants_generic() {
                return (generic, None);
            }
        }
        let memory = Context::current().child(c"Orochi routed plan");
        let custom = memory.run(|| plan(parameters.map_or(null_mut(), Ref::raw)));
        costs.set(costs.get().with_custom(custom));
        (custom, Some(memory))
    }

    fn find(&self, destination: Destination) -> Option<Ref<PlannedStmt>> {
        let for_role = |role| self.generic.borrow().get(&(destination, role)).cloned();
        let found = for_role(0).or_else(|| for_role(server::current_user().to_u32()))?;
        // A shard is locked only now, so it may have changed since PostgreSQL validated the placeholder.
        found.relations.iter().for_each(|(relation, mode)| locks::lock_relation(*relation, *mode));
        (!found.relations.iter().any(|(relation, _)| found.planned_at.has_changed(*relation))).then_some(found.plan)
    }

    fn add(
        &self,
        destination: Destination,
        plan: &dyn Fn(ParamListInfo) -> Ref<PlannedStmt>,
    ) -> Option<Ref<PlannedStmt>> {
        if self.stored.get() == MAX_PLANS {
            return None;
        }
        let (_scratch, planned_at) = (ScratchContext::enter(), Generation::now());
        // A transient plan has skipped an index that later snapshots can use.
        let plan = Some(plan(null_mut())).filter(|plan| !plan.transientPlan)?;
        let plan = self.memory.run(|| plan.copy());
        self.depend_on(nodes!(plan.relationOids), nodes!(plan.invalItems));
        let relations = plan.entries().filter(|entry| entry.relid != Oid::INVALID && entry.rellockmode != 0);
        let relations = relations.map(|entry| (entry.relid, LockMode::from_raw(entry.rellockmode))).collect();
        let role = if plan.dependsOnRole { server::current_user().to_u32() } else { 0 };
        self.generic.borrow_mut().insert((destination, role), Rc::new(Generic { plan, planned_at, relations }));
        self.stored.set(self.stored.get() + 1);
        Some(plan)
    }

    /// Prepares an expression for the executor, in the current memory context.
    pub fn plan_expression(&self, value: NodeRef) -> NodeRef {
        let (mut relations, mut items) = (null_mut(), null_mut());
        // SAFETY: the planner returns a new expression, a list of OIDs and a list of invalidation items.
        unsafe {
            let planned = pg_sys::expression_planner_with_deps(value.raw(), &raw mut relations, &raw mut items);
            self.depend_on(NodeList::new(relations), NodeList::new(items));
            NodeRef::new(planned).unwrap_or(value)
        }
    }

    // PRIVATE: [planner] Adds to the `relationOids` and `invalItems` of a cached plan.
    // Check: `PlanCacheRelCallback`, `PlanCacheObjectCallback`.
    /// Makes PostgreSQL discard the placeholder when one of these objects changes.
    fn depend_on(&self, relations: NodeList, items: NodeList) {
        let own = self.placeholder;
        self.memory.run(|| {
            let known = nodes!(own.relationOids).oids();
            for relation in relations.oids().into_iter().filter(|relation| !known.contains(relation)) {
                set!(own, relationOids = nodes!(own.relationOids).append_oid(relation));
            }
            for item in items.items::<PlanInvalItem>().filter(|item| item.cacheId >= 0) {
                let is_same =
                    |other: Ref<PlanInvalItem>| (other.cacheId, other.hashValue) == (item.cacheId, item.hashValue);
                if !nodes!(own.invalItems).items().any(is_same) {
                    set!(own, invalItems = nodes!(own.invalItems).append(item.copy()));
                }
            }
        });
    }
}
