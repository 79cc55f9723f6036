//! Maps a value of the distribution column to its hash and shard.

use crate::cluster::metadata::definition::Distribution;
use crate::pg::catalog::BuiltinType;
use crate::pg::error::OrochiError;
use crate::pg::fmgr::frame::{Frame, TypedArgument};
use crate::pg::fmgr::function;
use crate::pg::partition::{self, HashKey};
use crate::pg::pg_sys::{Datum, Oid};
use crate::pg::{LockMode, OpenRel, server};
use pgrx::prelude::*;
use std::ffi::{CStr, CString};

/// The text of a value, which is not null.
fn to_text(given: TypedArgument, value: Datum) -> CString {
    if BuiltinType::Unknown.is(given.r#type) {
        // SAFETY: a value of type `unknown` is a C string.
        return unsafe { CStr::from_ptr(value.cast_mut_ptr()) }.to_owned();
    }
    // SAFETY: the value has the type of its argument, and the text is copied at once.
    server::with_portable_settings(|| unsafe { function::output(given.r#type, value) }.to_owned())
}

/// Converts a value to another type through its text.
fn convert(given: TypedArgument, to: Oid) -> Option<Datum> {
    let value = given.value?;
    if given.r#type == to {
        return Some(value);
    }
    Some(function::input(to, &to_text(given, value)))
}

/// The shard that has the rows with a value in the distribution column.
#[pg_extern(sql = r#"
CREATE FUNCTION orochi.get_shard_for_value(table_name regclass, value "any") RETURNS int
    LANGUAGE c STABLE PARALLEL SAFE AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
COMMENT ON FUNCTION orochi.get_shard_for_value(regclass, "any") IS 'shard number for a value of the distribution column';
"#)]
fn get_shard_for_value(call: Frame) -> i32 {
    let Some(table) = call.relation(0) else { OrochiError::NullArgument { argument: "table_name".into() }.raise() };
    let open = OpenRel::table(table, LockMode::AccessShare);
    let shard = match (Distribution::of(table), HashKey::of(open.rel())) {
        (Some(Distribution::Hash { .. }), Some(key)) if key.column() == 0 => 0,
        (Some(Distribution::Hash { shards, .. }), Some(key)) => {
            key.remainder(convert(call.given(1), key.value_type()), shards).cast_signed()
        }
        _ => {
            let what = format!("table {} is not hash-distributed", open.rel().sql_name());
            OrochiError::WrongObject { what }.raise()
        }
    };
    // The result is often an argument of `move_shard`, which would wait for this lock.
    open.unlock(LockMode::AccessShare);
    shard
}

/// The hash of a value of the distribution column. The shard is this number modulo the shard count.
#[pg_extern(sql = r#"
CREATE FUNCTION orochi.hash_value(value "any") RETURNS numeric
    LANGUAGE c STABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
COMMENT ON FUNCTION orochi.hash_value("any") IS 'distribution hash of a value; the shard number is this hash modulo the shard count';
"#)]
fn hash_value(call: Frame) -> AnyNumeric {
    let given = call.given(0);
    let kind = if BuiltinType::Unknown.is(given.r#type) { BuiltinType::Text.oid() } else { given.r#type };
    let value = convert(given, kind);
    // SAFETY: the value has just been converted to this type.
    match unsafe { partition::hash_of(kind, value) } {
        Some(hash) => AnyNumeric::from(hash),
        None => {
            let what = "could not identify a hash function for the value's type".into();
            OrochiError::Unsupported { what, hint: Some("Cast the value to the type of a distribution column.") }
                .raise()
        }
    }
}
