//! Rewrites subquery expressions that PostgreSQL evaluates per row as left joins: NOT IN, IN and EXISTS below OR or CASE, and
//! scalar subqueries with aggregates or LIMIT 1.

use super::keyed::{has_subquery, is_total, limits};
use super::level::{Level, add_key, add_source, columns_of_level, from, replace, select, set, table};
use super::subquery::Correlated;
use crate::pg::catalog::collation::equal_by_bytes;
use crate::pg::catalog::equality::is_default_equality;
use crate::pg::node::{NodeRef, Ref, bool_expr, build, case_when, child, children, comparison, list_of, null_test};
use crate::pg::pg_sys::BoolExprType::{AND_EXPR, NOT_EXPR, OR_EXPR};
use crate::pg::pg_sys::NullTestType::{IS_NOT_NULL, IS_NULL};
use crate::pg::pg_sys::{self, NodeTag, Query, SubLink, SubLinkType};
use crate::planner::infallible::is_infallible;
use std::ptr::null_mut;

/// A subquery expression, and the truth value that has the same effect as NULL in its position, if any.
type Found = (Ref<SubLink>, Option<bool>);

fn collect(node: NodeRef, null_as: Option<bool>, found: &mut Vec<Found>) {
    if let Some(link) = node.cast() {
        return found.push((link, null_as));
    }
    let conditions = match (node.cast::<pg_sys::CaseExpr>(), node.cast::<pg_sys::Aggref>()) {
        (Some(case), _) => {
            children!(case.args).into_iter().filter_map(|when| Some(when.cast::<pg_sys::CaseWhen>()?.expr)).collect()
        }
        (_, Some(call)) if call.agglevelsup > 0 => return,
        (_, Some(call)) => vec![call.aggfilter],
        _ => Vec::new(),
    };
    let inherited =
        node.cast::<pg_sys::BoolExpr>().zip(null_as).map(|(logic, value)| value != (logic.boolop == NOT_EXPR));
    node.for_each_child(|child| {
        collect(child, if conditions.contains(&child.raw()) { Some(false) } else { inherited }, found)
    });
}

fn collect_in_aggregates(node: NodeRef, found: &mut Vec<Found>) {
    match node.tag() {
        NodeTag::T_Aggref => collect(node, None, found),
        NodeTag::T_Query => {}
        _ => node.for_each_child(|child| collect_in_aggregates(child, found)),
    }
}

fn negated_link(condition: NodeRef) -> Option<Ref<SubLink>> {
    let negation = condition.cast::<pg_sys::BoolExpr>().filter(|logic| logic.boolop == NOT_EXPR)?;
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
        if condition.tag() != NodeTag::T_SubLink
            && negated_link(*condition).is_none_or(|link| link.subLinkType != SubLinkType::EXISTS_SUBLINK)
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
            set!(tree.fromlist = list_of([join]));
            replace(link.node(), value);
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
    let (tree, query) = (level.tree, child!(link.subselect)?.cast::<Query>()?.copy());
    let is_exists = link.subLinkType == SubLinkType::EXISTS_SUBLINK;
    match link.subLinkType {
        SubLinkType::ANY_SUBLINK => return join_membership(level, link, query, null_as, is_anti_join),
        SubLinkType::EXPR_SUBLINK if is_total(query) => {
            // SAFETY: the statement has not been planned.
            let has_own_forms = !level.query.is_grouped() && unsafe { Correlated::examine(link.raw()) }.is_some();
            let (join, outputs) = level.join_totals(
                children!(tree.fromlist),
                Some(query).filter(|_| !has_own_forms)?,
                level.query.outputs().any(|output| output.value().is(link.node())),
            )?;
            return Some((join, outputs[0]));
        }
        SubLinkType::EXPR_SUBLINK if limits(query)?.1 == 1 && query.is_grouped() != query.groupClause.is_null() => {}
        _ if is_exists && !query.is_grouped() && !query.has_limit() && query.sortClause.is_null() => {
            set!(query.targetList = null_mut())
        }
        _ => return None,
    }
    let keyed = level.keyed(query, is_exists || query.is_grouped(), false)?;
    let (join, columns) = level.left_join(children!(tree.fromlist), query, &|index| keyed.conditions(index));
    Some((join, if is_exists { null_test(columns[0], IS_NOT_NULL) } else { columns[0] }))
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
    // SAFETY: planning runs in a transaction.
    let is_equality = unsafe {
        is_default_equality(test.opno, key_type)
            && [test.inputcollid, element.collation()].iter().all(|collation| equal_by_bytes(*collation, key_type))
    };
    if !is_equality
        || !is_infallible(test.node())
        || !value.has_columns()
        || has_subquery(value)
        || !columns_of_level(query.node(), 0).is_empty()
        || !level.can_precompute(query)
    {
        return None;
    }
    let key = with_column(element);
    let over_rows = |condition: Option<NodeRef>| {
        let (outer, inner) = (select(from([table(1)], condition)), query.copy());
        // SAFETY: the query is a new copy, which moves one level down.
        unsafe { pg_sys::IncrementVarSublevelsUp(inner.raw().cast(), 1, 1) };
        add_source(outer, inner);
        outer
    };
    let (keys, tree) = (over_rows(None), level.tree);
    let clause = add_key(keys, key)?;
    if !is_anti_join {
        set!(keys.groupClause = list_of([clause]));
    }
    let (join, columns) = level.left_join(children!(tree.fromlist), keys, &|index| {
        vec![comparison(test.opno, test.inputcollid, [value.copy(), key.as_column(index, 1)])]
    });
    let is_found = null_test(columns[0], IS_NOT_NULL);
    if null_as == Some(false) {
        return Some((join, is_found));
    }
    let exists = |condition| {
        // SAFETY: the node has its tag and a well-formed query.
        unsafe {
            NodeRef::alloc(SubLink {
                xpr: link.xpr,
                subLinkType: SubLinkType::EXISTS_SUBLINK,
                subselect: over_rows(condition).raw().cast(),
                ..Default::default()
            })
        }
    };
    let is_unknown = case_when(null_test(value, IS_NULL), Some(exists(None)), exists(Some(null_test(key, IS_NULL))));
    let otherwise =
        if null_as.is_some() { is_unknown } else { bool_expr(AND_EXPR, [is_unknown, build::null(pg_sys::BOOLOID)]) };
    Some((join, bool_expr(OR_EXPR, [is_found, otherwise])))
}

/// Replaces the parameter that stands for the subquery's output by the first column of the first table.
fn with_column(node: NodeRef) -> NodeRef {
    if node.tag() == NodeTag::T_Param { node.as_column(1, 1) } else { node.map_children(&mut with_column) }
}
