//! The aggregates `first` and `last`: the value of the row with the earliest, or the latest, time.

use super::first_last_state;
use crate::pg::fmgr::frame::Frame;
use pgrx::datum::Internal;
use pgrx::prelude::*;
use std::cmp::Ordering;

// Arguments are taken from the frame, since their types are those of the call.

#[pg_extern(sql = r#"
CREATE FUNCTION orochi_internal.first_add(state internal, value anyelement, "time" "any") RETURNS internal
    LANGUAGE c IMMUTABLE PARALLEL SAFE AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
"#)]
fn first_add(frame: Frame) -> Internal {
    // SAFETY: the declaration has these three arguments, and the aggregate passes only its own state.
    Internal::from(Some(unsafe { first_last_state::add(frame, Ordering::Less) }))
}

#[pg_extern(sql = r#"
CREATE FUNCTION orochi_internal.last_add(state internal, value anyelement, "time" "any") RETURNS internal
    LANGUAGE c IMMUTABLE PARALLEL SAFE AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
"#)]
fn last_add(frame: Frame) -> Internal {
    // SAFETY: the declaration has these three arguments, and the aggregate passes only its own state.
    Internal::from(Some(unsafe { first_last_state::add(frame, Ordering::Greater) }))
}

#[pg_extern(sql = r#"
CREATE FUNCTION orochi_internal.first_merge(state internal, other internal) RETURNS internal
    LANGUAGE c IMMUTABLE PARALLEL SAFE AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
"#)]
fn first_merge(frame: Frame) -> Internal {
    // SAFETY: the declaration has two `internal` arguments, in which the aggregate passes its own states.
    Internal::from(unsafe { first_last_state::merge(frame, Ordering::Less) })
}

#[pg_extern(sql = r#"
CREATE FUNCTION orochi_internal.last_merge(state internal, other internal) RETURNS internal
    LANGUAGE c IMMUTABLE PARALLEL SAFE AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
"#)]
fn last_merge(frame: Frame) -> Internal {
    // SAFETY: the declaration has two `internal` arguments, in which the aggregate passes its own states.
    Internal::from(unsafe { first_last_state::merge(frame, Ordering::Greater) })
}

#[pg_extern(sql = r#"
CREATE FUNCTION orochi_internal.first_last_send(state internal) RETURNS bytea
    LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
"#)]
fn first_last_send(frame: Frame) -> Vec<u8> {
    // SAFETY: the only argument is the aggregate's own state.
    unsafe { first_last_state::serialize(frame) }
}

#[pg_extern(sql = r#"
CREATE FUNCTION orochi_internal.first_last_receive(bytes bytea, state internal) RETURNS internal
    LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
"#)]
fn first_last_receive(bytes: &[u8], _state: Internal, frame: Frame) -> Internal {
    // SAFETY: the bytes come from `first_last_send`, because SQL cannot call a function with an `internal` argument.
    Internal::from(unsafe { first_last_state::deserialize(frame, bytes) })
}

#[pg_extern(sql = r#"
CREATE FUNCTION orochi_internal.first_last_result(state internal, value anyelement, "time" "any") RETURNS anyelement
    LANGUAGE c IMMUTABLE PARALLEL SAFE AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
"#)]
fn first_last_result(frame: Frame) -> Internal {
    // SAFETY: the first argument is the aggregate's own state.
    Internal::from(unsafe { first_last_state::result(frame) })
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
