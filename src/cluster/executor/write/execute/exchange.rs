//! Broadcasts or repartitions a relation to the nodes that modify the target.

use super::broadcast::{self, Rows, Sent};
use super::subquery::Subqueries;
use crate::cluster::executor::exchange::{self, Exchange, Partitioning, Routing};
use crate::cluster::executor::write::locality::NonLocal;
use crate::cluster::executor::write::row_store::{Row, RowStore};
use crate::cluster::executor::write::target::Target;
use crate::cluster::executor::write::{distribution_key, tree};
use crate::cluster::metadata::map::NodeId;
use crate::pg::catalog;
use crate::pg::error::OrochiError;
use crate::pg::node::{EntryKind, NodeList, NodeRef, Ref, make, nodes, set};
use crate::pg::partition::HashKey;
use crate::pg::pg_sys::{RangeTblEntry, Var};

/// The most rows that are sent as VALUES, which takes no further round trip.
const MAX_VALUES: usize = 1000;

/// Where the rows of a relation are needed.
#[derive(Clone, Copy)]
pub struct Delivery<'a> {
    pub target: &'a Target<'a>,
    pub nodes: &'a [NodeId],
    /// A column of the relation. If it is set, an exchange gives each row only to the node with that value's shard.
    pub key: Option<Ref<Var>>,
}

impl Delivery<'_> {
    pub fn is_possible(self, relation: &NonLocal) -> bool {
        exchange::is_enabled()
            && self.key.is_none_or(|column| self.target.key.as_ref().is_some_and(|key| hashes_like(column, key)))
            && tree::used_columns(relation.query, relation.index).values().all(|it| exchange::is_supported(it.node()))
    }
}

fn hashes_like(column: Ref<Var>, key: &HashKey) -> bool {
    exchange::hash_family(column.vartype).is_some_and(|(family, _)| family == key.family())
        && catalog::is_deterministic(key.collation())
}

/// The column by which a relation in FROM or USING can be repartitioned, because WHERE equates it with the distribution column.
pub fn partition_column(relation: &NonLocal, key: &HashKey) -> Option<Ref<Var>> {
    tree::quals(relation.query).into_iter().find_map(|condition| {
        let column = distribution_key::compared_with(condition, relation.query, key)?.without_relabeling().as_var()?;
        (column.varno == relation.index && hashes_like(column, key)).then_some(column)
    })
}

/// The delivery must be possible.
pub fn send(relation: &NonLocal, delivery: Delivery, subqueries: &Subqueries) -> Result<Sent, OrochiError> {
    let query = broadcast::query(relation);
    let outputs = Vec::from_iter(query.outputs().map(Ref::value));
    let columns = Vec::from_iter(outputs.iter().copied().map(tree::base_null));
    // Only the columns in use travel, but at least one.
    let mut used = Vec::from_iter((0..outputs.len()).filter(|index| outputs[*index].as_var().is_some()));
    used.extend(used.is_empty().then_some(0));
    let position = |index: usize| used.iter().position(|other| *other == index);
    let widen = |value: &dyn Fn(usize, NodeRef) -> NodeRef| {
        Vec::from_iter(
            columns.iter().zip(0..).map(|(null, index)| position(index).map_or(*null, |at| value(at, *null))),
        )
    };
    set!(query, targetList = tree::target_list(used.iter().map(|index| outputs[*index])));

    let column = delivery.key.and_then(|key| position(key.varattno as usize - 1));
    let partitioning = column.map(|column| Partitioning { column, placements: delivery.target.placements.clone() });
    let routing = Routing { consumers: delivery.nodes.iter().copied().collect(), partitioning };
    let (mut exchange, buffer) =
        (Exchange::new(delivery.target.map.me, routing), RowStore::new(query.outputs().map(Ref::value)));
    let is_buffered = subqueries.execute(query, |top| {
        // A table without statistics is estimated at a few thousand rows.
        if top.plan().plan_rows > 10.0 * MAX_VALUES as f64 {
            return exchange.send_plan(*top).map(|()| false);
        }
        Row::all_of(top).for_each(|row| buffer.push(row));
        Ok(true)
    })?;
    if is_buffered && buffer.len() <= MAX_VALUES {
        let values = buffer.rows().map(|row| widen(&|at, null| row.constant(at, null))).collect();
        return Ok(Sent::Values(Rows { columns, values }));
    } else if is_buffered {
        // SAFETY: all rows of a store come in its one slot.
        unsafe { exchange.send_rows(buffer.rows().map(|row| row.0)) }?;
    }

    let function = function_entry(exchange.id, &Vec::from_iter(used.iter().map(|index| columns[*index])));
    subqueries.keep_open(exchange);
    let outputs = tree::target_list(widen(&|at, null| null.as_column(1, at as i16 + 1)));
    let entry = tree::new_entry(EntryKind::Subquery, tree::alias("orochi_rows", columns.len()));
    set!(entry, subquery = tree::select(outputs, Some(function), Vec::new()));
    Ok(Sent::Exchange(entry))
}

/// The entry that reads an exchange whose columns have the types of these expressions.
fn function_entry(id: i64, columns: &[NodeRef]) -> Ref<RangeTblEntry> {
    let names = tree::alias("orochi_exchange", columns.len());
    let function = make!(
        RangeTblFunction,
        funcexpr = exchange::sql::consuming_call(id),
        funccolcount = columns.len() as i32,
        funccolnames = nodes!(names.colnames),
        funccoltypes = NodeList::of_oids(columns.iter().map(|column| column.result_type())),
        funccoltypmods = NodeList::of_ints(columns.iter().map(|column| column.typmod())),
        funccolcollations = NodeList::of_oids(columns.iter().map(|column| column.collation()))
    );
    let entry = tree::new_entry(EntryKind::Function, names);
    set!(entry, functions = vec![function]);
    entry
}
