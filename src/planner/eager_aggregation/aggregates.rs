//! Splits aggregates into partial aggregates of the grouped inputs and a final aggregate above the joins.
//!
//! A joined row stands for all combinations of its groups' rows. So a sum over those is a product with one factor from each group:
//! the sum of its part of the argument or, if it has none, its row count. `count` is a sum of ones, and `avg` a quotient of both.
//! Multiplying by an integer keeps a numeric's scale. Floats are refused, because their sums round and can overflow.

use super::grouped_input::GroupedInput;
use crate::pg::catalog::{self, BuiltinType, types};
use crate::pg::node::infallible::{is_exact, is_infallible, name_of};
use crate::pg::node::{NodeList, NodeRef, Ref, bigint, build, case_when, child, construct, copy_with, make, nodes};
use crate::pg::pg_sys::{self, Aggref, Oid};
use crate::pg::server::authentication::may_execute;

/// `AGGKIND_NORMAL` of catalog/pg_aggregate.h.
const NORMAL: u8 = b'n';

/// The functions that splitting can add to a query.
const ADDED_FUNCTIONS: [u32; 12] = [
    pg_sys::F_COUNT_,
    pg_sys::F_COUNT_ANY,
    pg_sys::F_SUM_INT2,
    pg_sys::F_SUM_INT4,
    pg_sys::F_SUM_INT8,
    pg_sys::F_SUM_NUMERIC,
    pg_sys::F_NUMERIC_MUL,
    pg_sys::F_NUMERIC_DIV,
    pg_sys::F_NUMERIC_INT2,
    pg_sys::F_NUMERIC_INT4,
    pg_sys::F_NUMERIC_INT8,
    pg_sys::F_INT8_NUMERIC,
];

/// The grouped inputs of a query.
pub trait Inputs<'a> {
    fn grouped(&mut self) -> &mut [GroupedInput<'a>];

    /// An expression in terms of the inputs' keys, which it adds.
    fn above_joins(&mut self, expression: NodeRef) -> NodeRef;
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Total {
    Sum,
    Count,
}

/// Whether the current user may call the functions that replace aggregates.
pub fn may_split() -> bool {
    ADDED_FUNCTIONS.into_iter().all(|function| may_execute(function.into()))
}

/// The expression that replaces an aggregate call; `None` if it needs every joined row.
pub fn split<'a>(call: Ref<Aggref>, inputs: &mut impl Inputs<'a>) -> Option<NodeRef> {
    // The executor checks privileges only for the aggregates that remain.
    if !catalog::is_builtin(call.aggfnoid) || call.aggkind as u8 != NORMAL || !may_execute(call.aggfnoid) {
        return None;
    }
    let name = name_of(call.aggfnoid);
    let is_idempotent =
        matches!(&name[..], b"min" | b"max" | b"bool_and" | b"bool_or" | b"every" | b"bit_and" | b"bit_or");
    if is_idempotent || !call.aggdistinct.is_null() {
        let combined = if is_idempotent { split_idempotent(call, inputs) } else { None };
        return Some(combined.unwrap_or_else(|| call.node().map_children(&mut |child| inputs.above_joins(child))));
    }
    if !is_exact(call) {
        return None;
    }
    match &name[..] {
        b"count" => Some(build::coalesce([total(Total::Count, call, inputs)?.cast_to(call.aggtype)?, bigint(0)])),
        b"sum" => total(Total::Sum, call, inputs)?.cast_to(call.aggtype),
        // The final functions of `avg` divide in the same way. Without values, the sum is NULL.
        b"avg" => {
            numeric_call(pg_sys::F_NUMERIC_DIV, total(Total::Sum, call, inputs)?, total(Total::Count, call, inputs)?)
        }
        _ => None,
    }
}

/// `max(x)` as the maximum of the groups' maxima. `None` if no input can compute them.
fn split_idempotent<'a>(call: Ref<Aggref>, inputs: &mut impl Inputs<'a>) -> Option<NodeRef> {
    if !is_exact(call) || !call.aggdistinct.is_null() {
        return None;
    }
    let argument = nodes!(call.args).values().next()?;
    let grouped = inputs.grouped().iter_mut().find(|grouped| grouped.can_supply(argument))?;
    let mut filter = child!(call.aggfilter);
    let partial_filter = filter.take_if(|filter| grouped.input.can_compute(*filter));
    let partial = grouped.output(copy_with!(call, aggfilter = partial_filter).node());
    let filter = filter.map(|filter| inputs.above_joins(filter));
    Some(copy_with!(call, args = construct::target_list([partial]), aggfilter = filter).node())
}

/// The sum or the count of a call's argument, as a `bigint` or a `numeric`. It is NULL without rows.
fn total<'a>(kind: Total, call: Ref<Aggref>, inputs: &mut impl Inputs<'a>) -> Option<NodeRef> {
    let mut operands = nodes!(call.args).values().next().map_or_else(Vec::new, factors);
    let mut filter = child!(call.aggfilter);
    // Above the joins, the filter keeps the remaining operands from being evaluated.
    let can_move_filter = operands.iter().all(|operand| is_infallible(*operand));
    let mut weights = Vec::new();
    for grouped in inputs.grouped() {
        let (own, others): (Vec<_>, Vec<_>) = operands.into_iter().partition(|operand| grouped.can_supply(*operand));
        operands = others;
        // A filter may be true for the NULLs of an outer join, which matters unless they also make the argument NULL.
        let can_filter = can_move_filter && (!own.is_empty() || !grouped.input.is_nullable());
        let own_filter = filter.take_if(|filter| can_filter && grouped.input.can_compute(*filter));
        weights.push(weight(kind, grouped, own, own_filter)?);
    }
    let mut operands: Vec<_> = operands.into_iter().map(|operand| inputs.above_joins(operand)).collect();
    let argument = if kind == Total::Count && !operands.is_empty() {
        case_when(construct::is_null(product(operands)?), None, product(weights)?)
    } else {
        operands.extend(weights);
        product(operands)?
    };
    sum(argument, filter.map(|filter| inputs.above_joins(filter)))
}

/// The factor that a group contributes to a total.
fn weight(kind: Total, grouped: &mut GroupedInput, operands: Vec<NodeRef>, filter: Option<NodeRef>) -> Option<NodeRef> {
    if operands.is_empty() && filter.is_none() {
        let rows = grouped.output(aggregate(pg_sys::F_COUNT_, BuiltinType::Int8, None, None));
        // The NULLs of an outer join are one row.
        return Some(if grouped.input.is_nullable() { build::coalesce([rows, bigint(1)]) } else { rows });
    }
    let partial = if operands.is_empty() {
        // Unlike a count, this is NULL if no row passes the filter.
        sum(construct::integer(1), filter)?
    } else if kind == Total::Count {
        aggregate(pg_sys::F_COUNT_ANY, BuiltinType::Int8, Some(product(operands)?), filter)
    } else {
        sum(product(operands)?, filter)?
    };
    Some(grouped.output(partial))
}

/// The factors of a numeric product, or else the value itself. Multiplication by infinity does not distribute over a sum.
fn factors(value: NodeRef) -> Vec<NodeRef> {
    match value.called_function() {
        Some((function, operands)) if function.to_u32() == pg_sys::F_NUMERIC_MUL && !may_be_infinite(value) => {
            operands.iter().flat_map(factors).collect()
        }
        _ => vec![value],
    }
}

/// A numeric with a declared precision cannot be infinite.
fn may_be_infinite(value: NodeRef) -> bool {
    match value.called_function().map(|(function, operands)| (function.to_u32(), operands)) {
        Some((pg_sys::F_NUMERIC_INT2 | pg_sys::F_NUMERIC_INT4 | pg_sys::F_NUMERIC_INT8, _)) => false,
        Some((pg_sys::F_NUMERIC_ADD | pg_sys::F_NUMERIC_SUB | pg_sys::F_NUMERIC_MUL, operands)) => {
            operands.iter().any(may_be_infinite)
        }
        _ => {
            let value = value.without_relabeling();
            let (base, typmod) = types::base_with_typmod(value.result_type(), value.typmod());
            !BuiltinType::Numeric.is(base) || typmod < 0
        }
    }
}

/// A single factor keeps its type. Several are multiplied as numerics, which do not overflow.
fn product(factors: Vec<NodeRef>) -> Option<NodeRef> {
    let mut factors = factors.into_iter();
    let first = factors.next()?;
    factors.try_fold(first, |left, right| numeric_call(pg_sys::F_NUMERIC_MUL, left, right))
}

fn numeric_call(function: u32, left: NodeRef, right: NodeRef) -> Option<NodeRef> {
    let numeric = BuiltinType::Numeric.oid();
    Some(build::call(function.into(), numeric, &[left.cast_to(numeric)?, right.cast_to(numeric)?]))
}

fn sum(argument: NodeRef, filter: Option<NodeRef>) -> Option<NodeRef> {
    let (function, result) = match BuiltinType::of(argument.result_type())? {
        BuiltinType::Int2 => (pg_sys::F_SUM_INT2, BuiltinType::Int8),
        BuiltinType::Int4 => (pg_sys::F_SUM_INT4, BuiltinType::Int8),
        BuiltinType::Int8 => (pg_sys::F_SUM_INT8, BuiltinType::Numeric),
        BuiltinType::Numeric => (pg_sys::F_SUM_NUMERIC, BuiltinType::Numeric),
        _ => return None,
    };
    Some(aggregate(function, result, Some(argument), filter))
}

/// Sets the fields that the parser sets; the planner assigns the others.
fn aggregate(function: u32, result: BuiltinType, argument: Option<NodeRef>, filter: Option<NodeRef>) -> NodeRef {
    make!(
        Aggref,
        aggfnoid = Oid::from(function),
        aggtype = result.oid(),
        aggargtypes = NodeList::of_oids(argument.map(NodeRef::result_type)),
        args = construct::target_list(argument),
        aggfilter = filter,
        aggstar = argument.is_none(),
        aggkind = NORMAL as std::ffi::c_char,
        aggno = -1,
        aggtransno = -1,
        location = -1
    )
    .node()
}
