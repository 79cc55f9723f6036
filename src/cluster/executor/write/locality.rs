//! Which of a statement's relations a node can read locally for the rows that it modifies.
//!
//! Those are reference tables, and the tables for which [`Analysis`] proves co-location with the target.

use super::tree;
use crate::cluster::metadata::definition::Distribution;
use crate::cluster::metadata::shard_pruning::DistributionKey;
use crate::cluster::planner::colocation::Analysis;
use crate::pg::catalog::RelKind;
use crate::pg::node::{EntryKind, NodeRef, Ref, field, set};
use crate::pg::pg_sys::{Oid, Query, RangeTblEntry};

/// A relation that only the coordinator can read.
#[derive(Clone, Copy)]
pub struct NonLocal {
    pub query: Ref<Query>,
    pub index: i32,
    pub entry: Ref<RangeTblEntry>,
}

/// The relations of all query levels that are not local.
pub fn non_local(statement: Ref<Query>) -> Vec<NonLocal> {
    let (mut found, target) = (Vec::new(), tree::target(statement).relid);
    collect(statement.node(), &mut found);
    let Some((key, group)) = (!found.is_empty()).then(|| DistributionKey::of(target).zip(group_of(target))).flatten()
    else {
        return found;
    };
    let is_candidate = |&NonLocal { query, entry, .. }: &NonLocal| {
        entry.is_relation() && group_of(entry.relid).as_ref() == Some(&group) && is_local(query, entry, true)
    };
    if key.is_single_shard() {
        // All rows of the group are on one node, so no join condition is needed.
        found.retain(|relation| !is_candidate(relation));
        return found;
    }
    let candidates = Vec::from_iter(found.iter().copied().filter(is_candidate).map(|relation| relation.entry));
    let tables = candidates.iter().map(|entry| entry.relid).chain([target]);
    let keys = tables.filter_map(|table| Some((table, DistributionKey::of(table)?))).collect();
    let analysis = Analysis::new(key, keys);
    // Each table stays local if the proof succeeds without the coordinator supplying it.
    for candidate in candidates {
        let others = found.iter().map(|relation| relation.entry).filter(|entry| *entry != candidate);
        if analysis.is_complete_write(statement, others.collect()) {
            found.retain(|relation| relation.entry != candidate);
        }
    }
    found
}

fn group_of(table: Oid) -> Option<String> {
    match Distribution::of(table)? {
        Distribution::Hash { group, .. } => Some(group),
        Distribution::Reference => None,
    }
}

/// Finds the relations that are not local, unless they are co-located.
fn collect(node: NodeRef, found: &mut Vec<NonLocal>) {
    let Some(query) = node.as_query() else { return node.for_each_child(|child| collect(child, found)) };
    // Nodes apply policies themselves, and do not see what is inside a relation that the coordinator reads.
    let rest = query.shallow_copy();
    let remaining = tree::entries(query).map(|(index, entry)| {
        let is_local = index == query.resultRelation || is_local(query, entry, false);
        found.extend((!is_local).then_some(NonLocal { query, index, entry }));
        if is_local && !entry.is_relation() { entry } else { tree::blank_entry() }
    });
    set!(rest, rtable = Vec::from_iter(remaining));
    rest.node().for_each_child(|child| collect(child, found));
}

fn is_local(query: Ref<Query>, entry: Ref<RangeTblEntry>, is_colocated: bool) -> bool {
    match entry.kind() {
        // An expanded view, which stays for its privilege check, and `excluded`.
        EntryKind::Relation if [RelKind::VIEW, RelKind::COMPOSITE_TYPE].contains(&RelKind::new(entry.relkind)) => true,
        EntryKind::Relation => {
            // Which rows a LIMIT or a sample picks may differ between the copies of a reference table.
            let is_repeatable = entry.tablesample.is_null() && (!query.has_limit() || query.is_correlated());
            (is_colocated || is_repeatable && Distribution::of(entry.relid) == Some(Distribution::Reference))
                && super::views::other_owner(query, entry).is_none()
        }
        EntryKind::Subquery => {
            let is_self_contained = field!(entry.subquery).is_some_and(|subquery| !subquery.is_correlated());
            !(is_self_contained && query.setOperations.is_null())
        }
        EntryKind::NamedTuplestore => false,
        _ => true,
    }
}
