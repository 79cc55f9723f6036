//! Evaluates once those subqueries of a selection that could return other rows when it is repeated.
//!
//! `WHERE (tenant, id) IN (SELECT ... LIMIT 1 FOR UPDATE SKIP LOCKED)` must keep the row that it has claimed.

use crate::cluster::write::execute::subquery::{Subqueries, store_entry};
use crate::cluster::write::row_store::RowStore;
use crate::cluster::write::tree;
use crate::pg::error::OrochiError;
use crate::pg::node::{Ref, SubLinkKind, field};
use crate::pg::pg_sys::Query;

/// Makes `selection` read their results from stores, and returns these with their names.
pub fn materialize(selection: Ref<Query>, subqueries: &Subqueries) -> Result<Vec<(String, RowStore)>, OrochiError> {
    let mut inputs = Vec::from_iter(selection.entries().filter_map(|entry| field!(entry.subquery)));
    let conditions = tree::inner_joins(selection).1;
    let links = conditions.iter().filter_map(|condition| condition.as_sublink());
    inputs.extend(links.filter(|link| link.kind() == SubLinkKind::Any).filter_map(|link| link.query()));
    inputs.retain(|query| {
        let chooses_rows = query.levels().iter().any(|level| level.has_limit() || !level.rowMarks.is_null());
        (chooses_rows || query.node().is_volatile()) && !query.is_correlated()
    });
    let store = |(position, query): (usize, Ref<Query>)| {
        let (name, rows) = (format!("orochi_input_{position}"), RowStore::new(query.outputs().map(Ref::value)));
        subqueries.run_into(query, &rows)?;
        let columns = query.outputs().zip(1..).map(|(output, number)| output.value().as_column(1, number));
        query.assign(tree::select(tree::target_list(columns), Some(store_entry(&name, &rows)), Vec::new()));
        Ok((name, rows))
    };
    inputs.into_iter().enumerate().map(store).collect()
}
