//! The aggregate `reservoir_sample`: a uniform random sample of a column.

use super::reservoir;
use crate::pg::error::OrochiError;
use crate::pg::pg_sys::FunctionCallInfo;
use pgrx::datum::Internal;
use pgrx::prelude::*;

/// Values that a sample has at most.
const MAX_SIZE: i32 = 1_000_000;

#[pg_extern(sql = r#"
CREATE FUNCTION orochi_internal.sample_add(state internal, value anyelement, size int) RETURNS internal
    LANGUAGE c VOLATILE PARALLEL SAFE AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
"#)]
fn sample_add(info: FunctionCallInfo) -> Internal {
    // SAFETY: declared with these arguments.
    unsafe {
        let size = crate::pg::fmgr::frame::argument(info, 2);
        let given = size.value.value() as i32;
        if size.isnull || !(1..=MAX_SIZE).contains(&given) {
            OrochiError::InvalidOption {
                what: "sample size is out of range".into(),
                hint: format!("Use a size between 1 and {MAX_SIZE}."),
            }
            .raise();
        }
        Internal::from(Some(reservoir::add(info, given as usize)))
    }
}

#[pg_extern(sql = r#"
CREATE FUNCTION orochi_internal.sample_merge(state internal, other internal) RETURNS internal
    LANGUAGE c IMMUTABLE PARALLEL SAFE AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
"#)]
fn sample_merge(info: FunctionCallInfo) -> Internal {
    // SAFETY: as above.
    Internal::from(unsafe { reservoir::merge(info) })
}

#[pg_extern(sql = r#"
CREATE FUNCTION orochi_internal.sample_serialize(state internal) RETURNS bytea
    LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
"#)]
fn sample_serialize(info: FunctionCallInfo) -> Option<Vec<u8>> {
    // SAFETY: as above.
    unsafe { reservoir::serialize(info) }
}

#[pg_extern(sql = r#"
CREATE FUNCTION orochi_internal.sample_deserialize(bytes bytea, state internal) RETURNS internal
    LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
"#)]
fn sample_deserialize(bytes: &[u8], _state: Internal, info: FunctionCallInfo) -> Internal {
    // SAFETY: as above; the bytes come from the function before, for nobody else can call this one.
    Internal::from(unsafe { reservoir::deserialize(info, bytes) })
}

#[pg_extern(sql = r#"
CREATE FUNCTION orochi_internal.sample_result(state internal, value anyelement, size int) RETURNS anyarray
    LANGUAGE c IMMUTABLE PARALLEL SAFE AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
"#)]
fn sample_result(info: FunctionCallInfo) -> Internal {
    // SAFETY: as above.
    Internal::from(unsafe { reservoir::result(info) })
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
