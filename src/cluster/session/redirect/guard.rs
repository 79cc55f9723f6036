//! Refuses calls that were not redirected, instead of letting them affect only this node.
//!
//! PostgreSQL evaluates some expressions without the planner hook: constraints, trigger conditions, the defaults of COPY and ALTER TABLE, and
//! the arguments of EXECUTE. It reports every function that it prepares to call, which is when they are refused.

use super::builtins::{Builtin, Family};
use crate::cluster::connection::participant;
use crate::cluster::session;
use crate::pg::catalog::object_access;
use crate::pg::error::{OrochiError, error_fields};
use crate::pg::pg_sys::{self, Oid};
use crate::pg::server::database;
use pgrx::{PgSqlErrorCode, pg_guard};

/// Starts guarding if this database belongs to a cluster. Called before each commit, the first of which ends the login.
pub fn install() {
    #[pg_guard]
    extern "C-unwind" fn install_in_member() {
        if database::current() != pg_sys::InvalidOid && super::is_member() {
            object_access::watch_function_calls(on_call);
            // SAFETY: only marks plans as invalid. Those from before the server joined have the original calls.
            unsafe { pg_sys::ResetPlanCache() };
        }
    }
    if !object_access::watches_function_calls() {
        install_in_member();
    }
}

/// Unguarded: it owns nothing.
fn on_call(function: Oid) {
    if let Some(builtin) = Builtin::find(function) {
        check(builtin);
    }
}

#[pg_guard]
extern "C-unwind" fn check(builtin: &Builtin) {
    let (concerns_others, hint) = match builtin.family {
        Family::Setval => (session::multi_node_map().is_some(), "Call it in a query or in a PL/pgSQL function."),
        Family::Advisory => (
            session::advisory::cluster().is_some(),
            "Call it in a query or in a PL/pgSQL function, or set orochi.advisory_lock_scope to node.",
        ),
        Family::Notify => (
            participant::is_active() || session::notifications::cluster().is_some(),
            "Call it in a query or in a PL/pgSQL function.",
        ),
    };
    if concerns_others && builtin.replacement().is_some() {
        let error = OrochiError::NotDone {
            what: format!("cannot call {} in this context on a cluster", builtin.name()),
            sqlstate: PgSqlErrorCode::ERRCODE_FEATURE_NOT_SUPPORTED,
            detail: "Outside a query, as in a constraint or an argument of EXECUTE, it would affect only one node."
                .into(),
            hint: Some(hint),
        };
        error_fields::keep(|| error.raise())
    }
}
