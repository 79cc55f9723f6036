//! Copies the schema and the reference tables to a node that joins the cluster.

use super::ddl_propagation::{AllNodes, run_on};
use super::definitions::Definitions;
use super::elsewhere::label;
use super::sequences::Sequence;
use super::table_ddl::TableDdl;
use super::{SYSTEM, reference, rows, sequences};
use crate::cluster::connection;
use crate::cluster::definition::Distribution;
use crate::cluster::map::NodeId;
use crate::pg::error::OrochiError;
use crate::pg::{OpenRel, server};
use pgrx::pg_sys::{self, Oid};
use pgrx::{Spi, spi};
use std::collections::BTreeSet;

/// Makes all tables of the cluster on a node that has none of them yet: distributed ones without shards, reference tables with their rows; and what they and their
/// users need. It is in the map, and no other session changes tables until the end of the transaction.
pub fn sync_node(node: NodeId) -> Result<(), OrochiError> {
    let nodes = AllNodes::begin()?
        .ok_or_else(|| OrochiError::Internal(format!("node {node} joins a cluster without a map")))?;
    let link = connection::to(node)?;
    let internal = |error: spi::Error| OrochiError::Internal(error.to_string());
    let mut definitions = Definitions::here().map_err(internal)?;
    definitions.make_on(node, true);
    let tables = server::with_system_names(tables).map_err(internal)?;
    let used = tables.iter().flat_map(|(table, _)| sequences::used_by(*table));
    let used: BTreeSet<_> = used.chain(sequences::labeled()).map(Oid::to_u32).collect();
    let shared: Vec<_> = used
        .into_iter()
        .map(|sequence| (Sequence::read_shared(sequence.into()), sequences::is_shared(sequence.into())))
        .collect();
    shared.iter().for_each(|(sequence, _)| sequence.create_on(&link, |table| Distribution::of(table).is_some()));
    let mut later = String::new();
    for (table, clauses) in tables {
        let Some(distribution) = Distribution::of(table) else { continue };
        // Rows must not change between those that are sent and the end of the transaction.
        let lock = if distribution == Distribution::Reference { pg_sys::ShareLock } else { pg_sys::AccessShareLock };
        let name = OpenRel::table(table, lock).rel().sql_name();
        let clauses = if distribution == Distribution::Reference { reference::clauses(table) } else { &clauses };
        let ddl = TableDdl::of(table, clauses).map_err(internal)?;
        run_on(&link, &ddl.table, SYSTEM)?;
        if distribution == Distribution::Reference {
            server::with_system_names(|| rows::send(table, &name, std::slice::from_ref(&link))).map_err(internal)?;
        }
        later += &format!("{}{}{}", label(&name, &distribution), ddl.links, ddl.row_security);
    }
    run_on(&link, &later, SYSTEM)?;
    for (sequence, was_shared) in shared {
        sequence.interleave(&nodes, |other| was_shared && other != node);
    }
    definitions.make_on(node, false);
    definitions.report(node);
    Ok(())
}

/// The tables of the cluster with their names, which are kept from others' changes.
pub fn named_tables() -> Result<Vec<(Oid, String)>, spi::Error> {
    let name = |table| OpenRel::table(table, pg_sys::AccessShareLock).rel().sql_name();
    Ok(tables()?.into_iter().map(|(table, _)| (table, name(table))).collect())
}

/// The tables of the cluster, each with how it is partitioned.
pub fn tables() -> Result<Vec<(Oid, String)>, spi::Error> {
    let query = "SELECT c.oid, coalesce(' PARTITION BY ' || pg_get_partkeydef(c.oid), '') FROM pg_catalog.pg_seclabel l JOIN pg_catalog.pg_class c ON c.oid = l.objoid
        WHERE l.provider = 'orochi_cluster' AND l.classoid = 'pg_catalog.pg_class'::regclass AND l.objsubid = 0 ORDER BY c.oid";
    Spi::connect(|client| {
        let found = client.select(query, None, &[])?;
        found.map(|row| Ok((row.get(1)?.unwrap_or(pg_sys::InvalidOid), row.get(2)?.unwrap_or_default()))).collect()
    })
}
