//! Constructs whose syntax cannot name the schema of their operator.
//!
//! A node resolves `a IS DISTINCT FROM b` by looking up `=` in `pg_catalog`, and would compare `citext` as `text`. [`qualify`] expands
//! IS DISTINCT FROM, NULLIF, simple CASE and row comparisons into plain operator calls, which deparse as `OPERATOR(schema.=)`.
//! [`unshippable`] finds the forms that cannot be expanded.

use crate::pg::catalog::{self, operators};
use crate::pg::node::build::Strategy;
use crate::pg::node::{
    Nil, NodeList, NodeRef, Ref, View, case_when, child, children, comparison, construct, copy_with, items, nodes,
};
use crate::pg::pg_sys::{ArrayCoerceExpr, CaseExpr, CaseWhen, Oid, OpExpr, RowCompareExpr};

/// Expansion repeats operands, so nested constructs grow exponentially. No subexpression is written more often than this.
const MAX_COPIES: usize = 10_000;

/// A copy of a query or expression in which every operator outside `pg_catalog` is explicit.
pub fn qualify(node: NodeRef) -> NodeRef {
    let node = node.map_children(&mut qualify);
    Construct::of(node).and_then(Construct::expand).unwrap_or(node)
}

/// Describes the first construct that [`qualify`] cannot preserve, if there is one.
pub fn unshippable(node: NodeRef) -> Option<&'static str> {
    find_unshippable(node, 1)
}

fn find_unshippable(node: NodeRef, mut copies: usize) -> Option<&'static str> {
    if let Some(construct) = Construct::of(node) {
        let (operands, times) = construct.repeated();
        copies = copies.saturating_mul(times);
        if operands.into_iter().any(NodeRef::is_volatile) {
            return Some("an implicit comparison of a volatile expression");
        }
        if copies > MAX_COPIES {
            return Some("deeply nested implicit comparisons");
        }
    }
    let using = node.as_join().filter(|join| !join.usingClause.is_null()).and_then(|join| child!(join.quals));
    let subquery_test = node.as_sublink().and_then(|link| child!(link.testexpr));
    if using.is_some_and(compares_with_user_operator) {
        return Some("JOIN USING or NATURAL JOIN");
    }
    if subquery_test.is_some_and(|test| test.as_op().is_none() && compares_with_user_operator(test)) {
        return Some("a comparison of a row with a subquery");
    }
    let mut found = None;
    node.any_child(&mut |child| {
        found = find_unshippable(child, copies);
        found.is_some()
    });
    found
}

fn is_user_operator(operator: Oid) -> bool {
    !catalog::is_builtin(operator)
}

/// For a comparison, or the AND or OR of several.
fn compares_with_user_operator(test: NodeRef) -> bool {
    let parts = test.as_bool_expr().map_or_else(|| vec![test], |all| children!(all.args));
    Construct::of(test).is_some()
        || parts.into_iter().filter_map(NodeRef::cast::<OpExpr>).any(|call| is_user_operator(call.opno))
}

/// An operator with its collation and operands.
#[derive(Clone, Copy)]
struct Comparison {
    operator: Oid,
    collation: Oid,
    operands: [NodeRef; 2],
}

impl Comparison {
    fn of(node: NodeRef) -> Option<Self> {
        let call = node.cast::<OpExpr>()?;
        let operands = call.operands()?;
        Some(Self { operator: call.opno, collation: call.inputcollid, operands })
    }

    fn call(self) -> NodeRef {
        comparison(self.operator, self.collation, self.operands)
    }

    /// The same operands with the equality operator of a B-tree operator family.
    fn equality(self, family: Oid) -> Self {
        let (left, right) = operators::input_types(self.operator);
        Self { operator: operators::btree_member(family, left, right, Strategy::Equal), ..self }
    }
}

/// An expression that has to be expanded.
enum Construct {
    Distinct(Comparison),
    NullIf(Comparison),
    SimpleCase {
        case: Ref<CaseExpr>,
        operand: NodeRef,
        branches: Vec<(Ref<CaseWhen>, NodeRef)>,
    },
    /// Each pair of columns, with the family of its operator.
    RowComparison(Vec<(Comparison, Oid)>),
}

impl Construct {
    fn of(node: NodeRef) -> Option<Self> {
        let by_user_operator = || Comparison::of(node).filter(|comparison| is_user_operator(comparison.operator));
        match node.view() {
            View::DistinctExpr(_) => by_user_operator().map(Self::Distinct),
            View::NullIfExpr(_) => by_user_operator().map(Self::NullIf),
            View::CaseExpr(case) => Self::of_case(case),
            View::RowCompareExpr(rows) => Self::of_rows(rows),
            _ => None,
        }
    }

    fn of_case(case: Ref<CaseExpr>) -> Option<Self> {
        let operand = child!(case.arg)?;
        let branches: Vec<_> =
            items!(case.args, CaseWhen).filter_map(|when| Some((when, child!(when.expr)?))).collect();
        // Constant folding may have simplified a test to something other than `operand = value`, which the deparser cannot print.
        let is_printable = |test: Comparison| {
            !is_user_operator(test.operator)
                && matches!(test.operands[0].without_implicit_casts().view(), View::CaseTestExpr(_))
        };
        let is_kept = branches.iter().all(|(_, test)| Comparison::of(*test).is_some_and(is_printable));
        (!is_kept).then_some(Self::SimpleCase { case, operand, branches })
    }

    fn of_rows(rows: Ref<RowCompareExpr>) -> Option<Self> {
        let [operators, collations, families] =
            [nodes!(rows.opnos), nodes!(rows.inputcollids), nodes!(rows.opfamilies)].map(NodeList::oids);
        let column = |(index, (left, right)): (usize, _)| {
            (
                Comparison { operator: operators[index], collation: collations[index], operands: [left, right] },
                families[index],
            )
        };
        let columns: Vec<_> =
            nodes!(rows.largs).iter().zip(nodes!(rows.rargs).iter()).enumerate().map(column).collect();
        columns.iter().any(|(column, _)| is_user_operator(column.operator)).then_some(Self::RowComparison(columns))
    }

    /// The operands that the expansion may evaluate more than once, and how often at most.
    fn repeated(&self) -> (Vec<NodeRef>, usize) {
        match self {
            Self::Distinct(comparison) | Self::NullIf(comparison) => (comparison.operands.to_vec(), 3),
            Self::SimpleCase { operand, branches, .. } => (vec![*operand], branches.len()),
            Self::RowComparison(columns) => (columns.iter().flat_map(|(column, _)| column.operands).collect(), 2),
        }
    }

    fn expand(self) -> Option<NodeRef> {
        match self {
            Self::Distinct(equality) => {
                let either = |test: fn(NodeRef) -> NodeRef| construct::or(equality.operands.map(test));
                Some(case_when(
                    either(construct::is_null),
                    Some(either(construct::is_not_null)),
                    construct::not(equality.call()),
                ))
            }
            Self::NullIf(equality) => {
                // NULLIF never passes a null value to the operator, which need not be strict.
                let present = equality.operands.map(construct::is_not_null);
                let are_equal = construct::and(present.into_iter().chain([equality.call()]));
                Some(case_when(are_equal, None, equality.operands[0]))
            }
            Self::SimpleCase { case, operand, branches } => {
                let searched =
                    branches.into_iter().map(|(when, test)| copy_with!(when, expr = substitute(test, operand)));
                Some(copy_with!(case, arg = Nil, args = NodeList::of(searched)).node())
            }
            // The first pair that is not equal decides, or else the last one.
            Self::RowComparison(mut columns) => {
                let last = columns.pop()?.0.call();
                Some(columns.into_iter().rfold(last, |rest, (column, family)| {
                    case_when(column.equality(family).call(), Some(rest), column.call())
                }))
            }
        }
    }
}

/// Puts the operand of a simple CASE in the place of its placeholder in a WHEN test.
fn substitute(test: NodeRef, operand: NodeRef) -> NodeRef {
    if matches!(test.view(), View::CaseTestExpr(_)) {
        return operand;
    }
    // Nested simple CASEs and array casts use the same placeholder for values of their own, except in their input.
    let input =
        test.cast::<CaseExpr>().map(|case| case.arg).or_else(|| test.cast::<ArrayCoerceExpr>().map(|cast| cast.arg));
    test.map_children(&mut |child| match input {
        Some(input) if !input.is_null() && input != child.raw() => child,
        _ => substitute(child, operand),
    })
}
