//! The planner hook. A query passes through these stages, each of which calls the next:
//!
//! 1. [`Call::route`] chooses between one node and the distributed planner.
//! 2. [`Call::bind`] restricts the query to its shards, and records what the executor needs to know about it.
//! 3. [`Call::distribute`] separates the work of other nodes from the local query.
//! 4. [`Call::optimize`] plans the forms of the local query, and completes the best plan.

use super::{PREVIOUS, references};
use crate::clients;
use crate::cluster::ddl::shard_hiding::introspection;
use crate::cluster::executor::write;
use crate::cluster::load::{self, key::PlannedKey};
use crate::cluster::metadata::{map, placement};
use crate::cluster::participant::{self, guards};
use crate::cluster::planner::router::{self, Routing, literal_plans};
use crate::cluster::planner::{self, shippable};
use crate::cluster::sequences;
use crate::cluster::session::redirect;
use crate::cluster::sys::{listing, rules};
use crate::cluster::transaction::snapshot;
use crate::columnar::stripe::summaries;
use crate::execution::planning::{has_scans, json_scans, note_scans};
use crate::execution::settings::enable_vectorized_execution;
use crate::execution::{field_pushdown, heap_planning, jit, packed_scan};
use crate::functions::gapfill;
use crate::hypertable::scans::{self, Allowed};
use crate::hypertable::{continuous, guard, now, stale_plans};
use crate::monitor::counters::{self, Counter};
use crate::pg::catalog::{self, RelKind};
use crate::pg::ffi::unguarded;
use crate::pg::memory::reserve;
use crate::pg::node::{Command, EntryKind, Ref};
use crate::pg::pg_sys::{CURSOR_OPT_FAST_PLAN, ParamListInfo, PlannedStmt, Query};
use crate::pg::server::timestamps;
use crate::pg::statement;
use crate::planner::native_plan::Indexing;
use crate::planner::{
    alternatives, cursor_needs, decorrelation, dependent_keys, eager_aggregation, early_stop, native_plan,
    one_partition, set_operations,
};
use std::ffi::c_char;

/// The hook's arguments. Invariant: the call has not returned, and `query` is a rewritten query that may be modified.
///
/// Planning consumes the query. The methods' frames own nothing, so an ERROR may skip them.
#[derive(Clone, Copy)]
struct Call {
    query: *mut Query,
    text: *const c_char,
    options: i32,
    parameters: ParamListInfo,
}

pub unsafe extern "C-unwind" fn plan(
    query: *mut Query,
    text: *const c_char,
    options: i32,
    parameters: ParamListInfo,
) -> *mut PlannedStmt {
    reserve::hold();
    Call { query, text, options, parameters }.route()
}

/// # Safety
/// The arguments must be those of a planner hook, with the query's routing. No caller may own anything.
pub unsafe extern "C-unwind" fn plan_routed(
    query: *mut Query,
    text: *const c_char,
    options: i32,
    parameters: ParamListInfo,
    routing: Routing,
) -> *mut PlannedStmt {
    Call { query, text, options, parameters }.bind(routing)
}

/// # Safety
/// The arguments must be those of a planner hook, and no caller may own anything.
unsafe extern "C-unwind" fn plan_alternative(
    query: *mut Query,
    text: *const c_char,
    options: i32,
    parameters: ParamListInfo,
) -> *mut PlannedStmt {
    Call { query, text, options, parameters }.plan_form(false)
}

impl Call {
    fn query(self) -> Ref<Query> {
        // SAFETY: by the type's invariant, the query is well-formed.
        unsafe { Ref::of(self.query) }
    }

    fn is_cursor(self) -> bool {
        self.options & CURSOR_OPT_FAST_PLAN as i32 != 0
    }

    /// Whether a query outside a cluster has one level, no grouping, and only unpartitioned tables. Most rewrites cannot apply
    /// to it, so this one pass over the range table replaces their checks.
    fn is_simple(self) -> bool {
        let query = self.query();
        map::is_absent()
            && !query.hasSubLinks
            && !query.hasTargetSRFs
            && query.cteList.is_null()
            && query.groupClause.is_null()
            && query
                .entries()
                .all(|it| it.kind() == EntryKind::Relation && it.relation_kind() != RelKind::PARTITIONED_TABLE)
    }

    /// A simple query of a user's table is not searched for references to adapt, nor are the nodes' own statements.
    fn may_need_adapting(self, is_simple: bool) -> bool {
        let query = self.query();
        if is_simple {
            return !query.entry(1).is_some_and(|entry| catalog::is_user_defined(entry.relid));
        }
        // SAFETY: the hook's text is null or terminated.
        let is_step = !map::is_absent() && self.options == 0 && (self.text.is_null() || unsafe { *self.text } == 0);
        !is_step && !statement::is_deparsed(query.stmt_location)
    }

    /// Runs a guarded step, which may allocate.
    #[inline(always)]
    fn run_if<T>(self, is_needed: bool, step: impl FnOnce() -> T) -> Option<T> {
        is_needed.then(|| {
            // SAFETY: a `Call` is used only in the hook's frames, which own nothing.
            unsafe { reserve::require() };
            step()
        })
    }

    fn route(self) -> *mut PlannedStmt {
        if map::is_absent() {
            return self.bind(Routing::Distributed);
        }
        let Self { query, text, options, parameters } = self;
        rules::resume();
        // SAFETY: these functions take the hook's arguments. The text is null or terminated, and only a query with one gets a key.
        unsafe {
            // A step of a distributed write has neither text nor options, and its statement has been checked.
            let is_step = options == 0 && (text.is_null() || *text == 0);
            if is_step {
                // With its statement's ID, pg_stat_statements would look for that statement's position in the empty text.
                (*query).queryId = 0;
            }
            let is_internal = is_step || statement::is_deparsed((*query).stmt_location);
            self.run_if(!is_internal, || guards::check_user_query(self.query()));
            placement::cutover::before_planning(query);
            if participant::is_active() {
                timestamps::restore();
            }
            let mut planned_key = PlannedKey::NONE;
            let routing = router::choose(query, text, options, parameters, &mut planned_key);
            let key = routing.key().filter(|_| !participant::is_active());
            let cached = key.map(|key| literal_plans::plan(self.query(), text, options, parameters, key, plan_routed));
            if let Some(plan) = cached.filter(|plan| !plan.is_null()) {
                return plan;
            }
            let plan = self.bind(routing);
            self.run_if(planned_key.is_known(), || load::key::attach(Ref::of(plan), &planned_key));
            plan
        }
    }

    fn bind(self, routing: Routing) -> *mut PlannedStmt {
        if let Routing::Deferred(placeholder) = routing {
            // SAFETY: the placeholder is new, and its query has not been planned.
            unsafe {
                let calls = snapshot::find_calls(self.query);
                self.run_if(!calls.is_null(), || snapshot::depend_on_calls(placeholder.raw(), calls));
            }
            return placeholder.raw();
        }
        let (query, is_cluster) = (self.query, !map::is_absent());
        // SAFETY: the query is read and copied before planning consumes it, and the notes are added to its finished plan.
        unsafe {
            let is_simple = self.is_simple();
            let is_for_role = self.run_if(self.may_need_adapting(is_simple), || references::adapt(self.query()));
            self.run_if(is_cluster, || redirect::apply(query, self.text, routing.is_local()));
            let original =
                self.run_if(!is_simple && stale_plans::may_concern(query), || stale_plans::copy_query(query));
            let binding = self.run_if(routing.is_local(), || router::bind(self.query(), routing));
            let calls = self.run_if(is_cluster, || snapshot::find_calls(query));
            let plan = self.distribute(is_simple, routing);
            if let Some(depends_on_role) = binding {
                router::finish(Ref::of(plan), depends_on_role);
            }
            (*plan).dependsOnRole |= is_for_role == Some(true);
            if let Some(calls) = calls.filter(|calls| !calls.is_null()) {
                snapshot::note_calls(plan, calls);
                snapshot::depend_on_calls(plan, calls);
            }
            if let Some(original) = original {
                stale_plans::keep_query(plan, original, self.options);
            }
            plan
        }
    }

    fn distribute(self, is_simple: bool, routing: Routing) -> *mut PlannedStmt {
        counters::add(Counter::QueriesPlanned, 1);
        self.rewrite_statement(is_simple);
        // SAFETY: the writes are taken from the hook's query, and placed in the plan of what remains of it.
        unsafe {
            let writes = self.run_if(planner::write::may_concern(self.query), || {
                planner::write::take(self.query, self.text, routing)
            });
            let (is_simple, derived_bounds) = (is_simple && writes.is_none(), now::derived_bounds());
            self.rewrite_reads(is_simple, routing);
            let plan = self.optimize(is_simple);
            self.run_if(now::derived_bounds() != derived_bounds, || now::record_clock(plan));
            if let Some(writes) = writes.filter(|writes| !writes.is_null()) {
                planner::write::place(plan, writes);
            }
            plan
        }
    }

    /// The steps that need the whole statement, with its writes.
    fn rewrite_statement(self, is_simple: bool) {
        let query = self.query;
        let is_restore = self.query().command() == Command::Insert && clients::is_restore();
        // SAFETY: each subsystem gets a modifiable query that meets its condition.
        unsafe {
            self.run_if(is_restore, || continuous::restore::before_insert(query));
            self.run_if(!is_simple && gapfill::may_concern(query), || gapfill::rewrite(query));
            self.run_if(self.is_cursor() && !write::is_standalone(), || write::cursors::add_keys(query));
        }
    }

    /// Adapts the reads of catalogs, distributed tables and sequences.
    fn rewrite_reads(self, is_simple: bool, routing: Routing) {
        let Self { query, text, options, parameters } = self;
        // SAFETY: each subsystem gets a modifiable query that meets its condition, with the hook's other arguments.
        unsafe {
            self.run_if(!is_simple && listing::may_concern(query), || listing::redirect(query));
            self.run_if(introspection::may_concern(query), || introspection::hide_shards(query, text));
            if !map::is_absent() {
                planner::prepare(query, text, options, parameters, routing);
                sequences::calls::rewrite::apply(query);
            }
        }
    }

    fn optimize(self, is_simple: bool) -> *mut PlannedStmt {
        let (json, packed) = (json_scans(), packed_scan::planning::indexes_seen());
        let plan = self.plan_statement(is_simple);
        // SAFETY: the planner has just returned this plan, so it may be modified.
        unsafe {
            self.run_if(json_scans() != json, || field_pushdown::apply(plan));
            self.run_if(packed_scan::planning::indexes_seen() != packed, || packed_scan::planning::replace_scans(plan));
            summaries::forget_lists();
            self.run_if(one_partition::may_concern(plan), || one_partition::charge_one_partition(plan));
            self.run_if(guard::concerns(plan), || guard::add(plan));
            self.run_if(!(*plan).rowMarks.is_null(), || planner::add_lock_nodes(plan));
        }
        plan
    }

    fn plan_statement(self, is_simple: bool) -> *mut PlannedStmt {
        decorrelation::plan_as(None);
        // Planning may evaluate functions whose queries are planned meanwhile.
        let outer_has_scans = note_scans(false);
        let outer_statement = heap_planning::begin_statement(self.is_cursor());
        let plan = match native_plan::indexing(self.query()) {
            Indexing::Absent => self.plan_cheapest_form(is_simple, std::ptr::null_mut()),
            Indexing::Unknown => self.plan_natively_second(is_simple),
            Indexing::Present => self.plan_natively_first(is_simple),
        };
        note_scans(outer_has_scans);
        heap_planning::end_statement(outer_statement);
        plan
    }

    /// Returns PostgreSQL's own plan, unless Orochi's is safely cheaper.
    fn plan_natively_first(self, is_simple: bool) -> *mut PlannedStmt {
        // SAFETY: the query is copied before planning consumes it. Both plans are finished, and this transaction has their locks.
        unsafe {
            reserve::require();
            let copy = Self { query: stale_plans::copy_query(self.query), ..self };
            let Some(native) = self.plan_natively(is_simple) else {
                return copy.plan_cheapest_form(is_simple, std::ptr::null_mut());
            };
            let lists_rows = native_plan::lists_sorted_rows(copy.query());
            let stops_early = native_plan::may_stop_early(lists_rows, Ref::of(native), self.options);
            if !native_plan::may_be_improved(native, stops_early) {
                return native;
            }
            let own = copy.plan_cheapest_form(is_simple, native);
            if native_plan::is_replaced_by(native, own, stops_early) { own } else { native }
        }
    }

    /// The same for a statement of which only planning shows whether it reads a columnstore index. Most do not, and are planned once.
    fn plan_natively_second(self, is_simple: bool) -> *mut PlannedStmt {
        // SAFETY: the query is copied before planning consumes it. Both plans are finished, and this transaction has their locks.
        unsafe {
            reserve::require();
            let copy = Self { query: stale_plans::copy_query(self.query), ..self };
            let own = self.plan_cheapest_form(is_simple, std::ptr::null_mut());
            if !heap_planning::has_seen_index() || !note_scans(false) {
                return own;
            }
            let lists_rows = native_plan::lists_sorted_rows(copy.query());
            let Some(native) = copy.plan_natively(is_simple) else { return own };
            let stops_early = native_plan::may_stop_early(lists_rows, Ref::of(native), self.options);
            let is_better = native_plan::may_be_improved(native, stops_early)
                && native_plan::is_replaced_by(native, own, stops_early);
            if is_better { own } else { native }
        }
    }

    /// The plan without Orochi's paths for heaps. `None` if it reads columnar tables, for which PostgreSQL has no plan of its own.
    fn plan_natively(self, is_simple: bool) -> Option<*mut PlannedStmt> {
        heap_planning::plan_natively(true);
        let native = if is_simple { self.pass_on() } else { self.plan_chunk_scans() };
        heap_planning::plan_natively(false);
        let reads_columnar_tables = note_scans(false);
        (!reads_columnar_tables).then_some(native)
    }

    /// Compares the query with its forms that have decorrelated subqueries or inlined CTEs. `native` may be null.
    fn plan_cheapest_form(self, is_simple: bool, native: *mut PlannedStmt) -> *mut PlannedStmt {
        let Self { query, text, options, parameters } = self;
        // SAFETY: the query is copied before planning consumes it.
        unsafe {
            // In a cluster, aggregates are split between nodes and return transition states.
            let may_aggregate_eagerly = map::is_absent();
            let has_forms = !is_simple && decorrelation::may_have(query)
                || may_aggregate_eagerly && eager_aggregation::may_concern(self.query());
            let copy = self.run_if(has_forms, || {
                let copy = alternatives::copy_if_any(query, may_aggregate_eagerly);
                let must_keep_form = !copy.is_null() && shippable::settings::are_reread_by(Ref::of(query).node());
                if must_keep_form { std::ptr::null_mut() } else { copy }
            });
            let mut plan = self.plan_form(is_simple);
            if let Some(copy) = copy.filter(|copy| !copy.is_null()) {
                reserve::require();
                plan = alternatives::cheapest(
                    plan_alternative,
                    copy,
                    plan,
                    native,
                    text,
                    options,
                    parameters,
                    may_aggregate_eagerly,
                );
            }
            plan
        }
    }

    /// Plans one form of a query. Whether it reads columnar tables or partitions is known only afterwards.
    #[inline(always)]
    fn plan_form(self, is_simple: bool) -> *mut PlannedStmt {
        let query = self.query;
        // SAFETY: the query is copied before planning consumes it, and both plans are finished.
        unsafe {
            let is_nested = !is_simple && set_operations::may_concern(query);
            let has_keys = is_nested || dependent_keys::may_concern(self.query());
            self.run_if(has_keys && enable_vectorized_execution(), || dependent_keys::remove(query));
            let grouped = self.run_if(is_nested, || set_operations::copy_if_any(query)).filter(|copy| !copy.is_null());
            let mut plan = if is_simple { self.pass_on() } else { self.plan_chunk_scans() };
            if !has_scans() || !enable_vectorized_execution() {
                return plan;
            }
            if let Some(grouped) = grouped.filter(|_| (*(*plan).planTree).total_cost > set_operations::MIN_COST) {
                set_operations::rewrite(grouped);
                let other = Self { query: grouped, ..self }.plan_chunk_scans();
                // The cost of the ALL forms is far overestimated, so it decides only where the original may have been pushed down.
                let is_better = map::is_absent() || decorrelation::is_cheaper(other, plan);
                if is_better
                    && cursor_needs::are_met(other, plan, self.options)
                    && early_stop::is_kept_by(other, plan, self.options)
                {
                    plan = other;
                }
            }
            self.run_if((*plan).jitFlags != 0, || jit::reconsider(plan));
            plan
        }
    }

    /// Calls the planner with the scans of many chunks that a statement allows.
    fn plan_chunk_scans(self) -> *mut PlannedStmt {
        let plan_with = |query, allowed| {
            let outer = scans::allow(allowed);
            let plan = Self { query, ..self }.pass_on();
            scans::allow(outer);
            plan
        };
        if self.is_cursor() {
            return plan_with(self.query, Allowed::Nothing);
        }
        // SAFETY: the query is copied before planning consumes it, and both plans are finished.
        unsafe {
            let copy = self.run_if(scans::ordered::may_be_joined(self.query()), || stale_plans::copy_query(self.query));
            let Some(copy) = copy else { return plan_with(self.query, Allowed::Ordered) };
            let plan = plan_with(self.query, Allowed::OrderedInJoins);
            let other = scans::ordered::is_worth_replanning(Ref::of(plan)).then(|| plan_with(copy, Allowed::Ordered));
            other.filter(|other| decorrelation::is_cheaper(*other, plan)).unwrap_or(plan)
        }
    }

    fn pass_on(self) -> *mut PlannedStmt {
        let next = PREVIOUS.get().and_then(|p| p.planner).unwrap_or(unguarded::standard_planner);
        // SAFETY: by the type's invariant, these are valid arguments for a planner.
        unsafe { next(self.query, self.text, self.options, self.parameters) }
    }
}
