//! Refuses a drop that cascades to a part while its table remains, which would silently lose some of the table's rows.
//!
//! The guard watches what PostgreSQL actually drops, so it covers every kind of dependency. It also refuses to drop a part by name
//! if that is still in its table's schema, where a schema tool takes it for an obsolete table.

use super::schema;
use crate::clients;
use crate::pg::catalog::relations::{self, sql_name};
use crate::pg::catalog::{RelKind, label, lookup, object_access};
use crate::pg::error::OrochiError;
use crate::pg::node::{NodeRef, Ref, nodes, parse_tree};
use crate::pg::pg_sys::{self, ObjectAccessType, Oid};
use crate::pg::{partition, server, spi};
use pgrx::PgSqlErrorCode;

struct DroppedPart {
    name: String,
    table: Oid,
    /// The part and its ancestors.
    lineage: Vec<Oid>,
}

impl DroppedPart {
    /// `None` for a foreign chunk too, whose rows are elsewhere.
    fn of(relation: Oid) -> Option<Self> {
        let is_table = [RelKind::TABLE, RelKind::PARTITIONED_TABLE].contains(&RelKind::of(relation));
        let table = is_table.then(|| super::table_of(relation))??;
        Some(Self {
            name: sql_name(relation),
            table,
            lineage: partition::ancestors(relation).chain([relation]).collect(),
        })
    }
}

pub fn around_drop(statement: Ref<pg_sys::DropStmt>, execute: impl FnOnce()) {
    let (names, mut named) = (nodes!(statement.objects), Vec::new());
    if statement.is_for_tables() {
        named.extend(names.lists().map(parse_tree::relation_name).filter_map(parse_tree::relation));
        forbid_exposed(&named);
        if !statement.cascades() {
            return execute();
        }
    } else if statement.is_for_schemas() {
        server::forbid_if_read_only(c"DROP SCHEMA");
        schema::evacuate(&owned(
            names.iter().filter_map(NodeRef::owned_string).filter_map(|name| lookup::schema(&name)).collect(),
        ));
    }
    protect(&named, execute);
}

/// `pg_restore --clean` drops the parts before their table.
fn forbid_exposed(named: &[Oid]) {
    let is_generated =
        |part: Oid| label::get(part, 0, label::HYPERTABLE).is_some() || partition::is_by_hash(partition::parent(part));
    for part in named.iter().copied().filter(|part| lookup::is_partition(*part)) {
        if let Some(table) = super::table_of(part)
            && schema::is_exposed(part, table)
            && is_generated(part)
            && !partition::ancestors(part).any(|ancestor| named.contains(&ancestor))
            && !clients::is_restore()
            && server::owns(part)
        {
            OrochiError::OperationFailed {
                what: format!("cannot drop {} because table {} requires it", sql_name(part), sql_name(table)),
                sqlstate: PgSqlErrorCode::ERRCODE_DEPENDENT_OBJECTS_STILL_EXIST,
                detail: "It is a chunk or shard in its table's schema, where tools take it for an obsolete table.".into(),
                hint: Some("Call orochi.set_part_schema(table, NULL) to move the chunks and shards out of that schema. To drop chunks, call orochi.drop_chunks()."),
            }
            .raise();
        }
    }
}

/// A user who cannot drop a schema must not get locks on its tables.
fn owned(schemas: Vec<Oid>) -> Vec<Oid> {
    const OWNED: &str = "SELECT oid FROM pg_namespace WHERE oid = ANY ($1) AND pg_has_role(nspowner, 'USAGE')";
    server::with_system_names(|| spi::column::<Oid>(OWNED, &[schemas.into()]))
}

/// Calls `execute`, which may drop the `named` parts, and others only with their table.
pub fn protect(named: &[Oid], execute: impl FnOnce()) {
    let dropped = object_access::collect(ObjectAccessType::OAT_DROP, DroppedPart::of, execute);
    let is_lost = |part: &DroppedPart| {
        relations::class(part.table).is_some() && !part.lineage.iter().any(|oid| named.contains(oid))
    };
    if let Some(part) = dropped.into_iter().find(is_lost) {
        OrochiError::OperationFailed {
            what: format!("cannot drop {} because table {} requires it", part.name, sql_name(part.table)),
            sqlstate: PgSqlErrorCode::ERRCODE_DEPENDENT_OBJECTS_STILL_EXIST,
            detail: "The drop cascades to a chunk or shard, but not to its table, which would lose rows.".into(),
            hint: Some("Drop the table or the chunk first. Or run ALTER TABLE ... OWNER TO or SET SCHEMA on the table, which applies to all its chunks and shards."),
        }
        .raise();
    }
}
