//! Chooses the schema of a table's chunks and shards, on all nodes.

use super::{call_propagation, is_here};
use crate::clients;
use crate::cluster::metadata::map::{self, Version};
use crate::cluster::metadata::settings;
use crate::partitioning::parts::{self, schema};
use crate::pg::catalog::{label, relations};
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::pg_sys::Oid;
use crate::pg::types::regclass::RegClass;
use crate::pg::{LockMode, OpenRel, server, spi};
use pgrx::spi::quote_identifier;
use pgrx::{PgSqlErrorCode, pg_extern};

#[pg_extern(sql = r#"
CREATE FUNCTION orochi.set_part_schema(table_name regclass, schema_name text) RETURNS void
    LANGUAGE c VOLATILE PARALLEL UNSAFE AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
COMMENT ON FUNCTION orochi.set_part_schema(regclass, text) IS 'keeps the chunks and shards of a table in another schema, or with NULL in the default one';
"#)]
fn set_part_schema(table_name: RegClass, schema_name: Option<&str>) {
    server::forbid_if_read_only(c"orochi.set_part_schema()");
    set(table_name.0, schema_name);
}

/// Creates the schema if necessary, and moves the existing parts.
pub fn set(table: Oid, name: Option<&str>) {
    call_propagation::lock_ddl(table);
    if map::cluster_version() < Version::V4 {
        OrochiError::OperationFailed {
            what: format!("cannot choose a schema for the parts of {}", relations::sql_name(table)),
            sqlstate: PgSqlErrorCode::ERRCODE_OBJECT_NOT_IN_PREREQUISITE_STATE,
            detail: "The cluster version is older than 4.".into(),
            hint: Some("Call orochi.finalize_upgrade() first."),
        }
        .raise();
    }
    let name = name.map(|name| server::with_system_names(|| prepare_schema(name)));
    call_propagation::with_exclusive_lock(
        table,
        || true,
        || {
            schema::choose(table, name.as_deref()).or_raise();
            call_propagation::share_labels(table, label::PART_SCHEMA);
        },
    );
}

/// Returns the name as PostgreSQL truncates it. A part has its table's privileges, so all roles may use a new schema.
fn prepare_schema(name: &str) -> String {
    const IS_PUBLIC: &str =
        "SELECT has_schema_privilege('public', oid, 'USAGE') FROM pg_namespace WHERE nspname = $1::name";
    let quoted = quote_identifier(name);
    match spi::execute_rows(IS_PUBLIC, &[name.into()], |row| row.get::<bool>(1)).pop() {
        None => {
            spi::run(&format!("CREATE SCHEMA {quoted}"));
            spi::run(&format!("GRANT USAGE ON SCHEMA {quoted} TO PUBLIC"));
        }
        Some(false) => pgrx::notice!("roles that maintain or dump the table need USAGE on schema {quoted}"),
        Some(true) => {}
    }
    spi::one("SELECT $1::name::text", &[name.into()]).unwrap_or_default()
}

/// `orochi.default_part_schema`, unless the table's definition comes from a dump or another node.
pub fn default() -> Option<String> {
    if is_here() || clients::is_restore() {
        return None;
    }
    settings::default_part_schema()
}

/// For a table that has just become a hypertable or got shards.
pub fn apply_default(table: Oid) {
    if let Some(name) = default()
        && schema::chosen(table).is_none()
    {
        set(table, Some(&name));
    }
    // Workers that create the first chunks of two tables at once could not wait for each other.
    schema::prepare_home(table);
}

/// Calls `distribute`, and applies the default to each table that it has given shards. Foreign keys can add tables.
pub fn with_default(distribute: impl FnOnce()) {
    if default().is_none() {
        return distribute();
    }
    let sharded =
        || Vec::from_iter(label::relations(label::DISTRIBUTED).into_iter().filter(|table| parts::has_parts(*table)));
    let before = sharded();
    distribute();
    server::next_command();
    for table in sharded().into_iter().filter(|table| !before.contains(table)) {
        // Other sessions may have distributed tables meanwhile.
        if OpenRel::again(table).is_some_and(|open| open.rel().is_locked_by_me(LockMode::AccessExclusive)) {
            apply_default(crate::pg::partition::topmost(table).unwrap_or(table));
        }
    }
}
