//! The aggregates `first` and `last`: the value of the row with the earliest, or the latest, time.

use super::first_last_state;
use crate::pg::pg_sys::FunctionCallInfo;
use pgrx::datum::Internal;
use pgrx::prelude::*;
use std::cmp::Ordering;

// Arguments are taken from the frame, since their types are those of the call.

#[pg_extern(sql = r#"
CREATE FUNCTION orochi_internal.first_add(state internal, value anyelement, "time" "any") RETURNS internal
    LANGUAGE c IMMUTABLE PARALLEL SAFE AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
"#)]
fn first_add(info: FunctionCallInfo) -> Internal {
    // SAFETY: declared with these arguments.
    Internal::from(Some(unsafe { first_last_state::add(info, Ordering::Less) }))
}

#[pg_extern(sql = r#"
CREATE FUNCTION orochi_internal.last_add(state internal, value anyelement, "time" "any") RETURNS internal
    LANGUAGE c IMMUTABLE PARALLEL SAFE AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
"#)]
fn last_add(info: FunctionCallInfo) -> Internal {
    // SAFETY: as above.
    Internal::from(Some(unsafe { first_last_state::add(info, Ordering::Greater) }))
}

#[pg_extern(sql = r#"
CREATE FUNCTION orochi_internal.first_merge(state internal, other internal) RETURNS internal
    LANGUAGE c IMMUTABLE PARALLEL SAFE AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
"#)]
fn first_merge(info: FunctionCallInfo) -> Internal {
    // SAFETY: as above.
    Internal::from(unsafe { first_last_state::merge(info, Ordering::Less) })
}

#[pg_extern(sql = r#"
CREATE FUNCTION orochi_internal.last_merge(state internal, other internal) RETURNS internal
    LANGUAGE c IMMUTABLE PARALLEL SAFE AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
"#)]
fn last_merge(info: FunctionCallInfo) -> Internal {
    // SAFETY: as above.
    Internal::from(unsafe { first_last_state::merge(info, Ordering::Greater) })
}

#[pg_extern(sql = r#"
CREATE FUNCTION orochi_internal.first_last_send(state internal) RETURNS bytea
    LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
"#)]
fn first_last_send(info: FunctionCallInfo) -> Vec<u8> {
    // SAFETY: as above.
    unsafe { first_last_state::serialize(info) }
}

#[pg_extern(sql = r#"
CREATE FUNCTION orochi_internal.first_last_receive(bytes bytea, state internal) RETURNS internal
    LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
"#)]
fn first_last_receive(bytes: &[u8], _state: Internal, info: FunctionCallInfo) -> Internal {
    // SAFETY: as above; the bytes come from the function before, for nobody else can call this one.
    Internal::from(unsafe { first_last_state::deserialize(info, bytes) })
}

#[pg_extern(sql = r#"
CREATE FUNCTION orochi_internal.first_last_result(state internal, value anyelement, "time" "any") RETURNS anyelement
    LANGUAGE c IMMUTABLE PARALLEL SAFE AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
"#)]
fn first_last_result(info: FunctionCallInfo) -> Internal {
    // SAFETY: as above.
    Internal::from(unsafe { first_last_state::result(info) })
}

extension_sql!(
    r#"
CREATE AGGREGATE orochi.first(value anyelement, "time" "any") (
    SFUNC = orochi_internal.first_add, STYPE = internal, FINALFUNC = orochi_internal.first_last_result, FINALFUNC_EXTRA,
    COMBINEFUNC = orochi_internal.first_merge, SERIALFUNC = orochi_internal.first_last_send, DESERIALFUNC = orochi_internal.first_last_receive, PARALLEL = SAFE);
CREATE AGGREGATE orochi.last(value anyelement, "time" "any") (
    SFUNC = orochi_internal.last_add, STYPE = internal, FINALFUNC = orochi_internal.first_last_result, FINALFUNC_EXTRA,
    COMBINEFUNC = orochi_internal.last_merge, SERIALFUNC = orochi_internal.first_last_send, DESERIALFUNC = orochi_internal.first_last_receive, PARALLEL = SAFE);
COMMENT ON AGGREGATE orochi.first(anyelement, "any") IS 'value of the row with the earliest time';
COMMENT ON AGGREGATE orochi.last(anyelement, "any") IS 'value of the row with the latest time';
"#,
    name = "first_last",
    requires = [first_add, last_add, first_merge, last_merge, first_last_send, first_last_receive, first_last_result]
);
