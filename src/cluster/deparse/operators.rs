//! Constructs whose syntax cannot name the schema of their operator.
//!
//! A node resolves `a IS DISTINCT FROM b` by looking up `=` in `pg_catalog`, and would compare `citext` as `text`. [`qualify`] expands
//! IS DISTINCT FROM, NULLIF, simple CASE and row comparisons into plain operator calls, which deparse as `OPERATOR(schema.=)`.
//! [`unshippable`] finds the forms that cannot be expanded.

use crate::pg::node::{NodeRef, bool_expr, case_when, comparison, list_of, null_test};
use crate::pg::pg_sys::BoolExprType::{AND_EXPR, NOT_EXPR, OR_EXPR};
use crate::pg::pg_sys::NullTestType::{IS_NOT_NULL, IS_NULL};
use crate::pg::pg_sys::{
    self, ArrayCoerceExpr, BoolExpr, CaseExpr, CaseWhen, JoinExpr, NodeTag, Oid, OpExpr, RowCompareExpr, SubLink,
};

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
    // SAFETY: children of a handle's node.
    let (using, subquery_test) = unsafe {
        let join = node.get::<JoinExpr>().filter(|join| !join.usingClause.is_null());
        (
            join.and_then(|join| NodeRef::new(join.quals)),
            node.get::<SubLink>().and_then(|link| NodeRef::new(link.testexpr)),
        )
    };
    if using.is_some_and(compares_with_user_operator) {
        return Some("JOIN USING or NATURAL JOIN");
    }
    if subquery_test.is_some_and(|test| test.tag() != NodeTag::T_OpExpr && compares_with_user_operator(test)) {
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
    operator.to_u32() >= pg_sys::FirstGenbkiObjectId
}

/// For a comparison, or the AND or OR of several.
fn compares_with_user_operator(test: NodeRef) -> bool {
    // SAFETY: children of a handle's node.
    let parts = test.get::<BoolExpr>().map_or_else(|| vec![test], |all| unsafe { NodeRef::members(all.args) });
    Construct::of(test).is_some()
        || parts.into_iter().filter_map(NodeRef::get::<OpExpr>).any(|call| is_user_operator(call.opno))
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
        let call = node.get::<OpExpr>()?;
        // SAFETY: children of a handle's node.
        let operands = unsafe { NodeRef::members(call.args) }.try_into().ok()?;
        Some(Self { operator: call.opno, collation: call.inputcollid, operands })
    }

    fn call(self) -> NodeRef {
        comparison(self.operator, self.collation, self.operands)
    }

    /// The same operands with the equality operator of a B-tree operator family.
    fn equality(self, family: Oid) -> Self {
        let (mut left, mut right) = (pg_sys::InvalidOid, pg_sys::InvalidOid);
        // SAFETY: catalog lookups that write to the two locals.
        let operator = unsafe {
            pg_sys::op_input_types(self.operator, &mut left, &mut right);
            pg_sys::get_opfamily_member(family, left, right, pg_sys::BTEqualStrategyNumber as i16)
        };
        Self { operator, ..self }
    }
}

/// An expression that has to be expanded.
enum Construct {
    Distinct(Comparison),
    NullIf(Comparison),
    SimpleCase {
        case: CaseExpr,
        operand: NodeRef,
        branches: Vec<(CaseWhen, NodeRef)>,
    },
    /// Each pair of columns, with the family of its operator.
    RowComparison(Vec<(Comparison, Oid)>),
}

impl Construct {
    fn of(node: NodeRef) -> Option<Self> {
        let by_user_operator = || Comparison::of(node).filter(|comparison| is_user_operator(comparison.operator));
        match node.tag() {
            NodeTag::T_DistinctExpr => by_user_operator().map(Self::Distinct),
            NodeTag::T_NullIfExpr => by_user_operator().map(Self::NullIf),
            NodeTag::T_CaseExpr => Self::of_case(node),
            NodeTag::T_RowCompareExpr => Self::of_rows(node),
            _ => None,
        }
    }

    fn of_case(node: NodeRef) -> Option<Self> {
        let case = node.get::<CaseExpr>()?;
        // SAFETY: descendants of a handle's node.
        let (operand, branches): (_, Vec<_>) = unsafe {
            let branches = NodeRef::members(case.args).into_iter().filter_map(NodeRef::get::<CaseWhen>);
            (NodeRef::new(case.arg)?, branches.filter_map(|when| Some((when, NodeRef::new(when.expr)?))).collect())
        };
        // Constant folding may have simplified a test to something other than `operand = value`, which the deparser cannot print.
        let is_printable = |test: Comparison| {
            !is_user_operator(test.operator)
                && test.operands[0].without_implicit_casts().tag() == NodeTag::T_CaseTestExpr
        };
        let is_kept = branches.iter().all(|(_, test)| Comparison::of(*test).is_some_and(is_printable));
        (!is_kept).then_some(Self::SimpleCase { case, operand, branches })
    }

    fn of_rows(node: NodeRef) -> Option<Self> {
        let rows = node.get::<RowCompareExpr>()?;
        // SAFETY: children of a handle's node, whose five lists have one member per column.
        let columns: Vec<_> = unsafe {
            let oid = |list: *mut pg_sys::List, index| (*(*list).elements.add(index)).oid_value;
            let column = |(index, (left, right))| {
                let (operator, collation) = (oid(rows.opnos, index), oid(rows.inputcollids, index));
                (Comparison { operator, collation, operands: [left, right] }, oid(rows.opfamilies, index))
            };
            NodeRef::members(rows.largs).into_iter().zip(NodeRef::members(rows.rargs)).enumerate().map(column).collect()
        };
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
                let either = |test| bool_expr(OR_EXPR, equality.operands.map(|operand| null_test(operand, test)));
                Some(case_when(either(IS_NULL), Some(either(IS_NOT_NULL)), bool_expr(NOT_EXPR, [equality.call()])))
            }
            Self::NullIf(equality) => {
                // NULLIF never passes a null value to the operator, which need not be strict.
                let present = equality.operands.map(|operand| null_test(operand, IS_NOT_NULL));
                let are_equal = bool_expr(AND_EXPR, present.into_iter().chain([equality.call()]));
                Some(case_when(are_equal, None, equality.operands[0]))
            }
            // SAFETY: copies of well-formed nodes, whose new children come from handles.
            Self::SimpleCase { case, operand, branches } => unsafe {
                let searched =
                    |(when, test)| NodeRef::alloc(CaseWhen { expr: substitute(test, operand).raw(), ..when });
                let args = list_of(branches.into_iter().map(searched));
                Some(NodeRef::alloc(CaseExpr { arg: std::ptr::null_mut(), args, ..case }))
            },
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
    if test.tag() == NodeTag::T_CaseTestExpr {
        return operand;
    }
    // Nested simple CASEs and array casts use the same placeholder for values of their own, except in their input.
    let input =
        test.get::<CaseExpr>().map(|case| case.arg).or_else(|| test.get::<ArrayCoerceExpr>().map(|cast| cast.arg));
    test.map_children(&mut |child| match input {
        Some(input) if !input.is_null() && input != child.raw() => child,
        _ => substitute(child, operand),
    })
}
