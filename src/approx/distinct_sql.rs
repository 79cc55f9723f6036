//! Type `hyperloglog`, and the aggregates that count distinct values.

use super::hashing::Hasher;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::fmgr::internal::{Message, State};
use crate::pg::server;
use orochi_sketches::bytes::{Malformed, from_text, to_text};
use orochi_sketches::distinct::{DEFAULT_PRECISION, Distinct, PRECISIONS};
use pgrx::datum::Internal;
use pgrx::prelude::*;
use std::ffi::{CStr, CString};
use std::sync::atomic::{AtomicI64, Ordering};

/// The state of an aggregate over plain values.
struct DistinctState {
    distinct: Distinct,
    /// `None` in states that only merge.
    hasher: Option<Hasher>,
}

impl DistinctState {
    fn new(distinct: Distinct) -> Self {
        Self { distinct, hasher: None }
    }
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
    let statement = server::statement_start();
    if WARNED.swap(statement, Ordering::Relaxed) != statement {
        let detail =
            "One sketch was built before Orochi 0.3.0, and another contains values whose hash changed in that version.";
        OrochiError::OperationFailed {
            what: "merged hyperloglog sketches may count a value twice".into(),
            sqlstate: PgSqlErrorCode::ERRCODE_WARNING,
            detail: detail.into(),
            hint: Some("Rebuild the older sketches from their rows."),
        }
        .warn();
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
fn hyperloglog_recv(message: Message) -> Vec<u8> {
    read(&message.0);
    message.0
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

/// Adds the argument at `position`. The first value creates the state.
fn add(state: State<DistinctState>, position: usize, precision: impl FnOnce() -> u8) -> Internal {
    let frame = state.frame();
    let Some(value) = frame.value(position) else { return state.into() };
    let create = || DistinctState::new(Distinct::new(precision()));
    state.update(create, |state| {
        let hasher = state
            .hasher
            .get_or_insert_with(|| Hasher::new(frame.argument_type(position), frame.collation()).or_raise());
        // SAFETY: the hasher was created for the type of this argument, which is the same in every call.
        state.distinct.add(&[unsafe { hasher.hash(value) }.0]);
    })
}

#[pg_extern(sql = r#"
CREATE FUNCTION orochi_internal.hyperloglog_add(state internal, value "any") RETURNS internal
    LANGUAGE c IMMUTABLE PARALLEL SAFE AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
"#)]
fn hyperloglog_add(state: State<DistinctState>) -> Internal {
    add(state, 1, || DEFAULT_PRECISION)
}

#[pg_extern(sql = r#"
CREATE FUNCTION orochi_internal.hyperloglog_add_precise(state internal, value "any", "precision" int) RETURNS internal
    LANGUAGE c IMMUTABLE PARALLEL SAFE AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
"#)]
fn hyperloglog_add_precise(state: State<DistinctState>) -> Internal {
    let given = state.frame().value(2);
    let precision = || {
        let precision =
            given.and_then(|given| u8::try_from(given.value() as i32).ok()).filter(|given| PRECISIONS.contains(given));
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
    add(state, 1, precision)
}

/// For `hyperloglog(buckets, value)` of the alias extension `timescaledb_toolkit`. Rounds up to a power of two.
#[pg_extern(sql = false)]
fn hyperloglog_add_buckets(state: State<DistinctState>, buckets: Option<i32>) -> Internal {
    let precision = || {
        let (min, max) = (1 << *PRECISIONS.start(), 1 << *PRECISIONS.end());
        let valid = buckets.filter(|count| (min..=max).contains(count)).ok_or_else(|| OrochiError::InvalidOption {
            what: "hyperloglog size is out of range".into(),
            hint: format!("Use between {min} and {max} buckets."),
        });
        valid.or_raise().unsigned_abs().next_power_of_two().ilog2() as u8
    };
    add(state, 2, precision)
}

#[pg_extern(requires = ["hyperloglog_type"], sql = r#"
CREATE FUNCTION orochi_internal.hyperloglog_union(state internal, value orochi.hyperloglog) RETURNS internal
    LANGUAGE c IMMUTABLE PARALLEL SAFE AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
"#)]
fn hyperloglog_union(state: State<DistinctState>, value: Option<&[u8]>) -> Internal {
    state.combine(value.map(read), DistinctState::new, |state, other| union(&mut state.distinct, &other))
}

#[pg_extern(sql = r#"
CREATE FUNCTION orochi_internal.hyperloglog_merge(state internal, other internal) RETURNS internal
    LANGUAGE c IMMUTABLE PARALLEL SAFE AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
"#)]
fn hyperloglog_merge(state: State<DistinctState>, mut other: State<DistinctState>) -> Internal {
    let other = other.get().map(|other| &other.distinct);
    state.combine(other, |other| DistinctState::new(other.clone()), |state, other| union(&mut state.distinct, other))
}

#[pg_extern(sql = r#"
CREATE FUNCTION orochi_internal.hyperloglog_serialize(state internal) RETURNS bytea
    LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
"#)]
fn hyperloglog_serialize(state: State<DistinctState>) -> Option<Vec<u8>> {
    state.map(|state| state.distinct.stored())
}

#[pg_extern(sql = r#"
CREATE FUNCTION orochi_internal.hyperloglog_deserialize(bytes bytea, state internal) RETURNS internal
    LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
"#)]
fn hyperloglog_deserialize(bytes: &[u8], _state: Internal) -> Internal {
    // Dropped with the current row's memory, after the combine function has copied it.
    Internal::new(DistinctState::new(read(bytes)))
}

#[pg_extern(requires = ["hyperloglog_type"], sql = r#"
CREATE FUNCTION orochi_internal.hyperloglog_result(state internal) RETURNS orochi.hyperloglog
    LANGUAGE c IMMUTABLE PARALLEL SAFE AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
"#)]
fn hyperloglog_result(state: State<DistinctState>) -> Option<Vec<u8>> {
    state.map(|state| state.distinct.stored())
}

#[pg_extern(sql = r#"
CREATE FUNCTION orochi_internal.hyperloglog_count(state internal) RETURNS bigint
    LANGUAGE c IMMUTABLE PARALLEL SAFE AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
"#)]
fn hyperloglog_count(state: State<DistinctState>) -> i64 {
    state.map(|state| count(&mut state.distinct)).unwrap_or(0)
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
