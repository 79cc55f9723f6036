//! Decides which expressions can never raise an error, and so are safe to evaluate for extra rows and groups.

use crate::pg::node::infallible::{compares, is_exact, is_now_or_time_cast, is_time_shift, name_of};
use crate::pg::node::{NodeRef, Ref, View, child};
use crate::pg::pg_sys::Aggref;

/// Whether an expression or an item of FROM can be evaluated for any row: columns, comparisons, logic and constants.
pub fn cannot_fail(node: NodeRef) -> bool {
    let is_total = match node.view() {
        View::Var(_)
        | View::Const(_)
        | View::Param(_)
        | View::RelabelType(_)
        | View::BoolExpr(_)
        | View::NullTest(_)
        | View::BooleanTest(_)
        | View::ArrayExpr(_)
        | View::List(_)
        | View::TargetEntry(_)
        | View::FromExpr(_)
        | View::JoinExpr(_)
        | View::RangeTblRef(_) => true,
        View::OpExpr(call) | View::DistinctExpr(call) => compares(call.opno),
        View::ScalarArrayOpExpr(call) => compares(call.opno),
        _ => false,
    };
    if is_total {
        return !node.any_operand(&mut |operand| !cannot_fail(operand));
    }
    // A constant expression is folded at plan time, where an error does no harm. One with a parameter may be evaluated later.
    let may_fail_later = || {
        node.contains_in_level(&mut |part| part.as_param().is_some())
            && node.contains_in_level(&mut |part| !is_time_arithmetic(part))
    };
    !(node.has_subplans() || node.has_columns() || node.is_volatile() || may_fail_later())
}

/// Whether an aggregate can be computed for any group. Integer sums are wider than their arguments, but a float sum may overflow.
pub fn cannot_fail_in_groups(call: Ref<Aggref>) -> bool {
    is_exact(call) && child!(call.args).is_none_or(cannot_fail) && child!(call.aggfilter).is_none_or(cannot_fail)
}

/// Whether an aggregate is `count`, which returns 0 instead of NULL for no rows.
pub fn is_count(call: Ref<Aggref>) -> bool {
    name_of(call.aggfnoid) == b"count"
}

/// Of the node itself. Such arithmetic does not fail for realistic times.
fn is_time_arithmetic(node: NodeRef) -> bool {
    match node.view() {
        View::Const(_) | View::Param(_) | View::RelabelType(_) | View::List(_) | View::SQLValueFunction(_) => true,
        _ => {
            node.called_function().is_some_and(|(function, _)| is_now_or_time_cast(function) || is_time_shift(function))
        }
    }
}
