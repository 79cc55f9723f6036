//! The type `tdigest` and its accessors.

use super::percentile_sql::fraction_of;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::fmgr::internal::Message;
use orochi_sketches::bytes::{Malformed, from_text, to_text};
use orochi_sketches::digest::Digest;
use pgrx::prelude::*;
use std::ffi::{CStr, CString};

fn malformed(error: Malformed) -> OrochiError {
    super::invalid_value("tdigest", error)
}

/// A digest from the bytes of a value.
pub fn read(bytes: &[u8]) -> Digest {
    Digest::from_bytes(bytes).map_err(malformed).or_raise()
}

extension_sql!("CREATE TYPE orochi.tdigest;", name = "tdigest_shell");

#[pg_extern(requires = ["tdigest_shell"], sql = r#"
CREATE FUNCTION orochi_internal.tdigest_in(cstring) RETURNS orochi.tdigest
    LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
"#)]
fn tdigest_in(text: &CStr) -> Vec<u8> {
    let bytes = from_text(text.to_bytes()).map_err(malformed).or_raise();
    read(&bytes);
    bytes
}

#[pg_extern(requires = ["tdigest_shell"], sql = r#"
CREATE FUNCTION orochi_internal.tdigest_out(orochi.tdigest) RETURNS cstring
    LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
"#)]
fn tdigest_out(value: &[u8]) -> CString {
    CString::new(to_text(value)).unwrap_or_default()
}

#[pg_extern(requires = ["tdigest_shell"], sql = r#"
CREATE FUNCTION orochi_internal.tdigest_recv(internal) RETURNS orochi.tdigest
    LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
"#)]
fn tdigest_recv(message: Message) -> Vec<u8> {
    read(&message.0);
    message.0
}

#[pg_extern(requires = ["tdigest_shell"], sql = r#"
CREATE FUNCTION orochi_internal.tdigest_send(orochi.tdigest) RETURNS bytea
    LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
"#)]
fn tdigest_send(value: &[u8]) -> Vec<u8> {
    value.to_vec()
}

extension_sql!(
    r#"
CREATE TYPE orochi.tdigest (
    INPUT = orochi_internal.tdigest_in, OUTPUT = orochi_internal.tdigest_out,
    RECEIVE = orochi_internal.tdigest_recv, SEND = orochi_internal.tdigest_send, STORAGE = extended);
COMMENT ON TYPE orochi.tdigest IS 'mergeable sketch for approximate percentiles';
"#,
    name = "tdigest_type",
    requires = [tdigest_in, tdigest_out, tdigest_recv, tdigest_send]
);

#[pg_extern(requires = ["tdigest_type"], sql = r#"
CREATE FUNCTION orochi.approx_percentile(fraction float8, digest orochi.tdigest) RETURNS float8
    LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
COMMENT ON FUNCTION orochi.approx_percentile(float8, orochi.tdigest) IS 'approximate percentile of a digest';
"#)]
fn digest_percentile(fraction: f64, digest: &[u8]) -> Option<f64> {
    read(digest).quantile(fraction_of(fraction))
}

#[pg_extern(requires = ["tdigest_type"], sql = r#"
CREATE FUNCTION orochi.approx_percentile_rank(value float8, digest orochi.tdigest) RETURNS float8
    LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
COMMENT ON FUNCTION orochi.approx_percentile_rank(float8, orochi.tdigest) IS 'approximate fraction of values less than the given one';
"#)]
fn digest_percentile_rank(value: f64, digest: &[u8]) -> Option<f64> {
    read(digest).rank(value)
}

#[pg_extern(requires = ["tdigest_type"], sql = r#"
CREATE FUNCTION orochi.num_vals(digest orochi.tdigest) RETURNS bigint
    LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
COMMENT ON FUNCTION orochi.num_vals(orochi.tdigest) IS 'number of values in a digest';
-- An untyped argument resolves to text, and would otherwise be ambiguous between a digest and the summaries.
CREATE FUNCTION orochi.num_vals(digest text) RETURNS bigint
    LANGUAGE sql IMMUTABLE PARALLEL SAFE RETURN orochi.num_vals(digest::orochi.tdigest);
COMMENT ON FUNCTION orochi.num_vals(text) IS 'number of values in a digest that is given as text';
"#)]
fn digest_num_vals(digest: &[u8]) -> i64 {
    read(digest).count().try_into().unwrap_or(i64::MAX)
}

#[pg_extern(requires = ["tdigest_type"], sql = r#"
CREATE FUNCTION orochi.mean(digest orochi.tdigest) RETURNS float8
    LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
COMMENT ON FUNCTION orochi.mean(orochi.tdigest) IS 'average of the values in a digest';
"#)]
fn digest_mean(digest: &[u8]) -> Option<f64> {
    read(digest).mean()
}
