//! Relations that a fragment needs and its node does not have. The coordinator reads them once, and sends a few rows as VALUES,
//! and more through an [`exchange`].

use super::callback::Callbacks;
use super::exchange::{self, Delivery};
use super::subquery::Subqueries;
use crate::cluster::executor::write::dispatch::Dispatcher;
use crate::cluster::executor::write::errors::unsupported;
use crate::cluster::executor::write::locality::{self, NonLocal};
use crate::cluster::executor::write::row_store::Row;
use crate::cluster::executor::write::{pushdown, tree, views};
use crate::cluster::planner::shippable::{self, Shippability};
use crate::pg::error::OrochiError;
use crate::pg::node::{NodeRef, Ref, children, field};
use crate::pg::pg_sys::{Query, RangeTblEntry};

/// Of a relation for which no exchange is possible.
pub const MAX_ROWS: usize = 100_000;

/// Whether the statement uses only columns of a relation that have literals.
pub fn is_possible(relation: &NonLocal) -> bool {
    tree::used_columns(relation.query, relation.index)
        .values()
        .all(|column| column.varattno > 0 && shippable::is_transferable(column.vartype))
}

/// The SELECT for the rows and columns that are needed.
pub fn query(&NonLocal { query, index, entry }: &NonLocal) -> Ref<Query> {
    let used = tree::used_columns(query, index);
    let count = field!(entry.eref).map_or(0, |names| children!(names.colnames).len()).max(1) as i16;
    let outputs = (1..=count)
        .map(|number| used.get(&number).map_or_else(tree::unused, |column| column.node().as_column(1, number)));
    // The source of a MERGE is outer-joined. In a subquery, conditions may refer to outer rows.
    let is_filtered =
        query.resultRelation > 0 && query.mergeActionList.is_null() && tree::inner_joins(query).0.contains(&index);
    tree::select_from(
        query,
        entry,
        outputs.collect(),
        if is_filtered { tree::restrictions(query, index) } else { Vec::new() },
    )
}

pub struct Rows {
    /// A null constant for each column.
    pub columns: Vec<NodeRef>,
    pub values: Vec<Vec<NodeRef>>,
}

/// How fragments get the rows of a relation.
pub enum Sent {
    Values(Rows),
    /// The nodes have them, and this entry reads them.
    Exchange(Ref<RangeTblEntry>),
}

impl Sent {
    pub fn substitute(self, relation: &NonLocal) {
        match self {
            Self::Values(rows) => substitute(relation, &rows.columns, rows.values),
            Self::Exchange(entry) => tree::replace_entry(relation.query, relation.index, entry),
        }
    }
}

/// Evaluates a relation once. `None` if it has more than [`MAX_ROWS`], and no exchange is possible.
pub fn send(relation: &NonLocal, delivery: Delivery, subqueries: &Subqueries) -> Result<Option<Sent>, OrochiError> {
    if delivery.is_possible(relation) {
        return exchange::send(relation, delivery, subqueries).map(Some);
    }
    let query = query(relation);
    let (columns, mut values) =
        (Vec::from_iter(query.outputs().map(|output| tree::base_null(output.value()))), Vec::new());
    subqueries
        .execute(query, |top| values.extend(Row::all_of(top).take(MAX_ROWS + 1).map(|row| row.constants(&columns))));
    Ok((values.len() <= MAX_ROWS).then_some(Sent::Values(Rows { columns, values })))
}

pub fn substitute(relation: &NonLocal, columns: &[NodeRef], values: Vec<Vec<NodeRef>>) {
    tree::replace_entry(relation.query, relation.index, tree::values_entry("orochi_rows", columns, values));
}

/// Prepares the clauses that only the node with the row can evaluate: ON CONFLICT, RETURNING and the checks of views.
pub fn make_self_contained<'a>(
    statement: Ref<Query>,
    dispatcher: Dispatcher,
    subqueries: &'a Subqueries,
) -> Result<Callbacks<'a>, OrochiError> {
    let callbacks = Callbacks::extract(statement, dispatcher, subqueries);
    let refuse = |what: String| {
        let detail =
            format!("ON CONFLICT, RETURNING or a view's check option uses {what}, which other nodes cannot evaluate.");
        Err(unsupported(
            "modify distributed",
            dispatcher.target.table.oid(),
            detail,
            "Compute the value in VALUES, SET or a separate statement.",
        ))
    };
    let (target, mut all_sent) = (dispatcher.target, Vec::new());
    for relation in locality::non_local(statement) {
        if !is_possible(&relation) {
            return refuse(format!("whole rows of \"{}\"", relation.entry.name()));
        }
        let what = format!("cannot send more than {MAX_ROWS} rows of \"{}\" to other nodes", relation.entry.name());
        let sent = send(&relation, Delivery { target, nodes: &target.nodes(), key: None }, subqueries)?;
        all_sent.push((relation, sent.ok_or(OrochiError::LimitExceeded { what })?));
        // The call that reads an exchange would count as an obstacle.
        tree::replace_entry(relation.query, relation.index, tree::blank_entry());
    }
    if let Some(what) = pushdown::obstacle(pushdown::shipped_part(statement, &[]).node(), Shippability::NodeDependent) {
        return refuse(what);
    }
    all_sent.into_iter().for_each(|(relation, sent)| sent.substitute(&relation));
    callbacks.insert_calls();
    finish(statement, dispatcher);
    Ok(callbacks)
}

/// The last step before a statement is deparsed.
pub fn finish(statement: Ref<Query>, dispatcher: Dispatcher) {
    if pushdown::calls_user_code(statement.node()) {
        dispatcher.scope.runs_user_code.set(true);
    }
    views::inline_checks(statement);
}
