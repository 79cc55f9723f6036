//! Statements whose key values are known only when they start.
//!
//! The planner returns a *placeholder*: a plan that describes the result, and carries the query and its route. PostgreSQL caches and
//! invalidates it, and locks the query's tables. At ExecutorStart, the plan for the destination takes its place.

use super::Routing;
use super::plan_cache::PlanCache;
use super::route::{Contents, Destination, Route, Span};
use crate::cluster::load::key::KeyValues;
use crate::cluster::metadata::shard_pruning::KeyFilter;
use crate::cluster::planner::shippable::speculation;
use crate::cluster::sys::plan_map::PlanMap;
use crate::pg::error::OrochiError;
use crate::pg::executor::substatement::with_value;
use crate::pg::memory::{Context, ScratchContext};
use crate::pg::node::plan_notes::{self, Note};
use crate::pg::node::{EntryKind, NodeList, NodeRef, Ref, construct, copy_with, field, items, make, nodes, set};
use crate::pg::pg_sys::{self, MemoryContext, ParamListInfo, PlanInvalItem, PlannedStmt, Query, QueryDesc};
use pgrx::pg_guard;
use std::cell::Cell;
use std::ffi::c_char;
use std::ptr::null_mut;
use std::rc::Rc;

/// The rest of the planner hook. It is unguarded.
pub type Planner =
    unsafe extern "C-unwind" fn(*mut Query, *const c_char, i32, ParamListInfo, Routing) -> *mut PlannedStmt;

/// A decoded placeholder. It points into the placeholder's memory context, and is dropped with that.
struct Statement {
    query: Ref<Query>,
    options: i32,
    route: Route,
    plans: PlanCache,
    /// A table is not replaced with its shard. A plan for each shard would then take memory quadratic in their number.
    shares_local_plan: Cell<bool>,
}

thread_local! {
    static STATEMENTS: PlanMap<Statement> = const { PlanMap::new() };
}

// PRIVATE: [planner] Returns a placeholder plan that is never executed, and carries its query in an unused range table
// entry.
// Check: What `AcquireExecutorLocks`, `ChoosePortalStrategy` and `CommandIsReadOnly` read.
pub(super) fn placeholder(query: Ref<Query>, route: &Route, options: i32) -> Ref<PlannedStmt> {
    let outputs = if query.is_select() { nodes!(query.targetList) } else { nodes!(query.returningList) };
    let outputs = outputs.items::<pg_sys::TargetEntry>().map(|entry| copy_with!(entry, expr = entry.value().as_null()));
    let values = |is_array| NodeList::of(route.values.iter().filter(|it| it.is_array == is_array).map(|it| it.value));
    let numbers = NodeList::of_ints([route.table.to_u32().cast_signed(), route.span as i32]);
    let carrier = make!(
        RangeTblEntry,
        rtekind = EntryKind::Result,
        eref = construct::alias(c"*RESULT*", []),
        subquery = query,
        values_lists = NodeList::of_lists([numbers, values(false), values(true)])
    );
    let tables = Contents::of(query).tables;
    // With row marks, a query does not count as read-only.
    let mark = tables.iter().find_map(|&(level, ..)| items!(level.rowMarks, RowMarkClause).next());
    let plan = make!(
        PlannedStmt,
        commandType = query.command(),
        queryId = query.queryId,
        hasReturning = !query.returningList.is_null(),
        hasModifyingCTE = query.hasModifyingCTE,
        canSetTag = query.canSetTag,
        planTree = make!(Result, plan.targetlist = NodeList::of(outputs)).node().cast::<pg_sys::Plan>(),
        rtable = [carrier],
        rowMarks = NodeList::of(mark.map(|mark| make!(PlanRowMark, strength = mark.strength))),
        relationOids = NodeList::of_oids(tables.iter().map(|(.., entry)| entry.relid)),
        stmt_location = query.stmt_location,
        stmt_len = query.stmt_len
    );
    plan_notes::append(plan, Note::Deferred, options.cast_unsigned());
    plan
}

/// Called for every query, and raises nothing.
#[inline]
pub fn is_placeholder(plan: Ref<PlannedStmt>) -> bool {
    let first = nodes!(plan.invalItems).get(0).and_then(NodeRef::cast::<PlanInvalItem>);
    first.is_some_and(|item| item.cacheId == Note::Deferred as i32)
}

impl Statement {
    fn of(placeholder: Ref<PlannedStmt>) -> Rc<Self> {
        let decode = |memory| {
            Self::decode(placeholder, memory)
                .unwrap_or_else(|| OrochiError::Internal("malformed router plan".into()).raise())
        };
        // SAFETY: a plan is a palloc'd node, which PostgreSQL frees with its context.
        unsafe { PlanMap::get(&STATEMENTS, placeholder, decode) }
    }

    fn decode(placeholder: Ref<PlannedStmt>, memory: Context) -> Option<Self> {
        let carrier = placeholder.entry(1)?;
        let [numbers, scalars, arrays] = Vec::from_iter(nodes!(carrier.values_lists).lists())[..] else { return None };
        let [table, span] = numbers.ints()[..] else { return None };
        let plans = PlanCache::new(placeholder, memory);
        let values = scalars.iter().map(|it| (it, false)).chain(arrays.iter().map(|it| (it, true)));
        let route = Route {
            table: table.cast_unsigned().into(),
            values: values
                .map(|(value, is_array)| KeyFilter { value: plans.plan_expression(value), is_array })
                .collect(),
            span: [Span::AnyShard, Span::Node, Span::Shard, Span::Remote]
                .into_iter()
                .find(|known| *known as i32 == span)?,
            is_bindable: true,
        };
        let options = plan_notes::values(placeholder, Note::Deferred).next()?.cast_signed();
        Some(Self { query: field!(carrier.subquery)?, options, route, plans, shares_local_plan: Cell::new(false) })
    }

    fn destination(&self, query: Ref<QueryDesc>) -> Destination {
        // The memory of an SQL function lasts for all its calls.
        let _scratch = ScratchContext::enter();
        if !self.route.is_known_at_start() {
            return Destination::Unknown;
        }
        let mut key_values = KeyValues::Empty;
        let destination = self.route.destination(|filter, key, count| {
            // EXPLAIN (GENERIC_PLAN) has no parameters.
            if query.params.is_null() && filter.value.contains(&mut |node| node.as_param().is_some()) {
                return None;
            }
            // SAFETY: the value is planned and needs only the statement's parameters. It is hashed before its memory is freed.
            let evaluate = || unsafe {
                with_value(filter.value, query, |value| {
                    key_values.add_result(filter, value?);
                    Some(key.shards(filter, value, count))
                })
            };
            speculation::attempt_planned(filter.value, evaluate).flatten()
        });
        if matches!(destination, Destination::Shard(_) | Destination::Local) {
            key_values.assign(query, self.route.table);
        }
        destination
    }
}

// PRIVATE: [planner] Replaces a query's `plannedstmt` at `ExecutorStart`.
// Check: What `PortalStart`, `ExplainOnePlan` and `_SPI_pquery` read from the original plan.
/// Replaces the placeholder of a query. Returns the memory of a plan that is for this execution only, or null.
///
/// # Safety
/// `query` must be about to start.
#[pg_guard]
pub unsafe extern "C-unwind" fn resolve(query: *mut QueryDesc, planner: Planner) -> MemoryContext {
    // SAFETY: a query that is about to start has a plan.
    let (query, placeholder) = unsafe { (Ref::of(query), Ref::of((*query).plannedstmt)) };
    let statement = Statement::of(placeholder);
    let destination = match statement.destination(query) {
        Destination::Shard(_) if statement.shares_local_plan.get() => Destination::Local,
        other => other,
    };
    let plan = |parameters| {
        let (copy, routing) = (statement.query.copy().raw(), statement.route.routing(destination));
        let (text, options) = (query.sourceText, statement.options);
        // SAFETY: the planner gets a private copy of a rewritten query whose tables are locked. The closure owns nothing.
        unsafe { Ref::of(pg_sys::ffi::pg_guard_ffi_boundary(|| planner(copy, text, options, parameters, routing))) }
    };
    let (plan, memory) = statement.plans.get(destination, field!(query.params), &plan);
    let mut members = items!(plan.appendRelations, AppendRelInfo);
    if matches!(destination, Destination::Shard(_)) && members.any(|it| it.parent_reloid != pg_sys::Oid::INVALID) {
        statement.shares_local_plan.set(true);
    }
    set!(query, plannedstmt = plan);
    memory.map_or(null_mut(), Context::raw)
}
