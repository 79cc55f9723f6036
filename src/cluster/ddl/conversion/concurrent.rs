//! The catalog changes of a concurrent distribution, whose rows the shard mover copies.
//!
//! Every node first needs the tables in their unsharded form, as templates for its shards. At the cutover, each node partitions
//! its own copies in place.

use super::{dependents, distribute};
use crate::cluster::ddl::recreate::{attachments, grantors, table_ddl};
use crate::cluster::ddl::replication::publications;
use crate::cluster::ddl::utility::storage;
use crate::cluster::ddl::{AllNodes, SYSTEM};
use crate::cluster::metadata::definition::{self, Distribution};
use crate::cluster::sequences;
use crate::cluster::sequences::ddl::Sequence;
use crate::partitioning::convert::partition_table;
use crate::partitioning::sys::repartition::Strategy;
use crate::partitioning::sys::stand_in::StandIn;
use crate::pg::catalog::{label, relations::sql_name};
use crate::pg::error::OrRaise;
use crate::pg::partition::ddl;
use crate::pg::pg_sys::Oid;
use crate::pg::server::owner_code;
use crate::pg::{LockMode, OpenRel, spi};
use std::ffi::CStr;

pub const FUNCTION: &CStr = c"orochi.create_distributed_table_concurrently()";

/// New shards take their tablespaces from table `$1` and its indexes.
const TABLESPACES: &str = "SELECT string_agg(format('ALTER TABLE %s SET TABLESPACE %I;', c.oid::regclass, s.spcname), '')
    FROM pg_class c JOIN pg_tablespace s ON s.oid = c.reltablespace WHERE c.oid = ANY ($1 || ARRAY(SELECT indexrelid FROM pg_index WHERE indrelid = $1))";

/// The coordinator's part.
pub struct Conversion<'a> {
    nodes: &'a AllNodes,
    /// The tables that other nodes did not have.
    local: Vec<Oid>,
    /// For each of them, the statements that wait for the cutover, because they block writes to reference tables.
    links: Vec<String>,
    sequences: Vec<Sequence>,
}

impl<'a> Conversion<'a> {
    /// Creates local tables on the other nodes. They must be locked against DDL.
    pub fn begin(tables: &[Oid], nodes: &'a AllNodes) -> Self {
        let local = Vec::from_iter(tables.iter().copied().filter(|table| Distribution::of(*table).is_none()));
        let sequences = sequences::ddl::export(nodes, tables);
        let create = |&table: &Oid| {
            owner_code::confine_table(table, || {
                let [create, links] = table_ddl::standalone_and_links(table);
                nodes
                    .run(&(create + &spi::one::<String>(TABLESPACES, &[table.into()]).unwrap_or_default()), SYSTEM)
                    .or_raise();
                // Each node plans the query for the final comparison now, instead of during the pause.
                table_ddl::difference(nodes, table).or_raise();
                links
            })
        };
        let links = local.iter().map(create).collect();
        Self { nodes, local, links, sequences }
    }

    /// Blocks `nextval` on the sequences that the cutover changes.
    pub fn lock_sequences(&self) {
        for sequence in &self.sequences {
            sequence.freeze(&self.nodes.map);
        }
    }

    /// Before [`partition`], while the other nodes have no rows to validate.
    pub fn link(&self) {
        for (table, links) in self.local.iter().zip(&self.links) {
            owner_code::confine_table(*table, || self.nodes.run(links, SYSTEM)).or_raise();
        }
        if let Some(first) = self.local.first() {
            let statements = attachments::statements(&self.local);
            owner_code::confine_table(*first, || self.nodes.run(&statements, SYSTEM)).or_raise();
        }
    }

    /// When all nodes have attached their shards.
    pub fn finish(&self) {
        self.sequences.iter().for_each(|sequence| sequence.place(self.nodes));
        if self.local.is_empty() {
            return;
        }
        let tables = || self.local.iter().copied();
        grantors::restore_on_others(tables().chain(tables().flat_map(sequences::ddl::used_by)).collect());
        tables().try_for_each(|table| table_ddl::compare(self.nodes, table)).or_raise();
        publications::propagate_for(&self.local).or_raise();
        dependents::share(&self.local)
    }
}

/// Gives this node's copy of an exclusively locked table its distribution column, and discards its rows.
pub fn partition(table: Oid, column: &str) {
    let column = OpenRel::table(table, LockMode::NoLock).rel().column_number(column);
    if distribute::is_partitioned(table) {
        label::set(table, column.into(), definition::PROVIDER, Some(definition::KEY));
        return;
    }
    let (name, query) = (sql_name(table), format!("SELECT names FROM ({}) p (settings, names)", storage::PARAMETERS));
    if let Some(parameters) = spi::one::<String>(&query, &[name.as_str().into()]) {
        ddl::execute(&format!("ALTER TABLE {name} RESET ({parameters})"));
    }
    let before = partition_table(table, Strategy::Hash, column, FUNCTION);
    before.rows.into_iter().for_each(StandIn::discard);
}
