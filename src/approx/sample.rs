//! The aggregate `reservoir_sample`: a uniform random sample of a column.

use super::reservoir::Reservoir;
use crate::pg::OidExt;
use crate::pg::error::OrochiError;
use crate::pg::fmgr::frame::Frame;
use crate::pg::fmgr::internal::{State, aggregate_context};
use pgrx::datum::Internal;
use pgrx::prelude::*;

/// The maximum size of a sample.
const MAX_SIZE: i32 = 1_000_000;

#[pg_extern(sql = r#"
CREATE FUNCTION orochi_internal.sample_add(state internal, value anyelement, size int) RETURNS internal
    LANGUAGE c VOLATILE PARALLEL SAFE AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
"#)]
fn sample_add(state: State<Reservoir>) -> Internal {
    let frame = state.frame();
    let Some(size @ 1..=MAX_SIZE) = frame.value(2).map(|size| size.value() as i32) else {
        OrochiError::InvalidOption {
            what: "sample size is out of range".into(),
            hint: format!("Use a size between 1 and {MAX_SIZE}."),
        }
        .raise()
    };
    let create = || match frame.argument_type(1).valid() {
        Some(element) => Reservoir::new(size as usize, element, aggregate_context(frame)),
        None => OrochiError::Internal("could not determine the argument type".into()).raise(),
    };
    // SAFETY: the reservoir was created for the type of this argument, which is the same in every call.
    state.update(create, |reservoir| unsafe { reservoir.add(frame.value(1)) })
}

#[pg_extern(sql = r#"
CREATE FUNCTION orochi_internal.sample_merge(state internal, other internal) RETURNS internal
    LANGUAGE c IMMUTABLE PARALLEL SAFE AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
"#)]
fn sample_merge(state: State<Reservoir>, mut other: State<Reservoir>) -> Internal {
    let Some(other) = other.get() else { return state.into() };
    let frame = state.frame();
    state.update(|| other.empty_copy(aggregate_context(frame)), |reservoir| reservoir.merge(other))
}

#[pg_extern(sql = r#"
CREATE FUNCTION orochi_internal.sample_serialize(state internal) RETURNS bytea
    LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
"#)]
fn sample_serialize(state: State<Reservoir>) -> Option<Vec<u8>> {
    state.map(|reservoir| reservoir.serialize())
}

#[pg_extern(sql = r#"
CREATE FUNCTION orochi_internal.sample_deserialize(bytes bytea, state internal) RETURNS internal
    LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
"#)]
fn sample_deserialize(bytes: &[u8], _state: Internal, frame: Frame) -> Internal {
    // SAFETY: SQL cannot supply the `internal` argument, so only the executor calls this, with a result of `sample_serialize`.
    let reservoir = unsafe { Reservoir::deserialize(bytes, aggregate_context(frame)) };
    reservoir.map_or(Internal::from(None), |reservoir| State::new(frame, reservoir).into())
}

#[pg_extern(sql = r#"
CREATE FUNCTION orochi_internal.sample_result(state internal, value anyelement, size int) RETURNS anyarray
    LANGUAGE c IMMUTABLE PARALLEL SAFE AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
"#)]
fn sample_result(state: State<Reservoir>) -> Internal {
    Internal::from(state.map(|reservoir| reservoir.array().0))
}

extension_sql!(
    r#"
CREATE AGGREGATE orochi.reservoir_sample(value anyelement, size int) (
    SFUNC = orochi_internal.sample_add, STYPE = internal, FINALFUNC = orochi_internal.sample_result, FINALFUNC_EXTRA,
    COMBINEFUNC = orochi_internal.sample_merge, SERIALFUNC = orochi_internal.sample_serialize,
    DESERIALFUNC = orochi_internal.sample_deserialize, PARALLEL = SAFE);
COMMENT ON AGGREGATE orochi.reservoir_sample(anyelement, int) IS 'uniform random sample of the values (reservoir sampling)';
"#,
    name = "reservoir_sample",
    requires = [sample_add, sample_merge, sample_serialize, sample_deserialize, sample_result]
);
