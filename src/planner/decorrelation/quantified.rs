//! Expresses comparisons with ANY and ALL by aggregates or by EXISTS.
//!
//! `x op ANY (rows)` is true if a comparison is true, and otherwise NULL if one is NULL. ALL is its negation for the negated operator.

use super::rows::{Rows, extreme};
use super::safety::cannot_fail;
use super::trees::link;
use crate::pg::OidExt;
use crate::pg::catalog::{BuiltinType, operators, types};
use crate::pg::node::build::{self, Strategy, count};
use crate::pg::node::construct::{and, boolean, is_null, not, or};
use crate::pg::node::infallible::compares;
use crate::pg::node::{NodeRef, Ref, SubLinkKind, bigint, case_when, child, children, comparison, set};
use crate::pg::pg_sys::{OpExpr, SubLink};

/// An equivalent expression with new subqueries. `null_as` is the truth value that has the same effect as NULL, if any.
pub fn expand(link: Ref<SubLink>, null_as: Option<bool>) -> Option<NodeRef> {
    let test = child!(link.testexpr).filter(|test| !test.has_sublinks() && !test.has_window_functions())?.copy();
    test.shift_levels(1, 0);
    let rows = Rows::with_duplicates(link.query()?);
    if link.kind() == SubLinkKind::All {
        expand_any(rows, negated(test), null_as != Some(true)).map(not)
    } else {
        expand_any(rows, test, null_as != Some(false))
    }
}

fn negated(test: NodeRef) -> NodeRef {
    if let Some(any) = test.as_bool_expr().filter(|logic| logic.is_or()) {
        return and(children!(any.args).into_iter().map(negated));
    }
    let negation = test.as_op().and_then(|clause| {
        Some(comparison(operators::negator(clause.opno).valid()?, clause.inputcollid, clause.operands()?))
    });
    negation.unwrap_or_else(|| not(test))
}

/// Replaces the parameters that stand for the subquery's outputs.
fn with_outputs(node: NodeRef, rows: &Rows) -> NodeRef {
    let output = node.as_param().filter(|it| it.is_sublink_output()).and_then(|it| rows.output(it.paramid));
    output.unwrap_or_else(|| node.map_children(&mut |child| with_outputs(child, rows)))
}

fn null_if(condition: NodeRef) -> NodeRef {
    and([condition, build::null(BuiltinType::Bool.oid())])
}

/// `test` is an expression of the subquery's level.
fn expand_any(rows: Rows, test: NodeRef, needs_null: bool) -> Option<NodeRef> {
    let test = with_outputs(test, &rows);
    if let Some(value) = test.as_op().and_then(|clause| by_extremes(clause, needs_null)) {
        return Some(link(SubLinkKind::Scalar, rows.total(value)));
    }
    // It would be evaluated even if there are no rows.
    if !cannot_fail(test) {
        return None;
    }
    let exists = |conditions: &[NodeRef]| {
        Some(link(SubLinkKind::Exists, rows.filtered(conditions.iter().map(|condition| condition.copy()))?))
    };
    let is_found = exists(&[test])?;
    if !needs_null {
        return Some(is_found);
    }
    let clauses = test.conjuncts().into_iter().map(|part| part.as_op().filter(|it| compares(it.opno))?.operands());
    let is_unknown = match clauses.collect::<Option<Vec<_>>>().as_deref() {
        Some([[value, element]]) => {
            let value = value.copy();
            value.shift_levels(-1, 1);
            case_when(is_null(value), Some(exists(&[])?), exists(&[is_null(*element)])?)
        }
        // Each side usually has few rows with a NULL, and only those are compared with all rows of the other.
        Some(pairs) => {
            let has_null = |side: usize| or(pairs.iter().map(|pair| is_null(pair[side])));
            or([exists(&[has_null(0), is_null(test)])?, exists(&[has_null(1), is_null(test)])?])
        }
        None => exists(&[is_null(test)])?,
    };
    Some(or([is_found, null_if(is_unknown)]))
}

/// An inequality holds for some element if it holds for the least or the greatest.
fn by_extremes(clause: Ref<OpExpr>, needs_null: bool) -> Option<NodeRef> {
    let [value, element] = clause.operands().filter(|_| compares(clause.opno))?;
    let family = types::btree_family(element.result_type()).valid()?;
    let with = |name| {
        let call = extreme(name, element.copy())?;
        set!(call, inputcollid = clause.inputcollid);
        Some(comparison(clause.opno, clause.inputcollid, [value.copy(), call.node()]))
    };
    let is_found = match operators::btree_strategy(clause.opno, family) {
        Some(Strategy::Less | Strategy::LessEqual) => with(c"max")?,
        Some(Strategy::Greater | Strategy::GreaterEqual) => with(c"min")?,
        None if operators::btree_strategy(operators::negator(clause.opno), family) == Some(Strategy::Equal) => {
            or([with(c"min")?, with(c"max")?])
        }
        _ => return None,
    };
    if !needs_null && cannot_fail(value) {
        return Some(is_found);
    }
    let has_null = Strategy::Greater.apply(count(None), count(Some(element)));
    let has_rows = Strategy::Greater.apply(count(None), bigint(0));
    Some(case_when(has_rows, Some(or([is_found, null_if(has_null)])), boolean(false)))
}
