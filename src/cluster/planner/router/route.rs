//! The key values that a statement is confined to, and where they lead.

use super::Routing;
use crate::cluster::metadata::map::{self, Version};
use crate::cluster::metadata::shard_pruning::{DistributionKey, KeyFilter, Shards};
use crate::cluster::metadata::{part, placement};
use crate::cluster::planner::colocation::Analysis;
use crate::cluster::planner::function_effects::Effects;
use crate::cluster::planner::shippable::settings;
use crate::cluster::transaction::snapshot;
use crate::pg::catalog::{RelKind, label, unsharded};
use crate::pg::node::system_column::SystemColumn;
use crate::pg::node::{Command, NodeRef, Ref, View, items};
use crate::pg::pg_sys::{self, Oid, Query, RangeTblEntry};
use crate::pg::session_state::CatalogCache;
use crate::pg::statement::triggers::Trigger;
use crate::pg::types::encoding;
use crate::pg::{LockMode, OpenRel, partition};
use std::collections::HashMap;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Destination {
    /// One shard of this node.
    Shard(u32),
    /// Any shards of this node.
    Local,
    /// One shard of another node.
    Remote,
    Unknown,
}

/// What a statement needs of the shards of its values.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Span {
    /// One plan serves all local shards: it only inserts, or a trigger may move rows between them.
    AnyShard,
    Node,
    /// It uses system columns or assigns the key, which is not equivalent across shards.
    Shard,
    /// Its tables cannot be bound to shards, so it can only be forwarded.
    Remote,
}

pub struct Route {
    /// One of its distributed tables, which are co-located.
    pub table: Oid,
    pub values: Vec<KeyFilter>,
    pub span: Span,
    /// The values are known before it starts, and decide how it is planned.
    pub is_bindable: bool,
}

/// A table of a statement, with its query level and its index there.
pub type Table = (Ref<Query>, i32, Ref<RangeTblEntry>);

/// What a statement uses outside its policies and check options, which read whole tables.
#[derive(Default)]
pub struct Contents {
    pub tables: Vec<Table>,
    pub has_whole_rows: bool,
    has_system_columns: bool,
    /// It has `tableoid` or WHERE CURRENT OF.
    names_shards: bool,
    policies: Vec<*mut ()>,
}

impl Contents {
    pub fn of(statement: Ref<Query>) -> Self {
        let mut contents = Self::default();
        contents.visit(statement.node(), false);
        contents
    }

    fn visit(&mut self, node: NodeRef, is_in_policy: bool) {
        let is_in_policy = is_in_policy || self.policies.contains(&node.raw());
        match node.view() {
            View::Var(column) => {
                self.has_whole_rows |= column.varattno == 0;
                self.has_system_columns |= column.varattno < 0;
                self.names_shards |= column.varattno == SystemColumn::TableOid.number();
                return;
            }
            View::Const(_) | View::Param(_) => return,
            View::CurrentOfExpr(_) => self.names_shards = true,
            View::Query(level) if !is_in_policy => {
                let policies = level.entries().map(|entry| entry.securityQuals).chain([level.withCheckOptions]);
                self.policies.extend(policies.filter(|list| !list.is_null()).map(|list| list.cast()));
                let tables = level.entries().zip(1..).filter(|(entry, _)| {
                    entry.is_relation() && ![RelKind::VIEW, RelKind::COMPOSITE_TYPE].contains(&entry.relation_kind())
                });
                self.tables.extend(tables.map(|(entry, index)| (level, index, entry)));
            }
            _ => {}
        }
        node.for_each_child(|child| self.visit(child, is_in_policy));
    }
}

impl Route {
    pub fn of(statement: Ref<Query>) -> Option<Self> {
        let map = map::current().ok()?.filter(|map| map.nodes.len() > 1 && encoding::database_is_utf8())?;
        let contents = Some(Contents::of(statement)).filter(|contents| !contents.names_shards)?;
        let (mut keys, mut first, mut is_bindable) = (HashMap::new(), None, map.cluster_version >= Version::V3);
        let (mut scans, mut assigns_key) = (false, false);
        let mut has_chunks = false;
        let mut may_move_rows = false;
        for &(level, index, entry) in &contents.tables {
            let Some(table) = placement::of(entry.relid) else { continue };
            let command = if index == level.resultRelation { level.command() } else { Command::Select };
            if table.group().is_none() {
                // Writes and row locks of a reference table involve all its copies.
                let is_locked = items!(level.rowMarks, RowMarkClause).any(|mark| mark.rti.cast_signed() == index);
                (command == Command::Select && !is_locked).then_some(())?;
                continue;
            }
            if unsharded::is(table.oid) || first.get_or_insert_with(|| table.clone()).group() != table.group() {
                return None;
            }
            let key = DistributionKey::of(table.oid)?;
            keys.insert(table.oid, key);
            is_bindable &= !table.attached.is_empty() && !table.is_being_created();
            has_chunks |= !has_plain_shards(table.oid);
            scans |= command != Command::Insert;
            assigns_key |= command == Command::Update && level.outputs().any(|entry| entry.resno == key.column);
            if assigns_key && has_resetting_action(table.oid) {
                return None;
            }
            // A trigger may change the key, after which RETURNING has that of another shard. It cannot be on another node.
            let uses_new_rows = !level.returningList.is_null() && (level != statement || level.hasSubLinks);
            may_move_rows |= command == Command::Update && uses_new_rows && before_triggers(table.oid).next().is_some();
        }
        // The coordinator has routed these rows already.
        if !scans && contents.tables.iter().all(is_part) {
            return None;
        }
        let needs_one_shard = contents.has_system_columns || assigns_key;
        if may_move_rows && (needs_one_shard || !statement.hasModifyingCTE) {
            return None;
        }
        // Other writes of such tables are forwarded without their values.
        is_bindable &= !has_chunks || statement.hasModifyingCTE && !contents.tables.iter().any(is_part);
        let table = first?.oid;
        let key = *keys.get(&table)?;
        let values = match key.constant_value() {
            Some(value) => vec![KeyFilter { value, is_array: false }],
            None => Analysis::new(key, keys).key_values(statement)?,
        };
        let span = if has_chunks {
            Span::Remote
        } else if needs_one_shard {
            Span::Shard
        } else if scans && !may_move_rows {
            Span::Node
        } else {
            Span::AnyShard
        };
        let mut route = Self { table, values, span, is_bindable };
        route.is_bindable &= route.is_known_at_start();
        (!route.may_change_values(statement, &contents)).then_some(route)
    }

    fn computed_values(&self) -> impl Iterator<Item = NodeRef> {
        let values = self.values.iter().map(|filter| filter.value);
        values.filter(|value| !matches!(value.view(), View::Const(_) | View::Param(_)))
    }

    /// This can change with the definition of a function.
    pub fn is_known_at_start(&self) -> bool {
        self.computed_values().all(|value| {
            snapshot::is_known_at_start(value) && !crate::cluster::session::backend_state::is_used_by(value)
        })
    }

    /// Whether the statement or its triggers may change a setting on which a value depends.
    fn may_change_values(&self, statement: Ref<Query>, contents: &Contents) -> bool {
        if self.computed_values().next().is_none() {
            return false;
        }
        let mut changed = settings::changed_by(statement.node());
        for (.., target) in contents.tables.iter().filter(|(level, index, _)| level.resultRelation == *index) {
            before_triggers(target.relid).for_each(|it| changed.add(&Effects::of(it.tgfoid).changed_settings));
        }
        self.computed_values().any(|value| settings::depends_on(value, &changed))
    }

    /// `shards` evaluates a value for a key and a shard count. It returns `None` for a null or unknown one.
    pub fn destination(
        &self,
        mut shards: impl FnMut(KeyFilter, &DistributionKey, usize) -> Option<Shards>,
    ) -> Destination {
        let (Some(table), Some(key)) = (placement::of(self.table), DistributionKey::of(self.table)) else {
            return Destination::Unknown;
        };
        // The table's lock keeps its shards attached, and each execution checks them against the map.
        let (mut first, mut is_single, mut is_local) = (None, true, true);
        for value in &self.values {
            let Some(Shards::Only(found)) = shards(*value, &key, table.attached.len()) else {
                return Destination::Unknown;
            };
            for shard in found {
                is_single &= *first.get_or_insert(shard) == shard;
                is_local &= table.attached[shard as usize];
            }
        }
        match (first, is_single, is_local) {
            (_, _, true) if self.span == Span::Remote => Destination::Unknown,
            (Some(shard), true, true) if self.span != Span::AnyShard => Destination::Shard(shard),
            (Some(_), _, true) if self.span != Span::Shard => Destination::Local,
            (Some(_), true, false) => Destination::Remote,
            _ => Destination::Unknown,
        }
    }

    pub fn routing(&self, destination: Destination) -> Routing {
        match (destination, self.values.iter().find(|filter| !filter.is_array)) {
            (Destination::Shard(shard), _) => Routing::Shard(shard),
            (Destination::Local, _) => Routing::Local,
            (Destination::Remote, Some(filter)) => Routing::Forwarded(filter.value.copy()),
            _ => Routing::Distributed,
        }
    }
}

fn is_part((.., entry): &Table) -> bool {
    part::version(&entry.name()).is_some()
}

/// ON UPDATE SET NULL and SET DEFAULT may send the referencing rows to another shard.
fn has_resetting_action(table: Oid) -> bool {
    let actions = [pg_sys::F_RI_FKEY_SETNULL_UPD, pg_sys::F_RI_FKEY_SETDEFAULT_UPD];
    Trigger::all_of(OpenRel::table(table, LockMode::NoLock).rel())
        .iter()
        .any(|it| actions.contains(&it.tgfoid.to_u32()))
}

fn before_triggers(table: Oid) -> impl Iterator<Item = Trigger> {
    Trigger::all_of(OpenRel::table(table, LockMode::NoLock).rel()).into_iter().filter(Trigger::is_before)
}

/// False for hypertables, and for range- and list-partitioned tables.
pub fn has_plain_shards(table: Oid) -> bool {
    thread_local! {
        static ANSWERS: CatalogCache<bool> = const { CatalogCache::for_relations() };
    }
    let compute = || partition::is_by_hash(table) && label::get(table, 0, label::HYPERTABLE).is_none();
    CatalogCache::get(&ANSWERS, table, compute)
}
