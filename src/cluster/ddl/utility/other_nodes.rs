//! Refuses statements of one node that would do harm because of what other nodes have.

use crate::cluster::ddl::conversion::new_tables::NewTable;
use crate::cluster::metadata::map::{self, ClusterMap, NodeId};
use crate::cluster::metadata::settings;
use crate::cluster::participant;
use crate::cluster::session::large_objects;
use crate::cluster::transaction::ddl_lock;
use crate::cluster::transport::node_query;
use crate::pg::catalog::large_object;
use crate::pg::error::OrochiError;
use crate::pg::node::parse_tree::{self, Utility, string};
use crate::pg::node::{NodeRef, Ref, child, field};
use crate::pg::pg_sys::RangeVar;
use crate::pg::server;
use pgrx::PgSqlErrorCode;
use pgrx::spi::quote_identifier;

/// A table with a column for large objects, whose rows other nodes cannot read as those of an ordinary table.
const REFERRING_TABLE: &str = "SELECT format('%I.%I', n.nspname, c.relname)
    FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace JOIN pg_attribute a ON a.attrelid = c.oid JOIN pg_type t ON t.oid = a.atttypid
    WHERE c.relkind IN ('r', 'm') AND n.nspname !~ '^(pg_|orochi$|orochi_internal$)' AND a.attnum > 0 AND t.typname IN ('oid', 'lo')
        AND NOT EXISTS (SELECT FROM pg_seclabel l WHERE l.objoid = c.oid AND l.objsubid = 0 AND l.provider = 'orochi_cluster')
    LIMIT 1";
const RELATION: &str = "SELECT $1::text WHERE pg_catalog.to_regclass($1::text) IS NOT NULL";

pub fn check(statement: NodeRef) -> Result<(), OrochiError> {
    let Ok(Some(map)) = map::current() else { return Ok(()) };
    if map.nodes.len() == 1 || participant::is_active() || server::in_extension_script() {
        return Ok(());
    }
    let optional = match statement.utility() {
        Utility::CreateTable(create) => field!(create.relation).filter(|_| create.if_not_exists),
        Utility::CreateTableAs(create) => {
            child!(create.query).into_iter().try_for_each(check_copied_large_objects)?;
            field!(create.into).and_then(|into| field!(into.rel)).filter(|_| create.if_not_exists)
        }
        _ => None,
    };
    match optional {
        Some(name) if settings::ddl_propagation() && NewTable::of(statement).is_none() => check_absence(&map, name),
        _ => Ok(()),
    }
}

/// The first other node on which a query returns a row, and its value.
fn find(map: &ClusterMap, query: &str, parameters: &[&str]) -> Result<Option<(NodeId, String)>, OrochiError> {
    for node in map.others() {
        if let Some(value) = node_query::run(map, node.id, query, parameters)?.pop() {
            return Ok(Some((node.id, value)));
        }
    }
    Ok(None)
}

/// For IF NOT EXISTS, which would make a second table where one server keeps the first.
fn check_absence(map: &ClusterMap, name: Ref<RangeVar>) -> Result<(), OrochiError> {
    if name.creates_temporary() || parse_tree::relation_to_create(name).is_some() {
        return Ok(());
    }
    // Of two concurrent creators, the second sees the table of the first.
    ddl_lock::acquire_allowing_moves()?;
    let schema = parse_tree::schema_to_create_in(name);
    let table = string!(name.relname).unwrap_or_default();
    let qualified = format!("{}.{}", quote_identifier(schema), quote_identifier(&table));
    let Some((node, _)) = find(map, RELATION, &[&qualified])? else { return Ok(()) };
    if parse_tree::relation_to_create(name).is_some() {
        return Ok(());
    }
    Err(OrochiError::OperationFailed {
        what: format!("relation \"{table}\" already exists on node {node}"),
        sqlstate: PgSqlErrorCode::ERRCODE_DUPLICATE_TABLE,
        detail: "It is local to that node, so a second one would have other rows.".into(),
        hint: Some("Distribute it, or connect to that node. For a separate table on this node, omit IF NOT EXISTS."),
    })
}

/// Tools such as vacuumlo copy the list of large objects, and remove those to which no ordinary table refers.
fn check_copied_large_objects(query: NodeRef) -> Result<(), OrochiError> {
    let mut entries = query.as_query().into_iter().flat_map(|query| query.levels()).flat_map(|level| level.entries());
    let Some(map) = large_objects::cluster().filter(|_| entries.any(|entry| entry.relid == large_object::METADATA))
    else {
        return Ok(());
    };
    let Some((node, table)) = find(&map, REFERRING_TABLE, &[])? else { return Ok(()) };
    Err(OrochiError::OperationFailed {
        what: "cannot copy the list of this node's large objects".into(),
        sqlstate: PgSqlErrorCode::ERRCODE_FEATURE_NOT_SUPPORTED,
        detail: format!(
            "Table {table} on node {node} may refer to them, so they cannot be told from orphaned ones here."
        ),
        hint: Some(
            "Instead of vacuumlo, call lo_unlink() for the objects that a query of the whole tables does not find.",
        ),
    })
}
