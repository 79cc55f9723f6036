//! Type `hyperloglog`, and the aggregates that count distinct values.

use super::hashing::Hasher;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::fmgr::aggregate_state::{datum, get, keep};
use crate::pg::fmgr::frame;
use crate::pg::pg_sys;
use crate::pg::pg_sys::FunctionCallInfo;
use crate::pg::pg_sys::panic::ErrorReport;
use crate::pg::types::wire;
use orochi_sketches::bytes::{Malformed, from_text, to_text};
use orochi_sketches::distinct::{DEFAULT_PRECISION, Distinct, PRECISIONS};
use pgrx::datum::Internal;
use pgrx::prelude::*;
use std::ffi::{CStr, CString};
use std::sync::atomic::{AtomicI64, Ordering};

/// The state of an aggregate over plain values.
struct Counting {
    distinct: Distinct,
    /// `None` in states that only merge.
    hasher: Option<Hasher>,
}

fn malformed(error: Malformed) -> OrochiError {
    super::invalid_value("hyperloglog", error)
}

fn read(bytes: &[u8]) -> Distinct {
    Distinct::from_bytes(bytes).map_err(malformed).or_raise()
}

fn count(distinct: &mut Distinct) -> i64 {
    distinct.count().map_err(malformed).or_raise()
}

fn union(distinct: &mut Distinct, other: &Distinct) {
    if distinct.may_count_twice(other) {
        warn_of_double_counting();
    }
    if !distinct.merge(other) {
        OrochiError::InvalidOption {
            what: "cannot merge hyperloglog sketches with different precisions".into(),
            hint: "Build all sketches with the same precision.".into(),
        }
        .raise();
    }
}

/// Once for each statement.
fn warn_of_double_counting() {
    static WARNED: AtomicI64 = AtomicI64::new(0);
    // SAFETY: reads a variable of this process.
    let statement = unsafe { pg_sys::GetCurrentStatementStartTimestamp() };
    if WARNED.swap(statement, Ordering::Relaxed) != statement {
        ErrorReport::new(
            PgSqlErrorCode::ERRCODE_WARNING,
            "merged hyperloglog sketches may count a value twice",
            "orochi",
        )
        .set_detail(
            "One sketch was built before Orochi 0.3.0, and another contains values whose hash changed in that version.",
        )
        .set_hint("Rebuild the older sketches from their rows.")
        .report(PgLogLevel::WARNING);
    }
}

extension_sql!("CREATE TYPE orochi.hyperloglog;", name = "hyperloglog_shell");

#[pg_extern(requires = ["hyperloglog_shell"], sql = r#"
CREATE FUNCTION orochi_internal.hyperloglog_in(cstring) RETURNS orochi.hyperloglog
    LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
"#)]
fn hyperloglog_in(text: &CStr) -> Vec<u8> {
    let bytes = from_text(text.to_bytes()).map_err(malformed).or_raise();
    read(&bytes);
    bytes
}

#[pg_extern(requires = ["hyperloglog_shell"], sql = r#"
CREATE FUNCTION orochi_internal.hyperloglog_out(orochi.hyperloglog) RETURNS cstring
    LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
"#)]
fn hyperloglog_out(value: &[u8]) -> CString {
    CString::new(to_text(value)).unwrap_or_default()
}

#[pg_extern(requires = ["hyperloglog_shell"], sql = r#"
CREATE FUNCTION orochi_internal.hyperloglog_recv(internal) RETURNS orochi.hyperloglog
    LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
"#)]
fn hyperloglog_recv(info: FunctionCallInfo) -> Vec<u8> {
    // SAFETY: declared with an argument of type internal, which only PostgreSQL passes, as a message.
    let bytes = unsafe { wire::rest_of_message(info) };
    read(&bytes);
    bytes
}

#[pg_extern(requires = ["hyperloglog_shell"], sql = r#"
CREATE FUNCTION orochi_internal.hyperloglog_send(orochi.hyperloglog) RETURNS bytea
    LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
"#)]
fn hyperloglog_send(value: &[u8]) -> Vec<u8> {
    value.to_vec()
}

extension_sql!(
    r#"
CREATE TYPE orochi.hyperloglog (
    INPUT = orochi_internal.hyperloglog_in, OUTPUT = orochi_internal.hyperloglog_out,
    RECEIVE = orochi_internal.hyperloglog_recv, SEND = orochi_internal.hyperloglog_send, STORAGE = extended);
COMMENT ON TYPE orochi.hyperloglog IS 'mergeable sketch for approximate distinct counts';
"#,
    name = "hyperloglog_type",
    requires = [hyperloglog_in, hyperloglog_out, hyperloglog_recv, hyperloglog_send]
);

/// Adds the argument at `position` to a state that is made with a precision if need be.
///
/// # Safety
/// The call has a state as its first argument, and a value at `position`.
unsafe fn add(info: FunctionCallInfo, position: usize, precision: impl FnOnce() -> u8) -> Internal {
    // SAFETY: states come from here, and values are of the type that the call says.
    unsafe {
        let value = frame::argument(info, position);
        let state = get::<Counting>(info, 0);
        if value.isnull {
            return Internal::from(state.map(datum));
        }
        let state =
            state.unwrap_or_else(|| keep(info, Counting { distinct: Distinct::new(precision()), hasher: None }));
        let hasher = state.hasher.get_or_insert_with(|| {
            Hasher::new(pg_sys::get_fn_expr_argtype((*info).flinfo, position as i32), (*info).fncollation).or_raise()
        });
        state.distinct.add(&[hasher.hash(value.value).0]);
        Internal::from(Some(datum(state)))
    }
}

#[pg_extern(sql = r#"
CREATE FUNCTION orochi_internal.hyperloglog_add(state internal, value "any") RETURNS internal
    LANGUAGE c IMMUTABLE PARALLEL SAFE AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
"#)]
fn hyperloglog_add(info: FunctionCallInfo) -> Internal {
    // SAFETY: declared with these arguments.
    unsafe { add(info, 1, || DEFAULT_PRECISION) }
}

#[pg_extern(sql = r#"
CREATE FUNCTION orochi_internal.hyperloglog_add_precise(state internal, value "any", "precision" int) RETURNS internal
    LANGUAGE c IMMUTABLE PARALLEL SAFE AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
"#)]
fn hyperloglog_add_precise(info: FunctionCallInfo) -> Internal {
    let precision = || {
        // SAFETY: declared with a third argument, an integer.
        let given = unsafe { frame::argument(info, 2) };
        let precision = u8::try_from(given.value.value() as i32)
            .ok()
            .filter(|precision| !given.isnull && PRECISIONS.contains(precision));
        precision.unwrap_or_else(|| {
            OrochiError::InvalidOption {
                what: "hyperloglog precision is out of range".into(),
                hint: format!(
                    "Use a precision between {} and {}. The default is {DEFAULT_PRECISION}.",
                    PRECISIONS.start(),
                    PRECISIONS.end()
                ),
            }
            .raise()
        })
    };
    // SAFETY: declared with these arguments.
    unsafe { add(info, 1, precision) }
}

/// For `hyperloglog(buckets, value)` of the alias extension `timescaledb_toolkit`. Rounds up to a power of two.
#[pg_extern(sql = false)]
fn hyperloglog_add_buckets(_state: Option<Internal>, buckets: Option<i32>, info: FunctionCallInfo) -> Internal {
    let precision = || {
        let (least, most) = (1 << *PRECISIONS.start(), 1 << *PRECISIONS.end());
        let valid = buckets.filter(|count| (least..=most).contains(count)).ok_or_else(|| OrochiError::InvalidOption {
            what: "hyperloglog size is out of range".into(),
            hint: format!("Use between {least} and {most} buckets."),
        });
        valid.or_raise().unsigned_abs().next_power_of_two().ilog2() as u8
    };
    // SAFETY: the alias declares the value as the third argument.
    unsafe { add(info, 2, precision) }
}

#[pg_extern(requires = ["hyperloglog_type"], sql = r#"
CREATE FUNCTION orochi_internal.hyperloglog_union(state internal, value orochi.hyperloglog) RETURNS internal
    LANGUAGE c IMMUTABLE PARALLEL SAFE AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
"#)]
fn hyperloglog_union(_state: Option<Internal>, value: Option<&[u8]>, info: FunctionCallInfo) -> Internal {
    // SAFETY: declared with a state of this kind.
    unsafe {
        let state = get::<Counting>(info, 0);
        let Some(value) = value else { return Internal::from(state.map(datum)) };
        let value = read(value);
        Internal::from(Some(datum(match state {
            Some(state) => {
                union(&mut state.distinct, &value);
                state
            }
            None => keep(info, Counting { distinct: value, hasher: None }),
        })))
    }
}

#[pg_extern(sql = r#"
CREATE FUNCTION orochi_internal.hyperloglog_merge(state internal, other internal) RETURNS internal
    LANGUAGE c IMMUTABLE PARALLEL SAFE AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
"#)]
fn hyperloglog_merge(info: FunctionCallInfo) -> Internal {
    // SAFETY: declared with two states of this kind.
    unsafe {
        let (state, other) = (get::<Counting>(info, 0), get::<Counting>(info, 1));
        let Some(other) = other else { return Internal::from(state.map(datum)) };
        Internal::from(Some(datum(match state {
            Some(state) => {
                union(&mut state.distinct, &other.distinct);
                state
            }
            None => keep(info, Counting { distinct: other.distinct.clone(), hasher: None }),
        })))
    }
}

#[pg_extern(sql = r#"
CREATE FUNCTION orochi_internal.hyperloglog_serialize(state internal) RETURNS bytea
    LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
"#)]
fn hyperloglog_serialize(info: FunctionCallInfo) -> Option<Vec<u8>> {
    // SAFETY: declared with a state of this kind.
    unsafe { get::<Counting>(info, 0) }.map(|state| state.distinct.stored())
}

#[pg_extern(sql = r#"
CREATE FUNCTION orochi_internal.hyperloglog_deserialize(bytes bytea, state internal) RETURNS internal
    LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
"#)]
fn hyperloglog_deserialize(bytes: &[u8], _state: Internal) -> Internal {
    // Dropped with the current row's memory, after the combine function has copied it.
    Internal::new(Counting { distinct: read(bytes), hasher: None })
}

#[pg_extern(requires = ["hyperloglog_type"], sql = r#"
CREATE FUNCTION orochi_internal.hyperloglog_result(state internal) RETURNS orochi.hyperloglog
    LANGUAGE c IMMUTABLE PARALLEL SAFE AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
"#)]
fn hyperloglog_result(info: FunctionCallInfo) -> Option<Vec<u8>> {
    // SAFETY: declared with a state of this kind.
    unsafe { get::<Counting>(info, 0) }.map(|state| state.distinct.stored())
}

#[pg_extern(sql = r#"
CREATE FUNCTION orochi_internal.hyperloglog_count(state internal) RETURNS bigint
    LANGUAGE c IMMUTABLE PARALLEL SAFE AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
"#)]
fn hyperloglog_count(info: FunctionCallInfo) -> i64 {
    // SAFETY: declared with a state of this kind.
    unsafe { get::<Counting>(info, 0) }.map_or(0, |state| count(&mut state.distinct))
}

#[pg_extern(requires = ["hyperloglog_type"], sql = r#"
CREATE FUNCTION orochi.distinct_count(sketch orochi.hyperloglog) RETURNS bigint
    LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
"#)]
fn distinct_count(sketch: &[u8]) -> i64 {
    count(&mut read(sketch))
}

extension_sql!(
    r#"
CREATE AGGREGATE orochi.approx_count_distinct(value "any") (
    SFUNC = orochi_internal.hyperloglog_add, STYPE = internal, SSPACE = 14000, FINALFUNC = orochi_internal.hyperloglog_count,
    COMBINEFUNC = orochi_internal.hyperloglog_merge, SERIALFUNC = orochi_internal.hyperloglog_serialize,
    DESERIALFUNC = orochi_internal.hyperloglog_deserialize, PARALLEL = SAFE);
CREATE AGGREGATE orochi.hyperloglog_agg(value "any") (
    SFUNC = orochi_internal.hyperloglog_add, STYPE = internal, SSPACE = 14000, FINALFUNC = orochi_internal.hyperloglog_result,
    COMBINEFUNC = orochi_internal.hyperloglog_merge, SERIALFUNC = orochi_internal.hyperloglog_serialize,
    DESERIALFUNC = orochi_internal.hyperloglog_deserialize, PARALLEL = SAFE);
CREATE AGGREGATE orochi.hyperloglog_agg(value "any", "precision" int) (
    SFUNC = orochi_internal.hyperloglog_add_precise, STYPE = internal, SSPACE = 14000, FINALFUNC = orochi_internal.hyperloglog_result,
    COMBINEFUNC = orochi_internal.hyperloglog_merge, SERIALFUNC = orochi_internal.hyperloglog_serialize,
    DESERIALFUNC = orochi_internal.hyperloglog_deserialize, PARALLEL = SAFE);
CREATE AGGREGATE orochi.rollup(sketch orochi.hyperloglog) (
    SFUNC = orochi_internal.hyperloglog_union, STYPE = internal, SSPACE = 14000, FINALFUNC = orochi_internal.hyperloglog_result,
    COMBINEFUNC = orochi_internal.hyperloglog_merge, SERIALFUNC = orochi_internal.hyperloglog_serialize,
    DESERIALFUNC = orochi_internal.hyperloglog_deserialize, PARALLEL = SAFE);
COMMENT ON AGGREGATE orochi.approx_count_distinct("any") IS 'approximate number of distinct values';
COMMENT ON AGGREGATE orochi.hyperloglog_agg("any") IS 'HyperLogLog sketch of the values';
COMMENT ON AGGREGATE orochi.hyperloglog_agg("any", int) IS 'HyperLogLog sketch with 2^precision registers';
COMMENT ON AGGREGATE orochi.rollup(orochi.hyperloglog) IS 'union of sketches';
COMMENT ON FUNCTION orochi.distinct_count(orochi.hyperloglog) IS 'approximate number of distinct values in a sketch';
"#,
    name = "hyperloglog_aggregates",
    requires = [
        hyperloglog_add,
        hyperloglog_add_precise,
        hyperloglog_union,
        hyperloglog_merge,
        hyperloglog_serialize,
        hyperloglog_deserialize,
        hyperloglog_result,
        hyperloglog_count,
        distinct_count
    ]
);
