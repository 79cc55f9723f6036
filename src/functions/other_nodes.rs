//! The sizes and chunks of a distributed table's shards on other nodes.

use crate::cluster::metadata::placement::whole_table;
use crate::cluster::session::hosted::{self, rows};
use crate::pg::catalog::{RelKind, relations, unsharded};
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::pg_sys::Oid;
use crate::pg::server;
use crate::pg::types::regclass::RegClass;
use pgrx::prelude::*;

const BYTES: &str = "SELECT to_json(s) FROM orochi.hypertable_detailed_size($1) s";
const ROWS: &str = "SELECT orochi.approximate_row_count($1)";
const CHUNKS: &str = "SELECT to_json(c) FROM orochi.chunks c WHERE hypertable = $1::regclass";

/// The rows of each other node that has shards. They describe only what is public, so the lookup by name must not require USAGE on the schema.
fn ask_owners(table: Oid, query: &str) -> SetOfIterator<'static, String> {
    let mut found = Vec::new();
    if hosted::coordinated().is_some() {
        let name = relations::sql_name(table);
        for node in whole_table::other_owners(table) {
            server::as_superuser(|| found.extend(rows::read(node, query, &[&name]).or_raise()));
        }
    }
    SetOfIterator::new(found)
}

fn forbid_on_standby(table: Oid) {
    if server::in_recovery() && !whole_table::other_owners(table).is_empty() {
        OrochiError::OperationFailed {
            what: format!("cannot describe all of table {} on a standby", relations::sql_name(table)),
            sqlstate: PgSqlErrorCode::ERRCODE_OBJECT_NOT_IN_PREREQUISITE_STATE,
            detail: "Other nodes have shards of it.".into(),
            hint: Some("Connect to a primary, or use orochi.local_shards() and orochi.local_chunks."),
        }
        .raise();
    }
}

#[pg_extern(sql = r#"
CREATE FUNCTION orochi_internal.remote_sizes(relation regclass, in_bytes boolean) RETURNS SETOF json
    LANGUAGE c STABLE STRICT ROWS 3 AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
"#)]
fn remote_sizes(relation: RegClass, in_bytes: bool) -> SetOfIterator<'static, String> {
    forbid_on_standby(relation.0);
    // The caller adds this node's figures, which already are the owner's. Only for the rows of a plain table does it prefer the result.
    if unsharded::is(relation.0) && (in_bytes || RelKind::of(relation.0) != RelKind::TABLE) {
        return SetOfIterator::new(Vec::new());
    }
    ask_owners(relation.0, if in_bytes { BYTES } else { ROWS })
}

/// The rows of `orochi.chunks` on other nodes. The view may call it for any table.
#[pg_extern(sql = r#"
CREATE FUNCTION orochi_internal.remote_chunks(hypertable regclass) RETURNS SETOF json
    LANGUAGE c STABLE STRICT ROWS 10 AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
"#)]
fn remote_chunks(hypertable: RegClass) -> SetOfIterator<'static, String> {
    if !crate::partitioning::parts::is_hypertable(hypertable.0) {
        return SetOfIterator::new(Vec::new());
    }
    forbid_on_standby(hypertable.0);
    ask_owners(hypertable.0, CHUNKS)
}

/// Stands for the OID of another node's chunk. NULL would make a loop over the chunks skip it silently.
#[pg_extern(sql = r#"
CREATE FUNCTION orochi_internal.remote_chunk(name text) RETURNS regclass
    LANGUAGE c STABLE STRICT AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
"#)]
fn remote_chunk(name: &str) -> RegClass {
    OrochiError::OperationFailed {
        what: format!("cannot refer to chunk {name}"),
        sqlstate: PgSqlErrorCode::ERRCODE_FEATURE_NOT_SUPPORTED,
        detail: "The chunk is on another node.".into(),
        hint: Some("Omit the column \"chunk\", or query orochi.local_chunks on each node."),
    }
    .raise()
}

/// Returns its table if this node has all of it.
#[pg_extern(sql = r#"
CREATE FUNCTION orochi_internal.whole_table(relation regclass, caller text) RETURNS regclass
    LANGUAGE c STABLE STRICT PARALLEL RESTRICTED AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
"#)]
fn whole_table(relation: RegClass, caller: &str) -> RegClass {
    whole_table::check(relation.0, caller);
    relation
}

/// The rows of `orochi.tier_transitions` on other nodes.
#[pg_extern(sql = r#"
CREATE FUNCTION orochi_internal.remote_tier_transitions() RETURNS SETOF json
    LANGUAGE c STABLE ROWS 100 AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
"#)]
fn remote_tier_transitions() -> SetOfIterator<'static, String> {
    const QUERY: &str = "SELECT to_json(t) FROM orochi.tier_transitions t";
    SetOfIterator::new(Vec::from_iter(rows::of_view("tier_transitions", |node| rows::read(node, QUERY, &[]))))
}
