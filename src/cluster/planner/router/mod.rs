//! The router: finds the one node, or shard, of a statement before it is planned. docs/internals/router.md has the design.
//!
//! - [`route`]: the key values that a statement is confined to, and their destination.
//! - [`binding`]: restricts a statement to local shards, so that PostgreSQL plans and runs it as on one server.
//! - [`deferred`]: postpones planning until the values are known. [`plan_cache`]: the plans of such a statement.
//! - [`literal_plans`]: the plans that forward unprepared statements.
//! - [`delegation`]: runs function calls on the node of an argument.

mod binding;
pub mod deferred;
pub mod delegation;
pub mod literal_plans;
mod plan_cache;
mod route;

pub use route::has_plain_shards;

use crate::cluster::load::key::PlannedKey;
use crate::cluster::metadata::shard_pruning::KeyFilter;
use crate::cluster::planner::shippable::{hoisting, speculation};
use crate::cluster::sys::privileges;
use crate::cluster::transport::budget;
use crate::pg::error::OrRaise;
use crate::pg::node::plan_notes::{self, Note};
use crate::pg::node::{Command, NodeRef, Planner, Ref, set};
use crate::pg::pg_sys::{self, ParamListInfo, PlannedStmt, Query};
use crate::pg::statement;
use pgrx::pg_guard;
use route::{Destination, Route};
use std::ffi::c_char;

/// How a statement is to be planned.
#[derive(Clone, Copy)]
#[repr(C)]
pub enum Routing {
    /// By the distributed planner.
    Distributed,
    /// The same, but all its rows are in the shard of this value.
    Forwarded(NodeRef),
    /// For one local shard of each table.
    Shard(u32),
    /// For all local shards.
    Local,
    /// Not yet. This plan stands for it.
    Deferred(Ref<PlannedStmt>),
}

impl Routing {
    pub fn is_local(self) -> bool {
        matches!(self, Self::Shard(_) | Self::Local)
    }

    pub fn key(self) -> Option<NodeRef> {
        if let Self::Forwarded(key) = self { Some(key) } else { None }
    }
}

/// Sets `planned_key` if the plan should carry the key values for the load statistics.
///
/// # Safety
/// The other arguments must be those of `planner_hook`.
#[pg_guard]
pub unsafe extern "C-unwind" fn choose(
    query: *mut Query,
    text: *const c_char,
    options: i32,
    parameters: ParamListInfo,
    planned_key: &mut PlannedKey,
) -> Routing {
    // SAFETY: the query is well-formed, the text is null or terminated, and the parameters are optional.
    let (query, has_text, parameters) =
        unsafe { (Ref::of(query), !text.is_null() && *text != 0, Ref::new(parameters)) };
    // WHERE CURRENT OF relies on a cursor's distributed plan. A query without text is a step of a distributed write.
    if !has_text || options.cast_unsigned() & (pg_sys::CURSOR_OPT_FAST_PLAN | pg_sys::CURSOR_OPT_SCROLL) != 0 {
        return Routing::Distributed;
    }
    let Some(route) = Route::of(query) else { return Routing::Distributed };
    if !route.is_bindable {
        *planned_key = PlannedKey::new(route.table, route.values.iter().copied(), query.stmt_location);
        // For other commands, a null key does not mean that there are no rows.
        let is_filter = matches!(query.command(), Command::Update | Command::Delete)
            && route.values.len() == 1
            && !query.hasModifyingCTE
            && !hoisting::is_guarded_risk(query, route.values[0].value);
        return route.routing(if is_filter { Destination::Remote } else { Destination::Unknown });
    }
    let Some(folded) = route.values.iter().map(|filter| fold(filter.value, parameters)).collect::<Option<Vec<_>>>()
    else {
        return Routing::Distributed;
    };
    let filters = route.values.iter().zip(&folded).map(|(filter, value)| KeyFilter { value: *value, ..*filter });
    let mut folded = folded.iter().copied();
    let mut is_known = true;
    let destination = route.destination(|filter, key, count| {
        let value = folded.next()?;
        is_known = value.as_const().is_some();
        value.datum()?;
        Some(key.constant_shards(KeyFilter { value, ..filter }, count))
    });
    if is_known && matches!(destination, Destination::Shard(_) | Destination::Local) {
        *planned_key = PlannedKey::new(route.table, filters, query.stmt_location);
    }
    if is_known { route.routing(destination) } else { Routing::Deferred(deferred::placeholder(query, &route, options)) }
}

/// `None` if that raises an error.
fn fold(value: NodeRef, parameters: Option<Ref<pg_sys::ParamListInfoData>>) -> Option<NodeRef> {
    if value.as_const().is_some() {
        return Some(value);
    }
    speculation::attempt(value, || Planner::for_folding(parameters).fold(value))
}

/// Restricts a statement whose routing [is local](Routing::is_local). Its plan and the result must be passed to [`finish`].
#[pg_guard]
pub extern "C-unwind" fn bind(query: Ref<Query>, routing: Routing) -> bool {
    binding::apply(query, if let Routing::Shard(shard) = routing { Some(shard) } else { None })
}

#[pg_guard]
pub extern "C-unwind" fn finish(plan: Ref<PlannedStmt>, depends_on_role: bool) {
    set!(plan, dependsOnRole = plan.dependsOnRole || depends_on_role);
    // SAFETY: a handle's plan is valid.
    unsafe { privileges::waive_checked_privileges(plan.raw()) };
    if !plan.resultRelations.is_null() && !statement::is_deparsed(plan.stmt_location) {
        plan_notes::append(plan, Note::LocalWrite, 0);
    }
}

/// Before a plan that modifies rows is started.
#[pg_guard]
pub extern "C-unwind" fn before_write(plan: Ref<PlannedStmt>) {
    if plan_notes::values(plan, Note::LocalWrite).next().is_some() {
        budget::before_local_write().or_raise();
    }
}
