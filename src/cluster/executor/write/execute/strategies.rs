//! Runs a write by the strategy that its plan names.

use super::insert::Inserter;
use super::subquery::Subqueries;
use super::{broadcast, modify, returning};
use crate::cluster::executor::write::dispatch::{Dispatcher, Task};
use crate::cluster::executor::write::reference::capture::{self, Capture};
use crate::cluster::executor::write::reference::{self};
use crate::cluster::executor::write::row_store::{Row, RowStore};
use crate::cluster::executor::write::scope::Scope;
use crate::cluster::executor::write::target::{self, Target};
use crate::cluster::executor::write::triggers::Triggers;
use crate::cluster::executor::write::write_plan::{Strategy, WritePlan, cte_name};
use crate::cluster::executor::write::{cursors, fragment, transition, tree, views, volatile};
use crate::cluster::metadata::shard_pruning::{DistributionKey, KeyFilter, Shards};
use crate::cluster::participant::relay;
use crate::cluster::planner::deparse::template;
use crate::cluster::transport::codec::Encoder;
use crate::cluster::transport::parameters;
use crate::pg::Rel;
use crate::pg::error::OrochiError;
use crate::pg::executor::{ExecNode, Slot};
use crate::pg::node::{Command, field};
use crate::pg::pg_sys;
use crate::pg::server::last_statement;
use crate::pg::statement::result_relation::ResultRelation;
use crate::pg::statement::triggers::{Trigger, has_transition_tables};
use std::rc::Rc;

pub fn run(
    node: ExecNode,
    plan: &WritePlan,
    cte_scans: &[ExecNode],
    scope: &Rc<Scope>,
    returned: Option<&RowStore>,
) -> Result<(), OrochiError> {
    capture::flush_enclosing()?;
    let entry = tree::target(plan.statement);
    let table = target::open(entry.relid);
    let target = Target::new(table.rel(), &plan.distribution)?;
    let fired = target::UserTriggers::of(target.table);
    // A forwarded statement with several writes fires all its triggers on the other node.
    let is_single = plan.outer_command.is_none();
    expect_triggers(target.table, &fired, scope);
    for other in &plan.other_targets {
        let other = target::open(*other);
        expect_triggers(other.rel(), &target::UserTriggers::of(other.rel()), scope);
    }
    scope.statement.set(Some(plan.statement));
    let only_inserts = plan.statement.command() == Command::Insert && plan.statement.onConflict.is_null();
    let reports_triggers = fired.per_cascaded_statement && !only_inserts
        || plan.strategy != Strategy::Replicate && transition::needs_scope(target.table);
    if is_single && reports_triggers && relay::is_available() {
        scope.open();
    }
    if plan.runs_queries {
        scope.runs_user_code.set(true);
    }
    if plan.strategy == Strategy::Replicate {
        replicate(node, plan, &target, scope, returned)?;
        return scope.leave();
    }
    let has_triggers = is_single
        && (Trigger::all_of(target.table).iter().any(|it| !it.is_per_row()) || has_transition_tables(target.table));
    let triggers = has_triggers.then(|| Triggers::of(node.executor(), plan.relation.cast_unsigned(), plan.statement));
    triggers.iter().for_each(Triggers::before);
    scope
        .precedes_commit
        .set(!has_triggers && plan.template.is_some() && !target.is_reference() && last_statement::ends_with(node));
    let dispatcher = Dispatcher {
        target: &target,
        scope,
        owner: views::owner(plan.statement, entry),
        transition_tables: triggers.as_ref().and_then(|triggers| triggers.tables),
        after_row: None,
        snapshot: scope.snapshot.get().map(Rc::as_ref),
    };
    let count = match &plan.template {
        Some(sql) if plan.strategy == Strategy::Router => route(node, plan, sql, dispatcher, returned)?,
        Some(sql) => {
            insert(node, plan, template::render(sql, |number| dispatcher.aliases().of(number)), dispatcher, returned)?
        }
        None => deparse_and_run(node, plan, cte_scans, dispatcher, returned)?,
    };
    triggers.iter().for_each(Triggers::after);
    if plan.statement.canSetTag && plan.outer_command != Some(Command::Select) {
        node.executor().add_processed(count);
    }
    scope.leave()
}

/// Prepares for the triggers and constraints of a table that the statement modifies.
fn expect_triggers(table: Rel, fired: &target::UserTriggers, scope: &Scope) {
    if fired.any_deferrable {
        crate::cluster::transaction::expect_deferred_checks();
    }
    if fired.any || volatile::checks_observe_changes(table) {
        scope.runs_user_code.set(true);
    }
}

fn child_rows(node: ExecNode) -> impl Iterator<Item = Row> {
    node.outer().into_iter().flat_map(Row::all_of)
}

fn replicate(
    node: ExecNode,
    plan: &WritePlan,
    target: &Target,
    scope: &Rc<Scope>,
    returned: Option<&RowStore>,
) -> Result<(), OrochiError> {
    if plan.statement.command() != Command::Insert || !plan.statement.onConflict.is_null() {
        reference::lock(target)?;
    }
    // Only foreign key actions leave their triggers to an enclosing statement.
    let is_cascade = node.executor().flags().skips_triggers();
    let is_unbatched = plan.is_unbatched || volatile::storing_observes_changes(target.table, volatile::ALL_EVENTS);
    let capture = Capture::begin(target, scope, is_unbatched, is_cascade)?;
    let relation = node.outer().and_then(ResultRelation::first_of);
    let relation =
        relation.ok_or_else(|| OrochiError::Internal("a replicated write has no ModifyTable node".into()))?;
    // SAFETY: the relation is the capture's table in this executor, and its ModifyTable runs to its end in the next statement.
    unsafe { relation.observe_rows(node.executor(), &*capture) };
    child_rows(node).for_each(|row| returned.into_iter().for_each(|returned| returned.push(row)));
    capture.flush()
}

fn insert(
    node: ExecNode,
    plan: &WritePlan,
    sql: String,
    dispatcher: Dispatcher,
    returned: Option<&RowStore>,
) -> Result<u64, OrochiError> {
    if plan.strategy == Strategy::InsertRow {
        return child_rows(node).next().map_or(Ok(0), |row| insert_row(row, plan, &sql, dispatcher, returned));
    }
    let mut inserter = Inserter::new(sql, dispatcher, returned);
    inserter.is_unbatched = plan.is_unbatched;
    inserter.is_ordered = dispatcher.scope.runs_user_code.get()
        && volatile::storing_observes_changes(dispatcher.target.table, volatile::insert_events(plan.statement));
    // SAFETY: the subplan of an INSERT returns rows of the table.
    child_rows(node).try_for_each(|row| unsafe { inserter.push(row) })?;
    inserter.finish()
}

fn insert_row(
    row: Row,
    plan: &WritePlan,
    sql: &str,
    dispatcher: Dispatcher,
    rows: Option<&RowStore>,
) -> Result<u64, OrochiError> {
    let (target, columns) = (dispatcher.target, row.0.descriptor().attributes());
    let value = |column: i16| row.value((column as usize).checked_sub(1)?);
    let encode = |column: i16| {
        // SAFETY: the encoder is for the type that the slot has for the value, whose text is copied at once.
        Some(unsafe { Encoder::new(columns[column as usize - 1].atttypid).encode(value(column)?) }.to_owned())
    };
    let parameters = Vec::from_iter(fragment::inserted_columns(target.table, &plan.omitted).into_iter().map(encode));
    let node = target.node_of(target.key.as_ref().and_then(|key| value(key.column())));
    dispatcher.write(&[Task { node, sql, parameters: &parameters, rows, is_prepared: true }])
}

fn route(
    node: ExecNode,
    plan: &WritePlan,
    sql: &str,
    dispatcher: Dispatcher,
    rows: Option<&RowStore>,
) -> Result<u64, OrochiError> {
    let Target { table, placements, .. } = dispatcher.target;
    let filter = KeyFilter { value: plan.expressions[0], is_array: false };
    // SAFETY: the expressions are planned and refer to nothing but the statement's parameters. The first is the filter's value.
    let (shards, parameters) = unsafe {
        let states: Vec<_> =
            plan.expressions.iter().map(|value| (node.compile(*value).raw(), value.result_type())).collect();
        let value = parameters::evaluate(states[0].0, node.ps_ExprContext);
        let shards =
            DistributionKey::of(table.oid()).map_or(Shards::All, |key| key.shards(filter, value, placements.len()));
        (shards, parameters::encode_all(&states[1..], node.ps_ExprContext))
    };
    let sql = template::render(sql, |number| dispatcher.aliases().of(number));
    let task = |node| Task { node, sql: &sql, parameters: &parameters, rows, is_prepared: true };
    dispatcher.write(&Vec::from_iter(dispatcher.target.nodes_of(&shards).into_iter().map(task)))
}

/// For statements whose fragments depend on the values of parameters, subqueries or CTEs.
fn deparse_and_run(
    node: ExecNode,
    plan: &WritePlan,
    cte_scans: &[ExecNode],
    mut dispatcher: Dispatcher,
    returned: Option<&RowStore>,
) -> Result<u64, OrochiError> {
    let table = dispatcher.target.table;
    let ctes: Vec<_> = cte_scans.iter().map(|scan| materialize(*scan)).collect();
    let statement = cursors::with_key(plan.statement.copy(), &mut dispatcher, node.executor())?;
    let subqueries = ctes
        .iter()
        .enumerate()
        .fold(Subqueries::new(node.executor(), plan.rereads_settings), |all, (position, rows)| {
            all.with(&cte_name(position), rows)
        });
    let count =
        returning::with_projection(statement, dispatcher, &subqueries, returned, |statement, dispatcher, returned| {
            if plan.strategy != Strategy::Insert {
                return modify::run(statement, dispatcher, &subqueries, returned);
            }
            let _callbacks = broadcast::make_self_contained(statement, dispatcher, &subqueries)?;
            let sql = fragment::insert_sql(
                table,
                statement,
                &fragment::supplied(statement),
                &plan.omitted,
                dispatcher.aliases(),
            )?;
            insert(node, plan, sql, dispatcher, returned)
        })?;
    subqueries.close_exchanges().map(|()| count)
}

fn materialize(scan: ExecNode) -> RowStore {
    // The scan has no target list, and leaves each row in its scan slot.
    let slot = scan.downcast::<pg_sys::CteScanState>().and_then(|scan| field!(scan.ss.ss_ScanTupleSlot));
    let slot = slot.map_or_else(|| unreachable!("expected a CTE scan"), Slot::from);
    let rows = RowStore::with_descriptor(slot.descriptor());
    Row::all_of(scan).filter_map(|_| slot.non_empty()).for_each(|slot| rows.push(Row(slot)));
    rows
}
