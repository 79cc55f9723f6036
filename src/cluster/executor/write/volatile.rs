//! Finds the code of a write that may [observe](observation) the rows that its statement has written so far.
//!
//! - If the coordinator evaluates it, each row is written before the next one is computed.
//! - If the row's node evaluates it, nodes take turns, and its queries reach other nodes as nested statements.

use super::errors::unsupported;
use super::{target, tree};
use crate::cluster::planner::function_effects::{Effects, Settings, observation};
use crate::cluster::planner::shippable::settings;
use crate::pg::Rel;
use crate::pg::catalog::{self, expressions};
use crate::pg::error::OrochiError;
use crate::pg::node::{Command, Ref, child, dml};
use crate::pg::pg_sys;
use crate::pg::statement::triggers::Trigger;

pub use observation::{by_node as node_observes_changes, by_tree as observes_changes, reads_drawn_values};

/// For the domains of a table's columns.
pub fn domains_observe_changes(table: Rel) -> bool {
    tree::table_columns(table).iter().any(|column| observation::by_type(column.atttypid))
}

/// For the defaults of the columns that are not `given`.
pub fn defaults_observe_changes(table: Rel, given: &[i16]) -> bool {
    let omitted =
        tree::table_columns(table).into_iter().filter(|column| !column.attisdropped && !given.contains(&column.attnum));
    let mut defaults = omitted.filter_map(|column| dml::column_default(table, column.attnum));
    defaults.any(observes_changes)
}

/// For CHECK constraints.
pub fn checks_observe_changes(table: Rel) -> bool {
    expressions::table_checks(table).into_iter().any(observes_changes)
        || target::user_partitions(table).any(|partition| partition.is_none_or(|it| checks_observe_changes(it.rel())))
}

pub const ALL_EVENTS: &[Command] = &[Command::Insert, Command::Update, Command::Delete];

/// The trigger events of an INSERT.
pub fn insert_events(statement: Ref<pg_sys::Query>) -> &'static [Command] {
    if statement.conflict_update().is_some() { &[Command::Insert, Command::Update] } else { &[Command::Insert] }
}

/// For what runs while a row is stored: CHECK constraints, and the BEFORE ROW triggers and WHEN conditions for any of these events.
pub fn storing_observes_changes(table: Rel, events: &[Command]) -> bool {
    let triggers = Trigger::per_row_of(table, events);
    triggers.iter().any(|(trigger, _)| trigger.is_before() && observation::by_function(trigger.tgfoid))
        || triggers
            .iter()
            .filter_map(|(_, condition)| *condition)
            .chain(expressions::table_checks(table))
            .any(observes_changes)
        || target::user_partitions(table)
            .any(|partition| partition.is_none_or(|it| storing_observes_changes(it.rel(), events)))
}

/// Whether what runs while a row is inserted asks for the values that the row has drawn from sequences.
pub fn storing_reads_drawn_values(table: Rel) -> bool {
    let triggers = Trigger::per_row_of(table, &[Command::Insert, Command::Update]);
    let conditions = triggers.iter().filter_map(|(_, condition)| *condition);
    triggers.iter().any(|(trigger, _)| trigger.is_before() && observation::function_reads_drawn_values(trigger.tgfoid))
        || conditions.chain(expressions::table_checks(table)).any(reads_drawn_values)
        || target::user_partitions(table)
            .any(|partition| partition.is_none_or(|it| storing_reads_drawn_values(it.rel())))
}

/// The same, with the clauses of an INSERT that follow the computation of a row.
pub fn inserting_reads_drawn_values(insert: Ref<pg_sys::Query>, table: Rel) -> bool {
    let clauses = [child!(insert.returningList), child!(insert.onConflict), child!(insert.withCheckOptions)];
    clauses.into_iter().flatten().any(reads_drawn_values) || storing_reads_drawn_values(table)
}

/// Whether a statement reads a setting that it changes itself, or through a BEFORE ROW trigger.
pub fn rereads_settings(statement: Ref<pg_sys::Query>, table: Rel) -> bool {
    let mut changed = settings::changed_by(statement.node());
    add_changed_settings(table, &mut changed);
    settings::depends_on(statement.node(), &changed)
}

fn add_changed_settings(table: Rel, changed: &mut Settings) {
    let triggers = Trigger::all_of(table).into_iter().filter(|trigger| trigger.is_before() && trigger.is_per_row());
    triggers.for_each(|trigger| changed.add(&Effects::of(trigger.tgfoid).changed_settings));
    target::user_partitions(table).flatten().for_each(|partition| add_changed_settings(partition.rel(), changed));
}

/// A node checks domains again, without seeing the statement's rows on other nodes. If it rejects a value that the coordinator has
/// accepted, the value is not at fault.
pub fn explain_domain_recheck(error: OrochiError, table: Rel) -> OrochiError {
    let OrochiError::Reported(report) = &error else { return error };
    match (&*report.sqlstate, &report.schema, &report.data_type) {
        ("23514", Some(schema), Some(name)) if catalog::find_type(schema, name).is_some_and(observation::by_type) => {
            unsupported(
                "modify distributed",
                table.oid(),
                format!(
                    "A VOLATILE constraint of domain \"{name}\" accepts a value on the coordinator, but not on the row's node."
                ),
                "Check the value in the statement or in a statement trigger.",
            )
        }
        _ => error,
    }
}
