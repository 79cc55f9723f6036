//! Propagates calls of table-management functions to the other nodes. A no-op for local tables.

use super::ddl_propagation::{self, AllNodes};
use super::{SYSTEM, table_locks};
use crate::cluster::metadata::definition::Distribution;
use crate::pg::error::OrRaise;
use crate::pg::pg_sys::Oid;
use crate::pg::transaction::lock_retry;
use crate::pg::types::regclass::RegClass;
use crate::pg::{LockMode, OpenRel, server, spi};
use pgrx::prelude::*;
use std::ffi::{CStr, CString};

/// Writes the statements that give a table and its columns the labels of a provider that they have here.
const LABELS: &str = "SELECT string_agg(format('SECURITY LABEL FOR %I ON %s IS %L;', $2, o.name, l.label), '' ORDER BY l.label IS NOT NULL, o.number)
    FROM (SELECT 0, CASE relkind WHEN 'm' THEN 'MATERIALIZED VIEW ' ELSE 'TABLE ' END || $1::regclass FROM pg_class WHERE oid = $1 UNION ALL
        SELECT attnum, format('COLUMN %s.%I', $1::regclass, attname) FROM pg_attribute WHERE attrelid = $1 AND attnum > 0 AND NOT attisdropped) o (number, name)
    LEFT JOIN pg_seclabel l ON l.objoid = $1 AND l.classoid = 'pg_class'::regclass AND l.objsubid = o.number AND l.provider = $2";

/// Finds how shards are stored, on a node that has some.
const METHOD: &str = "SELECT a.amname::pg_catalog.text FROM pg_catalog.pg_inherits i JOIN pg_catalog.pg_class c ON c.oid = i.inhrelid JOIN pg_catalog.pg_am a ON a.oid = c.relam
    WHERE i.inhparent = pg_catalog.to_regclass($1) LIMIT 1";

/// The other nodes that have the table; `None` also if this session is executing a propagated call.
fn nodes(table: Oid) -> Option<AllNodes> {
    let is_shared = !ddl_propagation::is_here() && Distribution::of(table).is_some();
    is_shared.then(|| AllNodes::begin().or_raise()).flatten()
}

fn name(table: Oid) -> String {
    OpenRel::table(table, LockMode::AccessShare).rel().sql_name()
}

/// Checks ownership and takes the DDL lock, which must precede table locks.
pub fn lock_ddl(table: Oid) {
    server::require_owner_of(table);
    drop(nodes(table));
}

/// Runs code that locks a table exclusively on several nodes, if `needs_lock` says so.
///
/// During an upgrade it locks them one by one. A reader may lock them in another order, so it yields and is repeated.
pub fn with_exclusive_lock<R>(table: Oid, needs_lock: impl FnOnce() -> bool, mut body: impl FnMut() -> R) -> R {
    if nodes(table).is_none() {
        return body();
    }
    if !table_locks::are_supported() {
        return lock_retry::yielding_to_readers(body);
    }
    if needs_lock() {
        table_locks::lock_table(table, LockMode::AccessExclusive);
    }
    body()
}

/// Copies a provider's labels on a table to the other nodes.
pub fn share_labels(table: Oid, provider: &CStr) {
    let Some(nodes) = nodes(table) else { return };
    server::next_command();
    let provider = provider.to_string_lossy();
    let statements =
        server::with_system_names(|| spi::execute_one::<String>(LABELS, &[table.into(), (&*provider).into()]));
    nodes.run(&statements.unwrap_or_default(), SYSTEM).or_raise();
}

/// Runs a query on the other nodes, and returns the first column. `$1` is the name of the table.
pub fn ask(table: Oid, query: &str, parameters: &[Option<String>]) -> Vec<String> {
    let Some(nodes) = nodes(table) else { return Vec::new() };
    let texts = std::iter::once(Some(name(table))).chain(parameters.iter().cloned());
    let texts: Vec<_> = texts.map(|text| CString::new(text?).ok()).collect();
    nodes.others().flat_map(|link| ddl_propagation::ask(link, query, &texts).or_raise()).collect()
}

/// Whether the shards of a distributed table are columnar. This node may have none.
pub fn has_columnar_shards(table: Oid) -> bool {
    let method = spi::one::<String>(METHOD, &[name(table).into()]).or_else(|| ask(table, METHOD, &[]).pop());
    method.as_deref() == Some("columnar")
}

/// Executes a statement with the caller's privileges on the other nodes that have the caller's table.
#[pg_extern(sql = r#"
CREATE FUNCTION orochi_internal.run_on_others(table_name regclass, statement text) RETURNS void
    LANGUAGE c VOLATILE STRICT PARALLEL UNSAFE AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
"#)]
fn run_on_others(table_name: RegClass, statement: &str) {
    server::require_owner_of(table_name.0);
    nodes(table_name.0).map_or(Ok(()), |nodes| nodes.execute(statement, SYSTEM)).or_raise();
}
