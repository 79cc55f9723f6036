//! Chooses the implementation of an aggregate call.

use super::aggregates::{Fold, OrderedSet};
use super::approximate::Approximate;
use super::key_types::{is_key_equality, key_type};
use crate::columnar::stripe::columns;
use crate::execution::expression::kind_of;
use crate::pg::catalog::aggregate_support::AggregateSupport;
use crate::pg::catalog::collation::sorted_by_bytes;
use crate::pg::catalog::{self, BuiltinType, types};
use crate::pg::node::build::orochi_function_name;
use crate::pg::node::{NodeRef, Ref, child, children, items};
use crate::pg::pg_sys::{self, Aggref, Oid};
use crate::pg::{OidExt, compat};
use orochi_encoding::Physical;
use orochi_kernels::aggregate::{Function, Order};
use orochi_kernels::batch::Kind;

/// `AGGKIND_NORMAL` of catalog/pg_aggregate.h.
const NORMAL: u8 = b'n';

pub enum Method {
    Kernel(Function),
    Fold(Fold),
    /// The first argument of the row whose last argument sorts first by this operator: `first`, `last`, and some `min` and `max`.
    FirstBy(Oid),
    /// `array_agg` of which only the first element is used.
    FirstElement,
    /// The transition function, with states that can be serialized and combined.
    Combinable,
    /// Needs all rows of a group in one place.
    Holistic(Holistic),
}

pub enum Holistic {
    OrderedSet(OrderedSet),
    StringAgg,
    ArrayAgg,
    /// The transition function, for one group after another.
    Transition,
}

impl Method {
    pub fn is_holistic(&self) -> bool {
        matches!(self, Self::Holistic(_))
    }

    /// Except for holistic methods, DISTINCT requires a hash table that removes duplicates from the input.
    pub fn of(call: Ref<Aggref>, only_first_element: bool) -> Self {
        if is_ordered_set(call) {
            return Self::Holistic(OrderedSet::of(call).map_or(Holistic::Transition, Holistic::OrderedSet));
        }
        let arguments = arguments(call);
        let can_hash = |clause: Ref<pg_sys::SortGroupClause>| matches!(arguments[..], [only] if key_type(only).is_some() && is_key_equality(clause.eqop, only));
        let is_plain = call.aggdistinct.is_null();
        let mergeable = match call.aggfnoid.to_u32() {
            pg_sys::F_ARRAY_AGG_ANYNONARRAY if only_first_element && is_plain && !call.aggorder.is_null() => {
                Some(Self::FirstElement)
            }
            pg_sys::F_ARRAY_AGG_ANYNONARRAY => return Self::Holistic(Holistic::ArrayAgg),
            pg_sys::F_STRING_AGG_TEXT_TEXT | pg_sys::F_STRING_AGG_BYTEA_BYTEA => {
                return Self::Holistic(Holistic::StringAgg);
            }
            pg_sys::F_ARRAY_AGG_ANYARRAY => None,
            _ if !call.aggorder.is_null() || !items!(call.aggdistinct, SortGroupClause).all(can_hash) => None,
            _ => native(call, &arguments).or_else(|| {
                (is_plain && AggregateSupport::get(call.aggfnoid).is_combinable(call.aggtranstype))
                    .then_some(Self::Combinable)
            }),
        };
        mergeable.unwrap_or(Self::Holistic(Holistic::Transition))
    }
}

pub fn is_ordered_set(call: Ref<Aggref>) -> bool {
    call.aggkind as u8 != NORMAL
}

/// The aggregated arguments, followed by the expressions that only ORDER BY uses.
pub fn arguments(call: Ref<Aggref>) -> Vec<NodeRef> {
    items!(call.args, TargetEntry).map(Ref::value).collect()
}

/// Says why PostgreSQL has to run an aggregate in an expression, if it has to.
pub fn check_aggregates(expression: NodeRef) -> Result<(), &'static str> {
    let mut result = Ok(());
    expression.walk(|node| {
        // EXPLAIN cannot print such a constructor once its call has become a column of the scan slot.
        if compat::is_json_constructor(node.tag()) && node.any_child(&mut |child| child.as_aggref().is_some()) {
            result = Err("JSON_ARRAYAGG or JSON_OBJECTAGG");
        }
        result = result.and(node.cast().map_or(Ok(()), check_call));
    });
    result
}

fn check_call(call: Ref<Aggref>) -> Result<(), &'static str> {
    if call.node().is_volatile() || call.node().has_subplans() {
        return Err("a volatile function or a subquery in an aggregate");
    }
    if call.agglevelsup != 0 {
        return Err("an aggregate of another query level");
    }
    if children!(call.aggdirectargs).into_iter().any(NodeRef::has_columns) {
        return Err("a column in a direct argument of an ordered-set aggregate");
    }
    let mut types =
        arguments(call).into_iter().chain(child!(call.aggfilter)).map(NodeRef::result_type).chain([call.aggtype]);
    if types.any(|type_oid| kind_of(type_oid).is_none()) {
        return Err("an aggregate of a pseudo-type");
    }
    Ok(())
}

fn native(call: Ref<Aggref>, arguments: &[NodeRef]) -> Option<Method> {
    if let Some(function) = simple(call.aggfnoid).or_else(|| Some(Function::Sketch(Approximate::of(call)?.call.kind))) {
        return Some(Method::Kernel(function));
    }
    if let Some(fold) = Fold::of(call.aggfnoid) {
        return Some(Method::Fold(fold));
    }
    let is_builtin = catalog::is_builtin(call.aggfnoid);
    let name = if is_builtin {
        catalog::Function::get(call.aggfnoid).name
    } else {
        let support = AggregateSupport::get(call.aggfnoid);
        orochi_function_name(support.finalize?).filter(|name| name == "first_last_result")?;
        orochi_function_name(support.transition)?
    };
    let greatest = match name.as_str() {
        "max" | "last_add" => true,
        "min" | "first_add" => false,
        _ => return None,
    };
    let key = catalog::base_type(arguments.last()?.result_type());
    // Without a collation any comparison is an error, even that of equal values, which the kernels may skip.
    if call.inputcollid.is_invalid() && types::is_collatable(key) {
        return None;
    }
    if is_builtin && let Some(order) = extreme_order(key, call.inputcollid) {
        return Some(Method::Kernel(Function::Extreme { greatest, order }));
    }
    let (less, greater) = types::ordering_operators(key);
    let operator = if greatest { greater } else { less };
    operator.is_valid().then_some(Method::FirstBy(operator))
}

fn simple(function: Oid) -> Option<Function> {
    let variance = |sample, root| Some(Function::Variance { sample, root });
    let exact = |sample, root| Some(Function::ExactVariance { sample, root });
    match function.to_u32() {
        pg_sys::F_COUNT_ => Some(Function::Rows),
        pg_sys::F_COUNT_ANY => Some(Function::Count),
        pg_sys::F_SUM_INT2 | pg_sys::F_SUM_INT4 => Some(Function::SumToBigint),
        pg_sys::F_SUM_INT8 | pg_sys::F_SUM_NUMERIC => Some(Function::SumToNumeric),
        pg_sys::F_AVG_INT2 | pg_sys::F_AVG_INT4 | pg_sys::F_AVG_INT8 | pg_sys::F_AVG_NUMERIC => Some(Function::Average),
        pg_sys::F_SUM_FLOAT4 | pg_sys::F_SUM_FLOAT8 => Some(Function::FloatSum),
        pg_sys::F_AVG_FLOAT4 | pg_sys::F_AVG_FLOAT8 => Some(Function::FloatAverage),
        pg_sys::F_VAR_POP_FLOAT4 | pg_sys::F_VAR_POP_FLOAT8 => variance(false, false),
        pg_sys::F_VAR_SAMP_FLOAT4
        | pg_sys::F_VAR_SAMP_FLOAT8
        | pg_sys::F_VARIANCE_FLOAT4
        | pg_sys::F_VARIANCE_FLOAT8 => variance(true, false),
        pg_sys::F_STDDEV_POP_FLOAT4 | pg_sys::F_STDDEV_POP_FLOAT8 => variance(false, true),
        pg_sys::F_STDDEV_SAMP_FLOAT4
        | pg_sys::F_STDDEV_SAMP_FLOAT8
        | pg_sys::F_STDDEV_FLOAT4
        | pg_sys::F_STDDEV_FLOAT8 => variance(true, true),
        pg_sys::F_VAR_POP_INT2 | pg_sys::F_VAR_POP_INT4 | pg_sys::F_VAR_POP_INT8 | pg_sys::F_VAR_POP_NUMERIC => {
            exact(false, false)
        }
        pg_sys::F_VAR_SAMP_INT2
        | pg_sys::F_VAR_SAMP_INT4
        | pg_sys::F_VAR_SAMP_INT8
        | pg_sys::F_VAR_SAMP_NUMERIC
        | pg_sys::F_VARIANCE_INT2
        | pg_sys::F_VARIANCE_INT4
        | pg_sys::F_VARIANCE_INT8
        | pg_sys::F_VARIANCE_NUMERIC => exact(true, false),
        pg_sys::F_STDDEV_POP_INT2
        | pg_sys::F_STDDEV_POP_INT4
        | pg_sys::F_STDDEV_POP_INT8
        | pg_sys::F_STDDEV_POP_NUMERIC => exact(false, true),
        pg_sys::F_STDDEV_SAMP_INT2
        | pg_sys::F_STDDEV_SAMP_INT4
        | pg_sys::F_STDDEV_SAMP_INT8
        | pg_sys::F_STDDEV_SAMP_NUMERIC
        | pg_sys::F_STDDEV_INT2
        | pg_sys::F_STDDEV_INT4
        | pg_sys::F_STDDEV_INT8
        | pg_sys::F_STDDEV_NUMERIC => exact(true, true),
        pg_sys::F_BOOL_AND | pg_sys::F_EVERY => Some(Function::Every),
        pg_sys::F_BOOL_OR => Some(Function::Any),
        _ => None,
    }
}

/// How the kernel of `min` and `max` compares the values of a type, if it does.
fn extreme_order(type_oid: Oid, collation: Oid) -> Option<Order> {
    let is_bytewise =
        || columns::order(type_oid) == orochi_encoding::Order::Bytes && sorted_by_bytes(collation, type_oid);
    Some(match kind_of(type_oid)? {
        Kind::Word(_) if columns::order(type_oid) == orochi_encoding::Order::Signed => Order::Words,
        Kind::Float4 => Order::Float4,
        Kind::Float8 => Order::Float8,
        Kind::Numeric => Order::Numeric,
        Kind::Bytes(Physical::Varlena { .. }) if is_bytewise() => Order::Memory,
        Kind::Bytes(Physical::Fixed { .. }) if is_bytewise() => Order::Fixed,
        Kind::Bytes(Physical::Varlena { .. }) if types::comparison_function(type_oid).is_valid() => Order::Server,
        _ => return None,
    })
}

/// The fields of `count(DISTINCT (a, b))`, if they can replace the row as keys. `arguments` are those of the call.
pub fn counted_fields(call: Ref<Aggref>, arguments: &[NodeRef]) -> Option<Vec<NodeRef>> {
    /// Together with 60 grouping keys, they fill the 64 null flags of a group.
    const MAX_FIELDS: usize = 4;
    let is_count =
        call.aggfnoid.to_u32() == pg_sys::F_COUNT_ANY && !call.aggdistinct.is_null() && call.aggorder.is_null();
    let row = arguments
        .first()?
        .cast::<pg_sys::RowExpr>()
        .filter(|row| is_count && BuiltinType::Record.is(row.row_typeid))?;
    let fields = children!(row.args);
    ((2..=MAX_FIELDS).contains(&fields.len()) && fields.iter().all(|field| key_type(*field).is_some()))
        .then_some(fields)
}
