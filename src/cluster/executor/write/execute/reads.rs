//! Which nodes the writes of a statement read, and whether they need their snapshot before the statement starts.
//!
//! A *self-contained* write reads nothing before its nodes are known. It takes its snapshot then, or none if it is a single fragment.

use super::SCAN_METHODS;
use crate::cluster::executor::write::write_plan::{Strategy, WritePlan};
use crate::cluster::executor::write::{fragment, locality, target, tree};
use crate::cluster::metadata::definition::Distribution;
use crate::cluster::metadata::map::{ClusterMap, NodeId};
use crate::cluster::metadata::shard_pruning::{DistributionKey, KeyFilter, Shards, shard_count};
use crate::cluster::planner::function_effects::Settings;
use crate::cluster::planner::shippable::hoisting::{Hoisting, in_whole_query};
use crate::cluster::planner::shippable::{settings, speculation};
use crate::cluster::transaction::snapshot::{self, Reads};
use crate::pg::catalog::RelKind;
use crate::pg::error::OrochiError;
use crate::pg::executor::substatement::with_value;
use crate::pg::memory::ScratchContext;
use crate::pg::node::{Command, NodeRef, Ref, child, nodes};
use crate::pg::pg_sys::{NodeTag, Query, RangeTblEntry};
use crate::pg::statement::query_desc::StartingQuery;
use crate::pg::statement::triggers::Trigger;
use crate::pg::{LockMode, OpenRel};
use std::collections::BTreeSet;

pub fn extend(query: StartingQuery, map: &ClusterMap, reads: &mut Reads) -> Result<(), OrochiError> {
    let writers = query.plan().roots().filter_map(|top| top.as_custom(&SCAN_METHODS.0));
    let plans = writers.map(|scan| WritePlan::decode(nodes!(scan.custom_private))).collect::<Result<Vec<_>, _>>()?;
    // A local table may have triggers.
    reads.has_other_writers |= query.plan().roots().any(|top| top.type_ == NodeTag::T_ModifyTable);
    let is_only_part =
        plans.len() == 1 && reads.scans == 0 && !(reads.here || reads.repeats || reads.has_other_writers);
    for plan in plans.iter().filter(|plan| reads_rows(plan)) {
        if !is_only_part || !is_self_contained(plan) {
            reads.repeats = true;
            reads.add_possible(nodes_of(plan, query, map), map);
        } else if snapshot::is_transaction_incomplete() {
            // The transaction's snapshot cannot be extended once a statement runs.
            reads.add_possible(nodes_of(plan, query, map), map);
        }
        reads.writes.push(plan.statement);
    }
    reads.repeats |= plans.len() > 1 && plans.iter().any(|plan| plan.runs_queries);
    let has_triggers = |plan: &WritePlan| target::has_triggers(target::open(tree::target(plan.statement).relid).rel());
    reads.has_other_writers |= reads.repeats && plans.iter().any(has_triggers);
    if snapshot::is_transaction_incomplete() {
        let statement = query.plan();
        let targets = nodes!(statement.resultRelations).ints();
        let mut targets =
            statement.entries().zip(1..).filter(|(entry, index)| entry.is_relation() && targets.contains(index));
        reads.runs_user_code |= plans.iter().any(|plan| plan.runs_queries || has_triggers(plan))
            || targets.any(|(entry, _)| target::has_triggers(OpenRel::table(entry.relid, LockMode::AccessShare).rel()));
    }
    Ok(())
}

/// Whether its fragments read with a snapshot. Those of a reference table replay rows, and ON CONFLICT finds rows through an index.
fn reads_rows(plan: &WritePlan) -> bool {
    match plan.strategy {
        Strategy::Replicate | Strategy::InsertRow => false,
        Strategy::Insert => plan.template.is_none() && tables(plan.statement.node()).len() > 1,
        Strategy::Router | Strategy::Modify => true,
    }
}

pub fn is_self_contained(plan: &WritePlan) -> bool {
    let triggers = Trigger::all_of(target::open(tree::target(plan.statement).relid).rel());
    !triggers.iter().any(|trigger| trigger.is_before() && !trigger.is_per_row())
        && match plan.strategy {
            Strategy::Router => true,
            Strategy::Modify => !plan.runs_queries && read_by_coordinator(plan.statement).is_empty(),
            Strategy::Insert | Strategy::InsertRow | Strategy::Replicate => false,
        }
}

/// A table, with its query level and its index there.
type Table = (Ref<Query>, i32, Ref<RangeTblEntry>);

pub(super) fn tables(tree: NodeRef) -> Vec<Table> {
    let mut found = Vec::new();
    tree.walk(|node| {
        let Some(level) = node.as_query() else { return };
        let stored = tree::entries(level).filter(|(_, entry)| {
            entry.is_relation() && ![RelKind::VIEW, RelKind::COMPOSITE_TYPE].contains(&entry.relation_kind())
        });
        found.extend(stored.map(|(index, entry)| (level, index, entry)));
    });
    found
}

/// The tables that may be read outside the fragments that modify the target.
fn read_by_coordinator(statement: Ref<Query>) -> Vec<Table> {
    let mut others = tables(statement.node());
    others.retain(|(.., entry)| *entry != tree::target(statement));
    if others.is_empty() {
        return others;
    }
    let _scratch = ScratchContext::enter();
    let uncorrelated = statement.levels().into_iter().skip(1).filter(|level| !level.is_correlated()).map(Ref::node);
    let mut separate =
        Vec::from_iter(uncorrelated.chain(child!(statement.returningList)).flat_map(tables).map(|it| it.2));
    separate.extend(locality::non_local(statement).iter().map(|relation| relation.entry));
    // MERGE sends a reference table's rows to their shards.
    let is_merged = |entry| statement.command() == Command::Merge && !fragment::is_distributed(entry);
    others.retain(|(.., entry)| separate.contains(entry) || is_merged(*entry));
    others
}

/// The nodes that a write may read, including the coordinator.
fn nodes_of(plan: &WritePlan, query: StartingQuery, map: &ClusterMap) -> BTreeSet<NodeId> {
    let (_scratch, statement) = (ScratchContext::enter(), plan.statement);
    let mut read = match plan.strategy == Strategy::Modify && !plan.runs_queries {
        true => read_by_coordinator(statement),
        false => tables(statement.node()),
    };
    read.push((statement, statement.resultRelation, tree::target(statement)));
    // Reference tables are read on the coordinator if it selects the rows.
    read.extend(tables(statement.node()).into_iter().filter(|(.., entry)| !fragment::is_distributed(*entry)));
    let nodes = |(level, index, entry): Table| {
        // The statement's plan may lock only the tables of its top level.
        let _locked = OpenRel::table(entry.relid, LockMode::AccessShare);
        let Some(Distribution::Hash { group, .. }) = Distribution::of(entry.relid) else { return [map.me].into() };
        let hoisting = Hoisting(&in_whole_query);
        // A CTE or trigger may change a setting first.
        let is_known = |value: NodeRef| {
            hoisting.is_invariant(value)
                && snapshot::is_known_at_start(value)
                && !settings::depends_on(value, &Settings::any())
        };
        let shards = DistributionKey::of(entry.relid).and_then(|key| {
            let routed = plan
                .expressions
                .first()
                .filter(|_| !plan.runs_queries)
                .map(|&value| KeyFilter { value, is_array: false });
            let filter =
                routed.filter(|it| is_known(it.value)).or_else(|| key.filter(index, &tree::quals(level), is_known))?;
            let count = shard_count(map, &group);
            // SAFETY: the filter needs only the statement's parameters, and its value is used before its memory is freed.
            let evaluate = || unsafe {
                with_value(filter.value.copy().planned(), *query, |value| key.shards(filter, value, count))
            };
            speculation::attempt(filter.value, evaluate)
        });
        shards.unwrap_or(Shards::All).nodes(map, &group)
    };
    read.into_iter().flat_map(nodes).collect()
}
