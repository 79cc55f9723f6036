//! The tables that store transaction IDs, and the node whose IDs those are.
//!
//! A table counts if it has a column of such a type, or if a default, a trigger or a function that writes it asks for the ID.

use super::functions;
use crate::cluster::metadata::definition::{self, Distribution};
use crate::cluster::metadata::map::{ClusterMap, NodeId};
use crate::cluster::planner::function_effects::{Body, may_have_name};
use crate::pg::catalog::{self, Catalog, RelKind, inventory, relations};
use crate::pg::memory::ScratchContext;
use crate::pg::pg_sys::{self, Oid};
use crate::pg::session_state::CatalogCache;
use std::rc::Rc;

#[derive(Default)]
pub struct IdTables {
    pub tables: Vec<Oid>,
    /// Functions that ask for the ID, with each distributed table that they may write. Single-shard tables come first.
    pub writers: Vec<(Oid, Oid)>,
    /// Functions that ask for it and mention `xmin` or `xmax`.
    pub version_checks: Vec<Oid>,
}

pub fn get() -> Rc<IdTables> {
    thread_local! {
        static CACHE: CatalogCache<Rc<IdTables>> = const { CatalogCache::for_functions() };
    }
    CatalogCache::get(&CACHE, Oid::INVALID, || Rc::new(search()))
}

pub fn contains(table: Oid) -> bool {
    get().tables.contains(&table)
}

/// Also for a shard or a chunk.
pub fn distribution(table: Oid) -> Option<Distribution> {
    Distribution::of(table).or_else(|| Distribution::of(definition::table_of_shard(table)?))
}

/// `None` unless the table has a single shard.
pub fn group(table: Oid) -> Option<String> {
    if let Distribution::Hash { shards: 1, group } = distribution(table)? { Some(group) } else { None }
}

/// The node that provides a table's IDs. Sharded and reference tables use the one with the lowest ID, which a new node never replaces.
pub fn node(map: &ClusterMap, table: Oid) -> NodeId {
    let found = distribution(table).and_then(|distribution| match distribution {
        Distribution::Hash { shards: 1, group } => map.groups.get(&group)?.first().copied(),
        _ => map.nodes.iter().map(|node| node.id).min(),
    });
    found.unwrap_or(map.me)
}

fn search() -> IdTables {
    let (_scratch, mut found) = (ScratchContext::enter(), IdTables::default());
    let is_ours = |object| catalog::extension_of(object).as_deref() == Some("orochi");
    let builtins = || functions::ALL.iter().filter(|function| function.kind.is_id());
    let may_ask = |source: &str| may_have_name(source, builtins().map(functions::StateFunction::name));
    let mut callers = Vec::from_iter(builtins().map(|function| Oid::from(function.oid)));
    for (function, _) in inventory::functions_with_source(&may_ask) {
        let body = Body::parse(function);
        let names = body.names();
        if !names.iter().any(|name| builtins().any(|builtin| builtin.name().as_bytes() == name.as_bytes())) {
            continue;
        }
        if names.contains(c"xmin") || names.contains(c"xmax") {
            found.version_checks.push(function);
        } else if !is_ours(Catalog::Function.object(function)) {
            callers.push(function);
            found.writers.extend(body.written_relations().into_iter().map(|table| (function, table)));
        }
    }
    found.tables = inventory::tables_with_types(&[pg_sys::XID8OID, pg_sys::PG_SNAPSHOTOID, pg_sys::TXID_SNAPSHOTOID]);
    found.tables.extend(inventory::tables_with_defaults(&callers));
    found.tables.extend(inventory::tables_with_triggers(&callers));
    found.tables.extend(found.writers.iter().map(|(_, table)| *table));
    found.tables.sort_by_key(|table| table.to_u32());
    found.tables.dedup();
    found.tables.retain(|table| {
        catalog::is_user_defined(*table)
            && relations::class(*table).is_some_and(|class| {
                [RelKind::TABLE, RelKind::PARTITIONED_TABLE].contains(&RelKind::new(class.relkind))
                    && !class.relispartition
                    && !catalog::is_temporary_schema(class.relnamespace)
            })
            && !is_ours(Catalog::Relation.object(*table))
    });
    found.writers.retain(|(_, table)| Distribution::of(*table).is_some());
    found.writers.sort_by_key(|(_, table)| group(*table).is_none());
    found
}
