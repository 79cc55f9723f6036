//! Rewrites subquery expressions that PostgreSQL evaluates per row as left joins: NOT IN, IN and EXISTS below OR or CASE, and
//! scalar subqueries with aggregates or LIMIT 1.

use super::keyed::{is_total, limits};
use super::level::{Level, add_key, add_source, columns_of_level};
use super::subquery::Correlated;
use crate::pg::catalog::BuiltinType;
use crate::pg::catalog::collation::equal_by_bytes;
use crate::pg::catalog::equality::is_default_equality;
use crate::pg::node::construct::{self, from, select, table_ref};
use crate::pg::node::infallible::is_infallible;
use crate::pg::node::{
    Nil, NodeRef, Ref, SubLinkKind, View, build, case_when, child, children, comparison, items, make, set,
};
use crate::pg::pg_sys::{self, Query, SubLink};

/// A subquery expression, and the truth value that has the same effect as NULL in its position, if any.
type Occurrence = (Ref<SubLink>, Option<bool>);

fn collect(node: NodeRef, null_as: Option<bool>, found: &mut Vec<Occurrence>) {
    if let Some(link) = node.cast() {
        return found.push((link, null_as));
    }
    let conditions = match node.view() {
        View::CaseExpr(case) => items!(case.args, CaseWhen).map(|when| when.expr).collect(),
        View::Aggref(call) if call.agglevelsup > 0 => return,
        View::Aggref(call) => vec![call.aggfilter],
        _ => Vec::new(),
    };
    let inherited = node.as_bool_expr().zip(null_as).map(|(logic, value)| value != logic.is_not());
    node.for_each_child(|child| {
        collect(child, if conditions.contains(&child.raw()) { Some(false) } else { inherited }, found)
    });
}

fn collect_in_aggregates(node: NodeRef, found: &mut Vec<Occurrence>) {
    match node.view() {
        View::Aggref(_) => collect(node, None, found),
        View::Query(_) => {}
        _ => node.for_each_child(|child| collect_in_aggregates(child, found)),
    }
}

fn negated_link(condition: NodeRef) -> Option<Ref<SubLink>> {
    let negation = condition.as_bool_expr().filter(|logic| logic.is_not())?;
    children!(negation.args).first()?.cast()
}

pub fn rewrite(level: &mut Level<'_>) -> bool {
    let (query, tree, mut found) = (level.query, level.tree, Vec::new());
    if !query.hasSubLinks {
        return false;
    }
    let conditions = child!(tree.quals).map_or_else(Vec::new, NodeRef::conjuncts);
    for condition in &conditions {
        // PostgreSQL makes semi and anti joins of the others.
        if condition.as_sublink().is_none()
            && negated_link(*condition).is_none_or(|link| link.kind() != SubLinkKind::Exists)
        {
            collect(*condition, Some(false), &mut found);
        }
    }
    let outputs: Vec<_> = child!(query.targetList).into_iter().chain(child!(query.havingQual)).collect();
    for output in &outputs {
        if query.is_grouped() { collect_in_aggregates(*output, &mut found) } else { collect(*output, None, &mut found) }
    }
    for key in level.group_keys() {
        // A repeated key must stay equal to its repetitions.
        if !outputs.iter().any(|output| output.contains(&mut |node| !node.is(key) && node.equals(key))) {
            collect(key, None, &mut found);
        }
    }
    let mut is_changed = false;
    for (link, null_as) in found {
        let is_anti_join = conditions.iter().any(|condition| negated_link(*condition) == Some(link));
        if let Some((join, value)) = join(level, link, null_as, is_anti_join) {
            set!(tree, fromlist = [join]);
            // SAFETY: each subquery was collected once, so `link` is not read again.
            unsafe { link.node().overwrite_with(value) };
            is_changed = true;
        }
    }
    is_changed
}

/// Returns the new FROM and the expression that replaces the subquery.
fn join(
    level: &mut Level<'_>,
    link: Ref<SubLink>,
    null_as: Option<bool>,
    is_anti_join: bool,
) -> Option<(NodeRef, NodeRef)> {
    let (tree, query) = (level.tree, link.query().filter(|query| level.can_join(*query))?.copy());
    let is_exists = link.kind() == SubLinkKind::Exists;
    match link.kind() {
        SubLinkKind::Any => return join_membership(level, link, query, null_as, is_anti_join),
        SubLinkKind::Scalar if is_total(query) => {
            let has_own_forms = !level.query.is_grouped() && Correlated::examine(link).is_some();
            let (join, outputs) = level.join_totals(
                children!(tree.fromlist),
                Some(query).filter(|_| !has_own_forms)?,
                level.query.outputs().any(|output| output.value().is(link.node())),
            )?;
            return Some((join, outputs[0]));
        }
        SubLinkKind::Scalar if limits(query)?.1 == 1 && query.is_grouped() != query.groupClause.is_null() => {}
        _ if is_exists && !query.is_grouped() && !query.has_limit() && query.sortClause.is_null() => {
            set!(query, targetList = Nil)
        }
        _ => return None,
    }
    let keyed = level.keyed(query, is_exists || query.is_grouped(), false)?;
    let (join, columns) = level.left_join(children!(tree.fromlist), query, &|index| keyed.conditions(index));
    Some((join, if is_exists { construct::is_not_null(columns[0]) } else { columns[0] }))
}

/// `value IN (query)` is true if the join finds a row. Otherwise it is NULL if a comparison with some row is.
fn join_membership(
    level: &mut Level<'_>,
    link: Ref<SubLink>,
    query: Ref<Query>,
    null_as: Option<bool>,
    is_anti_join: bool,
) -> Option<(NodeRef, NodeRef)> {
    let test = child!(link.testexpr)?.cast::<pg_sys::OpExpr>()?;
    let [value, element] = children!(test.args).try_into().ok()?;
    let key_type = element.result_type();
    let is_equality = is_default_equality(test.opno, key_type)
        && [test.inputcollid, element.collation()].iter().all(|collation| equal_by_bytes(*collation, key_type));
    if !is_equality
        || !is_infallible(test.node())
        || !value.has_columns()
        || value.has_sublinks()
        || !columns_of_level(query.node(), 0).is_empty()
        || !level.can_precompute(query)
    {
        return None;
    }
    let key = with_column(element);
    let over_rows = |condition: Option<NodeRef>| {
        let (outer, inner) = (select(from([table_ref(1)], condition)), query.copy());
        inner.node().shift_levels(1, 1);
        add_source(outer, inner);
        outer
    };
    let (keys, tree) = (over_rows(None), level.tree);
    let clause = add_key(keys, key)?;
    if !is_anti_join {
        set!(keys, groupClause = [clause]);
    }
    let (join, columns) = level.left_join(children!(tree.fromlist), keys, &|index| {
        vec![comparison(test.opno, test.inputcollid, [value.copy(), key.as_column(index, 1)])]
    });
    let is_found = construct::is_not_null(columns[0]);
    if null_as == Some(false) {
        return Some((join, is_found));
    }
    let exists =
        |condition| make!(SubLink, subLinkType = SubLinkKind::Exists, subselect = over_rows(condition).node()).node();
    let is_unknown = case_when(construct::is_null(value), Some(exists(None)), exists(Some(construct::is_null(key))));
    let otherwise =
        if null_as.is_some() { is_unknown } else { construct::and([is_unknown, build::null(BuiltinType::Bool.oid())]) };
    Some((join, construct::or([is_found, otherwise])))
}

/// Replaces the parameter that stands for the subquery's output by the first column of the first table.
fn with_column(node: NodeRef) -> NodeRef {
    if node.as_param().is_some() { node.as_column(1, 1) } else { node.map_children(&mut with_column) }
}
