//! Tables and materialized views that are distributed as they are created: children of a distributed table, and others by `orochi.default_table_type`.

use super::distribute::{self, Layout};
use super::pending_keys;
use crate::clients;
use crate::cluster::ddl::ddl_propagation::AllNodes;
use crate::cluster::ddl::group::{self, GroupRequest};
use crate::cluster::ddl::utility::views::Reads;
use crate::cluster::ddl::{key, partitions, unsharded};
use crate::cluster::metadata::definition::Distribution;
use crate::pg::OidExt;
use crate::pg::catalog::{RelKind, invalidation, lookup};
use crate::pg::error::OrRaise;
use crate::pg::node::parse_tree::Utility;
use crate::pg::node::{NodeRef, field, nodes, parse_tree};
use crate::pg::pg_sys::{self, Oid};
use crate::pg::server::session_settings;
use crate::pg::server::{self, database};
use crate::workers::EXTENSION;
use pgrx::guc::{GucContext, GucFlags, GucRegistry, GucSetting, PostgresGucEnum};
use std::ffi::CString;

#[derive(Clone, Copy, PartialEq, Eq, PostgresGucEnum)]
enum TableType {
    #[name = c"local"]
    Local,
    #[name = c"single_shard"]
    SingleShard,
}

static DEFAULT_TYPE: GucSetting<TableType> = GucSetting::<TableType>::new(TableType::Local);

/// Defines the setting. Once, in `_PG_init`.
pub fn register() {
    GucRegistry::define_enum_guc(
        c"orochi.default_table_type",
        c"Whether CREATE TABLE creates a local or a single-shard table.",
        c"A local table exists on one node. A single-shard table can be used from every node.",
        &DEFAULT_TYPE,
        GucContext::Userset,
        GucFlags::default(),
    );
}

pub fn is_single_shard_set() -> bool {
    DEFAULT_TYPE.get() == TableType::SingleShard
}

/// A dump says itself how each table is distributed, and creates shards as ordinary tables.
pub fn is_single_shard_default() -> bool {
    is_single_shard_set()
        && !server::in_extension_script()
        && !clients::is_restore()
        // Orochi's workers clear the path for their own statements.
        && (server::backend::is_client_backend() || !session_settings::get(c"search_path").is_empty())
        && database::has_extension(EXTENSION)
}

/// A table that the current statement creates on this node.
pub struct NewTable {
    schema: Oid,
    name: CString,
    /// The distributed table of which it is a partition or child.
    parent: Option<Oid>,
}

impl NewTable {
    /// The table, if it has to be distributed after the statement.
    pub fn of(statement: NodeRef) -> Option<Self> {
        if server::binary_upgrade() {
            return None;
        }
        let (name, parent) = match statement.utility() {
            Utility::CreateTable(create) => {
                let mut parents =
                    nodes!(create.inhRelations).iter().filter_map(|name| parse_tree::relation(name.cast()));
                let parent =
                    partitions::parent_of_new(statement).or_else(|| parents.find(|parent| unsharded::is(*parent)));
                let is_wanted = parent.is_some() || create.inhRelations.is_null() && is_single_shard_default();
                (field!(create.relation).filter(|_| is_wanted)?, parent)
            }
            Utility::CreateTableAs(create) => {
                let is_supported = create.objtype == pg_sys::ObjectType::OBJECT_TABLE || unsharded::are_supported();
                let into = field!(create.into).filter(|_| is_supported && is_single_shard_default())?;
                (field!(into.rel)?, None)
            }
            _ => return None,
        };
        let table = Self { schema: name.creation_schema(), name: name.name().into(), parent };
        if lookup::is_own_temporary_schema(table.schema) || table.oid().is_valid() {
            return None;
        }
        drop(AllNodes::begin().or_raise());
        // Another session may have created it during the wait.
        invalidation::accept_messages();
        table.oid().is_invalid().then_some(table)
    }

    fn oid(&self) -> Oid {
        lookup::relation_in(self.schema, &self.name).unwrap_or_default()
    }

    pub fn distribute(&self) {
        let (table, nodes) = (self.oid(), AllNodes::connect().or_raise());
        let (parent, nodes) = (self.parent, nodes.as_ref());
        if RelKind::of(table) == RelKind::MATVIEW
            && let Some(local) = Reads::of(table).own
        {
            pgrx::notice!(
                "materialized view {:?} is not propagated to other nodes, because it depends on local relation {local}",
                self.name
            );
            return;
        }
        server::with_system_names(|| {
            if let Some(Distribution::Hash { shards, group }) = parent.and_then(Distribution::of) {
                distribute::convert(
                    table,
                    &Layout {
                        column: parent.and_then(key::name).as_deref(),
                        shards,
                        group,
                        is_unsharded: parent.is_some_and(unsharded::is),
                        nodes,
                    },
                );
            } else {
                distribute::distribute(table, None, &GroupRequest::new(None, group::DEFAULT), nodes);
            }
            pending_keys::forbid(table)
        })
    }
}
