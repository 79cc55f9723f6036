//! MERGE pushdown.
//!
//! If ON compares the distribution column with a source column, each node gets the source rows that belong to its shards. Otherwise every
//! node gets all of them, which is only right without an INSERT action.

use super::broadcast::{self, Rows, Sent};
use super::exchange::Delivery;
use super::subquery::Subqueries;
use crate::cluster::executor::write::dispatch::Dispatcher;
use crate::cluster::executor::write::locality::NonLocal;
use crate::cluster::executor::write::row_store::RowStore;
use crate::cluster::executor::write::{distribution_key, fragment, pushdown, tree, views};
use crate::cluster::metadata::map::NodeId;
use crate::cluster::planner::shippable::Shippability;
use crate::cluster::planner::write::serials;
use crate::pg::Rel;
use crate::pg::compat::{self, MergeMatch};
use crate::pg::error::OrochiError;
use crate::pg::node::{Command, Nil, Ref, items, set};
use crate::pg::partition::HashKey;
use crate::pg::pg_sys::{Query, Var};
use std::collections::BTreeMap;

/// `None` for a join.
fn source(statement: Ref<Query>) -> Option<NonLocal> {
    let from = tree::join_tree(statement);
    let index = items!(from.fromlist, RangeTblRef).next()?.rtindex;
    Some(NonLocal { query: statement, index, entry: statement.entry(index)? })
}

/// The source column that equals the distribution column in matching rows.
fn routing_column(statement: Ref<Query>, key: &HashKey) -> Option<Ref<Var>> {
    compat::merge_join_condition(statement)?.conjuncts().into_iter().find_map(|condition| {
        let column = distribution_key::compared_with(condition, statement, key)?.without_relabeling().as_var()?;
        (column.varno != statement.resultRelation && distribution_key::is_convertible(column.vartype, key.value_type()))
            .then_some(column)
    })
}

pub fn pushdown_obstacle(statement: Ref<Query>, table: Rel, key: &HashKey, non_local: &[NonLocal]) -> Option<String> {
    let Some(source) = source(statement).filter(broadcast::is_possible) else {
        return Some("a source that is a join or used as a whole row".into());
    };
    if views::is_through_view(statement) {
        return Some("a view as the target".into());
    }
    let routing = routing_column(statement, key);
    for action in items!(statement.mergeActionList, MergeAction).filter(|_| key.column() != 0) {
        let value = distribution_key::assigned(items!(action.targetList, TargetEntry), key);
        let column = value.and_then(|value| value.without_implicit_casts().as_var());
        let is_routed =
            column.zip(routing).is_some_and(|(one, other)| (one.varno, one.varattno) == (other.varno, other.varattno));
        if !is_routed
            && value.map_or(action.command() == Command::Insert, |value| {
                !distribution_key::is_column(value, statement, key)
            })
        {
            return Some("a value for the distribution column that ON does not compare it with".into());
        }
    }
    let shipped = pushdown::shipped_part(statement, &[non_local, &[source]].concat());
    set!(shipped, returningList = Nil);
    restore_serial_defaults(shipped, table);
    pushdown::obstacle(shipped.node(), Shippability::NodeDependent)
}

/// Lets each node draw the values of serial and identity columns from its own sequence.
fn restore_serial_defaults(statement: Ref<Query>, table: Rel) {
    for entry in
        items!(statement.mergeActionList, MergeAction).flat_map(|action| items!(action.targetList, TargetEntry))
    {
        if serials::is_default(entry, table) {
            set!(entry, expr = tree::default_for(entry.value()));
        }
    }
}

/// Runs a statement without a [`pushdown_obstacle`]. `None` if its source cannot be sent.
pub fn push_down(
    statement: Ref<Query>,
    dispatcher: Dispatcher,
    non_local: &[NonLocal],
    subqueries: &Subqueries,
    returned: Option<&RowStore>,
) -> Result<Option<u64>, OrochiError> {
    let target = dispatcher.target;
    let (source, key) = source(statement)
        .zip(target.key.as_ref())
        .ok_or_else(|| OrochiError::Internal("MERGE cannot be pushed down".into()))?;
    restore_serial_defaults(statement, target.table);
    let for_all_nodes = || {
        let nodes = target.nodes();
        dispatcher.push_down(&nodes, |aliases| vec![fragment::sql(statement, aliases); nodes.len()], returned).map(Some)
    };
    if non_local.is_empty() && fragment::is_distributed(source.entry) {
        return for_all_nodes();
    }
    let routing = routing_column(statement, key);
    let sent = broadcast::send(&source, Delivery { target, nodes: &target.nodes(), key: routing }, subqueries)?;
    let (Rows { columns, values }, routing) = match (sent, routing) {
        (None, _) => return Ok(None),
        (Some(Sent::Values(rows)), Some(routing)) => (rows, routing),
        (Some(sent), _) => {
            sent.substitute(&source);
            return for_all_nodes();
        }
    };
    let mut rows: BTreeMap<NodeId, Vec<_>> = BTreeMap::new();
    if items!(statement.mergeActionList, MergeAction)
        .any(|action| compat::merge_match(action) == MergeMatch::NotMatchedBySource)
    {
        rows.extend(target.nodes().into_iter().map(|node| (node, Vec::new())));
    }
    for row in values {
        // A number outside the column's range matches nothing, and fails on any node that inserts it.
        let value = distribution_key::converted(row[routing.varattno as usize - 1], key.value_type());
        rows.entry(target.node_of(value)).or_default().push(row);
    }
    let fragment = |rows, aliases| {
        broadcast::substitute(&source, &columns, rows);
        fragment::sql(statement, aliases)
    };
    let nodes = Vec::from_iter(rows.keys().copied());
    dispatcher
        .push_down(&nodes, |aliases| rows.into_values().map(|rows| fragment(rows, aliases)).collect(), returned)
        .map(Some)
}
