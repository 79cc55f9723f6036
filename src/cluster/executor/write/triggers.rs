//! Statement triggers fire once, on the coordinator, and are disabled in fragments.

use super::fragment;
use super::participant::{cascade, scope, statement_triggers};
use super::transition::{self, Tables};
use crate::pg::Rel;
use crate::pg::executor::{ExecNode, Executor};
use crate::pg::node::{Command, Ref};
use crate::pg::pg_sys::Query;
use crate::pg::statement::result_relation::ResultRelation;
use crate::pg::statement::transition_tables::TransitionTables;
use crate::pg::statement::triggers::has_transition_tables;
use std::ffi::CString;

/// The statement triggers of a table for the commands of one statement.
pub struct Triggers {
    executor: Executor,
    relation: ResultRelation,
    /// In the order of their BEFORE triggers.
    commands: [Option<Command>; 3],
    pub tables: Option<Tables>,
}

impl Triggers {
    fn new(executor: Executor, relation: ResultRelation, performs: impl Fn(Command) -> bool) -> Self {
        let commands =
            [Command::Insert, Command::Update, Command::Delete].map(|command| performs(command).then_some(command));
        let tables = TransitionTables::new(executor, relation.table(), performs).map(Tables);
        Self { executor, relation, commands, tables }
    }

    /// Those of a running statement, whose target has this index in the plan's range table.
    pub fn of(executor: Executor, index: u32, statement: Ref<Query>) -> Self {
        let relation = ResultRelation::open(executor, index);
        executor.context().run(|| Self::new(executor, relation, |command| statement.performs(command)))
    }

    /// Those of COPY, or of another node's foreign key action. Of the UPDATE OF triggers, only the named ones fire.
    pub fn without_plan(executor: Executor, table: Rel, command: Command, column_triggers: &[CString]) -> Self {
        let relation = ResultRelation::standalone(table);
        relation.ignore_column_lists(column_triggers);
        Self::new(executor, relation, |other| other == command)
    }

    /// Fires the BEFORE STATEMENT triggers.
    pub fn before(&self) {
        for command in self.commands.into_iter().flatten() {
            self.relation.fire_before_statement(self.executor, command);
        }
    }

    /// Queues the AFTER STATEMENT triggers.
    pub fn after(&self) {
        let captures = self.tables.map(|tables| tables.0.captures()).unwrap_or_default();
        for command in self.commands.into_iter().flatten().rev() {
            self.relation.queue_after_statement(self.executor, command, captures);
        }
    }
}

/// Disables the statement triggers of a fragment that has just started, and returns its target if that has any triggers.
pub fn disable_in_fragment(top: ExecNode, command: Command, is_in_remote_scope: bool) -> Option<ResultRelation> {
    let relation = ResultRelation::root_of(top)?;
    let (triggers, executor, table) = (relation.trigger_descriptor()?, top.executor(), relation.table());
    let is_deferred = executor.flags().skips_triggers();
    if !fragment::is_part(executor.statement()?.entry(relation.ri_RangeTableIndex.cast_signed())?) {
        // Only foreign key actions leave their triggers to an enclosing statement.
        if is_deferred {
            cascade::note_action(table.oid(), command, &triggers);
            statement_triggers::forward_action(executor, command, relation);
        }
        return None;
    }
    // The whole statement was forwarded, so its triggers fire here.
    if executor.statement()?.hasModifyingCTE {
        return None;
    }
    // In this backend's own scope, the fragment fills the transition tables of the user's statement.
    let captures = has_transition_tables(table) && (is_in_remote_scope || !is_deferred);
    relation.disable_statement_triggers(captures);
    if captures && is_deferred {
        scope::note_capture(table.oid());
    } else if captures {
        transition::capture(relation);
    }
    Some(relation)
}
