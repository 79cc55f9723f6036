//! Evaluates once those subqueries of a selection that could return other rows when it is repeated.
//!
//! `WHERE (tenant, id) IN (SELECT ... LIMIT 1 FOR UPDATE SKIP LOCKED)` must keep the row that it has claimed.

use crate::cluster::executor::write::execute::subquery::{Subqueries, store_entry};
use crate::cluster::executor::write::row_store::RowStore;
use crate::cluster::executor::write::tree;
use crate::cluster::planner::shippable;
use crate::pg::OidExt;
use crate::pg::catalog::types;
use crate::pg::error::OrochiError;
use crate::pg::node::{NodeRef, Ref, SubLinkKind, c_string, child, construct, copy_with, field, make};
use crate::pg::pg_sys::Query;

/// An index scan tries all combinations of the values of its columns.
const MAX_FILTER_VALUES: usize = 1000;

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

/// A copy of a statement with `a = ANY (...) AND b = ANY (...)` for each `(a, b) IN (SELECT ...)` of a small input. Nodes can then look
/// up the target's rows.
pub fn with_implied_filters(statement: Ref<Query>, selection: Ref<Query>, inputs: &[(String, RowStore)]) -> Ref<Query> {
    let mut conditions = tree::quals(statement);
    for link in tree::quals(selection).into_iter().filter_map(NodeRef::as_sublink) {
        let source = link.query().and_then(|query| query.entry(1)).filter(|_| link.kind() == SubLinkKind::Any);
        let name = source.and_then(|entry| c_string!(entry.enrname)?.to_str().ok());
        let input = inputs.iter().find(|(other, rows)| Some(&**other) == name && rows.len() <= MAX_FILTER_VALUES);
        if let (Some((_, rows)), Some(test)) = (input, child!(link.testexpr)) {
            conditions.extend(test.conjuncts().into_iter().filter_map(|comparison| filter(comparison, rows)));
        }
    }
    let from = copy_with!(tree::join_tree(statement), quals = construct::all_of(conditions));
    copy_with!(statement, jointree = from)
}

fn filter(comparison: NodeRef, rows: &RowStore) -> Option<NodeRef> {
    let call = comparison.as_op()?;
    let [value, output] = call.operands()?;
    let column = output.without_relabeling().as_param().filter(|column| column.is_sublink_output())?;
    let null = tree::base_null(column.node());
    let array_type = types::array_of(null.result_type()).valid().filter(|it| shippable::is_transferable(*it))?;
    rows.store().rewind();
    let elements = Vec::from_iter(rows.rows().map(|row| row.constant(column.paramid as usize - 1, null)));
    rows.store().rewind();
    let array = make!(
        ArrayExpr,
        array_typeid = array_type,
        array_collid = null.collation(),
        element_typeid = null.result_type(),
        elements = elements
    );
    let any = make!(
        ScalarArrayOpExpr,
        opno = call.opno,
        opfuncid = call.opfuncid,
        useOr = true,
        inputcollid = call.inputcollid,
        args = [value, array.node().planned()]
    );
    Some(any.node())
}
