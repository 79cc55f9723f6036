//! Creates a local table's definition on the other nodes.

use super::distribute::Layout;
use super::obstacles;
use crate::cluster::ddl::ddl_propagation::{AllNodes, ask, run_on};
use crate::cluster::ddl::recreate::grantors;
use crate::cluster::ddl::recreate::table_ddl::{self, TableDdl};
use crate::cluster::ddl::unsharded::{self, Rows};
use crate::cluster::ddl::{SYSTEM, TARGET};
use crate::cluster::metadata::definition;
use crate::cluster::metadata::map::NodeId;
use crate::cluster::moves::relocation;
use crate::cluster::transport::Link;
use crate::cluster::{membership, sequences};
use crate::partitioning::sys::stand_in;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::pg_sys::Oid;
use crate::pg::{LockMode, OidExt, OpenRel, spi};
use std::ffi::CString;
use std::rc::Rc;

/// A table that is being distributed, on the other nodes. A single server has none.
#[derive(Default)]
pub struct RemoteTable<'a> {
    nodes: Option<&'a AllNodes>,
    table: Oid,
    /// The name of the table with its schema, quoted.
    name: String,
    /// Applied last: a user who is subject to them could not send rows.
    restrictions: String,
    /// The sequences that the other nodes did not have before.
    sequences: Vec<sequences::ddl::Sequence>,
    /// The node of each shard.
    places: Vec<NodeId>,
}

impl<'a> RemoteTable<'a> {
    /// Labels a table that has its final partition key, and creates it without shards on the other nodes.
    pub fn create(table: Oid, layout: &Layout<'a>) -> Self {
        // With the label, the table's sequences would count as shared already.
        let sequences = layout.nodes.map_or_else(Vec::new, |nodes| sequences::ddl::export(nodes, &[table]));
        definition::set_label(table, Some(&layout.label(Rows::Here)));
        let Some(nodes) = layout.nodes else { return Self::default() };
        let column = layout.column_in(table);
        obstacles::check(table, column, &TARGET);
        obstacles::check_foreign_keys(table, column, &TARGET);
        let map = membership::ensure_group(&layout.group, layout.shards).or_raise();
        let places = map.groups.get(&layout.group).filter(|places| places.len() == layout.shards as usize).cloned();
        let places =
            places.ok_or_else(|| OrochiError::Internal(format!("group {} has no nodes", layout.group))).or_raise();
        let name = OpenRel::table(table, LockMode::NoLock).rel().sql_name();
        let ddl = TableDdl::of(table, &table_ddl::clauses(table));
        for link in nodes.others() {
            let label = label(table, &layout.label(Rows::here_if(places.contains(&link.node().id))));
            run_on(link, &format!("{}{label}{}", ddl.table, ddl.links), SYSTEM).or_raise();
        }
        Self { nodes: Some(nodes), table, name, restrictions: ddl.restrictions, sequences, places }
    }

    /// The connection to a shard's node; `None` if that is this one.
    pub fn link(&self, shard: u32) -> Option<&Rc<Link>> {
        self.nodes?.others().find(|link| self.places.get(shard as usize) == Some(&link.node().id))
    }

    /// Creates a shard if it belongs to another node. Its rows come from `part`, unless that is invalid.
    pub fn create_shard(&self, shard: u32, method: &str, part: Oid) {
        let Some(link) = self.link(shard) else { return };
        let created = self.call(link, "create_shard($1, $3, $2)", shard, &[Some(method)]);
        if part.is_valid() {
            hand_over(part, &created, link);
        }
        self.call(link, "attach_shard($1, $3, $2)", shard, &[Some(&created)]);
    }

    /// Calls an internal function on a node. `$1` is the table, `$2` the shard.
    pub fn call(&self, link: &Link, function: &str, shard: u32, more: &[Option<&str>]) -> String {
        let shard = shard.to_string();
        let arguments = [Some(self.name.as_str()), Some(&shard)].into_iter().chain(more.iter().copied());
        let arguments: Vec<_> = arguments.map(|text| CString::new(text?).ok()).collect();
        ask(link, &format!("SELECT orochi_internal.{function}"), &arguments).or_raise().pop().unwrap_or_default()
    }

    /// Completes the table when all rows are in place.
    pub fn finish(self) {
        let Some(nodes) = self.nodes else { return };
        nodes.run(&self.restrictions, SYSTEM).or_raise();
        self.sequences.iter().for_each(|sequence| sequence.place(nodes));
        grantors::restore_on_others(vec![self.table]);
        table_ddl::compare(nodes, self.table).or_raise();
    }
}

/// Sends the rows of a staging table to the table `to` of another node, and drops it.
pub fn hand_over(part: Oid, to: &str, link: &Rc<Link>) {
    relocation::send_table(part, to, std::slice::from_ref(link)).or_raise();
    stand_in::drop_table(part);
}

/// The statement that says how a table is distributed.
pub fn label(table: Oid, text: &str) -> String {
    let (kind, name) = (unsharded::keyword(table), crate::pg::catalog::relations::sql_name(table));
    format!("SECURITY LABEL FOR orochi_cluster ON {kind} {name} IS {};\n", spi::quote_literal(text))
}
