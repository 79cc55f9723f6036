//! Tells Orochi's alias extension `timescaledb` and its functions from the real extension's.

use super::{Function, dependencies, extension_of};
use crate::pg_sys::{self, Oid};
use pgrx::pg_catalog::pg_proc::PgProc;

/// Only the alias requires `orochi`.
pub fn is_installed() -> bool {
    // SAFETY: catalog lookups by terminated names.
    let [alias, orochi] =
        [c"timescaledb", c"orochi"].map(|name| unsafe { pg_sys::get_extension_oid(name.as_ptr(), true) });
    dependencies((pg_sys::ExtensionRelationId, alias)).contains(&(pg_sys::ExtensionRelationId, orochi))
}

/// The name of a function that the alias has created, if it is one of `names`.
///
/// The alias's owner can add other functions to it, but cannot give them to a superuser.
pub fn function_name(function: Oid, names: &[&str]) -> Option<String> {
    let name = Function::get(function).name;
    let is_alias = names.contains(&name.as_str())
        // SAFETY: a catalog lookup that accepts any OID.
        && unsafe { pg_sys::superuser_arg(PgProc::new(function)?.proowner()) }
        && extension_of((pg_sys::ProcedureRelationId, function))? == "timescaledb"
        && is_installed();
    is_alias.then_some(name)
}
