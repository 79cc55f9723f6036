//! `setval()` on a cluster. Setting one copy of a shared sequence would make its node return the values of another.

use super::Sequence;
use crate::cluster::metadata::map::{self, ClusterMap, Version};
use crate::cluster::sequences::calls::{counter, not_redirected};
use crate::cluster::sequences::{ddl, home, values};
use crate::cluster::session::redirect::builtins::{Builtin, Family, SETVAL};
use crate::cluster::transport::node_query;
use crate::pg::access::sequence;
use crate::pg::catalog::relations;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::fmgr::function;
use crate::pg::pg_sys::Oid;
use pgrx::prelude::*;
use std::ffi::CStr;

extension_sql_file!("setval.sql", name = "set_sequence", requires = ["internal_schema"]);

/// Moves a copy of the interleaved sequence `$1` to the first of its own values from `$2` on.
const SET_COPY: &str = "SELECT orochi_internal.local_setval(seqrelid, next + mod(mod(seqstart - next, seqincrement) + seqincrement, seqincrement), false)::text
    FROM pg_sequence, int8($2::text) next WHERE seqrelid = $1::text::regclass";

/// The function that sets only this node's copy. Before cluster version 2, `session::redirect` recognizes the statement instead.
pub fn for_one_copy() -> &'static str {
    match map::current() {
        Ok(Some(map)) if map.cluster_version >= Version::V2 => "orochi_internal.local_setval",
        _ => "pg_catalog.setval",
    }
}

/// Replaces `setval`.
#[pg_extern(sql = r#"
CREATE FUNCTION orochi_internal.redirected_setval(builtin cstring, counter regclass, number bigint, is_called boolean) RETURNS bigint
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
"#)]
fn redirected_setval(builtin: &CStr, counter: Oid, number: i64, is_called: bool) -> i64 {
    let builtin = Builtin::authorize(Family::Setval, builtin).or_raise();
    let is_shared = ddl::is_shared(counter);
    match map::current().or_raise().filter(|_| is_shared) {
        None => sequence::set_value(counter, number, is_called),
        Some(_) if home::node_of(counter).is_some() => counter::set(counter, number, is_called).or_raise(),
        Some(map) if map.cluster_version >= Version::V2 => set_copies(&map, counter, number, is_called).or_raise(),
        Some(_) => set_copies_before_v2(builtin, counter, number, is_called),
    }
    if is_called {
        values::record_setval(counter, number, is_shared);
    }
    number
}

fn set_copies(map: &ClusterMap, counter: Oid, number: i64, is_called: bool) -> Result<(), OrochiError> {
    let sequence = Sequence::read_shared(counter);
    let next = sequence.after((number, is_called)).to_string();
    let mut nodes = std::iter::once(map.me).chain(map.others().map(|node| node.id));
    nodes.try_for_each(|node| node_query::run(map, node, SET_COPY, &[&sequence.name, &next]).map(drop))
}

/// Calls the function in `setval.sql`, whose statements older nodes understand.
fn set_copies_before_v2(builtin: &Builtin, counter: Oid, number: i64, is_called: bool) {
    let function = builtin.counterpart(c"set_sequence").unwrap_or_default();
    // SAFETY: the function has the signature of `setval`, whose types are all passed by value. An invalid OID raises an error.
    unsafe { function::call(function, [counter.into(), number.into(), is_called.into()]) };
}

/// Sets only this node's copy.
#[pg_extern(sql = r#"
CREATE FUNCTION orochi_internal.local_setval(counter regclass, number bigint, is_called boolean) RETURNS bigint
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
"#)]
fn local_setval(counter: Oid, number: i64, is_called: bool) -> i64 {
    Builtin::authorize(Family::Setval, SETVAL).or_raise();
    relations::class(counter).ok_or(OrochiError::NoSuchRelation { oid: counter }).or_raise();
    if counter::lock(counter).is_some() {
        not_redirected(counter).raise();
    }
    sequence::set_value(counter, number, is_called);
    number
}
