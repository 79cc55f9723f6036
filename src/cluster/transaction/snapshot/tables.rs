//! The tables for which a snapshot is taken. It waits only for the prepared transactions that have written them.

use super::Reads;
use crate::cluster::planner::function_effects::Effects;
use crate::pg::catalog::{self, RelKind, lookup, names, relations};
use crate::pg::compat::locks::{self, Holder};
use crate::pg::memory::ScratchContext;
use crate::pg::node::plan_notes::{self, Note};
use crate::pg::node::{Command, Ref, items, nodes};
use crate::pg::pg_sys::{Oid, PlannedStmt};
use crate::pg::{LockMode, partition};
use serde::{Deserialize, Serialize};
use std::cell::OnceCell;
use std::collections::HashSet;
use std::ffi::CString;

#[derive(Default)]
pub struct Tables {
    /// Relations without their partitions.
    single: Vec<Oid>,
    /// Tables with all their partitions.
    trees: Vec<Oid>,
    /// Others may be read too.
    pub is_open_ended: bool,
    expanded: OnceCell<HashSet<Oid>>,
}

/// [`Tables`] for another node, which has other OIDs and shards.
#[derive(Clone, Serialize, Deserialize)]
pub struct TableNames {
    trees: Vec<(CString, CString)>,
    is_open_ended: bool,
}

impl Tables {
    pub fn unknown() -> Self {
        Self { is_open_ended: true, ..Self::default() }
    }

    pub fn one(table: Oid) -> Self {
        Self { trees: Vec::from_iter(Some(table).filter(|it| catalog::is_user_defined(*it))), ..Self::default() }
    }

    /// What the STABLE functions of a plan read.
    pub fn of_functions(plan: Ref<PlannedStmt>) -> Self {
        let mut tables =
            Self { is_open_ended: plan_notes::values(plan, Note::AggregateRead).next().is_some(), ..Self::default() };
        for function in [Note::Call, Note::PolicyCall].into_iter().flat_map(|note| plan_notes::values(plan, note)) {
            let effects = Effects::of(function.into());
            tables.trees.extend(&effects.tables);
            tables.is_open_ended |= effects.reads_any_table;
        }
        tables
    }

    /// What a plan reads on this node, after plan-time pruning.
    pub fn scanned(plan: Ref<PlannedStmt>) -> Self {
        let mut tables = Self::of_functions(plan);
        // ON CONFLICT finds rows without a snapshot.
        let only_inserts = plan.command() == Command::Insert && !plan.hasModifyingCTE;
        let is_target = |index| only_inserts && nodes!(plan.resultRelations).ints().contains(&index);
        for (entry, index) in plan.entries().zip(1..) {
            let Some(table) = entry.relation().filter(|it| catalog::is_user_defined(*it) && !is_target(index)) else {
                continue;
            };
            let is_expanded =
                || items!(plan.appendRelations, AppendRelInfo).any(|child| child.parent_relid as i32 == index);
            match entry.relation_kind() {
                RelKind::VIEW | RelKind::COMPOSITE_TYPE => {}
                // It has been replaced with a shard.
                RelKind::PARTITIONED_TABLE if !entry.inh && partition::is_by_hash(table) => {}
                RelKind::PARTITIONED_TABLE if !is_expanded() => tables.trees.push(table),
                // The writers of all shards lock it. Other parents stand for chunks that are newer than the plan.
                RelKind::PARTITIONED_TABLE if partition::is_by_hash(table) => {}
                _ => tables.single.push(table),
            }
        }
        tables
    }

    /// What a statement reads on any node.
    pub fn of_statement(reads: &Reads) -> Self {
        let mut tables = reads.plan.map(Self::of_functions).unwrap_or_default();
        if let Some(plan) = reads.plan {
            let children =
                items!(plan.appendRelations, AppendRelInfo).filter(|child| child.parent_reloid != Oid::INVALID);
            let children: HashSet<_> = children.map(|child| child.child_relid).collect();
            let named = plan.entries().zip(1..).filter(|(_, index)| !children.contains(index));
            tables.trees.extend(named.filter_map(|(entry, _)| entry.relation()));
        }
        for write in &reads.writes {
            write.node().walk(|node| {
                tables.trees.extend(
                    node.as_query().into_iter().flat_map(|level| level.entries()).filter_map(|it| it.relation()),
                );
            });
        }
        tables.trees.retain(|table| catalog::is_user_defined(*table));
        tables.trees.sort_unstable_by_key(|table| table.to_u32());
        tables.trees.dedup();
        tables
    }

    pub fn is_empty(&self) -> bool {
        self.single.is_empty() && self.trees.is_empty() && !self.is_open_ended
    }

    /// Whether there are none but Orochi's own.
    pub fn are_internal(&self) -> bool {
        let internal = lookup::schema(c"orochi_internal");
        let is_internal =
            |table: &Oid| relations::class(*table).is_none_or(|class| Some(class.relnamespace) == internal);
        !self.is_open_ended && self.single.iter().chain(&self.trees).all(is_internal)
    }

    pub fn relations(&self) -> &HashSet<Oid> {
        self.expanded.get_or_init(|| {
            let _scratch = (!self.trees.is_empty()).then(ScratchContext::enter);
            // A function's table is not locked, and may have been dropped.
            let existing = self.trees.iter().filter(|table| relations::class(**table).is_some());
            existing
                .flat_map(|table| partition::family(*table, LockMode::NoLock))
                .chain(self.single.iter().copied())
                .collect()
        })
    }

    /// The other transactions that may have written them.
    pub fn writers(&self) -> Vec<Holder> {
        self.relations().iter().flat_map(|table| locks::writers(&locks::relation_tag(*table))).collect()
    }

    /// For the result of [`Self::of_statement`].
    pub fn names(&self) -> TableNames {
        let name =
            |table: &Oid| Some((names::schema(relations::class(*table)?.relnamespace)?, names::relation(*table)?));
        let shared =
            self.trees.iter().filter(|table| crate::cluster::metadata::definition::Distribution::of(**table).is_some());
        TableNames { trees: shared.filter_map(name).collect(), is_open_ended: self.is_open_ended }
    }
}

impl TableNames {
    pub fn resolve(&self) -> Tables {
        let trees = Vec::from_iter(self.trees.iter().filter_map(|(schema, name)| lookup::relation(schema, name)));
        // A prepared transaction may be creating or renaming a table.
        Tables { is_open_ended: self.is_open_ended || trees.len() < self.trees.len(), trees, ..Tables::default() }
    }
}
