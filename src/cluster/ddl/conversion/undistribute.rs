//! Converts a distributed or reference table to a local table.

use super::dependents::Dependents;
use super::gather::Shards;
use super::{distribute, pending_keys, waiting};
use crate::cluster::ddl::ddl_propagation::{AllNodes, here};
use crate::cluster::ddl::recreate::table_ddl;
use crate::cluster::ddl::replication::Handover;
use crate::cluster::ddl::{SYSTEM, key, unsharded};
use crate::cluster::metadata::definition::{self, Distribution, PROVIDER};
use crate::cluster::sequences::ddl::Sequence;
use crate::cluster::transaction::snapshot::{self, Isolation};
use crate::partitioning::obstacles::{ConversionTarget, Obstacle, check_all};
use crate::partitioning::parts::Conversion;
use crate::pg::catalog::sequences::owned_by;
use crate::pg::catalog::{label, relations::sql_name};
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::pg_sys::Oid;
use crate::pg::{LockMode, OpenRel, partition, server, spi};

pub const TARGET: ConversionTarget = ConversionTarget { table: "a local table", column: "the distribution column" };

const PARTITION: Obstacle = Obstacle {
    query: "SELECT relname::text FROM pg_catalog.pg_class WHERE oid = $1 AND $2 >= 0 AND relispartition",
    problem: "is a partition",
    hint: "Detach it first, or name the partitioned table.",
};

/// Makes a distributed or reference table of the current user's local to this node.
pub fn undistribute(table: Oid, nodes: Option<&AllNodes>) {
    if snapshot::isolation() != Isolation::Statement {
        let what = format!("cannot change the distribution of table {} at this isolation level", sql_name(table));
        OrochiError::Unsupported { what, hint: Some("Use isolation level READ COMMITTED.") }.raise();
    }
    check_all([&PARTITION], table, 0, &TARGET);
    distribute::with_hook(table, || make_local(table, nodes))
}

fn make_local(table: Oid, nodes: Option<&AllNodes>) {
    let tables = lock(table, nodes);
    let handover = Handover::begin(&tables).or_raise();
    // The attachments of each table can refuse, and stop their workers.
    tables.iter().for_each(|table| distribute::run_confined(Conversion::ToLocal, *table, || ()));
    let read = if nodes.is_some() { Sequence::read_shared } else { Sequence::read };
    let owned = tables.iter().copied().flat_map(owned_by);
    let unshare: String = owned.map(|sequence| read(sequence).unshared(nodes)).collect();
    Dependents::of(&tables).withdraw();
    pending_keys::around_undistribution(&tables, nodes, || {
        match unsharded::is(table) {
            true => unsharded::make_local(&tables).or_raise(),
            false => gather(&tables, nodes),
        }
        let names = Vec::from_iter(tables.iter().copied().map(sql_name)).join(", ");
        if let Some(nodes) = nodes {
            nodes.run(&format!("DROP {} {names}", unsharded::keyword(table)), SYSTEM).or_raise();
        }
    });
    handover.finish().or_raise();
    waiting::release_referencing(&tables);
    here(|| server::with_portable_text(|| spi::run(&unshare)))
}

/// Locks the tables that are converted together on all nodes, and returns them.
fn lock(table: Oid, nodes: Option<&AllNodes>) -> Vec<Oid> {
    if unsharded::is(table) {
        let tables = unsharded::hierarchy(table);
        unsharded::lock_everywhere(&tables, nodes);
        return tables;
    }
    // LOCK requires privileges that the owner may have revoked from itself.
    let lock = || spi::run(&format!("LOCK TABLE {} IN ACCESS EXCLUSIVE MODE", sql_name(table)));
    if table_ddl::owner_lacks_privileges(table) {
        server::as_superuser(lock)
    } else {
        lock()
    }
    let mut tables = partition::family(table, LockMode::NoLock);
    tables.retain(|member| Distribution::of(*member).is_some());
    tables.iter().for_each(|member| drop(OpenRel::owned(*member, LockMode::AccessExclusive)));
    tables
}

fn gather(tables: &[Oid], nodes: Option<&AllNodes>) {
    let sharded = tables.iter().filter(|table| definition::has_own_shards(**table));
    let shards: Vec<_> = sharded.map(|table| Shards::find(*table, nodes)).collect();
    for &table in tables {
        if let column @ 1.. = key::number(table) {
            label::set(table, column.into(), PROVIDER, None);
        }
        definition::set_label(table, None);
    }
    here(|| shards.iter().for_each(Shards::gather))
}
