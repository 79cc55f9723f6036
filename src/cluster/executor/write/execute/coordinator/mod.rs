//! UPDATE, DELETE and MERGE that cannot be pushed down.
//!
//! 1. The coordinator fetches the target's rows ([`target_scan`]) and selects those to modify.
//! 2. It locks them ([`row_locks`]). If some have changed, it selects again with their latest versions. As in EvalPlanQual, all other
//!    inputs stay those of the statement's snapshot ([`fixed_inputs`]).
//! 3. It computes the new values, once per row, and sends them with each row's location.
//!
//! [`decompose`] derives the queries for these steps. Rows whose distribution column changes go through [`row_movement`].
//! If conditions have VOLATILE functions, each row takes all steps before the next one is selected ([`row_by_row`]).

mod decompose;
mod fixed_inputs;
mod row_by_row;
mod row_locks;
mod row_movement;
mod target_scan;

use super::broadcast;
use super::subquery::{Subqueries, store_entry};
use crate::cluster::executor::write::dispatch::Dispatcher;
use crate::cluster::executor::write::errors::concurrent_update;
use crate::cluster::executor::write::row_store::{Row, RowStore};
use crate::cluster::executor::write::{distribution_key, fragment, tree, volatile};
use crate::cluster::metadata::map::NodeId;
use crate::pg::error::OrochiError;
use crate::pg::memory::ScratchContext;
use crate::pg::node::{Command, NodeRef, Ref};
use crate::pg::pg_sys::Query;
use decompose::{ACTION, Decomposed, NODE};
use row_locks::RowLocations;
use row_movement::RowMover;
use std::collections::BTreeMap;

const BATCH_ROWS: usize = 2000;
const MAX_ATTEMPTS: usize = 40;
const SELECTED: &str = "orochi_selected";
const CONFLICT: &str = "Rows were modified after the coordinator had selected them.";

/// The dispatcher must have a snapshot. Returns the number of modified rows.
pub fn run(
    statement: Ref<Query>,
    dispatcher: Dispatcher,
    subqueries: &Subqueries,
    returned: Option<&RowStore>,
) -> Result<u64, OrochiError> {
    let table = dispatcher.target.table;
    let steps = Decomposed::new(statement, dispatcher.target)?;
    let _callbacks = broadcast::make_self_contained(steps.fragment, dispatcher, subqueries)?;
    // FOR UPDATE applies the policies for UPDATE.
    let locks = statement.command() == Command::Update || tree::target(statement).securityQuals.is_null();
    let (count, expected, locations) = if subqueries.observes_changes(steps.selection.node()) {
        row_by_row::run(statement, &steps, dispatcher, subqueries, locks, returned)?
    } else {
        let (selected, locations, dispatcher) = select(statement, &steps, dispatcher, subqueries, locks)?;
        let moves_rows = statement.command() == Command::Update && steps.new_keys.iter().any(Option::is_some);
        let is_observed = dispatcher.after_row.is_some()
            || steps.projection.iter().any(|entry| subqueries.observes_changes(entry.node()))
            || moves_rows && (subqueries.observes_changes(statement.node()) || volatile::checks_observe_changes(table));
        let write = if is_observed && selected.len() > 1 { write_singly } else { write_batches };
        (write(&selected, &steps, dispatcher, subqueries, returned)?, selected.len() as u64, locations)
    };
    // Triggers may have skipped some rows, which are then still in their place.
    if !locks && count < expected && count + locations.count_unmodified(dispatcher)? < expected {
        return Err(concurrent_update(table.oid(), CONFLICT));
    }
    Ok(count)
}

/// Returns the selected rows, their locations, and a dispatcher whose fragments find them there.
fn select<'a>(
    statement: Ref<Query>,
    steps: &Decomposed,
    dispatcher: Dispatcher<'a>,
    subqueries: &Subqueries,
    locks: bool,
) -> Result<(RowStore, RowLocations, Dispatcher<'a>), OrochiError> {
    let inputs = fixed_inputs::materialize(steps.selection, subqueries)?;
    let subqueries = inputs.iter().fold(subqueries.clone(), |all, (name, rows)| all.with(name, rows));
    let filtered = fixed_inputs::with_implied_filters(statement, steps.selection, &inputs);
    let (mut rows, query) = target_scan::fetch(filtered, steps.selection, dispatcher, None)?;
    for attempt in 0..MAX_ATTEMPTS {
        let (selected, mut locations) =
            (RowStore::new(steps.selection.outputs().map(Ref::value)), RowLocations::default());
        let keep = |row: Row| {
            // UPDATE and DELETE use one match for a row. For MERGE, the row's node reports the second one.
            if row.value(ACTION).is_some() && (locations.add(row) || statement.command() == Command::Merge) {
                selected.push(row);
            }
            Ok(())
        };
        subqueries.with(target_scan::NAME, &rows).run(query, keep)?;
        if !locks {
            return Ok((selected, locations, dispatcher.latest()));
        }
        let outdated = locations.lock(dispatcher, statement.command() == Command::Delete)?;
        if outdated.is_empty() {
            return Ok((selected, locations, if attempt == 0 { dispatcher } else { dispatcher.latest() }));
        }
        rows = target_scan::refresh(&rows, statement, steps.selection, dispatcher, &outdated)?;
    }
    Err(concurrent_update(dispatcher.target.table.oid(), CONFLICT))
}

fn projection(selected: &RowStore, steps: &Decomposed) -> Ref<Query> {
    tree::select(steps.projection.clone(), Some(store_entry(SELECTED, selected)), Vec::new())
}

/// Computes all new values, and then writes them.
fn write_batches(
    selected: &RowStore,
    steps: &Decomposed,
    dispatcher: Dispatcher,
    subqueries: &Subqueries,
    returned: Option<&RowStore>,
) -> Result<u64, OrochiError> {
    if selected.len() == 0 {
        return Ok(0);
    }
    if selected.len() > BATCH_ROWS {
        dispatcher.scope.open();
    }
    let (mover, values, mut count) =
        (RowMover::new(steps.fragment, dispatcher), RowStore::new(steps.columns.clone()), 0);
    subqueries.with(SELECTED, selected).run_into(projection(selected, steps), &values)?;
    for _ in 0..values.len().div_ceil(BATCH_ROWS) {
        count += write_batch(&mut values.rows().take(BATCH_ROWS), steps, dispatcher, &mover, returned)?;
    }
    Ok(count + mover.insert(returned)?)
}

/// Writes each row before it computes the next one. The statement's snapshot hides these rows from subqueries and STABLE functions.
fn write_singly(
    selected: &RowStore,
    steps: &Decomposed,
    dispatcher: Dispatcher,
    subqueries: &Subqueries,
    returned: Option<&RowStore>,
) -> Result<u64, OrochiError> {
    dispatcher.scope.open();
    let mut count = 0;
    subqueries.with(SELECTED, selected).run(projection(selected, steps), |row| {
        let _scratch = ScratchContext::enter();
        let mover = RowMover::new(steps.fragment, dispatcher);
        count += write_batch(&mut std::iter::once(row), steps, dispatcher, &mover, returned)?;
        count += mover.insert(returned)?;
        Ok(())
    })?;
    Ok(count)
}

fn write_batch(
    rows: &mut dyn Iterator<Item = Row>,
    steps: &Decomposed,
    dispatcher: Dispatcher,
    mover: &RowMover,
    returned: Option<&RowStore>,
) -> Result<u64, OrochiError> {
    let _scratch = ScratchContext::enter();
    let [mut staying, mut moving]: [BTreeMap<NodeId, Vec<_>>; 2] = Default::default();
    for row in rows {
        let values = row.constants(&steps.columns);
        let new_key =
            row.value(ACTION).and_then(|action| steps.new_keys[action.value()]).map(|position| values[position]);
        let (batch, node) = match row.value(NODE).map(|node| node.value() as NodeId) {
            None => (&mut staying, dispatcher.target.node_of(new_key.and_then(NodeRef::datum))),
            Some(node)
                if new_key.is_some_and(|new| !distribution_key::is_same_constant(values[decompose::OLD_KEY], new)) =>
            {
                (&mut moving, node)
            }
            Some(node) => (&mut staying, node),
        };
        batch.entry(node).or_default().push(values);
    }
    mover.delete(moving.into_iter().map(|(node, rows)| (node, steps.fragment_for(rows))).collect())?;
    let fragments =
        staying.into_iter().map(|(node, rows)| (node, fragment::sql(steps.fragment_for(rows), dispatcher.aliases())));
    dispatcher.write_each(&Vec::from_iter(fragments), returned)
}
