//! `setval()` on a cluster. Setting one copy of a shared sequence would make its node return the values of another.

use super::sequences;
use crate::cluster::session::redirect::builtins::{Builtin, Family, SETVAL};
use crate::pg::error::{OrRaise, error_fields};
use crate::pg::pg_sys::{self, Oid};
use pgrx::prelude::*;
use std::ffi::CStr;

extension_sql_file!("setval.sql", name = "set_sequence", requires = ["internal_schema"]);

const BUILTIN: Oid = Oid::from_u32(pg_sys::F_SETVAL_REGCLASS_INT8_BOOL);

/// Replaces `setval`. The function in `setval.sql` sets all copies.
#[pg_extern(sql = r#"
CREATE FUNCTION orochi_internal.redirected_setval(builtin cstring, counter regclass, number bigint, is_called boolean) RETURNS bigint
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
"#)]
fn redirected_setval(builtin: &CStr, counter: Oid, number: i64, is_called: bool) -> i64 {
    error_fields::keep(|| {
        let builtin = Builtin::authorize(Family::Setval, builtin).or_raise();
        let on_all_nodes = sequences::is_shared(counter).then(|| builtin.counterpart(c"set_sequence")).flatten();
        call(on_all_nodes.unwrap_or(BUILTIN), counter, number, is_called)
    })
}

/// Replaces `setval` in the statements that set one copy.
#[pg_extern(sql = r#"
CREATE FUNCTION orochi_internal.local_setval(counter regclass, number bigint, is_called boolean) RETURNS bigint
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
"#)]
fn local_setval(counter: Oid, number: i64, is_called: bool) -> i64 {
    error_fields::keep(|| {
        Builtin::authorize(Family::Setval, SETVAL).or_raise();
        call(BUILTIN, counter, number, is_called)
    })
}

fn call(function: Oid, counter: Oid, number: i64, is_called: bool) -> i64 {
    // SAFETY: both callers pass a function with the signature of `setval`, whose types are all passed by value.
    let result = unsafe {
        pg_sys::OidFunctionCall3Coll(function, pg_sys::InvalidOid, counter.into(), number.into(), is_called.into())
    };
    result.value() as i64
}
