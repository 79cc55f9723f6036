//! Resets a participant for another session of the same coordinator. A participant with state that cannot be reset exits instead.

use super::backend::{self, ENDPOINTS, session};
use super::handshake;
use super::protocol::{Origin, RESUMED, Resumed};
use crate::cluster::metadata::settings;
use crate::cluster::sequences;
use crate::cluster::transport::{capacity, credentials, pool, side};
use crate::pg::access::sequence;
use crate::pg::catalog::caches;
use crate::pg::server::discard;

use crate::pg::pg_sys::{NodeTag, Oid};
use crate::pg::server::function_language::{self, Residue};
use crate::pg::server::{authentication, login_defaults, protocol_restart, session_settings};
use pgrx::pg_guard;
use std::cell::Cell;
use std::ffi::CString;

thread_local! {
    /// Never decreases, because caches may call a function again without looking it up.
    static RESIDUE: Cell<Residue> = const { Cell::new(Residue::Nothing) };
}

pub(super) fn forbid() {
    RESIDUE.set(Residue::Unknown);
}

/// Call it whenever a function that is not built in is looked up or inlined.
#[pg_guard]
pub extern "C-unwind" fn note_function(function: Oid) {
    RESIDUE.set(RESIDUE.get().max(function_language::residue(function)));
}

/// Other utility statements can leave temporary objects, cursors, prepared statements, listeners or libraries behind. Raises nothing.
pub fn note_utility_statement(tag: NodeTag) {
    use NodeTag::*;
    if !matches!(
        tag,
        T_TransactionStmt
            | T_ConstraintsSetStmt
            | T_VariableSetStmt
            | T_VariableShowStmt
            | T_CopyStmt
            | T_LockStmt
            | T_NotifyStmt
            | T_CallStmt
    ) {
        forbid();
    }
}

pub(super) fn await_next_session(nonce: &str, uses_tls: bool) {
    let is_reusable = settings::enable_connection_handover()
        && RESIDUE.get() < Residue::Unknown
        && pool::is_unused()
        && !side::is_used()
        && !discard::has_temporary_schema()
        && (!session::ADOPTS_DEFAULTS.get() || login_defaults::can_discard())
        && ENDPOINTS.get().is_some_and(|ends| handshake::recheck(ends).is_ok());
    let (true, Some(cancel_packet), Ok(proof)) =
        (is_reusable, protocol_restart::cancel_packet(), credentials::resumption_proof(nonce))
    else {
        protocol_restart::disconnect()
    };
    protocol_restart::accept(uses_tls, &proof);
    let has_reset_plans = RESIDUE.get() == Residue::Plans || session::has_disabled_plan_types();
    reset(has_reset_plans);
    let resumed = Resumed {
        cancel_packet,
        spare_slots: capacity::spare_slots(),
        placeholders: session_settings::placeholders(),
        has_reset_plans,
    };
    let json = serde_json::to_string(&resumed).unwrap_or_default();
    authentication::report_parameter(RESUMED, &CString::new(json).unwrap_or_default());
}

fn reset(resets_plans: bool) {
    backend::set_origin(Origin::User);
    session::forget();
    crate::cluster::transport::clock::forget_coordinator();
    sequence::discard();
    sequences::values::reset();
    discard::settings();
    if session::ADOPTS_DEFAULTS.get() {
        // Undefining a setting leaks its record, so the next session checks the placeholders instead.
        login_defaults::discard(false);
    }
    discard::advisory_locks();
    discard::random_seed();
    if resets_plans {
        caches::invalidate_plans();
    }
}
