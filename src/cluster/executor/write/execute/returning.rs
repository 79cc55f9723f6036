//! RETURNING lists that other nodes cannot evaluate. The nodes return the columns, and the coordinator computes the list from them.

use super::subquery::{Subqueries, store_entry};
use super::{constants, modify};
use crate::cluster::executor::write::dispatch::Dispatcher;
use crate::cluster::executor::write::row_store::RowStore;
use crate::cluster::executor::write::{locality, pushdown, tree, volatile};
use crate::cluster::planner::shippable::Shippability;
use crate::pg::compat;
use crate::pg::error::OrochiError;
use crate::pg::node::{Command, Nil, NodeRef, Ref, child, children, construct, items, set};
use crate::pg::pg_sys::Query;
use std::cell::OnceCell;

const NAME: &str = "orochi_returned";

/// Folds a statement's constants, and calls `write` with the store for its RETURNING list, which may have been replaced.
pub fn with_projection(
    statement: Ref<Query>,
    dispatcher: Dispatcher,
    subqueries: &Subqueries,
    returned: Option<&RowStore>,
    write: impl FnOnce(Ref<Query>, Dispatcher, Option<&RowStore>) -> Result<u64, OrochiError>,
) -> Result<u64, OrochiError> {
    let list = children!(statement.returningList);
    let folds_late = list.iter().any(|entry| entry.contains(&mut |node| sees_first_row(node, subqueries)));
    if folds_late {
        set!(statement, returningList = Nil);
    }
    let statement = constants::fold(statement, subqueries);
    if folds_late {
        set!(statement, returningList = list);
    }
    let Some(result) =
        returned.filter(|_| folds_late || needs_coordinator(statement) || needs_snapshot(statement, dispatcher))
    else {
        return write(statement, dispatcher, returned);
    };
    let statement = tree::as_query(compat::expand_returning(statement));
    // RETURNING needs at least one column.
    let mut inputs = vec![construct::boolean(true)];
    let outputs = tree::target_list(
        items!(statement.returningList, TargetEntry)
            .map(|entry| restore_records(tree::over_inputs(entry.value(), &mut inputs))),
    );
    set!(statement, returningList = tree::target_list(inputs.clone()));
    let rows = RowStore::new(inputs.into_iter().map(pushdown::in_transit));
    let projection = tree::select(outputs, Some(store_entry(NAME, &rows)), Vec::new());
    if !subqueries.observes_changes(projection.node()) && !volatile::reads_drawn_values(projection.node()) {
        let count = write(statement, dispatcher, Some(&rows))?;
        return subqueries.with(NAME, &rows).run_into(projection, result).map(|()| count);
    }
    let folded = OnceCell::new();
    let after_row = || {
        if rows.len() == 0 {
            return Ok(());
        }
        let projection =
            folded.get_or_init(|| subqueries.keep(constants::fold_after_first_row(projection.copy(), subqueries)));
        subqueries.with(NAME, &rows.take()).run_into(*projection, result)
    };
    dispatcher.scope.open();
    write(statement, Dispatcher { after_row: Some(&after_row), ..dispatcher }, Some(&rows))
}

/// An uncorrelated subquery in RETURNING runs once, after the first row has been written.
fn sees_first_row(node: NodeRef, subqueries: &Subqueries) -> bool {
    node.as_query().is_some_and(|query| !query.is_correlated() && subqueries.observes_changes(node))
}

fn needs_coordinator(statement: Ref<Query>) -> bool {
    let Some(list) = child!(statement.returningList) else { return false };
    let is_in_list = |query| list.contains(&mut |node| node.cast() == Some(query));
    pushdown::returns_pseudo_type(statement)
        || pushdown::returns_joined_records(statement)
        || pushdown::obstacle(list, Shippability::NodeDependent).is_some()
        || list.has_sublinks() && locality::non_local(statement).iter().any(|relation| is_in_list(relation.query))
}

/// Whether the list reads tables, and its fragment may have a later snapshot, because the coordinator rechecks changed rows.
fn needs_snapshot(statement: Ref<Query>, dispatcher: Dispatcher) -> bool {
    let reads =
        |list: NodeRef| (list.has_sublinks() || pushdown::calls_user_code(list)) && !volatile::observes_changes(list);
    statement.command() != Command::Insert
        && child!(statement.returningList).is_some_and(reads)
        && modify::pushdown_obstacle(statement, dispatcher.target.table, &locality::non_local(statement)).is_some()
}

/// Makes an expression read its columns in the form of [`pushdown::in_transit`].
fn restore_records(value: NodeRef) -> NodeRef {
    tree::map_columns(value, &mut |column| match pushdown::is_record(column.node()) {
        true => tree::relabeled(pushdown::in_transit(column.node()).as_column(1, column.varattno), column.vartype),
        false => column.node(),
    })
}
