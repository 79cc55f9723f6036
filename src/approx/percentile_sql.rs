//! The aggregates whose state is a digest: `approx_percentile`, `approx_median`, `tdigest_agg` and `rollup`.

use super::digest_sql::read;
use crate::pg::error::OrochiError;
use crate::pg::fmgr::internal::State;
use orochi_sketches::digest::{DEFAULT_SIZE, Digest, SIZES};
use pgrx::datum::Internal;
use pgrx::prelude::*;

/// The state of an aggregate: the values, and which percentiles are asked for.
#[derive(Clone)]
struct DigestState {
    digest: Digest,
    fractions: Vec<f64>,
}

/// A fraction that a percentile can have, or an error.
pub fn fraction_of(fraction: f64) -> f64 {
    if !(0.0..=1.0).contains(&fraction) {
        OrochiError::InvalidOption {
            what: format!("percentile value {fraction} is not between 0 and 1"),
            hint: "The median is 0.5.".into(),
        }
        .raise();
    }
    fraction
}

/// The first value creates the state.
fn add(state: State<DigestState>, value: Option<f64>, create: impl FnOnce() -> DigestState) -> Internal {
    let Some(value) = value else { return state.into() };
    state.update(create, |state| state.digest.add(value))
}

fn default_state(fractions: Vec<f64>) -> DigestState {
    DigestState { digest: Digest::new(DEFAULT_SIZE), fractions }
}

fn missing_fraction() -> ! {
    OrochiError::InvalidOption { what: "a percentile must not be null".into(), hint: "The median is 0.5.".into() }
        .raise()
}

#[pg_extern(sql = r#"
CREATE FUNCTION orochi_internal.median_add(state internal, value float8) RETURNS internal
    LANGUAGE c IMMUTABLE PARALLEL SAFE AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
"#)]
fn median_add(state: State<DigestState>, value: Option<f64>) -> Internal {
    add(state, value, || default_state(vec![0.5]))
}

#[pg_extern(sql = r#"
CREATE FUNCTION orochi_internal.percentile_add(state internal, value float8, fraction float8) RETURNS internal
    LANGUAGE c IMMUTABLE PARALLEL SAFE AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
"#)]
fn percentile_add(state: State<DigestState>, value: Option<f64>, fraction: Option<f64>) -> Internal {
    let create = || default_state(vec![fraction_of(fraction.unwrap_or_else(|| missing_fraction()))]);
    add(state, value, create)
}

#[pg_extern(sql = r#"
CREATE FUNCTION orochi_internal.percentiles_add(state internal, value float8, fractions float8[]) RETURNS internal
    LANGUAGE c IMMUTABLE PARALLEL SAFE AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
"#)]
fn percentiles_add(state: State<DigestState>, value: Option<f64>, fractions: Option<Array<f64>>) -> Internal {
    let create = || {
        let given = fractions.unwrap_or_else(|| missing_fraction());
        default_state(
            given.iter().map(|fraction| fraction_of(fraction.unwrap_or_else(|| missing_fraction()))).collect(),
        )
    };
    add(state, value, create)
}

#[pg_extern(sql = r#"
CREATE FUNCTION orochi_internal.tdigest_add(state internal, value float8, size int) RETURNS internal
    LANGUAGE c IMMUTABLE PARALLEL SAFE AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
"#)]
fn tdigest_add(state: State<DigestState>, value: Option<f64>, size: Option<i32>) -> Internal {
    let create = || {
        let size =
            size.and_then(|size| u32::try_from(size).ok()).filter(|size| SIZES.contains(size)).unwrap_or_else(|| {
                OrochiError::InvalidOption {
                    what: "tdigest size is out of range".into(),
                    hint: format!(
                        "Use a size between {} and {}. The default is {DEFAULT_SIZE}.",
                        SIZES.start(),
                        SIZES.end()
                    ),
                }
                .raise()
            });
        DigestState { digest: Digest::new(size), fractions: Vec::new() }
    };
    add(state, value, create)
}

/// For `tdigest(buckets, value)` of the alias extension `timescaledb_toolkit`.
#[pg_extern(sql = false)]
fn tdigest_add_buckets(state: State<DigestState>, size: Option<i32>, value: Option<f64>) -> Internal {
    tdigest_add(state, value, size)
}

#[pg_extern(requires = ["tdigest_type"], sql = r#"
CREATE FUNCTION orochi_internal.tdigest_union(state internal, value orochi.tdigest) RETURNS internal
    LANGUAGE c IMMUTABLE PARALLEL SAFE AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
"#)]
fn tdigest_union(state: State<DigestState>, value: Option<&[u8]>) -> Internal {
    union(state, value.map(|value| DigestState { digest: read(value), fractions: Vec::new() }))
}

/// Adds the values of another state, if there is one.
fn union(state: State<DigestState>, other: Option<DigestState>) -> Internal {
    state.combine(other, |other| other, |state, other| state.digest.merge(other.digest))
}

#[pg_extern(sql = r#"
CREATE FUNCTION orochi_internal.tdigest_merge(state internal, other internal) RETURNS internal
    LANGUAGE c IMMUTABLE PARALLEL SAFE AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
"#)]
fn tdigest_merge(state: State<DigestState>, other: State<DigestState>) -> Internal {
    union(state, other.map(|other| other.clone()))
}

#[pg_extern(sql = r#"
CREATE FUNCTION orochi_internal.tdigest_serialize(state internal) RETURNS bytea
    LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
"#)]
fn tdigest_serialize(mut state: State<DigestState>) -> Option<Vec<u8>> {
    let state = state.get()?;
    Some([state_header(&state.fractions), state.digest.stored()].concat())
}

/// What precedes the digest in a serialized transition state.
pub fn state_header(fractions: &[f64]) -> Vec<u8> {
    let count = (fractions.len() as u32).to_le_bytes();
    count.into_iter().chain(fractions.iter().flat_map(|fraction| fraction.to_le_bytes())).collect()
}

#[pg_extern(sql = r#"
CREATE FUNCTION orochi_internal.tdigest_deserialize(bytes bytea, state internal) RETURNS internal
    LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
"#)]
fn tdigest_deserialize(bytes: &[u8], _state: Internal) -> Internal {
    let parts = bytes
        .split_first_chunk::<4>()
        .and_then(|(len, rest)| rest.split_at_checked(8 * u32::from_le_bytes(*len) as usize));
    let (fractions, digest) = parts.unwrap_or_default();
    let fractions = fractions.as_chunks::<8>().0.iter().map(|bytes| f64::from_le_bytes(*bytes)).collect();
    // Dropped with the current row's memory, after the combine function has copied it.
    Internal::new(DigestState { digest: read(digest), fractions })
}

#[pg_extern(requires = ["tdigest_type"], sql = r#"
CREATE FUNCTION orochi_internal.tdigest_result(state internal) RETURNS orochi.tdigest
    LANGUAGE c IMMUTABLE PARALLEL SAFE AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
"#)]
fn tdigest_result(state: State<DigestState>) -> Option<Vec<u8>> {
    state.map(|state| state.digest.stored())
}

#[pg_extern(sql = r#"
CREATE FUNCTION orochi_internal.percentile_result(state internal) RETURNS float8
    LANGUAGE c IMMUTABLE PARALLEL SAFE AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
"#)]
fn percentile_result(mut state: State<DigestState>) -> Option<f64> {
    let state = state.get()?;
    state.digest.quantile(*state.fractions.first()?)
}

#[pg_extern(sql = r#"
CREATE FUNCTION orochi_internal.percentiles_result(state internal) RETURNS float8[]
    LANGUAGE c IMMUTABLE PARALLEL SAFE AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
"#)]
fn percentiles_result(mut state: State<DigestState>) -> Option<Vec<Option<f64>>> {
    let state = state.get()?;
    Some(state.fractions.iter().map(|fraction| state.digest.quantile(*fraction)).collect())
}

extension_sql!(
    r#"
CREATE AGGREGATE orochi.approx_median(value float8) (
    SFUNC = orochi_internal.median_add, STYPE = internal, SSPACE = 12000, FINALFUNC = orochi_internal.percentile_result,
    COMBINEFUNC = orochi_internal.tdigest_merge, SERIALFUNC = orochi_internal.tdigest_serialize,
    DESERIALFUNC = orochi_internal.tdigest_deserialize, PARALLEL = SAFE);
CREATE AGGREGATE orochi.approx_percentile(value float8, fraction float8) (
    SFUNC = orochi_internal.percentile_add, STYPE = internal, SSPACE = 12000, FINALFUNC = orochi_internal.percentile_result,
    COMBINEFUNC = orochi_internal.tdigest_merge, SERIALFUNC = orochi_internal.tdigest_serialize,
    DESERIALFUNC = orochi_internal.tdigest_deserialize, PARALLEL = SAFE);
CREATE AGGREGATE orochi.approx_percentile(value float8, fractions float8[]) (
    SFUNC = orochi_internal.percentiles_add, STYPE = internal, SSPACE = 12000, FINALFUNC = orochi_internal.percentiles_result,
    COMBINEFUNC = orochi_internal.tdigest_merge, SERIALFUNC = orochi_internal.tdigest_serialize,
    DESERIALFUNC = orochi_internal.tdigest_deserialize, PARALLEL = SAFE);
CREATE AGGREGATE orochi.tdigest_agg(value float8, size int) (
    SFUNC = orochi_internal.tdigest_add, STYPE = internal, SSPACE = 12000, FINALFUNC = orochi_internal.tdigest_result,
    COMBINEFUNC = orochi_internal.tdigest_merge, SERIALFUNC = orochi_internal.tdigest_serialize,
    DESERIALFUNC = orochi_internal.tdigest_deserialize, PARALLEL = SAFE);
CREATE AGGREGATE orochi.tdigest_agg(value float8) (
    SFUNC = orochi_internal.median_add, STYPE = internal, SSPACE = 12000, FINALFUNC = orochi_internal.tdigest_result,
    COMBINEFUNC = orochi_internal.tdigest_merge, SERIALFUNC = orochi_internal.tdigest_serialize,
    DESERIALFUNC = orochi_internal.tdigest_deserialize, PARALLEL = SAFE);
CREATE AGGREGATE orochi.rollup(digest orochi.tdigest) (
    SFUNC = orochi_internal.tdigest_union, STYPE = internal, SSPACE = 12000, FINALFUNC = orochi_internal.tdigest_result,
    COMBINEFUNC = orochi_internal.tdigest_merge, SERIALFUNC = orochi_internal.tdigest_serialize,
    DESERIALFUNC = orochi_internal.tdigest_deserialize, PARALLEL = SAFE);
COMMENT ON AGGREGATE orochi.approx_median(float8) IS 'approximate median';
COMMENT ON AGGREGATE orochi.approx_percentile(float8, float8) IS 'approximate percentile';
COMMENT ON AGGREGATE orochi.approx_percentile(float8, float8[]) IS 'approximate percentiles';
COMMENT ON AGGREGATE orochi.tdigest_agg(float8) IS 't-digest of the values';
COMMENT ON AGGREGATE orochi.tdigest_agg(float8, int) IS 't-digest with at most size centroids';
COMMENT ON AGGREGATE orochi.rollup(orochi.tdigest) IS 'union of digests';
"#,
    name = "tdigest_aggregates",
    requires = [
        median_add,
        percentile_add,
        percentiles_add,
        tdigest_add,
        tdigest_union,
        tdigest_merge,
        tdigest_serialize,
        tdigest_deserialize,
        tdigest_result,
        percentile_result,
        percentiles_result
    ]
);
