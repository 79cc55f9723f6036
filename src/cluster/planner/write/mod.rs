//! Planning of writes, in two steps around PostgreSQL's planner.
//!
//! [`take`] chooses a strategy for each data-modifying query, and leaves a stub that PostgreSQL plans: it checks privileges, and computes
//! the rows of an INSERT and the CTEs. [`place`] then replaces each stub's ModifyTable with a ClusterWrite node.

mod ctes;
mod forward;
mod normalize;
mod placement;
pub(in crate::cluster) mod serials;
pub(in crate::cluster) mod validate;

pub use placement::place;

use super::router::Routing;
use crate::clients::postgres;
use crate::cluster::executor::write::participant::control;
use crate::cluster::executor::write::write_plan::{Strategy, WritePlan};
use crate::cluster::executor::write::{fragment, pushdown, target, tree, views, volatile};
use crate::cluster::metadata::definition::Distribution;
use crate::cluster::transaction::snapshot;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::node::{Command, EntryKind, Nil, NodeList, NodeRef, Ref, children, items, set};
use crate::pg::pg_sys::{List, Query};
use crate::pg::{Rel, catalog, compat};
use std::ffi::{CStr, c_char};
use std::ptr::null_mut;

/// Whether [`take`] has to see a query. Called for every query, and raises nothing.
///
/// # Safety
/// `query` must be analysed.
pub unsafe fn may_concern(query: *const Query) -> bool {
    // SAFETY: an analysed query is well-formed, and is only read.
    let query = unsafe { Ref::of(query.cast_mut()) };
    (query.hasModifyingCTE || modifies(query) || control::is_request(query)) && !target::is_standalone()
}

fn modifies(query: Ref<Query>) -> bool {
    !matches!(query.command(), Command::Select | Command::Utility)
}

/// Returns the argument for [`place`], or null if the statement involves no other node. That is an encoded [`WritePlan`] or null for the
/// main query and for each data-modifying CTE.
///
/// # Safety
/// `query` and `text` must be the planner's arguments.
#[pgrx::pg_guard]
pub unsafe extern "C-unwind" fn take(query: *mut Query, text: *const c_char, routing: Routing) -> *mut List {
    // SAFETY: the planner's argument is a well-formed, rewritten query that may be edited.
    let query = unsafe { Ref::of(query) };
    if control::is_request(query) {
        return NodeList::of_lists([NodeList::EMPTY]).raw();
    }
    // The actions of rules have the same text.
    let is_cascade = query.command() != Command::Insert
        && !text.is_null()
        // SAFETY: `text` is checked for null, and the planner's source text is terminated.
        && postgres::is_referential_action(unsafe { CStr::from_ptr(text) }.to_bytes());
    let inner = items!(query.cteList, CommonTableExpr).map(ctes::query_of).filter(|inner| modifies(*inner));
    let parts = Vec::from_iter(std::iter::once(query).chain(inner));
    let is_remote = !is_cascade && !routing.is_local();
    let plans: Vec<_> = match is_remote.then(|| forward::plan(&parts, routing.key()).or_raise()).flatten() {
        Some(whole) => vec![Some(whole)],
        None => parts.iter().map(|part| plan(*part, query, is_cascade, routing).or_raise()).collect(),
    };
    match plans.iter().any(Option::is_some) {
        true => {
            NodeList::of_lists(plans.iter().map(|plan| plan.as_ref().map_or(NodeList::EMPTY, WritePlan::encode))).raw()
        }
        false => null_mut(),
    }
}

/// Plans `query`, which is `top` or one of its CTEs.
fn plan(
    query: Ref<Query>,
    top: Ref<Query>,
    is_cascade: bool,
    routing: Routing,
) -> Result<Option<WritePlan>, OrochiError> {
    if !modifies(query) {
        return Ok(None);
    }
    if fragment::is_part(tree::target(query)) {
        views::restore_checks(query);
        normalize::keep_an_assignment(query);
        return Ok(None);
    }
    if routing.is_local() {
        normalize::keep_an_assignment(query);
        return Ok(None);
    }
    // A foreign key action on a distributed table runs on each node that has the referenced row.
    let distribution = target::distribution(tree::target(query).relid)?;
    let Some(distribution) = distribution.filter(|found| !is_cascade || *found == Distribution::Reference) else {
        return Ok(None);
    };
    let table = target::open(tree::target(query).relid);
    let table = table.rel();
    validate::table(table)?;
    normalize::mark_excluded(query);
    normalize::ignore_only(top);
    let inserts_rows = query.command() == Command::Insert && !inserts_one_row(top);
    snapshot::note_plan();
    let statement = normalize::detach(query);
    // The CTEs of other commands are evaluated before any of their expressions.
    let rereads_settings =
        volatile::rereads_settings(if query.command() == Command::Insert { top } else { statement }, table);
    // The planner adds the domain checks of omitted columns later.
    let is_unbatched = inserts_rows && (rereads_settings || volatile::domains_observe_changes(table))
        || inserts_rows && volatile::inserting_reads_drawn_values(statement, table)
        || !inserts_one_row(top) && volatile::observes_changes(top.node());
    let omitted = if query == top { serials::omitted(query, table) } else { Vec::new() };
    let mut plan = WritePlan {
        is_unbatched,
        rereads_settings,
        omitted,
        ..WritePlan::new(Strategy::Replicate, statement, distribution)
    };
    let is_replicated = plan.distribution == Distribution::Reference && !is_deterministic_insert(plan.statement, table);
    if !is_replicated {
        plan.ctes = ctes::resolve(plan.statement, &[query, top]);
        plan.runs_queries = has_querying_policies(query);
        plan_fragments(&mut plan, table, inserts_one_row(top))?;
        serials::clear(query, &plan.omitted);
        reduce_to_stub(query, &plan.statement.levels()[1..]);
    }
    Ok(Some(plan))
}

fn plan_fragments(plan: &mut WritePlan, table: Rel, has_one_row: bool) -> Result<(), OrochiError> {
    let statement = plan.statement;
    validate::transition_tables(table)?;
    validate::statement(statement)?;
    normalize::for_fragments(statement, table);
    if statement.command() == Command::Insert {
        let is_static = pushdown::is_static(statement);
        let has_builtin_types = table.descriptor().live_attributes().all(|column| catalog::is_builtin(column.atttypid));
        let is_row = has_one_row && is_static && has_builtin_types && plan.distribution != Distribution::Reference;
        plan.strategy = if is_row { Strategy::InsertRow } else { Strategy::Insert };
        let sql = if is_row { fragment::insert_row_sql } else { fragment::insert_sql };
        let template = || {
            fragment::template(|aliases| sql(table, statement, &fragment::supplied(statement), &plan.omitted, aliases))
        };
        plan.template = is_static.then(template).transpose()?;
    } else {
        plan.strategy = Strategy::Modify;
    }
    Ok(())
}

/// Whether a statement is an INSERT that computes everything before it writes its only row.
fn inserts_one_row(top: Ref<Query>) -> bool {
    top.command() == Command::Insert
        && tree::join_tree(top).fromlist.is_null()
        && !top.hasTargetSRFs
        && !top.hasModifyingCTE
}

/// Whether every copy of a reference table can execute a statement itself, given the rows.
fn is_deterministic_insert(statement: Ref<Query>, table: Rel) -> bool {
    statement.command() == Command::Insert
        && statement.conflict_update().is_none()
        && !target::has_own_triggers(table)
        && !table.has_policies()
        && !volatile::checks_observe_changes(table)
        && !views::is_through_view(statement)
        && tree::columns(statement.node()).iter().all(|column| column.varattno >= 0)
        && pushdown::is_static(statement)
}

fn has_querying_policies(query: Ref<Query>) -> bool {
    let target = tree::target(query);
    let checks =
        items!(query.withCheckOptions, WithCheckOption).filter(|option| !views::is_view_check(option)).map(Ref::node);
    let runs_query = |policy: NodeRef| policy.has_sublinks() || pushdown::calls_user_code(policy);
    query.hasRowSecurity && checks.chain(children!(target.securityQuals)).any(runs_query)
}

/// Turns a query into a plain INSERT with the same privilege checks and result columns. Only an INSERT keeps its rows.
fn reduce_to_stub(query: Ref<Query>, other_levels: &[Ref<Query>]) {
    // Nodes check no privileges on the tables that a fragment names.
    for &level in other_levels {
        items!(level.rtable, RangeTblEntry).for_each(|entry| compat::keep_privilege_check(level, entry, query));
    }
    let returned =
        items!(query.returningList, TargetEntry).map(|entry| tree::with_value(entry, entry.value().as_null()));
    set!(query, returningList = Vec::from_iter(returned), withCheckOptions = Nil, onConflict = Nil);
    if query.command() == Command::Insert {
        return;
    }
    compat::forget_merge(query);
    set!(query, commandType = Command::Insert, jointree = tree::from([], Vec::new()), targetList = Nil);
    for (index, entry) in tree::entries(query) {
        set!(entry, securityQuals = Nil);
        if ![EntryKind::Relation, EntryKind::Subquery].contains(&entry.kind()) {
            tree::replace_entry(query, index, tree::blank_entry());
        }
    }
}
