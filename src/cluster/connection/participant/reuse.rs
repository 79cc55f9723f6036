//! Resets a participant for another session of the same coordinator. A participant with state that cannot be reset exits instead.

use super::handshake;
use crate::cluster::connection::backend::{self, ENDPOINTS, session};
use crate::cluster::connection::protocol::{Origin, RESUMED, Resumed};
use crate::cluster::connection::{capacity, credentials, pool, side};
use crate::cluster::sequence_values;
use crate::pg::access::sequence;

use crate::pg::pg_sys::{self, NodeTag, Oid};
use crate::pg::server::function_language::{self, Residue};
use crate::pg::server::{authentication, protocol_restart, random, session_settings};
use pgrx::{IntoDatum, pg_guard};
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
    let is_reusable = RESIDUE.get() < Residue::Unknown
        && pool::is_unused()
        && !side::is_used()
        && !has_temporary_schema()
        && ENDPOINTS.get().is_some_and(|ends| handshake::recheck(ends).is_ok());
    let (true, Some(cancel_packet), Ok(proof)) =
        (is_reusable, protocol_restart::cancel_packet(), credentials::resumption_proof(nonce))
    else {
        protocol_restart::disconnect()
    };
    protocol_restart::accept(uses_tls, &proof);
    let has_reset_plans = RESIDUE.get() == Residue::Plans;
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

fn has_temporary_schema() -> bool {
    let (mut schema, mut toast_schema) = (Oid::INVALID, Oid::INVALID);
    // SAFETY: copies two variables of this process.
    unsafe { pg_sys::GetTempNamespaceState(&mut schema, &mut toast_schema) };
    schema != Oid::INVALID
}

fn reset(resets_plans: bool) {
    backend::set_origin(Origin::User);
    session::forget();
    sequence::discard();
    sequence_values::reset();
    let seed = random::number() as i64 as f64 / i64::MAX as f64;
    // SAFETY: within a transaction that has run nothing else, as DISCARD ALL is. `setseed` takes one double between -1 and 1.
    unsafe {
        pg_sys::ResetAllOptions();
        pg_sys::LockReleaseAll(pg_sys::USER_LOCKMETHOD as pg_sys::LOCKMETHODID, true);
        pgrx::direct_function_call_as_datum(pg_sys::setseed, &[seed.into_datum()]);
        if resets_plans {
            pg_sys::ResetPlanCache();
        }
    }
}
