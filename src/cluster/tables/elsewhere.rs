//! Making a table of this node on the others.

use super::ddl_propagation::{AllNodes, ask, run_on};
use super::table_ddl::{self, TableDdl};
use super::{AIM, SYSTEM, obstacles, rows, sequences};
use crate::cluster::connection::Link;
use crate::cluster::definition::Distribution;
use crate::cluster::map::NodeId;
use crate::cluster::raft;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::{OpenRel, stand_in};
use pgrx::pg_sys::{self, Oid};
use pgrx::spi;
use std::ffi::CString;
use std::rc::Rc;

/// What the other nodes have to do for a table that becomes a distributed one here.
pub struct Elsewhere<'a> {
    nodes: &'a AllNodes,
    ddl: TableDdl,
    label: String,
    /// The sequences that the other nodes did not have before.
    sequences: Vec<sequences::Sequence>,
    /// The name of the table with its schema, quoted.
    name: String,
    /// The node of each shard.
    places: Vec<NodeId>,
}

impl<'a> Elsewhere<'a> {
    /// Describes the table while it is still as it was.
    pub fn plan(
        nodes: &'a AllNodes,
        table: Oid,
        column: pg_sys::AttrNumber,
        (shards, group): (u32, &str),
    ) -> Result<Self, spi::Error> {
        obstacles::check(table, column, &AIM)?;
        let sequences = sequences::export(nodes, table);
        let open = OpenRel::table(table, pg_sys::NoLock);
        let (name, key) = (open.rel().sql_name(), open.rel().sql_column(column));
        drop(open);
        let map = raft::ensure_group(group, shards).or_raise();
        let places = map.groups.get(group).filter(|places| places.len() == shards as usize).cloned();
        let missing = || OrochiError::Internal(format!("group {group} has no nodes"));
        let distribution = Distribution::Hash { shards, group: group.to_owned() };
        Ok(Self {
            nodes,
            sequences,
            ddl: TableDdl::of(table, &format!(" PARTITION BY HASH ({key})"))?,
            label: label(&name, &distribution),
            name,
            places: places.ok_or_else(missing).or_raise(),
        })
    }

    /// Whether a shard is on this node.
    pub fn is_here(&self, shard: u32) -> bool {
        self.places.get(shard as usize) == Some(&self.nodes.map.me)
    }

    /// Makes the table and its shards, given the tables that have the rows of each.
    pub fn make(&self, table: Oid, method: &str, parts: &[Oid]) -> Result<(), spi::Error> {
        for link in self.nodes.others() {
            let TableDdl { table, links, row_security } = &self.ddl;
            run_on(link, &format!("{table}{}{links}", self.label), SYSTEM).or_raise();
            let shards = self.places.iter().zip(parts).enumerate().filter(|(_, (node, _))| **node == link.node().id);
            for (number, (_, part)) in shards {
                self.make_shard(link, method, number, *part)?;
            }
            // Who is subject to it could not send rows.
            run_on(link, row_security, SYSTEM).or_raise();
        }
        self.sequences.iter().for_each(|sequence| sequence.interleave(self.nodes, |_| false));
        table_ddl::compare(self.nodes, table).or_raise();
        Ok(())
    }

    fn make_shard(&self, link: &Rc<Link>, method: &str, number: usize, part: Oid) -> Result<(), spi::Error> {
        let text = |text: &str| CString::new(text).ok();
        let (table, shard) = (text(&self.name), text(&number.to_string()));
        let create = "SELECT orochi_internal.create_shard($1, $2, $3)";
        let made =
            ask(link, create, &[table.clone(), text(method), shard.clone()]).or_raise().pop().unwrap_or_default();
        if part != pg_sys::InvalidOid {
            rows::send(part, &made, std::slice::from_ref(link))?;
            stand_in::drop_table(part);
        }
        let attach = "SELECT orochi_internal.attach_shard($1, $2, $3)";
        link.execute(attach, &[table, text(&made), shard]).or_raise();
        Ok(())
    }
}

/// The statement that says how a table is distributed.
pub fn label(table: &str, distribution: &Distribution) -> String {
    let text = distribution.to_string().replace('\'', "''");
    format!("SECURITY LABEL FOR orochi_cluster ON TABLE {table} IS '{text}';\n")
}
