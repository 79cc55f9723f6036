//! Whether a reference to a distributed table means the whole table or this node's shards.
//!
//! `ONLY t` means the whole table, as it did before the table was distributed. PostgreSQL's own foreign key checks mean the local shards:
//! referencing and referenced rows are co-located, and every node checks its own.

use crate::clients::postgres;
use crate::cluster::ddl::dump;
use crate::cluster::ddl::replication::consumers;
use crate::cluster::ddl::utility::alter_table;
use crate::cluster::metadata::definition::{self, Distribution};
use crate::cluster::metadata::map::ClusterMap;
use crate::cluster::metadata::shard_pruning::DistributionKey;
use crate::cluster::metadata::{part, stream};
use crate::cluster::participant;
use crate::pg::catalog::{RelKind, unsharded};
use crate::pg::error::OrRaise;
use crate::pg::node::{JoinKind, NodeRef, Ref, c_string, child, construct, field, items, set};
use crate::pg::pg_sys::{JoinExpr, Query, RangeTblEntry};
use crate::pg::server::{self, backend};
use crate::pg::types::encoding;
use crate::pg::{LockMode, OpenRel};
use std::ffi::{CStr, CString};

/// Connections between nodes use UTF8.
pub fn is_encoding_supported() -> bool {
    encoding::database_is_utf8()
}

/// Whether an entry stands for this node's shards.
pub fn is_local(entry: Ref<RangeTblEntry>) -> bool {
    field!(entry.eref).and_then(|names| c_string!(names.aliasname)).is_some_and(part::is_alias)
}

fn is_partitioned(entry: &Ref<RangeTblEntry>) -> bool {
    entry.is_relation() && entry.relation_kind() == RelKind::PARTITIONED_TABLE
}

/// Marks the tables of a statement that is about to be planned. Returns whether it may read whole distributed tables and no part of one.
pub fn resolve(statement: Ref<Query>, text: Option<&CStr>, map: &ClusterMap) -> bool {
    let is_integrity_check = backend::in_foreign_key_query();
    restrict_to_stream(statement, text);
    let text = text.unwrap_or_default().to_bytes();
    let validates_unsharded =
        || postgres::checks_table(text) && statement.entry(1).is_some_and(|it| unsharded::is(it.relid));
    let checks_all_rows = alter_table::is_on_all_nodes() && (postgres::checks_partition(text) || validates_unsharded());
    if checks_all_rows || postgres::checks_row(text) {
        statement.entries().for_each(|entry| rename(entry, part::HERE));
    }
    let (mut has_whole, mut has_part) = (false, false);
    for query in statement.levels() {
        let joins = field!(query.jointree).into_iter().flat_map(|from| items!(from.fromlist, JoinExpr));
        for entry in joins.filter_map(|join| joined_with_shard(query, join)) {
            rename(entry, &CString::new(part::alias(map.version, 0)).unwrap_or_default());
        }
        for (entry, index) in query.entries().zip(1..) {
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
                    set!(entry, inh = true);
                }
            }
        }
    }
    has_whole && !has_part && !is_integrity_check && is_encoding_supported()
}

/// Restricts the first table of a SELECT to the rows that this node publishes. Policies and joins still read whole tables.
fn restrict_to_stream(query: Ref<Query>, text: Option<&CStr>) {
    let entry = query.entry(1).filter(|entry| entry.is_relation() && stream::is_initial_copy(entry.relid));
    let Some((entry, from)) = entry.zip(field!(query.jointree)) else { return };
    let is_from_client =
        text.is_some_and(server::is_client_statement) && !participant::is_active() && !dump::has_begun();
    if !query.is_select() || !is_from_client || is_local(entry) || Distribution::of(entry.relid).is_none() {
        return;
    }
    if let Some(map) = stream::cluster().filter(|_| !stream::is_confirmed()) {
        consumers::require_on_all_streams(&map, entry.relid).or_raise();
    }
    stream::warn_unless_requested(entry.relid);
    rename(entry, part::HERE);
    set!(entry, inh = definition::has_own_shards(entry.relid) || entry.inh);
    if stream::is_published_elsewhere(entry.relid).or_raise() {
        set!(from, quals = construct::boolean(false));
    }
}

fn rename(entry: Ref<RangeTblEntry>, name: &CStr) {
    if let Some(names) = field!(entry.eref) {
        set!(names, aliasname = name);
    }
}

/// The table in `shard LEFT JOIN table` on their distribution columns, which validates a new foreign key. All nodes run that at once with
/// their tables locked, so they could not query each other.
fn joined_with_shard(query: Ref<Query>, join: Ref<JoinExpr>) -> Option<Ref<RangeTblEntry>> {
    let side = |node: Option<NodeRef>| {
        let index = node?.as_table_ref()?.rtindex;
        Some((index, query.entry(index).filter(|entry| entry.is_relation())?))
    };
    let ((shard_index, shard), (table_index, table)) = (side(child!(join.larg))?, side(child!(join.rarg))?);
    if join.kind() != JoinKind::Left || !is_partitioned(&table) {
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
    let shard_column = parent.rel().column_in_partition(parent_key.column, shard.relid);
    let column = |side: NodeRef| {
        side.without_relabeling().as_var().map(|column| (column.varlevelsup, column.varno, column.varattno))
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
