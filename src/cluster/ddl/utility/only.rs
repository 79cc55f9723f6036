//! `ONLY t` in DDL, TRUNCATE and LOCK. To users a distributed table has no children, so ONLY must not exclude its shards.

use super::named;
use crate::cluster::ddl::ddl_propagation;
use crate::cluster::metadata::definition::{self, Distribution};
use crate::cluster::metadata::map;
use crate::pg::commands::utility::UtilityPlan;
use crate::pg::node::parse_tree::{Subcommand, Utility};
use crate::pg::node::{NodeRef, Ref, field, items, nodes, set};
use crate::pg::pg_sys::{NodeTag, RangeVar};
use crate::pg::server;

/// Whether a statement can have ONLY. Raises nothing.
pub fn may_concern(tag: NodeTag) -> bool {
    use NodeTag::*;
    matches!(tag, T_AlterTableStmt | T_IndexStmt | T_RenameStmt | T_TruncateStmt | T_LockStmt | T_VacuumStmt)
}

/// The statement, or a copy without ONLY before distributed tables.
#[pgrx::pg_guard]
pub extern "C-unwind" fn include_shards(statement: UtilityPlan) -> UtilityPlan {
    let is_internal = ddl_propagation::is_here() && !ddl_propagation::is_for_user() || server::binary_upgrade();
    let node = statement.node();
    // A dump of a single server creates an index ON ONLY the table, and then attaches the index of each shard.
    let is_restored =
        || with_only(node).iter().any(|name| crate::cluster::ddl::dump::is_restored(named::relation(*name)));
    if is_internal
        || with_only(node).is_empty()
        || creates_index(node) && !matches!(map::current(), Ok(Some(_))) && !is_restored()
    {
        return statement;
    }
    // The original may be cached.
    let copy = node.copy();
    with_only(copy).into_iter().for_each(|name| set!(name, inh = true));
    statement.with_node(copy)
}

/// The distributed tables that a statement names with ONLY.
fn with_only(statement: NodeRef) -> Vec<Ref<RangeVar>> {
    let mut names = match statement.utility() {
        Utility::AlterTable(alter) => Vec::from_iter(field!(alter.relation)),
        Utility::CreateIndex(create) => Vec::from_iter(field!(create.relation)),
        Utility::Rename(rename) => Vec::from_iter(field!(rename.relation)),
        Utility::Truncate(truncate) => nodes!(truncate.relations).items().collect(),
        Utility::Lock(lock) => nodes!(lock.relations).items().collect(),
        Utility::Vacuum(vacuum) => {
            items!(vacuum.rels, VacuumRelation).filter_map(|table| field!(table.relation)).collect()
        }
        _ => Vec::new(),
    };
    names.retain(|name| {
        !name.inh
            && matches!(Distribution::of(named::relation(*name)), Some(Distribution::Hash { .. }))
            && definition::has_own_shards(named::relation(*name))
    });
    names
}

fn creates_index(statement: NodeRef) -> bool {
    match statement.utility() {
        Utility::CreateIndex(_) => true,
        Utility::AlterTable(alter) => {
            alter.commands().any(|command| matches!(command.kind(), Subcommand::AddConstraint(key) if key.has_index()))
        }
        _ => false,
    }
}
