//! Rewrites the catalog queries with which clients find large objects and their functions.

use crate::cluster::session::redirect::{self, builtins};
use crate::pg::catalog::large_object::METADATA;
use crate::pg::catalog::{BuiltinType, Catalog};
use crate::pg::node::{Command, Ref, build, field};
use crate::pg::pg_sys::{self, Oid, Query};
use std::ffi::CStr;

const PG_DESCRIPTION: Oid = Oid::from_u32(2609);

/// Fast-path calls bypass the planner. But libpq and JDBC first look up the functions in schema `pg_catalog`, which becomes `orochi_internal`.
pub fn redirect_function_lookup(query: Ref<Query>, text: &CStr) {
    let is_lookup = query.entry(1).is_some_and(|entry| Catalog::Function.is(entry.relid))
        && query.outputs().count() == 2
        && ["'lo_open'", "'lo_lseek'", "'loread'", "'lowrite'"]
            .iter()
            .all(|name| text.to_string_lossy().contains(name))
        && builtins::internal_function(c"lo_close", &[BuiltinType::Int4.oid()]).is_some();
    if !is_lookup {
        return;
    }
    query.node().contains(&mut |node| {
        if let Some(name) = node.as_const().filter(|it| BuiltinType::Name.is(it.consttype) && !it.constisnull) {
            // SAFETY: a name is a terminated string in a buffer of fixed size, which belongs to the query.
            unsafe {
                if CStr::from_ptr(name.constvalue.cast_mut_ptr()) == c"pg_catalog" {
                    pg_sys::namestrcpy(name.constvalue.cast_mut_ptr(), c"orochi_internal".as_ptr());
                }
            }
        }
        false
    });
}

/// Lets pg_dump list the large objects of all nodes, and their comments. Other clients see one node's: vacuumlo would otherwise remove
/// the objects that local tables of other nodes refer to.
///
/// # Safety
/// The query must be a modifiable one of pg_dump's transaction.
pub unsafe fn include_other_nodes(query: Ref<Query>) {
    let reads_all = query.entry(2).is_none() && field!(query.jointree).is_some_and(|from| from.quals.is_null());
    let reads_all = reads_all
        && query.command() == Command::Select
        && query.rowMarks.is_null()
        && !query.node().contains(&mut |node| node.as_var().is_some_and(|it| it.varattno <= 0));
    let Some(entry) = query.entry(1).filter(|entry| reads_all && entry.alias.is_null()) else { return };
    let (function, columns) = match entry.relid {
        METADATA => (c"large_objects_to_dump", 3),
        PG_DESCRIPTION => (c"comments_to_dump", 4),
        _ => return,
    };
    if let Some(function) = super::cluster().and_then(|_| builtins::internal_function(function, &[])) {
        // SAFETY: each function returns the columns of its catalog.
        unsafe { redirect::replace_scan(query, 1, build::call(function, BuiltinType::Record.oid(), &[]), columns) };
    }
}
