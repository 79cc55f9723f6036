//! Propagates CREATE INDEX CONCURRENTLY. [`concurrent_index`] builds the index on each node.
//!
//! One transaction creates the invalid index on all nodes. Without [`table_locks`], it takes one for each node, because holding the table's
//! lock on two would deadlock with writers. A last transaction validates it everywhere, so that no node relies on a unique index for which another found duplicates.

use super::maintenance::{self, Maintenance};
use super::{generated_names, named};
use crate::cluster::ddl::conversion::obstacles;
use crate::cluster::ddl::ddl_propagation::{self, AllNodes};
use crate::cluster::ddl::recreate::table_ddl;
use crate::cluster::ddl::{SYSTEM, TARGET, table_locks, unsharded};
use crate::cluster::metadata::definition::{self, Distribution};
use crate::cluster::metadata::map;
use crate::cluster::transport;
use crate::partitioning::concurrent_index::{self, ConcurrentBuild, NoPeers, Peers};
use crate::partitioning::parts::statements::Next;
use crate::partitioning::sys::partition_index;
use crate::pg::catalog::{label, lookup, operator_schemas, relations};
use crate::pg::commands::utility::{self, Origin, UtilityPlan};
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::node::{c_string, field};
use crate::pg::pg_sys::Oid;
use crate::pg::types::regclass::RegClass;
use crate::pg::{LockMode, server, spi};
use pgrx::prelude::*;
use pgrx::spi::quote_literal;

/// Executes CREATE INDEX CONCURRENTLY on a distributed table, reference table or hypertable; false for any other.
///
/// # Safety
/// It commits, so the caller must be the utility hook, with no relation open.
#[pg_guard]
pub unsafe extern "C-unwind" fn create(statement: UtilityPlan, origin: Origin, next: &Next) -> bool {
    let Some(create) = statement.node().as_create_index() else { return false };
    let table = named::relation(field!(create.relation));
    let is_recursive = field!(create.relation).is_some_and(|name| name.inh);
    let distribution = Distribution::of(table);
    let is_hypertable = label::get(table, 0, label::HYPERTABLE).is_some();
    let is_whole = distribution == Some(Distribution::Reference) || unsharded::is(table);
    let is_ours = match distribution {
        _ if is_whole => !maintenance::is_for_one(origin) && map::current().or_raise().is_some(),
        // Older nodes do not create the indexes of partitioned shards.
        Some(_) => {
            is_recursive
                && (!is_hypertable || map::cluster_version() >= map::Version::V2)
                && definition::has_own_shards(table)
        }
        None => is_recursive && is_hypertable && concurrent_index::supports_hypertable(table),
    };
    if !is_ours || ddl_propagation::is_here() {
        return false;
    }
    // SAFETY: nothing here keeps a relation open. The hook runs in the portal's context, which `create_whole` restores.
    let build = unsafe { ConcurrentBuild::begin(statement, create, origin, next, table) };
    let name = c_string!(create.idxname);
    if is_whole {
        create_whole(&build, table, name.is_none()).or_raise();
    } else if let Some(name) = name.filter(|_| maintenance::is_for_one(origin)) {
        build.build_partitions(lookup::relation_in(lookup::relation_schema(table), name).unwrap_or_default());
    } else if distribution.is_some() {
        create_sharded(&build, table, name.is_none()).or_raise();
    } else if let Some(index) = ddl_propagation::here(|| build.define_on_parent()) {
        build.complete(index, NoPeers).or_raise();
    }
    true
}

/// On a reference or unsharded table: PostgreSQL's own statement, here and then on the others.
fn create_whole(build: &ConcurrentBuild, table: Oid, is_unnamed: bool) -> Result<(), OrochiError> {
    // Fails before anything is created if a node is unreachable.
    AllNodes::connect()?;
    let Some(index) = ddl_propagation::here(|| build.define_unpartitioned()) else { return Ok(()) };
    if is_unnamed {
        server::with_snapshot(|| generated_names::avoid_other_nodes(index))?;
    }
    let remote_build = remote_build(index);
    utility::switch_to_portal_context();
    // Without the rows, this node cannot tell whether the index is valid.
    let set_valid = |is_valid| {
        if unsharded::is_remote(table) {
            server::with_snapshot(|| partition_index::mark_valid(table, index, is_valid));
        }
    };
    server::next_command();
    set_valid(false);
    build.commit();
    remote_build.execute().map(|()| set_valid(true))
}

fn create_sharded(build: &ConcurrentBuild, table: Oid, is_unnamed: bool) -> Result<(), OrochiError> {
    let is_locked_everywhere = table_locks::are_supported();
    table_locks::lock_table(table, LockMode::ShareRowExclusive);
    let nodes = AllNodes::begin()?;
    let Some(index) = ddl_propagation::here(|| build.define_on_parent()) else { return Ok(()) };
    if is_unnamed {
        generated_names::avoid_other_nodes(index)?;
    }
    let nodes = nodes.map_or_else(Vec::new, |nodes| nodes.others().map(|link| link.node().id).collect());
    build.complete(index, OtherNodes { table, nodes, is_locked_everywhere, build: None })
}

struct OtherNodes {
    table: Oid,
    nodes: Vec<map::NodeId>,
    is_locked_everywhere: bool,
    build: Option<Maintenance>,
}

impl Peers for OtherNodes {
    fn define(&mut self, build: &ConcurrentBuild, index: Oid) -> Result<(), OrochiError> {
        const DEFINITION: &str = "SELECT concat(pg_get_indexdef($1), '; ALTER INDEX ' || $1::regclass || ' SET TABLESPACE ' || quote_ident(spcname))
                FROM pg_class c LEFT JOIN pg_tablespace s ON s.oid = reltablespace WHERE c.oid = $1";
        if self.nodes.is_empty() {
            return Ok(());
        }
        self.build = Some(remote_build(index));
        server::with_system_names(|| obstacles::check(self.table, 1, &TARGET));
        let only = server::with_portable_settings(|| spi::execute_one::<String>(DEFINITION, &[index.into()]));
        let only = operator_schemas::wrap(index, only.unwrap_or_default());
        let only = format!("{only}; {}", set_valid_statement(index, false));
        self.nodes.iter().try_for_each(|node| {
            if !self.is_locked_everywhere {
                build.commit();
            }
            ddl_propagation::run_on(&*transport::to(*node)?, &only, SYSTEM)
        })
    }

    fn build(&self) -> Result<(), OrochiError> {
        self.build.iter().try_for_each(Maintenance::execute)
    }

    fn validate(&self, index: Oid, validate_here: impl FnOnce() -> Result<(), OrochiError>) -> Result<(), OrochiError> {
        let nodes = AllNodes::begin()?;
        validate_here()?;
        let Some(nodes) = nodes else { return Ok(()) };
        nodes.run(&set_valid_statement(index, true), SYSTEM)?;
        table_ddl::compare(&nodes, self.table)
    }
}

/// The statement that builds an index on the other nodes.
fn remote_build(index: Oid) -> Maintenance {
    let text = server::with_portable_settings(|| relations::index_definition(index));
    Maintenance::required(text.replacen(" INDEX ", " INDEX CONCURRENTLY ", 1))
}

/// The statement that marks an index as valid or invalid on another node.
fn set_valid_statement(index: Oid, is_valid: bool) -> String {
    let name = quote_literal(maintenance::name_of(index).unwrap_or_default());
    format!("SELECT orochi_internal.set_index_valid({name}, {is_valid})")
}

/// Marks an index of the caller's partitioned table as valid or invalid, for the coordinator of its build.
#[pg_extern(sql = r#"
CREATE FUNCTION orochi_internal.set_index_valid(index_name regclass, is_valid boolean) RETURNS void
    LANGUAGE c VOLATILE STRICT PARALLEL UNSAFE AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
"#)]
fn set_index_valid(index_name: RegClass, is_valid: bool) {
    server::forbid_if_read_only(c"orochi_internal.set_index_valid()");
    if is_valid { partition_index::set_valid(index_name.0, true) } else { partition_index::prepare(index_name.0) }
        .or_raise();
}
