//! Tables and materialized views that are distributed as they are created: children of a distributed table, and others by `orochi.default_table_type`.

use super::distribute::{self, Layout};
use super::pending_keys;
use crate::cluster::definition::Distribution;
use crate::cluster::tables::ddl::views::Reads;
use crate::cluster::tables::ddl_propagation::AllNodes;
use crate::cluster::tables::group::{self, GroupRequest};
use crate::cluster::tables::unsharded;
use crate::cluster::tables::{key, partitions};
use crate::pg::error::OrRaise;
use crate::pg::node::{Ref, items, parse_tree};
use crate::pg::pg_sys::{self, Node, NodeTag, Oid};
use crate::pg::server::session_settings;
use crate::pg::server::{self, database};
use crate::pg::{OidExt, catalog};
use crate::workers::EXTENSION;
use pgrx::guc::{GucContext, GucFlags, GucRegistry, GucSetting, PostgresGucEnum};
use pgrx::spi;
use std::ffi::{CStr, CString};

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

/// A dump, which clears `search_path`, says itself how each table is distributed, and creates shards as ordinary tables.
pub fn is_single_shard_default() -> bool {
    is_single_shard_set()
        // SAFETY: reads a variable of this process.
        && !unsafe { pg_sys::creating_extension }
        && !session_settings::get(c"search_path").is_empty()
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
    ///
    /// # Safety
    /// `node` must be a valid utility statement.
    pub unsafe fn of(node: *mut Node) -> Option<Self> {
        if server::binary_upgrade() {
            return None;
        }
        // SAFETY: the tag proves each cast, and both statements name their table.
        unsafe {
            let mut parent = None;
            let name = match (*node).type_ {
                NodeTag::T_CreateStmt => {
                    let create = Ref::of(node.cast::<pg_sys::CreateStmt>());
                    let mut parents =
                        items!(create.inhRelations, RangeVar).filter_map(|name| parse_tree::relation(Some(name)));
                    parent = partitions::parent_of_new(node).or_else(|| parents.find(|parent| unsharded::is(*parent)));
                    let is_wanted = parent.is_some() || create.inhRelations.is_null() && is_single_shard_default();
                    is_wanted.then_some(create.relation)?
                }
                NodeTag::T_CreateTableAsStmt => {
                    let create = &*node.cast::<pg_sys::CreateTableAsStmt>();
                    ((create.objtype == pg_sys::ObjectType::OBJECT_TABLE || unsharded::are_supported())
                        && is_single_shard_default())
                    .then_some((*create.into).rel)?
                }
                _ => return None,
            };
            let table = Self {
                schema: pg_sys::RangeVarGetCreationNamespace(name),
                name: CStr::from_ptr((*name).relname).into(),
                parent,
            };
            if pg_sys::isTempNamespace(table.schema) || table.oid().is_valid() {
                return None;
            }
            drop(AllNodes::begin().or_raise());
            // Another session may have created it during the wait.
            pg_sys::AcceptInvalidationMessages();
            table.oid().is_invalid().then_some(table)
        }
    }

    fn oid(&self) -> Oid {
        // SAFETY: a catalog lookup with a terminated name.
        unsafe { pg_sys::get_relname_relid(self.name.as_ptr(), self.schema) }
    }

    pub fn distribute(&self) -> Result<(), spi::Error> {
        let (table, nodes) = (self.oid(), AllNodes::connect().or_raise());
        let (parent, nodes) = (self.parent, nodes.as_ref());
        if catalog::relation_kind(table) == pg_sys::RELKIND_MATVIEW
            && let Some(local) = Reads::of(table).own
        {
            pgrx::notice!(
                "materialized view {:?} is not propagated to other nodes, because it depends on local relation {local}",
                self.name
            );
            return Ok(());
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
                )?;
            } else {
                distribute::distribute(table, None, &GroupRequest::new(None, group::DEFAULT)?, nodes)?;
            }
            pending_keys::forbid(table)
        })
    }
}
