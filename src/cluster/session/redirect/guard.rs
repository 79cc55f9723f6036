//! Refuses calls that were not redirected, instead of letting them affect only this node.
//!
//! PostgreSQL evaluates some expressions without the planner hook: constraints, trigger conditions, the defaults of COPY and ALTER TABLE, and
//! the arguments of EXECUTE. It reports every function that it prepares to call, which is when they are refused.

use super::builtins::{Builtin, Family};
use crate::cluster::{participant, sequences, session};
use crate::pg::OidExt;
use crate::pg::error::OrochiError;
use crate::pg::pg_sys::{self, Oid};
use crate::pg::server::database;
use pgrx::{PgSqlErrorCode, pg_guard};
use std::cell::Cell;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

static IS_ACTIVE: AtomicBool = AtomicBool::new(false);

thread_local! {
    static HAS_SEEN_NEXTVAL: Cell<bool> = const { Cell::new(false) };
}

/// Whether this session has ever prepared a call of `nextval` that was not redirected.
pub fn has_seen_nextval() -> bool {
    HAS_SEEN_NEXTVAL.get()
}

/// Starts guarding if this database belongs to a cluster. Called before each commit, the first of which ends the login.
pub fn activate() {
    #[pg_guard]
    extern "C-unwind" fn activate_in_member() {
        if database::current().is_valid() && super::is_member() {
            IS_ACTIVE.store(true, Relaxed);
            // SAFETY: only marks plans as invalid. Those from before the server joined have the original calls.
            unsafe { pg_sys::ResetPlanCache() };
        }
    }
    if !is_active() {
        activate_in_member();
    }
}

#[inline]
pub fn is_active() -> bool {
    IS_ACTIVE.load(Relaxed)
}

/// An expression is being prepared to call a function. Unguarded: it owns nothing.
pub fn on_call(function: Oid) {
    participant::before_call(function);
    if let Some(builtin) = Builtin::find(function) {
        check(builtin);
    } else if let Some(function) = session::backend_state::functions::find(function) {
        session::backend_state::check_original(function);
    }
}

#[pg_guard]
extern "C-unwind" fn check(builtin: &Builtin) {
    let (concerns_others, hint) = match builtin.family {
        // It works for a counter on this node, and fails on a parked copy.
        Family::Sequence if builtin.oid == pg_sys::F_NEXTVAL => {
            HAS_SEEN_NEXTVAL.set(true);
            return sequences::values::forget_last_sequence();
        }
        Family::Sequence => (
            match builtin.oid {
                pg_sys::F_CURRVAL | pg_sys::F_LASTVAL => sequences::values::has_remote_values(),
                _ => sequences::home::all().iter().any(|(oid, _)| sequences::home::remote_node_of(*oid).is_some()),
            },
            "Call it in a query or in a PL/pgSQL function.",
        ),
        // The other functions work for this node's objects, and do not find the rest.
        Family::LargeObject => (
            session::large_objects::functions::creates(builtin) && session::large_objects::cluster().is_some(),
            "Call it in a query or in a PL/pgSQL function, or set orochi.large_object_scope to node. A client library may have to reconnect.",
        ),
        // The call concerns this node's files, and affects no other node.
        Family::Storage => return,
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
        let error = OrochiError::OperationFailed {
            what: format!("cannot call {} in this context on a cluster", builtin.name()),
            sqlstate: PgSqlErrorCode::ERRCODE_FEATURE_NOT_SUPPORTED,
            detail: "Outside a query, as in a constraint or an argument of EXECUTE, it would affect only one node."
                .into(),
            hint: Some(hint),
        };
        error.raise()
    }
}
