//! Statements whose conditions see the rows written so far, as in `DELETE FROM t WHERE row_count() > 3`.
//!
//! Each selected row is locked and written before the conditions are evaluated for the next one. If a row has changed, UPDATE and DELETE
//! recheck its latest version, as EvalPlanQual does. In MERGE, the remaining rows are only locked, and the selection starts
//! again without those that are written.

use super::decompose::{ACTION, Decomposed};
use super::row_locks::RowLocations;
use super::{CONFLICT, MAX_ATTEMPTS, target_scan, write_singly};
use crate::cluster::executor::write::dispatch::Dispatcher;
use crate::cluster::executor::write::errors::concurrent_update;
use crate::cluster::executor::write::execute::subquery::Subqueries;
use crate::cluster::executor::write::row_store::{Row, RowStore};
use crate::pg::error::OrochiError;
use crate::pg::memory::ScratchContext;
use crate::pg::node::{Command, Ref};
use crate::pg::pg_sys::Query;

/// Returns the numbers of modified and of selected rows, and the locations of the latter.
pub fn run(
    statement: Ref<Query>,
    steps: &Decomposed,
    dispatcher: Dispatcher,
    subqueries: &Subqueries,
    locks: bool,
    returned: Option<&RowStore>,
) -> Result<(u64, u64, RowLocations), OrochiError> {
    // Within the scope, a later attempt finds the written rows unchanged and at their old locations.
    dispatcher.scope.open();
    let (mut count, mut expected, mut written) = (0, 0, RowLocations::default());
    let (mut rows, query) = target_scan::fetch(statement, steps.selection, dispatcher, None)?;
    for attempt in 0..MAX_ATTEMPTS {
        let (mut matched, mut conflicts, mut has_inserted) = (RowLocations::default(), RowLocations::default(), false);
        subqueries.with(target_scan::NAME, &rows).run(query, |row| {
            if row.value(ACTION).is_none() {
                return Ok(());
            }
            // UPDATE and DELETE use one match for a row. For MERGE, the row's node reports the second one.
            let is_done = if matched.add(row) { written.contains(row) } else { statement.command() != Command::Merge };
            if is_done {
                return Ok(());
            }
            let (_scratch, mut own) = (ScratchContext::enter(), RowLocations::default());
            let exists = own.add(row);
            let (deletes, selected) =
                (statement.command() == Command::Delete, RowStore::new(steps.selection.outputs().map(Ref::value)));
            let mut select = |row| {
                selected.push(row);
                written.add(row);
            };
            let outdated = if locks { own.lock(dispatcher, deletes)? } else { RowLocations::default() };
            let writer = if locks && attempt == 0 && outdated.is_empty() { dispatcher } else { dispatcher.latest() };
            if outdated.is_empty() && conflicts.is_empty() {
                select(row);
            } else if statement.command() == Command::Merge {
                conflicts.append(outdated);
            } else {
                let (rows, query) = target_scan::fetch(statement, steps.selection, dispatcher, Some(&outdated))?;
                subqueries
                    .with(target_scan::NAME, &rows)
                    .execute(query, |top| Row::all_of(top).take(1).for_each(select));
            }
            if selected.len() > 0 {
                has_inserted |= !exists;
                expected += 1;
                count += write_singly(&selected, steps, writer, subqueries, returned)?;
            }
            Ok(())
        })?;
        if conflicts.is_empty() {
            return Ok((count, expected, written));
        }
        // Another attempt could not tell which rows MERGE has inserted.
        if has_inserted {
            break;
        }
        rows = target_scan::refresh(&rows, statement, steps.selection, dispatcher, &conflicts)?;
    }
    Err(concurrent_update(dispatcher.target.table.oid(), CONFLICT))
}
