//! The replacements for `nextval`, `currval`, `lastval` and the functions that read a sequence. `setval` is in `cluster::ddl`.

use super::{counter, prefetch};
use crate::cluster::sequences::values;
use crate::cluster::session::redirect::builtins::{Builtin, F_PG_GET_SEQUENCE_DATA, Family};
use crate::pg::access::sequence::{self, Name};
use crate::pg::catalog::BuiltinType;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::fmgr::call;
use crate::pg::fmgr::frame::Frame;
use crate::pg::pg_sys::{self, ACL_SELECT, ACL_UPDATE, ACL_USAGE, Datum, Oid};
use crate::pg::server;
use pgrx::Internal;
use pgrx::prelude::*;
use std::ffi::CStr;

// That step would revoke the functions that take `internal`.
extension_sql_file!("schema.sql", name = "sequence_functions", requires = ["parts_for_nobody"]);

fn require_any(oid: Oid, privileges: u32) -> Result<(), OrochiError> {
    if sequence::has_any_privilege(oid, privileges) {
        return Ok(());
    }
    let name = Name::of(oid).ok_or(OrochiError::NoSuchRelation { oid })?;
    Err(OrochiError::Forbidden { what: format!("permission denied for sequence {}", name.unqualified()) })
}

/// Calls a built-in function that takes a sequence or nothing.
fn call_builtin(function: u32, oid: Oid) -> Option<Datum> {
    // SAFETY: every caller in this file names a function that takes one `regclass`, or ignores its arguments.
    unsafe { call::function(function.into(), &[oid.into()]) }
}

fn bigint_builtin(function: u32, oid: Oid) -> Option<i64> {
    call_builtin(function, oid).map(|value| value.value() as i64)
}

fn nextval(oid: Oid, checks_privileges: bool) -> Result<i64, OrochiError> {
    let is_remote = counter::lock(oid).is_some();
    let value = if is_remote {
        if checks_privileges {
            require_any(oid, ACL_USAGE | ACL_UPDATE)?;
        }
        server::forbid_if_read_only(c"nextval()");
        prefetch::next_value(oid)?
    } else {
        sequence::next_value(oid, checks_privileges)
    };
    values::record_nextval(oid, value, is_remote);
    Ok(value)
}

fn currval(oid: Oid) -> Result<Option<i64>, OrochiError> {
    match values::remote_value(oid).filter(|_| sequence::parameters(oid).is_some()) {
        Some(value) => require_any(oid, ACL_SELECT | ACL_USAGE).map(|()| Some(value)),
        None => Ok(bigint_builtin(pg_sys::F_CURRVAL, oid)),
    }
}

/// Whether a function has to ask another node. Without the privileges, PostgreSQL's own fails or returns null.
fn reads_remotely(oid: Oid, privileges: u32) -> bool {
    counter::lock(oid).is_some() && sequence::has_any_privilege(oid, privileges)
}

/// A standby cannot ask. It returns null, as for an unlogged sequence.
fn remote_state(oid: Oid) -> Option<sequence::State> {
    (!server::in_recovery()).then(|| counter::read(oid).or_raise())
}

#[pg_extern(sql = false)]
fn redirected_sequence(builtin: &CStr, counter: Oid) -> Option<i64> {
    match Builtin::authorize_for(c"redirected_sequence", 1, builtin).or_raise().oid {
        pg_sys::F_NEXTVAL => Some(nextval(counter, true).or_raise()),
        pg_sys::F_CURRVAL => currval(counter).or_raise(),
        _ if reads_remotely(counter, ACL_SELECT | ACL_USAGE) => {
            remote_state(counter).filter(|state| state.is_called).map(|state| state.last_value)
        }
        _ => bigint_builtin(pg_sys::F_PG_SEQUENCE_LAST_VALUE, counter),
    }
}

#[pg_extern(sql = false)]
fn redirected_lastval(_builtin: &CStr) -> Option<i64> {
    Builtin::authorize(Family::Sequence, c"lastval()").or_raise();
    match values::last_sequence() {
        None => bigint_builtin(pg_sys::F_LASTVAL, Oid::INVALID),
        Some(oid) if sequence::parameters(oid).is_some() => currval(oid).or_raise(),
        Some(_) => OrochiError::OperationFailed {
            what: "lastval is not yet defined in this session".into(),
            sqlstate: PgSqlErrorCode::ERRCODE_OBJECT_NOT_IN_PREREQUISITE_STATE,
            detail: "The sequence that was used last does not exist on this node.".into(),
            hint: None,
        }
        .raise(),
    }
}

#[pg_extern(sql = false)]
fn redirected_sequence_data(builtin: &CStr, counter: Oid, frame: Frame) -> Internal {
    Builtin::authorize_for(c"redirected_sequence_data", 1, builtin).or_raise();
    if !reads_remotely(counter, ACL_SELECT) {
        return call_builtin(F_PG_GET_SEQUENCE_DATA, counter).into();
    }
    let Some(state) = remote_state(counter) else { return None.into() };
    // SAFETY: the frame is this call's, and the values have the types of its OUT parameters.
    Some(unsafe { call::result_row(frame.raw(), [state.last_value.into(), state.is_called.into()]) }).into()
}

/// The sequence in a call that [`super::rewrite`] has built.
fn planned_sequence(frame: Frame) -> Oid {
    let sequence = frame.relation(0).filter(|_| BuiltinType::Regclass.is(frame.given(0).r#type));
    sequence.ok_or_else(|| OrochiError::Forbidden { what: "this function is reserved for plans".into() }).or_raise()
}

#[pg_extern(sql = false)]
fn next_identity(frame: Frame) -> i64 {
    nextval(planned_sequence(frame), false).or_raise()
}

#[pg_extern(sql = false)]
fn scan_sequence(frame: Frame) -> Internal {
    // SAFETY: the frame is this call's, and the values have the types of its OUT parameters.
    unsafe {
        let state = counter::read(planned_sequence(frame)).or_raise();
        Some(call::result_row(frame.raw(), [state.last_value.into(), state.log_count.into(), state.is_called.into()]))
            .into()
    }
}
