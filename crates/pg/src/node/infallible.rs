//! Recognizes expressions that may be evaluated for additional rows, because no row makes them raise an error.
//!
//! Overflow is disregarded for numerics (131,072 digits), and for times that are cast or shifted by a constant (the year 294276).

use crate::OidExt;
use crate::catalog::{self, BuiltinType, RelKind, TypeKind, Volatility, operators, types};
use crate::node::{NodeRef, Ref, SubLinkKind, View, children, nodes};
use crate::pg_sys::{self, Aggref, Oid};

/// Of a whole expression or query. It is also deterministic.
pub fn is_infallible(node: NodeRef) -> bool {
    if can_fail(node) { is_folded(node) } else { !node.any_child(&mut |child| !is_infallible(child)) }
}

/// Like [`is_infallible`], but disregards the overflow of sums and differences.
pub fn fails_only_by_overflow(node: NodeRef) -> bool {
    let is_additive = |function: Oid| {
        is_time_shift(function)
            || matches!(
                function.to_u32(),
                pg_sys::F_INT4PL
                    | pg_sys::F_INT4MI
                    | pg_sys::F_INT8PL
                    | pg_sys::F_INT8MI
                    | pg_sys::F_INT84PL
                    | pg_sys::F_INT84MI
                    | pg_sys::F_FLOAT8PL
                    | pg_sys::F_FLOAT8MI
                    | pg_sys::F_DATE_MI
                    | pg_sys::F_TIMESTAMP_MI
                    | pg_sys::F_TIMESTAMPTZ_MI
            )
    };
    !node.contains(&mut |part| {
        !part.called_function().is_some_and(|(function, _)| is_additive(function)) && can_fail(part)
    })
}

/// The planner evaluates such an expression, whichever rows there are.
fn is_folded(node: NodeRef) -> bool {
    let has_others = node.contains(&mut |part| {
        !matches!(
            part.view(),
            View::Const(_)
                | View::List(_)
                | View::OpExpr(_)
                | View::FuncExpr(_)
                | View::RelabelType(_)
                | View::CoerceViaIO(_)
        )
    });
    !has_others && !node.is_mutable() && !node.returns_set()
}

/// Of the node itself, without its arguments.
pub fn can_fail(node: NodeRef) -> bool {
    match node.view() {
        View::OpExpr(call) | View::DistinctExpr(call) | View::NullIfExpr(call) => {
            !compares(call.opno) && !node.functions().iter().all(|function| is_total(*function, &children!(call.args)))
        }
        View::Query(query) => {
            let is_irregular =
                query.entries().any(|entry| entry.self_reference || entry.relation_kind() == RelKind::FOREIGN_TABLE);
            is_irregular || query.has_limit() || query.hasDistinctOn || !query.rowMarks.is_null()
        }
        View::FuncExpr(call) => !is_total(call.funcid, &children!(call.args)),
        View::ScalarArrayOpExpr(call) => !compares(call.opno),
        View::Aggref(call) => !is_exact(call),
        View::ArrayExpr(array) => array.multidims,
        View::SubLink(link) => !matches!(link.kind(), SubLinkKind::Exists | SubLinkKind::Any),
        View::Var(_)
        | View::Const(_)
        | View::Param(_)
        | View::List(_)
        | View::FromExpr(_)
        | View::JoinExpr(_)
        | View::RangeTblRef(_)
        | View::TargetEntry(_)
        | View::SortGroupClause(_)
        | View::SetOperationStmt(_)
        | View::BoolExpr(_)
        | View::NullTest(_)
        | View::BooleanTest(_)
        | View::RelabelType(_)
        | View::CollateExpr(_)
        | View::CoalesceExpr(_)
        | View::CaseExpr(_)
        | View::CaseTestExpr(_)
        | View::MinMaxExpr(_)
        | View::SQLValueFunction(_) => false,
        _ => true,
    }
}

fn is_total(function: Oid, arguments: &[NodeRef]) -> bool {
    let is_constant = |number: usize| arguments.get(number).is_some_and(|argument| is_folded(*argument));
    let second = || arguments.get(1).map(|argument| argument.without_implicit_casts());
    match function.to_u32() {
        _ if is_now_or_time_cast(function) => true,
        _ if is_time_shift(function) => is_constant(1),
        pg_sys::F_LOWER_TEXT
        | pg_sys::F_UPPER_TEXT
        | pg_sys::F_BTRIM_TEXT
        | pg_sys::F_LENGTH_TEXT
        | pg_sys::F_TEXT_BPCHAR
        | pg_sys::F_NUMERIC_ADD
        | pg_sys::F_NUMERIC_SUB
        | pg_sys::F_NUMERIC_MUL
        | pg_sys::F_JSONB_OBJECT_FIELD
        | pg_sys::F_JSONB_OBJECT_FIELD_TEXT
        | pg_sys::F_JSONB_EXTRACT_PATH
        | pg_sys::F_JSONB_EXTRACT_PATH_TEXT
        | pg_sys::F_JSONB_CONTAINS
        | pg_sys::F_STRING_TO_ARRAY_TEXT_TEXT => true,
        pg_sys::F_DATE_TRUNC_TEXT_TIMESTAMP
        | pg_sys::F_DATE_TRUNC_TEXT_TIMESTAMPTZ
        | pg_sys::F_EXTRACT_TEXT_DATE
        | pg_sys::F_EXTRACT_TEXT_TIMESTAMP
        | pg_sys::F_EXTRACT_TEXT_TIMESTAMPTZ => is_constant(0),
        pg_sys::F_INT4DIV | pg_sys::F_INT4MOD | pg_sys::F_INT84DIV | pg_sys::F_INT8MOD | pg_sys::F_NUMERIC_DIV => {
            second().and_then(NodeRef::constant_value::<i32>).is_some_and(|divisor| divisor > 0)
        }
        pg_sys::F_TEXTLIKE | pg_sys::F_TEXTNLIKE | pg_sys::F_TEXTICLIKE | pg_sys::F_TEXTICNLIKE => {
            second().is_some_and(|pattern| pattern.constant_bytes().is_some_and(|bytes| !bytes.ends_with(b"\\")))
        }
        _ => {
            !catalog::is_user_defined(function)
                && catalog::is_leakproof(function)
                && Volatility::of(function) != Volatility::Volatile
        }
    }
}

/// Whether an aggregate function can neither overflow nor depend on row order.
pub fn is_exact(call: Ref<Aggref>) -> bool {
    if call.agglevelsup != 0
        || !call.aggdirectargs.is_null()
        || !call.aggorder.is_null()
        || catalog::is_user_defined(call.aggfnoid)
    {
        return false;
    }
    let exact = |of: &Oid| BuiltinType::is_integer(*of) || BuiltinType::Numeric.is(*of);
    let types = nodes!(call.aggargtypes).oids();
    match name_of(call.aggfnoid).as_slice() {
        b"min" | b"max" => types.iter().all(|of| TypeKind::of(*of) == TypeKind::Base),
        b"count" | b"bool_and" | b"bool_or" | b"every" | b"bit_and" | b"bit_or" => true,
        b"sum" | b"avg" | b"stddev" | b"stddev_samp" | b"stddev_pop" | b"variance" | b"var_samp" | b"var_pop" => {
            types.iter().all(exact)
        }
        _ => false,
    }
}

/// `now()`, or a cast between dates and timestamps.
pub fn is_now_or_time_cast(function: Oid) -> bool {
    matches!(
        function.to_u32(),
        pg_sys::F_NOW
            | pg_sys::F_DATE_TIMESTAMP
            | pg_sys::F_DATE_TIMESTAMPTZ
            | pg_sys::F_TIMESTAMP_DATE
            | pg_sys::F_TIMESTAMPTZ_DATE
            | pg_sys::F_TIMESTAMP_TIMESTAMPTZ
            | pg_sys::F_TIMESTAMPTZ_TIMESTAMP
    )
}

/// A date or timestamp plus or minus its second argument.
pub fn is_time_shift(function: Oid) -> bool {
    matches!(
        function.to_u32(),
        pg_sys::F_DATE_PLI
            | pg_sys::F_DATE_MII
            | pg_sys::F_DATE_PL_INTERVAL
            | pg_sys::F_DATE_MI_INTERVAL
            | pg_sys::F_TIMESTAMP_PL_INTERVAL
            | pg_sys::F_TIMESTAMP_MI_INTERVAL
            | pg_sys::F_TIMESTAMPTZ_PL_INTERVAL
            | pg_sys::F_TIMESTAMPTZ_MI_INTERVAL
    )
}

pub fn name_of(function: Oid) -> Vec<u8> {
    catalog::names::function(function).unwrap_or_default().into_bytes()
}

/// Whether an operator is a built-in B-tree comparison, or the negator of one.
pub fn compares(operator: Oid) -> bool {
    // A prefix operator has no left type.
    let Some(family) = operators::input_types(operator).0.valid().map(types::btree_family) else { return false };
    let is_member = |operator| family.is_valid() && operators::is_in_family(operator, family);
    !catalog::is_user_defined(operator) && (is_member(operator) || is_member(operators::negator(operator)))
}
