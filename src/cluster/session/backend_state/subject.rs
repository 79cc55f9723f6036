//! Finds what a call is about from the rest of its statement.
//!
//! In `SELECT * FROM outbox WHERE tx < pg_snapshot_xmin(pg_current_snapshot())` it is the table, and next to `pg_locks` it is this node.

use super::functions::Kind;
use super::{called, id_tables, setting_name};
use crate::cluster::metadata::definition::Distribution;
use crate::cluster::metadata::map;
use crate::cluster::participant;
use crate::cluster::session::{self, object_ids};
use crate::pg::catalog::{self, RelKind, lookup, names};
use crate::pg::node::system_column::SystemColumn;
use crate::pg::node::{NodeRef, Ref, children};
use crate::pg::pg_sys::{FuncExpr, Oid, Query, RangeTblEntry};
use crate::pg::server;
use std::ffi::CStr;

/// The beginnings of the names of the functions that take or return this node's process IDs.
const PROCESS_FUNCTIONS: &str = "pg_blocking_pids pg_cancel_backend pg_lock_status pg_log_backend_ pg_safe_snapshot_ pg_stat_get_ pg_terminate_backend";
const ACTIVITY_FUNCTION: &str = "pg_stat_get_activity";
/// The same for those that monitoring queries combine with transaction IDs.
const MONITORING_FUNCTIONS: &str = "pg_control_ pg_current_wal_ pg_export_snapshot pg_get_replication_slots pg_is_in_recovery pg_last_ pg_lock_status pg_logical_ pg_prepared_xact pg_stat_";

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Subject {
    /// The statement does not tell.
    Session,
    ThisNode,
    Table(Oid),
    /// No result would be right.
    Conflict,
}

impl Subject {
    pub fn encode(self) -> i64 {
        match self {
            Self::Table(table) => table.to_u32().into(),
            Self::Session => 0,
            Self::ThisNode => -1,
            Self::Conflict => -2,
        }
    }

    pub fn decode(number: i64) -> Self {
        match number {
            0 => Self::Session,
            -1 => Self::ThisNode,
            _ => u32::try_from(number).map_or(Self::Conflict, |table| Self::Table(table.into())),
        }
    }
}

/// Ordered by how likely a call is about such a table.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Class {
    Reference,
    Local,
    Sharded,
    SingleShard,
}

fn class(table: Oid) -> Class {
    match Distribution::of(table) {
        None => Class::Local,
        Some(Distribution::Reference) => Class::Reference,
        Some(Distribution::Hash { shards: 1, .. }) => Class::SingleShard,
        Some(Distribution::Hash { .. }) => Class::Sharded,
    }
}

struct Call {
    node: Ref<FuncExpr>,
    kind: Kind,
    /// The target of the innermost enclosing query that has tables.
    target: Option<Oid>,
    /// It is part of a value for one of the target's columns.
    is_assigned: bool,
}

#[derive(Default)]
struct Statement {
    calls: Vec<Call>,
    tables: Vec<Oid>,
    /// Those whose `xmin` or `xmax` it reads.
    versioned: Vec<Ref<RangeTblEntry>>,
    functions: Vec<Oid>,
    /// The expressions without columns that it returns.
    outputs: Vec<NodeRef>,
    is_local: bool,
    is_select: bool,
}

pub fn of_calls(tree: NodeRef, text: &CStr, is_local: bool) -> Vec<(Ref<FuncExpr>, Subject)> {
    let mut statement = Statement { is_local, ..Statement::default() };
    if let Some(query) = tree.as_query() {
        statement.is_select = query.is_select();
        // The coordinator asks whether this node has written.
        if query.rtable.is_null() && !query.hasSubLinks && participant::is_active() && server::is_client_statement(text)
        {
            statement.visit(tree, &[]);
            return statement.calls.iter().map(|call| (call.node, Subject::ThisNode)).collect();
        }
        statement.outputs =
            if query.is_select() { children!(query.targetList) } else { children!(query.returningList) };
        statement.outputs.retain(|output| !output.contains(&mut |node| node.as_var().is_some()));
    }
    statement.visit(tree, &[]);
    // Write planning refuses such a statement if it finds the original calls.
    if !statement.is_select
        && statement.of_row_versions() != Subject::ThisNode
        && session::cluster_for_identifiers().is_none()
    {
        return Vec::new();
    }
    statement.calls.iter().map(|call| (call.node, statement.subject(call))).collect()
}

fn tables(query: Ref<Query>) -> impl Iterator<Item = Oid> {
    query.entries().filter(|entry| entry.relation_kind() != RelKind::VIEW).filter_map(|entry| entry.relation())
}

fn is_internal(table: Oid) -> bool {
    lookup::schema(c"orochi_internal") == Some(lookup::relation_schema(table))
}

fn is_row_version(node: NodeRef) -> bool {
    node.as_var()
        .is_some_and(|it| [SystemColumn::Xmin, SystemColumn::Xmax].map(SystemColumn::number).contains(&it.varattno))
}

impl Statement {
    /// `levels` are the enclosing queries, innermost first.
    fn visit(&mut self, node: NodeRef, levels: &[Ref<Query>]) {
        let inner = node
            .as_query()
            .inspect(|query| self.tables.extend(tables(*query)))
            .map(|query| [&[query], levels].concat());
        if let Some(column) = node.as_var().filter(|_| is_row_version(node)) {
            self.versioned.extend(levels.get(column.varlevelsup as usize).and_then(|query| query.entry(column.varno)));
        } else if let Some(call) = node.as_func() {
            self.functions.push(call.funcid);
            let level = levels.iter().find(|query| tables(**query).next().is_some()).filter(|query| !query.is_select());
            let target = level.and_then(|query| query.entry(query.resultRelation)?.relation());
            let target = target.filter(|table| RelKind::of(*table) != RelKind::VIEW);
            let is_assigned =
                || level.is_some_and(|query| query.outputs().any(|it| it.value().contains(&mut |part| part.is(node))));
            self.calls.extend(called(call).map(|function| Call {
                node: call,
                kind: function.kind,
                target,
                is_assigned: is_assigned(),
            }));
        }
        node.for_each_child(|child| self.visit(child, inner.as_deref().unwrap_or(levels)));
    }

    fn calls_any(&self, prefixes: &str) -> bool {
        let mut names =
            self.functions.iter().filter(|it| catalog::is_builtin(**it)).map(|it| names::display(names::function(*it)));
        names.any(|name| prefixes.split(' ').any(|prefix| name.starts_with(prefix)))
    }

    fn subject(&self, call: &Call) -> Subject {
        match call.kind {
            Kind::ProcessId if self.calls_any(ACTIVITY_FUNCTION) => Subject::Conflict,
            Kind::ProcessId if self.calls_any(PROCESS_FUNCTIONS) => Subject::ThisNode,
            Kind::Signal if self.calls.iter().any(|other| other.kind == Kind::ProcessId) => Subject::ThisNode,
            // The distributed planner has to see which settings a statement may read.
            Kind::Setting
                if setting_name(call.node).is_none() && self.tables.iter().any(|it| class(*it) != Class::Local) =>
            {
                Subject::ThisNode
            }
            kind if !kind.concerns_transaction() => Subject::Session,
            Kind::Age if !self.is_select || !call.node.node().contains(&mut is_row_version) => Subject::ThisNode,
            _ if call.target.is_some_and(is_internal) => Subject::ThisNode,
            _ => self.of_transaction(call),
        }
    }

    fn of_transaction(&self, call: &Call) -> Subject {
        let is_output = |call: &Call| self.outputs.iter().any(|it| it.contains(&mut |node| node.is(call.node.node())));
        let is_probe = self.calls.iter().all(is_output);
        if let Some(target) = call.target.filter(|_| call.kind.is_id() && !is_probe)
            && (self.versioned.is_empty() || call.is_assigned && id_tables::contains(target))
        {
            return Subject::Table(target);
        }
        if !self.versioned.is_empty() {
            return self.of_row_versions();
        }
        let user_tables = Vec::from_iter(self.tables.iter().copied().filter(|table| catalog::is_user_defined(*table)));
        let with_ids = Vec::from_iter(user_tables.iter().copied().filter(|table| id_tables::contains(*table)));
        if !with_ids.is_empty() {
            return most_likely(&with_ids);
        }
        match user_tables.iter().copied().map(class).max() {
            _ if user_tables.len() < self.tables.len() || self.calls_any(MONITORING_FUNCTIONS) => Subject::ThisNode,
            Some(Class::Local) => Subject::ThisNode,
            Some(class) if !is_probe || class == Class::SingleShard && call.kind == Kind::Snapshot => {
                most_likely(&user_tables)
            }
            _ => Subject::Session,
        }
    }

    /// System columns have the IDs of the node that stores the row.
    fn of_row_versions(&self) -> Subject {
        let is_here = |entry: &&Ref<RangeTblEntry>| match class(entry.relid) {
            Class::Local => true,
            Class::Reference if self.is_select => true,
            _ => self.is_local || object_ids::is_part(**entry),
        };
        match Vec::from_iter(self.versioned.iter().filter(|entry| !is_here(entry)).map(|entry| entry.relid)) {
            others if others.is_empty() => Subject::ThisNode,
            others if others.iter().all(|table| class(*table) == Class::SingleShard) => most_likely(&others),
            _ => Subject::Conflict,
        }
    }
}

fn most_likely(tables: &[Oid]) -> Subject {
    let (Some(best), Ok(Some(map))) = (tables.iter().copied().max_by_key(|table| class(*table)), map::current()) else {
        return Subject::Session;
    };
    let agrees =
        |table: &Oid| class(*table) != class(best) || id_tables::node(&map, *table) == id_tables::node(&map, best);
    if tables.iter().all(agrees) { Subject::Table(best) } else { Subject::Conflict }
}
