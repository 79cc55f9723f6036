//! Deparses a table into the DDL that recreates it, and compares that DDL between nodes.

use super::canonical;
use crate::cluster::ddl::ddl_propagation::{AllNodes, ask};
use crate::pg::catalog::{BuiltinType, operator_schemas, relations};
use crate::pg::error::OrochiError;
use crate::pg::pg_sys::Oid;
use crate::pg::{LockMode, OpenRel, server, spi};
use pgrx::prelude::*;
use std::ffi::CString;

/// Describes the table that `$1` is; `$2` follows the columns in CREATE TABLE.
const STATEMENTS: &str = include_str!("table_ddl.sql");

/// The step that creates owned sequences. Other nodes get them from [`crate::cluster::sequences::ddl`], since tables may share them.
const SEQUENCES: i32 = -1;

/// The steps that may have to wait: for other tables, and for rows.
const LINKS: i32 = 7;
const POLICIES: i32 = 11;
const ROW_SECURITY: i32 = 12;

/// The first step that sets privileges.
const PRIVILEGES: i32 = 17;

/// The statements that create a table, in order.
pub struct TableDdl {
    pub table: String,
    /// ATTACH PARTITION, foreign keys and triggers.
    pub links: String,
    /// What would keep the owner from loading rows: row security, and privileges if the owner lacks some.
    pub restrictions: String,
}

impl TableDdl {
    /// That of a table on this node. `clauses` follow the columns in CREATE TABLE.
    pub fn of(table: Oid, clauses: &str) -> Self {
        let (mut all, is_owner_limited) = creation_statements(table, clauses);
        all.retain(|(step, _)| *step != SEQUENCES);
        let (links, rest): (Vec<_>, Vec<_>) = all.into_iter().partition(|(step, _)| *step == LINKS);
        let (restrictions, rest): (Vec<_>, Vec<_>) =
            rest.into_iter().partition(|(step, _)| *step == ROW_SECURITY || is_owner_limited && *step >= PRIVILEGES);
        let text = |some| script(table, some);
        Self { table: text(rest), links: text(links), restrictions: text(restrictions) }
    }
}

/// Two scripts for a superuser: one creates a table by itself, and one adds all that can name or lock other tables.
pub fn standalone_and_links(table: Oid) -> [String; 2] {
    let all = creation_statements(table, &clauses(table)).0.into_iter().filter(|(step, _)| *step != SEQUENCES);
    let (links, rest) = all.partition(|(step, _)| [LINKS, POLICIES].contains(step));
    [rest, links].map(|some| script(table, some))
}

/// The partition key or access method of a table, as it follows the columns in CREATE TABLE.
pub fn clauses(table: Oid) -> String {
    const QUERY: &str =
        "SELECT coalesce(' PARTITION BY ' || pg_get_partkeydef(c.oid), ' USING ' || quote_ident(a.amname))
        FROM pg_class c LEFT JOIN pg_am a ON a.oid = c.relam WHERE c.oid = $1";
    server::with_portable_settings(|| spi::one(QUERY, &[table.into()])).unwrap_or_default()
}

/// Whether some of the owner's own privileges on a table are revoked.
pub fn owner_lacks_privileges(table: Oid) -> bool {
    const QUERY: &str = "SELECT NOT relacl @> (acldefault('r', relowner))[1] FROM pg_class WHERE oid = $1";
    server::with_system_names(|| spi::one(QUERY, &[table.into()])) == Some(true)
}

/// The [`statements`], and whether the owner's implicit privileges are revoked in addition. That is no part of the description,
/// which has to equal that of older nodes.
fn creation_statements(table: Oid, clauses: &str) -> (Vec<(i32, String)>, bool) {
    let (mut all, is_owner_limited) = (statements(table, clauses), owner_lacks_privileges(table));
    if is_owner_limited {
        // Any REVOKE makes them explicit, so that the next statement finds them.
        let revoke = format!("REVOKE ALL ON {} FROM PUBLIC", relations::sql_name(table));
        all.insert(all.partition_point(|(step, _)| *step < PRIVILEGES), (PRIVILEGES, revoke));
    }
    (all, is_owner_limited)
}

/// Joins some of a table's statements into one script.
fn script(table: Oid, statements: Vec<(i32, String)>) -> String {
    operator_schemas::wrap(table, statements.into_iter().map(|(_, text)| text + ";\n").collect())
}

/// The statements, each with its step.
fn statements(table: Oid, clauses: &str) -> Vec<(i32, String)> {
    let read = || {
        // Planning it takes much longer than running it, and DROP ... CASCADE runs it for every table.
        let plan = spi::prepared(STATEMENTS, &[BuiltinType::Oid, BuiltinType::Text]);
        spi::rows(plan, &[table.into(), clauses.into()], |row| Some((row.value(1), row.value(2))))
    };
    server::with_portable_settings(|| server::with_setting(c"plan_cache_mode", Some(c"force_generic_plan"), read))
}

/// A description that is equal for equal tables on all nodes. It ignores the order of statements, which depends on OIDs.
pub fn description(table: Oid) -> Vec<String> {
    let mut texts: Vec<String> = statements(table, "").into_iter().map(|(_, text)| text).collect();
    texts.sort_unstable();
    texts
}

/// Raises an error if another node's definition of a table differs.
pub fn compare(nodes: &AllNodes, table: Oid) -> Result<(), OrochiError> {
    difference(nodes, table)?.map_or(Ok(()), Err)
}

/// Distinguishes that error from a failure to reach a node.
pub fn difference(nodes: &AllNodes, table: Oid) -> Result<Option<OrochiError>, OrochiError> {
    let own = canonical::statements(&description(table));
    let name = OpenRel::table(table, LockMode::AccessShare).rel().sql_name();
    for link in nodes.others() {
        let query = "SELECT orochi_internal.table_statements(pg_catalog.to_regclass($1))";
        let theirs = canonical::statements(&ask(link, query, &[CString::new(name.as_str()).ok()])?);
        if own == theirs {
            continue;
        }
        let only = |these: &[String], those: &[String]| these.iter().find(|text| !those.contains(text)).cloned();
        let (here, there) = (only(&own, &theirs).unwrap_or_default(), only(&theirs, &own).unwrap_or_default());
        return Ok(Some(OrochiError::OperationFailed {
            what: format!("definition of table {name} would differ on node {}", link.node().id),
            sqlstate: PgSqlErrorCode::ERRCODE_OBJECT_NOT_IN_PREREQUISITE_STATE,
            detail: format!("Local definition: {here}\nRemote definition: {there}"),
            hint: Some(
                "Name indexes and constraints explicitly, and check that schemas, types and functions are identical on all nodes.",
            ),
        }));
    }
    Ok(None)
}

/// The statements that would recreate a table, by which nodes compare their definitions.
#[pg_extern(sql = r#"
CREATE FUNCTION orochi_internal.table_statements(table_name regclass) RETURNS SETOF text
    LANGUAGE c STABLE STRICT PARALLEL UNSAFE AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
"#)]
fn table_statements(table_name: crate::pg::types::regclass::RegClass) -> SetOfIterator<'static, String> {
    SetOfIterator::new(description(table_name.0))
}
