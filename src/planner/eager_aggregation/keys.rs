//! Decides which values can be the keys of a grouped input. A group keeps only one of its equal values, so nothing may tell them apart.

use crate::pg::OidExt;
use crate::pg::catalog::{self, BuiltinType, TypeKind, types};
use crate::pg::node::infallible::compares;
use crate::pg::node::{NodeRef, Ref, View, construct};
use crate::pg::pg_sys::OpExpr;

/// Whether equal values of an expression are identical, unlike 1.0 and 1.00, or 0 and -0.
pub fn has_exact_equality(value: NodeRef) -> bool {
    use BuiltinType::{
        Bool, Bpchar, Bytea, Date, Int2, Int4, Int8, Numeric, Text, Time, Timestamp, TimestampTz, Uuid, Varchar,
    };
    let (base, typmod) = types::base_with_typmod(value.result_type(), value.typmod());
    let is_bytewise = || value.collation().is_valid() && catalog::is_deterministic(value.collation());
    match BuiltinType::of(base) {
        Some(Bool | Int2 | Int4 | Int8 | Date | Time | Timestamp | TimestampTz | Uuid | Bytea) => true,
        Some(Text | Varchar) => is_bytewise(),
        // The modifier fixes the padding, or the scale.
        Some(Bpchar) => typmod >= 0 && is_bytewise(),
        Some(Numeric) => typmod >= 0,
        _ => TypeKind::of(base) == TypeKind::Enum,
    }
}

/// Whether a comparison has the same result for all values of an operand that GROUP BY considers equal.
pub fn respects_equality(comparison: Ref<OpExpr>, operand: NodeRef) -> bool {
    let Some([left, right]) = comparison.operands() else { return false };
    if left.result_type() != right.result_type() || !compares(comparison.opno) {
        return false;
    }
    let clause = construct::group_clause(operand, 0, false);
    comparison.inputcollid == operand.collation()
        && operand.collation().is_valid() == types::is_collatable(operand.result_type())
        && clause.hashable
        && clause.sortop.is_valid()
}

/// Whether a node is an expression that can be evaluated apart from its parent.
pub fn is_self_contained(node: NodeRef) -> bool {
    let is_expression = matches!(
        node.view(),
        View::OpExpr(_)
            | View::FuncExpr(_)
            | View::ScalarArrayOpExpr(_)
            | View::BoolExpr(_)
            | View::NullTest(_)
            | View::CaseExpr(_)
            | View::CoalesceExpr(_)
    );
    is_expression && !node.contains(&mut |part| matches!(part.view(), View::CaseTestExpr(_)))
}
