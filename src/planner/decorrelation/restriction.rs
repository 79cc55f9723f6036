//! Magic-set restriction of a decorrelated subquery to the groups that the outer query needs.
//!
//! `SELECT ... FROM part p WHERE p.size = 15 AND x < (SELECT avg(y) FROM t WHERE t.k = p.k)` asks for the keys of some parts only. The grouped subquery gets a
//! further condition, `t.k IN (SELECT k FROM part WHERE size = 15)`: the magic set of Mumick, Finkelstein, Pirahesh and Ramakrishnan (Magic is Relevant, 1990), as
//! far as one table with its own conditions gives it.

use super::safety::is_count;
use super::subquery::{Correlated, Correlation};
use crate::pg::catalog;
use crate::pg::memory::stack;
use crate::pg::node::{
    JoinKind, NodeList, NodeRef, Planner, Ref, SubLinkKind, View, child, construct, make, nodes, set,
};
use crate::pg::pg_sys::{self, Query, RangeTblEntry};

/// The condition that restricts a subquery to the keys that the outer query may need; `None` if nothing is known about them.
///
/// `all` are the correlated subqueries of `query`, which must not have been rewritten yet.
pub fn restriction(query: Ref<Query>, all: &[Correlated], subquery: &Correlated) -> Option<NodeRef> {
    let table = common_table(subquery)?;
    let entry = query.entry(table)?;
    let is_plain = entry.is_relation() && entry.securityQuals.is_null() && entry.tablesample.is_null();
    if !is_plain || !is_inner(child!(query.jointree)?, table) {
        return None;
    }
    let conditions = query.where_clause()?.implicit_and();
    let mut filters: Vec<_> = conditions.iter().filter(|condition| concerns_only(*condition, table, all)).collect();
    // A filter with a subquery may be evaluated after the expression that replaces this subquery, which then sees NULL.
    if !tolerates_null(conditions, subquery) {
        filters.retain(|filter| !filter.has_subplans());
    }
    let filter = construct::all_of(filters)?.copy();
    Some(membership_test(subquery, select_keys(query, entry, table, subquery, filter)))
}

/// The outer table, if all correlations compare with plain columns of the same one.
fn common_table(subquery: &Correlated) -> Option<i32> {
    let table = |correlation: &Correlation| {
        correlation.value.as_var().filter(|var| var.varlevelsup == 1 && var.varattno > 0).map(|var| var.varno)
    };
    let first = table(subquery.correlations.first()?)?;
    subquery.correlations.iter().all(|correlation| table(correlation) == Some(first)).then_some(first)
}

/// Whether an item of FROM reaches a table through inner joins only.
fn is_inner(item: NodeRef, table: i32) -> bool {
    stack::check_depth();
    match item.view() {
        View::RangeTblRef(reference) => reference.rtindex == table,
        View::FromExpr(from) => nodes!(from.fromlist).iter().any(|item| is_inner(item, table)),
        View::JoinExpr(join) if join.kind() == JoinKind::Inner => {
            [child!(join.larg), child!(join.rarg)].into_iter().flatten().any(|side| is_inner(side, table))
        }
        _ => false,
    }
}

/// Whether a condition filters a table on its own, and has none of the subqueries that will be joined.
fn concerns_only(condition: NodeRef, table: i32, all: &[Correlated]) -> bool {
    let mut is_joined = |node: NodeRef| all.iter().any(|subquery| node.is(subquery.link.node()));
    !condition.contains_in_level(&mut is_joined)
        && Planner::for_folding(None).relids_of(condition).only() == Some(table)
        && !condition.is_volatile()
}

/// Whether a spurious NULL from the subquery cannot cause an error, because only strict functions receive it.
fn tolerates_null(conditions: NodeList, subquery: &Correlated) -> bool {
    !subquery.calls.iter().copied().any(is_count)
        && !inspects_null(subquery.value)
        && conditions.iter().find(|condition| subquery.occurs_in(*condition)).is_some_and(|user| !inspects_null(user))
}

fn inspects_null(node: NodeRef) -> bool {
    match node.view() {
        View::Var(_) | View::Const(_) | View::Param(_) | View::Aggref(_) | View::SubLink(_) => false,
        View::List(_) | View::RelabelType(_) => node.any_operand(&mut inspects_null),
        _ => node
            .called_function()
            .is_none_or(|(function, _)| !catalog::is_strict(function) || node.any_operand(&mut inspects_null)),
    }
}

/// `SELECT correlated columns FROM table WHERE filter`. Changes `filter`.
fn select_keys(
    query: Ref<Query>,
    entry: Ref<RangeTblEntry>,
    table: i32,
    subquery: &Correlated,
    filter: NodeRef,
) -> Ref<Query> {
    // The table is the only one here, and outer queries are two more levels up.
    filter.renumber(table, 1);
    filter.shift_levels(2, 1);
    let outputs = subquery.correlations.iter().zip(1..).map(|(correlation, number)| {
        let column = correlation.outer_value();
        column.renumber(table, 1);
        construct::target(column, number, Some(c"key"))
    });
    let keys = query.select_from_table(entry, [filter]);
    set!(keys, hasSubLinks = filter.has_subplans(), targetList = NodeList::of(outputs));
    keys
}

/// `(keys of the subquery) IN (keys)`.
fn membership_test(subquery: &Correlated, keys: Ref<Query>) -> NodeRef {
    let tests = subquery.correlations.iter().zip(1..).map(|(correlation, number): (_, i32)| {
        let value = correlation.value;
        let output = make!(
            Param,
            paramkind = pg_sys::ParamKind::PARAM_SUBLINK,
            paramid = number,
            paramtype = value.result_type(),
            paramtypmod = value.typmod(),
            paramcollid = value.collation(),
            location = -1
        );
        correlation.with_operands(correlation.key.copy(), output.node())
    });
    make!(
        SubLink,
        subLinkType = SubLinkKind::Any,
        testexpr = construct::and(tests),
        operName = [construct::string(c"=")],
        subselect = keys.node(),
        location = -1
    )
    .node()
}
