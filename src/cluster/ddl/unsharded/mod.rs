//! Unsharded tables: single-shard tables that are ordinary relations on every node.
//!
//! The node with the group's shard, the *owner*, has the rows, and runs PostgreSQL's own plans on them. Elsewhere the table is empty, and
//! the planner sends its statements to the owner. DDL runs unchanged on all nodes.
//!
//! - This file converts local tables and back, in place. [`reshape`] converts from and to the form with a shard.
//! - [`materialized`]: REFRESH. [`request`]: the steps for which there is no statement.

pub mod materialized;
pub(super) mod request;
pub mod reshape;

pub use crate::pg::catalog::unsharded::{Rows, is, is_remote, rows};

use super::conversion::distribute::{self, FUNCTION, Layout};
use super::conversion::remote_table::RemoteTable;
use super::conversion::waiting;
use super::ddl_propagation::AllNodes;
use super::{TARGET, here};
use crate::cluster::metadata::definition::{self, Distribution};
use crate::cluster::metadata::map::{self, NodeId, Version};
use crate::cluster::metadata::placement;
use crate::cluster::moves::relocation;
use crate::columnar::write::write_buffer;
use crate::partitioning::obstacles::{Obstacle, check_all};
use crate::partitioning::sys::repartition::storage;
use crate::pg::catalog::{RelKind, relations};
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::pg_sys::{self, Oid};
use crate::pg::server::owner_code;
use crate::pg::{LockMode, OpenRel, server, spi};
use request::Request;

const KINDS: Obstacle = Obstacle {
    query: "SELECT relname::text FROM pg_class c WHERE oid = $1 AND $2 >= 0 AND (relkind NOT IN ('r', 'p', 'm') OR relpersistence = 't' OR oid < 16384
        OR EXISTS (SELECT FROM pg_seclabel WHERE objoid = c.oid AND provider = 'orochi_hypertable' AND relkind = 'p')
        OR EXISTS (SELECT FROM pg_inherits WHERE inhrelid = c.oid AND inhdetachpending))",
    problem: "is a view, a temporary, foreign or system table, or a partition that is a hypertable or is being detached",
    hint: "Use a permanent or unlogged table.",
};

/// Older nodes know only single-shard tables with a shard.
pub fn are_supported() -> bool {
    map::cluster_version() >= Version::V2
}

/// What DROP, COMMENT and SECURITY LABEL call a relation.
pub fn keyword(table: Oid) -> &'static str {
    if RelKind::of(table) == RelKind::MATVIEW { "MATERIALIZED VIEW" } else { "TABLE" }
}

/// The node that has the rows of a locked table.
fn owner(table: Oid) -> Result<NodeId, OrochiError> {
    placement::check_copy(table, None)?;
    map::current()?.and_then(|map| crate::cluster::planner::statistics::owner(&map, table)).ok_or_else(|| {
        OrochiError::Internal(format!("the cluster map has no placement for table {}", relations::sql_name(table)))
    })
}

/// The tables that partitioning and inheritance connect with one, parents first. They are all on one node, so they are converted together.
/// The search does not cross between local and distributed tables.
pub fn hierarchy(table: Oid) -> Vec<Oid> {
    const PARENTS: &str = "SELECT inhparent FROM pg_inherits WHERE inhrelid = $1";
    const CHILDREN: &str = "SELECT inhrelid FROM pg_inherits WHERE inhparent = $1 ORDER BY 1 DESC";
    let (mut ordered, mut pending, is_local) = (Vec::new(), vec![table], Distribution::of(table).is_none());
    let mut listed = std::collections::HashSet::new();
    while let Some(member) = pending.pop() {
        drop(OpenRel::owned(member, LockMode::AccessExclusive));
        let is_missing = |other: &Oid| !listed.contains(other) && Distribution::of(*other).is_none() == is_local;
        if let Some(parent) = spi::column::<Oid>(PARENTS, &[member.into()]).into_iter().find(is_missing) {
            pending.extend([member, parent]);
        } else if !listed.contains(&member) {
            pending.extend(spi::column::<Oid>(CHILDREN, &[member.into()]).into_iter().filter(is_missing));
            listed.insert(member);
            ordered.push(member);
        }
    }
    ordered
}

/// Checks a local table before any rows move.
pub(super) fn prepare(table: Oid) {
    distribute::lock_local(table);
    check_all([&KINDS], table, 0, &TARGET);
    here(|| waiting::release(table))
}

/// Creates a local table on the other nodes, and hands its rows to the owner.
pub(super) fn distribute(table: Oid, layout: &Layout) {
    let elsewhere = RemoteTable::create(table, layout);
    if let Some(owner) = elsewhere.link(0) {
        write_buffer::flush_table(OpenRel::table(table, LockMode::NoLock).rel());
        if storage::lock_unused(table, FUNCTION).rel().has_blocks() {
            relocation::send_table(table, &relations::sql_name(table), std::slice::from_ref(owner)).or_raise();
            storage::clear(table, FUNCTION);
        }
        definition::set_label(table, Some(&Rows::Elsewhere.label(&layout.group)));
    }
    elsewhere.finish();
}

/// Locks tables exclusively on all nodes. LOCK would need privileges, and refuses materialized views.
pub(super) fn lock_everywhere(tables: &[Oid], nodes: Option<&AllNodes>) {
    tables.iter().for_each(|table| Request::Lock.run_everywhere(*table, nodes));
}

/// Fetches the rows of a locked [`hierarchy`], and removes its labels.
pub(super) fn make_local(tables: &[Oid]) -> Result<(), OrochiError> {
    for &table in tables {
        let has_rows = |class: pg_sys::FormData_pg_class| {
            class.relispopulated && RelKind::new(class.relkind) != RelKind::PARTITIONED_TABLE
        };
        if is_remote(table) && relations::class(table).is_some_and(has_rows) {
            let source = owner(table)?;
            // No policy may hide a row.
            server::as_superuser(|| owner_code::confine_table(table, || relocation::fetch_table(source, table)))?;
        }
        definition::set_label(table, None);
    }
    Ok(())
}
