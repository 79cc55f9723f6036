//! UPDATE, DELETE and MERGE of a distributed table: pushed down if the nodes can find the rows, and otherwise left to [`coordinator`].

use super::exchange::{self, Delivery};
use super::subquery::Subqueries;
use super::{broadcast, coordinator, merge, reads};
use crate::cluster::executor::write::dispatch::Dispatcher;
use crate::cluster::executor::write::locality::{self, NonLocal};
use crate::cluster::executor::write::row_store::RowStore;
use crate::cluster::executor::write::{distribution_key, fragment, pushdown, tree};
use crate::cluster::planner::shippable::Shippability;
use crate::pg::Rel;
use crate::pg::error::OrochiError;
use crate::pg::node::{Command, Nil, Ref, set};
use crate::pg::partition::HashKey;
use crate::pg::pg_sys::Query;

/// A relation with fewer estimated rows is always broadcast.
const SMALL_RELATION_ROWS: f64 = 1000.0;
/// Handling a target row on the coordinator costs about as much as broadcasting this many rows.
const TARGET_ROW_COST: f64 = 10.0;

/// The statement's constants must be folded. Returns the number of modified rows.
pub fn run(
    statement: Ref<Query>,
    dispatcher: Dispatcher,
    subqueries: &Subqueries,
    returned: Option<&RowStore>,
) -> Result<u64, OrochiError> {
    let (pushed, target) = (statement.copy(), dispatcher.target);
    let non_local = locality::non_local(pushed);
    if dispatcher.after_row.is_none()
        && !subqueries.rereads_settings
        && pushdown_obstacle(pushed, target.table, &non_local).is_none()
        && !is_broadcast_costly(pushed, &non_local, subqueries)
    {
        broadcast::finish(pushed, dispatcher);
        let push_down = if pushed.command() == Command::Merge { merge::push_down } else { push_down };
        if let Some(count) = push_down(pushed, dispatcher, &non_local, subqueries, returned)? {
            return Ok(count);
        }
    }
    let here = (reads::tables(statement.node()).len() > 1).then_some(target.map.me);
    let nodes = distribution_key::nodes(statement, target).into_iter().chain(here);
    dispatcher.with_snapshot(nodes, |dispatcher| coordinator::run(statement, dispatcher, subqueries, returned))
}

/// Runs an UPDATE or DELETE on the nodes. `None` if a relation cannot be sent.
fn push_down(
    statement: Ref<Query>,
    dispatcher: Dispatcher,
    non_local: &[NonLocal],
    subqueries: &Subqueries,
    returned: Option<&RowStore>,
) -> Result<Option<u64>, OrochiError> {
    let target = dispatcher.target;
    let nodes = distribution_key::nodes(statement, target);
    for relation in non_local {
        let key = target.key.as_ref().and_then(|key| exchange::partition_column(relation, key));
        let Some(sent) = broadcast::send(relation, Delivery { target, nodes: &nodes, key }, subqueries)? else {
            return Ok(None);
        };
        sent.substitute(relation);
    }
    dispatcher.push_down(&nodes, |aliases| vec![fragment::sql(statement, aliases); nodes.len()], returned).map(Some)
}

/// Why the nodes cannot execute a statement, even with its non-local relations broadcast.
pub fn pushdown_obstacle(statement: Ref<Query>, table: Rel, non_local: &[NonLocal]) -> Option<String> {
    let key = HashKey::of(table)?;
    // JOIN USING and join aliases depend on the column names, which a broadcast does not keep.
    let has_joins = tree::entries(statement).any(|(_, entry)| entry.is_join());
    if let Some(relation) =
        non_local.iter().find(|relation| has_joins || relation.query != statement || !broadcast::is_possible(relation))
    {
        return Some(format!("rows of \"{}\" that are not co-located", relation.entry.name()));
    }
    if pushdown::returns_joined_records(statement) {
        return Some("an anonymous record in RETURNING".into());
    }
    if statement.command() == Command::Merge {
        return merge::pushdown_obstacle(statement, table, &key, non_local);
    }
    if !distribution_key::is_unchanged(statement, &key) {
        return Some("an assignment to the distribution column".into());
    }
    let shipped = pushdown::shipped_part(statement, non_local);
    set!(shipped, returningList = Nil);
    pushdown::obstacle(shipped.node(), Shippability::Random)
}

/// Whether a few target rows are joined with a large relation, whose matches the coordinator can look up instead.
fn is_broadcast_costly(statement: Ref<Query>, non_local: &[NonLocal], subqueries: &Subqueries) -> bool {
    let rows: f64 = non_local.iter().map(|relation| subqueries.estimate_rows(broadcast::query(relation))).sum();
    if rows < SMALL_RELATION_ROWS || statement.command() == Command::Merge {
        return false;
    }
    let conditions = tree::restrictions(statement, statement.resultRelation);
    (!conditions.is_empty() || rows > broadcast::MAX_ROWS as f64)
        && subqueries.estimate_rows(tree::select_from(statement, tree::target(statement), Vec::new(), conditions))
            * TARGET_ROW_COST
            < rows
}
