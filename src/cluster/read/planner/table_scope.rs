//! Whether a reference to a distributed table means the whole table or this node's shards.
//!
//! `ONLY t` means the whole table, as it did before the table was distributed. PostgreSQL's own foreign key checks mean the local shards:
//! referencing and referenced rows are co-located, and every node checks its own.

use crate::cluster::connection::participant;
use crate::cluster::definition::{self, Distribution};
use crate::cluster::map::ClusterMap;
use crate::cluster::part;
use crate::cluster::shard_pruning::DistributionKey;
use crate::cluster::stream;
use crate::cluster::tables::ddl::alter_table;
use crate::cluster::tables::dump;
use crate::pg::catalog::unsharded;
use crate::pg::error::OrRaise;
use crate::pg::node::build;
use crate::pg::node::{NodeRef, Ref, child, field, items};
use crate::pg::pg_sys::{self, JoinExpr, Query, RTEKind, RangeTblEntry, RangeTblRef, Var};
use crate::pg::{LockMode, OpenRel};
use std::ffi::{CStr, CString};

/// Connections between nodes use UTF8.
pub fn is_encoding_supported() -> bool {
    // SAFETY: reads a variable of this process.
    unsafe { pg_sys::GetDatabaseEncoding() == pg_sys::pg_enc::PG_UTF8 as i32 }
}

/// Whether an entry stands for this node's shards.
pub fn is_local(entry: Ref<RangeTblEntry>) -> bool {
    let name = entry.name();
    name.as_bytes() == part::HERE.to_bytes() || part::version(&name).is_some()
}

fn is_partitioned(entry: &Ref<RangeTblEntry>) -> bool {
    entry.rtekind == RTEKind::RTE_RELATION && entry.relkind as u8 == pg_sys::RELKIND_PARTITIONED_TABLE
}

/// Marks the tables of a statement that is about to be planned. Returns whether it may read whole distributed tables and no part of one.
pub fn resolve(statement: Ref<Query>, text: Option<&CStr>, map: &ClusterMap) -> bool {
    // SAFETY: reads the security context of this process.
    let is_integrity_check = unsafe { pg_sys::InNoForceRLSOperation() };
    if stream::is_initial_copy() && text.is_some_and(crate::pg::server::is_client_statement) {
        restrict_to_stream(statement);
    }
    let text = text.unwrap_or_default().to_bytes();
    // DETACH PARTITION looks for rows that reference the partition. The validation of an unsharded table's foreign key begins likewise.
    let checks_all_rows = alter_table::is_on_all_nodes()
        && text.starts_with(b"SELECT fk.\"")
        && (String::from_utf8_lossy(text).contains("\" fk JOIN \"")
            || statement.entry(1).is_some_and(|entry| unsharded::is(entry.relid)));
    if checks_all_rows
        || is_integrity_check && text.starts_with(b"SELECT 1 FROM ") && text.ends_with(b" FOR KEY SHARE OF x")
    {
        items!(statement.rtable, RangeTblEntry).for_each(|entry| rename(entry, part::HERE));
    }
    let (mut has_whole, mut has_part) = (false, false);
    for query in statement.levels() {
        let joins = field!(query.jointree).into_iter().flat_map(|from| items!(from.fromlist, JoinExpr));
        for entry in joins.filter_map(|join| joined_with_shard(query, join)) {
            rename(entry, &CString::new(part::alias(map.version, 0)).unwrap_or_default());
        }
        for (entry, index) in items!(query.rtable, RangeTblEntry).zip(1..) {
            let rows = unsharded::rows_of(&entry);
            if rows.is_none() && !is_partitioned(&entry) {
                continue;
            }
            if is_local(entry) {
                has_part = true;
            } else if let Some(rows) = rows {
                has_whole |= rows == unsharded::Rows::Elsewhere && index != query.resultRelation;
            } else if index != query.resultRelation {
                has_whole = true;
                if !entry.inh && Distribution::of(entry.relid).is_some() {
                    if !definition::has_own_shards(entry.relid) {
                        // ONLY excludes range and list partitions, which leaves no rows on any node.
                        rename(entry, part::HERE);
                        has_part = true;
                        continue;
                    }
                    // SAFETY: the planner may modify its query, and expands the flag itself.
                    unsafe { (*entry.raw()).inh = true };
                }
            }
        }
    }
    has_whole && !has_part && !is_integrity_check && is_encoding_supported()
}

/// Restricts the first table of a SELECT to the rows that this node publishes. Policies and joins still read whole tables.
fn restrict_to_stream(query: Ref<Query>) {
    let entry = query
        .entry(1)
        .filter(|entry| entry.rtekind == RTEKind::RTE_RELATION && Distribution::of(entry.relid).is_some());
    let Some((entry, from)) = entry.zip(field!(query.jointree)) else { return };
    if query.commandType != pg_sys::CmdType::CMD_SELECT
        || is_local(entry)
        || participant::is_active()
        || dump::has_begun()
    {
        return;
    }
    rename(entry, part::HERE);
    // SAFETY: the planner may change its query, and the condition is a well-formed expression.
    unsafe {
        (*entry.raw()).inh |= definition::has_own_shards(entry.relid);
        if stream::is_published_elsewhere(entry.relid).or_raise() {
            (*from.raw()).quals = build::constant(pg_sys::BOOLOID, false).raw();
        }
    }
}

fn rename(entry: Ref<RangeTblEntry>, name: &CStr) {
    if let Some(names) = field!(entry.eref) {
        // SAFETY: the planner may modify its query, and the name is copied.
        unsafe { (*names.raw()).aliasname = pg_sys::pstrdup(name.as_ptr()) };
    }
}

/// The table in `shard LEFT JOIN table` on their distribution columns, which validates a new foreign key. All nodes run that at once with
/// their tables locked, so they could not query each other.
fn joined_with_shard(query: Ref<Query>, join: Ref<JoinExpr>) -> Option<Ref<RangeTblEntry>> {
    let side = |node: Option<NodeRef>| {
        let index = node?.cast::<RangeTblRef>()?.rtindex;
        Some((index, query.entry(index).filter(|entry| entry.rtekind == RTEKind::RTE_RELATION)?))
    };
    let ((shard_index, shard), (table_index, table)) = (side(child!(join.larg))?, side(child!(join.rarg))?);
    if join.jointype != pg_sys::JoinType::JOIN_LEFT || !is_partitioned(&table) {
        return None;
    }
    let parent = OpenRel::table(definition::table_of_shard(shard.relid)?, LockMode::AccessShare);
    if Distribution::of(parent.rel().oid())? != Distribution::of(table.relid)? {
        return None;
    }
    let (key, parent_key) = (DistributionKey::of(table.relid)?, DistributionKey::of(parent.rel().oid())?);
    if key.is_single_shard() {
        return Some(table);
    }
    // SAFETY: catalog lookups; a partition's columns have the names of its parent's.
    let shard_column =
        unsafe { pg_sys::get_attnum(shard.relid, pg_sys::get_attname(parent.rel().oid(), parent_key.column, false)) };
    let column = |side: NodeRef| {
        side.without_relabeling().cast::<Var>().map(|column| (column.varlevelsup, column.varno, column.varattno))
    };
    let mut equated = child!(join.quals)?
        .conjuncts()
        .into_iter()
        .filter_map(|condition| key.equated(condition))
        .map(|sides| sides.map(column));
    let keys = [Some((0, shard_index, shard_column)), Some((0, table_index, key.column))];
    (key.family == parent_key.family && equated.any(|sides| keys.iter().all(|key| sides.contains(key))))
        .then_some(table)
}
