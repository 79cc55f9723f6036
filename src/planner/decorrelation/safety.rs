//! Decides which expressions and queries can be evaluated for additional rows, or a second time.

use super::trees::{is_total, limits};
use crate::pg::catalog::collation::equal_by_bytes;
use crate::pg::catalog::{self, BuiltinType, RelKind, TypeKind, types};
use crate::pg::node::build::{aggregate, orochi_function_name};
use crate::pg::node::infallible::{can_fail, is_exact, is_now_or_time_cast, is_time_shift, name_of};
use crate::pg::node::{NodeRef, Ref, SubLinkKind, View, child, children, items, nodes};
use crate::pg::pg_sys::{self, Aggref, Query, SortGroupClause, SubLink, WindowFunc};

/// Whether no row makes an expression or a query raise an error. CTEs of other levels are not followed.
pub fn cannot_fail(node: NodeRef) -> bool {
    cannot_fail_except(node, &|_| false)
}

/// Takes the parts that `is_exempt` accepts for plain values.
pub fn cannot_fail_except(node: NodeRef, is_exempt: &dyn Fn(NodeRef) -> bool) -> bool {
    if is_exempt(node) {
        return true;
    }
    if !is_total_function(node) {
        return fails_early_or_never(node);
    }
    // A sequential scan applies a policy to every row.
    let is_policy = |child: NodeRef| {
        node.as_query().is_some_and(|query| query.entries().any(|entry| entry.securityQuals == child.raw()))
            && !child.is_volatile()
    };
    !node.any_child(&mut |child| !is_policy(child) && !cannot_fail_except(child, is_exempt))
}

/// Of the node itself, without its arguments.
fn is_total_function(node: NodeRef) -> bool {
    match node.view() {
        View::Query(query) => is_total_query(query),
        View::SubLink(link) => is_total_link(link),
        View::Aggref(call) => is_exact(call) || collects_values(call),
        View::WindowFunc(call) => is_total_window_function(call),
        View::CommonTableExpr(_) | View::RangeTblFunction(_) | View::GroupingFunc(_) => true,
        _ => is_plain_expansion(node) || !can_fail(node),
    }
}

fn is_total_query(query: Ref<Query>) -> bool {
    let is_irregular = query.entries().any(|entry| {
        entry.self_reference || entry.relation_kind() == RelKind::FOREIGN_TABLE || !entry.tablesample.is_null()
    });
    let has_offsets = items!(query.windowClause, WindowClause)
        .any(|window| !window.startOffset.is_null() || !window.endOffset.is_null());
    let has_valid_limits = limits(query).is_some()
        || (query.limitCount.is_null() && child!(query.limitOffset).is_none_or(is_natural_number));
    query.is_select()
        && query.rowMarks.is_null()
        && has_valid_limits
        && !(is_irregular || has_offsets || query.hasTargetSRFs)
}

fn is_natural_number(node: NodeRef) -> bool {
    let node = node.without_implicit_casts();
    node.constant_value::<i64>().or_else(|| node.constant_value::<i32>().map(i64::from)).is_some_and(|it| it >= 0)
}

fn is_total_link(link: Ref<SubLink>) -> bool {
    link.query().is_some_and(|query| match link.kind() {
        SubLinkKind::Exists | SubLinkKind::Any | SubLinkKind::All => true,
        SubLinkKind::Scalar => is_total(query) || limits(query).is_some_and(|(_, count)| count <= 1),
        _ => false,
    })
}

fn is_total_window_function(call: Ref<WindowFunc>) -> bool {
    if call.winagg {
        return is_exact(aggregate(call.winfnoid, call.wintype, &children!(call.args)));
    }
    // These two reject some arguments.
    catalog::is_builtin(call.winfnoid) && !matches!(&name_of(call.winfnoid)[..], b"ntile" | b"nth_value")
}

/// The limit of 1 GB for the result is disregarded.
fn collects_values(call: Ref<Aggref>) -> bool {
    let is_collection =
        matches!(call.aggfnoid.to_u32(), pg_sys::F_ARRAY_AGG_ANYNONARRAY | pg_sys::F_STRING_AGG_TEXT_TEXT);
    let picks_any = is_first(call) && nodes!(call.args).values().last().is_some_and(|time| time.as_const().is_some());
    call.agglevelsup == 0 && (is_collection || picks_any)
}

/// Whether an aggregate is `orochi.first`.
pub fn is_first(call: Ref<Aggref>) -> bool {
    orochi_function_name(call.aggfnoid).is_some_and(|name| name == "first")
}

fn is_plain_expansion(node: NodeRef) -> bool {
    node.as_func().is_some_and(|call| match call.funcid.to_u32() {
        pg_sys::F_UNNEST_ANYARRAY => true,
        pg_sys::F_GENERATE_SERIES_INT4_INT4 | pg_sys::F_GENERATE_SERIES_INT8_INT8 => {
            children!(call.args).iter().all(|bound| bound.without_implicit_casts().as_const().is_some())
        }
        _ => false,
    })
}

/// A constant expression is evaluated at plan time, where an error does no harm. One with a parameter may be evaluated later.
fn fails_early_or_never(node: NodeRef) -> bool {
    let is_constant = !node.contains(&mut |part| {
        matches!(
            part.view(),
            View::Var(_) | View::Query(_) | View::Aggref(_) | View::WindowFunc(_) | View::CaseTestExpr(_)
        )
    });
    let may_fail_later =
        || node.contains(&mut |part| part.as_param().is_some()) && node.contains(&mut |part| !is_time_arithmetic(part));
    is_constant && !node.is_volatile() && !node.returns_set() && !may_fail_later()
}

/// Of the node itself. Such arithmetic does not fail for realistic times.
fn is_time_arithmetic(node: NodeRef) -> bool {
    match node.view() {
        View::Param(parameter) => parameter.is_external(),
        View::Const(_) | View::RelabelType(_) | View::List(_) | View::SQLValueFunction(_) => true,
        _ => {
            node.called_function().is_some_and(|(function, _)| is_now_or_time_cast(function) || is_time_shift(function))
        }
    }
}

/// Whether equal values of an expression are indistinguishable, unlike 1.0 and 1.00.
pub fn has_identity(value: NodeRef) -> bool {
    use BuiltinType::*;

    let (base, typmod) = types::base_with_typmod(value.result_type(), value.typmod());
    let is_canonical = match BuiltinType::of(base) {
        Some(Bool | Int2 | Int4 | Int8 | Date | Time | Timestamp | TimestampTz | Uuid | Text | Varchar | Bytea) => true,
        Some(Numeric | Bpchar) => typmod >= 0,
        _ => TypeKind::of(base) == TypeKind::Enum,
    };
    is_canonical && equal_by_bytes(value.collation(), base)
}

/// Whether an expression or a query has the same result under every plan. CTEs of other levels are not followed.
pub fn is_repeatable(node: NodeRef) -> bool {
    !node.is_volatile() && !node.contains(&mut |part| depends_on_plan(part))
}

/// Of the node itself.
fn depends_on_plan(node: NodeRef) -> bool {
    match node.view() {
        View::Query(query) => {
            let is_unstable = query.entries().any(|entry| {
                entry.self_reference || entry.relation_kind() == RelKind::FOREIGN_TABLE || !entry.tablesample.is_null()
            });
            let keys = items!(query.groupClause, SortGroupClause).chain(items!(query.distinctClause, SortGroupClause));
            is_unstable || query.has_limit() || query.hasDistinctOn || picks_among_equals(query, keys)
        }
        View::SetOperationStmt(operation) => {
            let is_exact_type = |of: &pg_sys::Oid| BuiltinType::is_integer(*of) || BuiltinType::Date.is(*of);
            !operation.groupClauses.is_null() && !nodes!(operation.colTypes).oids().iter().all(is_exact_type)
        }
        View::Aggref(call) => {
            let picks_value = !call.aggdistinct.is_null() || matches!(&name_of(call.aggfnoid)[..], b"min" | b"max");
            !is_exact(call) || (picks_value && !is_count(call) && !nodes!(call.args).values().all(has_identity))
        }
        View::SubLink(link) => link.kind() == SubLinkKind::Array,
        View::WindowFunc(_) => true,
        _ => false,
    }
}

/// Whether a group could show any of several distinguishable keys. A key's text as a further key tells them apart.
fn picks_among_equals(query: Ref<Query>, clauses: impl Iterator<Item = Ref<SortGroupClause>>) -> bool {
    let keys: Vec<_> = clauses.filter_map(|clause| query.target_of(clause)).map(Ref::value).collect();
    let has_image = |key: NodeRef| {
        let mut converted = keys.iter().filter_map(|other| other.cast::<pg_sys::CoerceViaIO>());
        converted.any(|image| child!(image.arg).is_some_and(|value| value.equals(key)))
    };
    keys.iter().any(|key| !has_identity(*key) && !has_image(*key))
}

/// Whether an aggregate is `count`, which returns 0 instead of NULL for no rows.
pub fn is_count(call: Ref<Aggref>) -> bool {
    catalog::is_builtin(call.aggfnoid) && name_of(call.aggfnoid) == b"count"
}
