//! The hooks that extend a session to all nodes. They run before Orochi's other hooks.

use super::{PREVIOUS, executor, planning, utility};
use crate::cluster::failover::fence;
use crate::cluster::load;
use crate::cluster::metadata::{map, removal};
use crate::cluster::participant::{self, guards, monitoring, notify};
use crate::cluster::planner::router::{self, literal_plans};
use crate::cluster::session::{large_objects, redirect, statements};
use crate::cluster::sys::{analysis, privileges};
use crate::cluster::transaction::{serializable, snapshot};
use crate::hypertable::stale_plans;
use crate::pg::commands::utility::UtilityPlan;
use crate::pg::memory::reserve;
use crate::pg::node::Ref;
use crate::pg::pg_sys::{
    self, CmdType, DestReceiver, JumbleState, MemoryContext, NodeTag, ParamListInfo, ParseState, PlannedStmt,
    ProcessUtilityContext, Query, QueryCompletion, QueryDesc, QueryEnvironment,
};
use crate::pg::server::identity::CurrentUser;
use crate::pg::server::setting_changes;
use crate::pg::server::timestamps;
use crate::pg::statement;
use std::ffi::{CStr, c_char};

pub unsafe extern "C-unwind" fn post_parse_analyze(
    state: *mut ParseState,
    query: *mut Query,
    jumble: *mut JumbleState,
) {
    // SAFETY: the parser passes its state and the query that it has built from that state's text.
    unsafe {
        let text = (*state).p_sourcetext;
        if participant::is_control_message((*query).utilityStmt, text, (*query).stmt_location) {
            // Keeps it out of pg_stat_statements.
            (*query).queryId = 0;
            reserve::hold();
            reserve::require();
            return participant::receive((*query).utilityStmt.cast());
        }
        // The result of EXECUTE is described before the utility hook runs.
        if participant::is_active() && !(*query).utilityStmt.is_null() {
            reserve::hold();
            guards::check_prepared_name((*query).utilityStmt);
        }
        if analysis::is_active() {
            analysis::end(text, query);
        }
        if (*query).queryId != 0 {
            let is_received = participant::is_active() && !text.is_null() && text == pg_sys::debug_query_string;
            monitoring::classify(Ref::of(query), is_received.then(|| CStr::from_ptr(text)));
        }
        if (*query).utilityStmt.as_ref().is_some_and(|node| node.type_ == NodeTag::T_CallStmt) && !map::is_absent() {
            reserve::hold();
            redirect::apply(query, text, false);
        }
        // The utility hook would be too late: SHOW looks its setting up to describe its result.
        if !(*query).utilityStmt.is_null() && crate::ann::search::settings::may_be_named((*query).utilityStmt) {
            reserve::hold();
            reserve::require();
            crate::ann::search::settings::before_statement();
        }
        if let Some(next) = PREVIOUS.get().and_then(|p| p.post_parse_analyze) {
            next(state, query, jumble);
        }
    }
}

pub unsafe extern "C-unwind" fn executor_start(query: *mut QueryDesc, flags: i32) {
    // SAFETY: a query that is about to start has a plan.
    unsafe {
        if statement::is_deparsed((*(*query).plannedstmt).stmt_location) {
            timestamps::adopt_parameter((*query).params);
        }
        if !map::is_absent() {
            snapshot::release::note_start(Ref::of(query));
            load::key::forget(query);
        }
        let routed_plan = route(query);
        if !map::is_absent() {
            reserve::hold();
            timestamps::restore();
            crate::cluster::sequences::calls::synchronize();
            let plan = (*query).plannedstmt;
            if literal_plans::has_literals(Ref::of(plan)) {
                literal_plans::bind(Ref::of(query), Ref::of(plan));
            }
            if fence::is_closed() {
                reserve::require();
                fence::check_plan(plan, participant::is_active());
            }
            if statement::is_deparsed((*plan).stmt_location) {
                privileges::waive_checked_privileges(plan);
            } else if (*plan).commandType != CmdType::CMD_SELECT || (*plan).hasModifyingCTE {
                reserve::require();
                guards::check_user_plan(plan);
                removal::check_writes();
                router::before_write(Ref::of(plan));
            }
            if serializable::is_active() {
                reserve::require();
                serializable::note_plan(plan);
            }
        }
        executor::executor_start(query, flags);
        if !routed_plan.is_null() {
            stale_plans::free_with_query(query, routed_plan);
        }
    }
}

/// Gives a deferred statement its plan. Returns the memory that has to be freed with the query, or null.
///
/// # Safety
/// `query` must be about to start. No caller may own anything.
#[inline]
pub unsafe fn route(query: *mut QueryDesc) -> MemoryContext {
    // SAFETY: a query that is about to start has a plan.
    unsafe {
        if !router::deferred::is_placeholder(Ref::of((*query).plannedstmt)) {
            return std::ptr::null_mut();
        }
        reserve::hold();
        reserve::require();
        timestamps::restore();
        router::deferred::resolve(query, planning::plan_routed)
    }
}

pub unsafe extern "C-unwind" fn process_utility(
    statement: *mut PlannedStmt,
    text: *const c_char,
    read_only: bool,
    context: ProcessUtilityContext::Type,
    params: ParamListInfo,
    environment: *mut QueryEnvironment,
    destination: *mut DestReceiver,
    completion: *mut QueryCompletion,
) {
    // SAFETY: each cast follows the statement's tag, and the arguments are passed on unchanged.
    unsafe {
        let next = || {
            utility::process_utility(statement, text, read_only, context, params, environment, destination, completion)
        };
        let node = UtilityPlan::new(statement).node();
        if participant::is_control_message(node.raw(), text, (*statement).stmt_location) {
            return;
        }
        if node.tag() == NodeTag::T_CopyStmt && !map::is_absent() {
            reserve::hold();
            reserve::require();
            if fence::is_closed() {
                fence::check_copy();
            }
            guards::check_copy(node.raw(), context == ProcessUtilityContext::PROCESS_UTILITY_TOPLEVEL);
            serializable::note_local_rows();
        }
        if node.tag() == NodeTag::T_VariableSetStmt && !map::is_absent() {
            reserve::hold();
            statements::before_set(node);
        }
        if node.as_set().is_some_and(Ref::imports_snapshot) {
            snapshot::note_import();
        }
        if large_objects::statements::may_concern(node.tag()) {
            reserve::hold();
            if large_objects::statements::forward(statement, text) {
                return;
            }
        }
        if !participant::is_active() {
            if node.tag() == NodeTag::T_CallStmt {
                router::delegation::note_call(context == ProcessUtilityContext::PROCESS_UTILITY_TOPLEVEL);
            }
            if !statements::may_concern(node.tag()) {
                return next();
            }
            // The portal keeps the parse tree of these statements.
            next();
            reserve::require();
            return statements::after(node.raw());
        }
        participant::reuse::note_utility_statement(node.tag());
        timestamps::restore();
        match node.tag() {
            NodeTag::T_ConstraintsSetStmt => {
                setting_changes::record(&|| crate::pg::executor::output_styles::with_adopted(&next))
            }
            NodeTag::T_CallStmt if statement::is_deparsed((*statement).stmt_location) => participant::run_call(&next),
            NodeTag::T_CopyStmt => setting_changes::record(&next),
            NodeTag::T_VariableSetStmt => {
                setting_changes::expect();
                next();
            }
            NodeTag::T_NotifyStmt => notify::execute(node.raw()),
            // A rollback restores the savepoint's security context and then `role`, for which that context must be clear.
            NodeTag::T_TransactionStmt if node.as_transaction().is_some_and(Ref::is_savepoint) => {
                let user = CurrentUser::clear_context();
                next();
                user.set();
            }
            _ => {
                guards::check_prepared_name(node.raw());
                next();
            }
        }
    }
}
