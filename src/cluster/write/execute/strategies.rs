//! Runs a write by the strategy that its plan names.

use super::insert::Inserter;
use super::subquery::Subqueries;
use super::{broadcast, modify, returning};
use crate::cluster::connection::relay;
use crate::cluster::deparse::template;
use crate::cluster::shard_pruning::{DistributionKey, KeyFilter, Shards};
use crate::cluster::write::dispatch::{Dispatcher, Task};
use crate::cluster::write::reference::capture::{self, Capture};
use crate::cluster::write::row_store::{Row, RowStore};
use crate::cluster::write::scope::Scope;
use crate::cluster::write::target::{self, Target};
use crate::cluster::write::triggers::Triggers;
use crate::cluster::write::write_plan::{Strategy, WritePlan, cte_name};
use crate::cluster::write::{cursors, fragment, reference, transition, tree, views, volatile};
use crate::cluster::{parameters, part};
use crate::pg::error::OrochiError;
use crate::pg::node::{Ref, field};
use crate::pg::pg_sys::{self, CmdType, ModifyTableState, PlanState, ScanState};
use std::rc::Rc;

pub fn run(
    node: Ref<PlanState>,
    plan: &WritePlan,
    cte_scans: &[Ref<PlanState>],
    scope: &Rc<Scope>,
    returned: Option<&RowStore>,
) -> Result<(), OrochiError> {
    capture::flush_enclosing()?;
    let entry = tree::target(plan.statement);
    let table = target::open(entry.relid);
    let target = Target::new(table.rel(), &plan.distribution)?;
    let fired = target::UserTriggers::of(target.table);
    let only_inserts = plan.statement.commandType == CmdType::CMD_INSERT && plan.statement.onConflict.is_null();
    if fired.per_cascaded_statement && !only_inserts && relay::is_available() {
        scope.open();
    }
    if plan.has_querying_policies || fired.any || volatile::checks_observe_changes(target.table) {
        scope.runs_user_code.set(true);
    }
    if plan.strategy == Strategy::Replicate {
        replicate(node, plan, &target, scope, returned)?;
        return scope.leave();
    }
    // SAFETY: the node is running, and the index is that of its result relation.
    let triggers = unsafe { Triggers::of(node.state, plan.relation.cast_unsigned(), plan.statement.raw()) };
    triggers.before();
    let dispatcher = Dispatcher {
        target: &target,
        scope,
        owner: views::owner(plan.statement, entry),
        transition_tables: triggers.tables,
        after_row: None,
    };
    let count = match &plan.template {
        Some(sql) if plan.strategy == Strategy::Router => route(node, plan, sql, dispatcher, returned)?,
        Some(sql) => insert(
            node,
            plan,
            template::render(sql, |number| part::alias(target.map.version, number)),
            dispatcher,
            returned,
        )?,
        None => deparse_and_run(node, plan, cte_scans, dispatcher, returned)?,
    };
    triggers.after();
    if plan.statement.canSetTag {
        // SAFETY: a counter of the running executor.
        unsafe { (*node.state).es_processed += count };
    }
    scope.leave()
}

fn child_rows(node: Ref<PlanState>) -> impl Iterator<Item = Row> {
    field!(node.lefttree).into_iter().flat_map(Row::all_of)
}

fn replicate(
    node: Ref<PlanState>,
    plan: &WritePlan,
    target: &Target,
    scope: &Rc<Scope>,
    returned: Option<&RowStore>,
) -> Result<(), OrochiError> {
    if plan.statement.commandType != CmdType::CMD_INSERT || !plan.statement.onConflict.is_null() {
        reference::lock(target)?;
    }
    // Only foreign key actions leave their triggers to an enclosing statement.
    let is_cascade =
        field!(node.state).is_some_and(|estate| estate.es_top_eflags & pg_sys::EXEC_FLAG_SKIP_TRIGGERS as i32 != 0);
    let is_unbatched = plan.is_unbatched || volatile::storing_observes_changes(target.table, volatile::ALL_EVENTS);
    let capture = Capture::begin(target, scope, is_unbatched, is_cascade)?;
    // SAFETY: the child is a ModifyTable whose first result relation is the table. It runs to its end below.
    unsafe { capture.attach((*node.lefttree.cast::<ModifyTableState>()).resultRelInfo, node.state) };
    child_rows(node).for_each(|row| returned.into_iter().for_each(|returned| returned.push(row)));
    capture.flush()
}

fn insert(
    node: Ref<PlanState>,
    plan: &WritePlan,
    sql: String,
    dispatcher: Dispatcher,
    returned: Option<&RowStore>,
) -> Result<u64, OrochiError> {
    let mut inserter = Inserter::new(sql, dispatcher, returned);
    inserter.is_unbatched = plan.is_unbatched;
    inserter.is_ordered = dispatcher.scope.runs_user_code.get()
        && volatile::storing_observes_changes(dispatcher.target.table, volatile::insert_events(plan.statement));
    // SAFETY: the subplan of an INSERT returns rows of the table.
    child_rows(node).try_for_each(|row| unsafe { inserter.push(row) })?;
    inserter.finish()
}

fn route(
    node: Ref<PlanState>,
    plan: &WritePlan,
    sql: &str,
    dispatcher: Dispatcher,
    rows: Option<&RowStore>,
) -> Result<u64, OrochiError> {
    let Target { table, map, placements, .. } = dispatcher.target;
    let filter = KeyFilter { value: plan.expressions[0], is_array: false };
    // SAFETY: the expressions are planned and refer to nothing but the statement's parameters. The first is the filter's value.
    let (shards, parameters) = unsafe {
        let states: Vec<_> = plan
            .expressions
            .iter()
            .map(|value| (pg_sys::ExecInitExpr(value.raw(), node.raw()), value.result_type()))
            .collect();
        let value = parameters::evaluate(states[0].0, node.ps_ExprContext);
        let shards =
            DistributionKey::of(table.oid()).map_or(Shards::All, |key| key.shards(filter, value, placements.len()));
        (shards, parameters::written(&states[1..], node.ps_ExprContext))
    };
    // A shard has no column privileges, so a plan for it alone would omit readable columns from constraint violations.
    let alias = shards.single().filter(|_| transition::may_see_all(table.oid())).map_or_else(
        || part::alias(map.version, 0),
        |shard| part::alias_of_shard(map.version, shard, placements.len()),
    );
    let sql =
        template::render(sql, |number| if number == 0 { alias.clone() } else { part::alias(map.version, number) });
    let task = |node| Task { node, sql: &sql, parameters: &parameters, rows, is_prepared: true };
    dispatcher.write(&Vec::from_iter(dispatcher.target.nodes_of(&shards).into_iter().map(task)))
}

/// For statements whose fragments depend on the values of parameters, subqueries or CTEs.
fn deparse_and_run(
    node: Ref<PlanState>,
    plan: &WritePlan,
    cte_scans: &[Ref<PlanState>],
    dispatcher: Dispatcher,
    returned: Option<&RowStore>,
) -> Result<u64, OrochiError> {
    let table = dispatcher.target.table;
    let ctes: Vec<_> = cte_scans.iter().map(|scan| materialize(*scan)).collect();
    // SAFETY: the executor state outlives this call, and the parameters are those of the statement.
    let (estate, statement) = unsafe {
        let estate = Ref::of(node.state);
        (estate, Ref::of(cursors::with_key(plan.statement.copy().raw(), dispatcher, estate.es_param_list_info)?))
    };
    let subqueries = ctes
        .iter()
        .enumerate()
        .fold(Subqueries::new(estate), |all, (position, rows)| all.with(&cte_name(position), rows));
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
                dispatcher.target.map.version,
            )?;
            insert(node, plan, sql, dispatcher, returned)
        })?;
    subqueries.close_exchanges().map(|()| count)
}

fn materialize(scan: Ref<PlanState>) -> RowStore {
    // SAFETY: a CTE scan without a target list, which leaves each row in its scan slot. The slot lives as long as the query.
    unsafe {
        let slot = (*scan.raw().cast::<ScanState>()).ss_ScanTupleSlot;
        let rows = RowStore::with_descriptor((*slot).tts_tupleDescriptor);
        Row::all_of(scan).filter_map(|_| Row::new(slot)).for_each(|row| rows.push(row));
        rows
    }
}
