//! Maps a value of the distribution column to its hash and shard.

use crate::cluster::definition::Distribution;
use crate::pg::error::OrochiError;
use crate::pg::fmgr::frame::{Frame, Given};
use crate::pg::partition::{self, HashKey};
use crate::pg::pg_sys::{self, Datum, Oid};
use crate::pg::{LockMode, OpenRel, server};
use pgrx::prelude::*;
use std::ffi::{CStr, CString};

/// The text of a value, which is not null.
fn written(given: Given, value: Datum) -> CString {
    if given.r#type == pg_sys::UNKNOWNOID {
        // SAFETY: such a literal is a terminated string.
        return unsafe { CStr::from_ptr(value.cast_mut_ptr()) }.to_owned();
    }
    let (mut function, mut varies) = (pg_sys::InvalidOid, false);
    // SAFETY: the value is of the type; an output function gives a terminated string.
    server::with_portable_settings(|| unsafe {
        pg_sys::getTypeOutputInfo(given.r#type, &mut function, &mut varies);
        CStr::from_ptr(pg_sys::OidOutputFunctionCall(function, value)).to_owned()
    })
}

/// A value as one of another type, by its text.
fn converted(given: Given, to: Oid) -> Option<Datum> {
    let value = given.value?;
    if given.r#type == to {
        return Some(value);
    }
    let text = written(given, value);
    let (mut function, mut element) = (pg_sys::InvalidOid, pg_sys::InvalidOid);
    // SAFETY: the type's own function, which says what is wrong with a text.
    unsafe {
        pg_sys::getTypeInputInfo(to, &mut function, &mut element);
        Some(pg_sys::OidInputFunctionCall(function, text.as_ptr().cast_mut(), element, -1))
    }
}

/// The shard that has the rows with a value in the distribution column.
#[pg_extern(sql = r#"
CREATE FUNCTION orochi.get_shard_for_value(table_name regclass, value "any") RETURNS int
    LANGUAGE c STABLE PARALLEL SAFE AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
COMMENT ON FUNCTION orochi.get_shard_for_value(regclass, "any") IS 'shard number for a value of the distribution column';
"#)]
fn get_shard_for_value(info: pg_sys::FunctionCallInfo) -> i32 {
    // SAFETY: the frame of this call.
    let call = unsafe { Frame::new(info) };
    let Some(table) = call.relation(0) else { OrochiError::NullArgument { argument: "table_name".into() }.raise() };
    let open = OpenRel::table(table, LockMode::AccessShare);
    match (Distribution::of(table), HashKey::of(open.rel())) {
        (Some(Distribution::Hash { .. }), Some(key)) if key.column() == 0 => 0,
        (Some(Distribution::Hash { shards, .. }), Some(key)) => {
            key.remainder(converted(call.given(1), key.value_type()), shards).cast_signed()
        }
        _ => {
            let what = format!("table {} is not hash-distributed", open.rel().sql_name());
            OrochiError::WrongObject { what }.raise()
        }
    }
}

/// The number by which rows with a value in the distribution column are told apart: its remainder by the number of shards is the shard.
#[pg_extern(sql = r#"
CREATE FUNCTION orochi.hash_value(value "any") RETURNS numeric
    LANGUAGE c STABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
COMMENT ON FUNCTION orochi.hash_value("any") IS 'distribution hash of a value; the shard number is this hash modulo the shard count';
"#)]
fn hash_value(info: pg_sys::FunctionCallInfo) -> AnyNumeric {
    // SAFETY: the frame of this call.
    let given = unsafe { Frame::new(info) }.given(0);
    let kind = if given.r#type == pg_sys::UNKNOWNOID { pg_sys::TEXTOID } else { given.r#type };
    match partition::hash_of(kind, converted(given, kind)) {
        Some(hash) => AnyNumeric::from(hash),
        None => {
            let what = "could not identify a hash function for the value's type".into();
            OrochiError::Unsupported { what, hint: Some("Cast the value to the type of a distribution column.") }
                .raise()
        }
    }
}
