//! Writes an aggregate as an expression of ordinary aggregates over those of each node.
//!
//! `avg(x)` becomes `sum(sum(x)) / sum(count(x))`. Unlike PostgreSQL's partial states, both stages can be deparsed and vectorized.
//! The calls must have a GROUP BY, because the sum of no counts is NULL.

use crate::pg::catalog::aggregate_support::AggregateSupport;
use crate::pg::catalog::{self, BuiltinType};
use crate::pg::node::{Nil, NodeList, NodeRef, Ref, build, construct, copy_with, items, make};
use crate::pg::pg_sys::{self, Aggref, Oid};

/// The two stages of a query's aggregates.
#[derive(Clone, Default)]
pub struct TwoStages {
    /// What each node computes for its rows of a group.
    pub partials: Vec<NodeRef>,
    /// Each call, and its value as an expression of aggregates over `partials`.
    combined: Vec<(NodeRef, NodeRef)>,
}

impl TwoStages {
    /// `None` unless all calls can be split. With DISTINCT, each value must be on only one node.
    pub fn of(calls: &[NodeRef]) -> Option<Self> {
        let mut stages = Self::default();
        for call in calls {
            let combined = stages.split(call.as_aggref()?)?;
            stages.combined.push((*call, combined));
        }
        Some(stages)
    }

    /// A copy of an expression with the second stage in the place of each call.
    pub fn combine(&self, expression: NodeRef) -> NodeRef {
        match self.combined.iter().find(|(call, _)| call.equals(expression)) {
            Some((_, combined)) => combined.copy(),
            None => expression.map_children(&mut |child| self.combine(child)),
        }
    }

    fn split(&mut self, call: Ref<Aggref>) -> Option<NodeRef> {
        if !call.aggorder.is_null() || !catalog::is_builtin(call.aggfnoid) {
            return None;
        }
        let (bigint, numeric) = (BuiltinType::Int8.oid(), BuiltinType::Numeric.oid());
        let own = call.aggfnoid.to_u32();
        match own {
            pg_sys::F_COUNT_ | pg_sys::F_COUNT_ANY | pg_sys::F_SUM_INT2 | pg_sys::F_SUM_INT4 => {
                self.total(call, own, bigint).cast_to(bigint)
            }
            pg_sys::F_SUM_INT8 | pg_sys::F_SUM_NUMERIC => Some(self.total(call, own, numeric)),
            pg_sys::F_AVG_INT2 => Some(self.exact_average(call, pg_sys::F_SUM_INT2, bigint)),
            pg_sys::F_AVG_INT4 => Some(self.exact_average(call, pg_sys::F_SUM_INT4, bigint)),
            pg_sys::F_AVG_INT8 => Some(self.exact_average(call, pg_sys::F_SUM_INT8, numeric)),
            pg_sys::F_AVG_NUMERIC => Some(self.exact_average(call, pg_sys::F_SUM_NUMERIC, numeric)),
            pg_sys::F_AVG_FLOAT4 | pg_sys::F_AVG_FLOAT8 => self.float_average(call),
            _ if combines_own_results(call) => {
                let partial = self.partial(call, own, call.aggtype);
                Some(second_stage(call, own, call.aggtype, partial))
            }
            _ => None,
        }
    }

    /// Registers the call of `function` with the arguments and the filter of `call`.
    fn partial(&mut self, call: Ref<Aggref>, function: u32, result: Oid) -> NodeRef {
        // Without their numbers, equal calls compare equal.
        let partial = copy_with!(call, aggfnoid = Oid::from(function), aggtype = result, aggno = -1, aggtransno = -1);
        partial.node().intern(&mut self.partials);
        partial.node()
    }

    /// The sum of a partial aggregate, which is a bigint or a numeric.
    fn total(&mut self, call: Ref<Aggref>, function: u32, result: Oid) -> NodeRef {
        let partial = self.partial(call, function, result);
        let sum = if BuiltinType::Int8.is(result) { pg_sys::F_SUM_INT8 } else { pg_sys::F_SUM_NUMERIC };
        second_stage(call, sum, BuiltinType::Numeric.oid(), partial)
    }

    /// The sum is NULL if the count is zero.
    fn exact_average(&mut self, call: Ref<Aggref>, sum: u32, sum_type: Oid) -> NodeRef {
        let sum = self.total(call, sum, sum_type);
        let count = self.total(call, pg_sys::F_COUNT_ANY, BuiltinType::Int8.oid());
        build::call(pg_sys::F_NUMERIC_DIV.into(), BuiltinType::Numeric.oid(), &[sum, count])
    }

    /// Calls the final function, because the division operator raises an error where the quotient underflows.
    fn float_average(&mut self, call: Ref<Aggref>) -> Option<NodeRef> {
        let float = BuiltinType::Float8.oid();
        let argument = items!(call.args, TargetEntry).next()?;
        let is_float = argument.value().result_type() == float;
        // The clause of DISTINCT has the operators of the original type.
        if !is_float && !call.aggdistinct.is_null() {
            return None;
        }
        let widened = copy_with!(argument, expr = argument.value().cast_to(float)?);
        let call = copy_with!(call, args = [widened], aggargtypes = NodeList::of_oids([float]));
        let partial = self.partial(call, pg_sys::F_SUM_FLOAT8, float);
        let zero = build::constant(float, 0.0f64);
        let sum = build::coalesce([second_stage(call, pg_sys::F_SUM_FLOAT8, float, partial), zero]);
        let count = self.total(call, pg_sys::F_COUNT_ANY, BuiltinType::Int8.oid()).cast_to(float)?;
        // The third element is a sum of squares, which the average does not use.
        let state = make!(
            ArrayExpr,
            array_typeid = pg_sys::FLOAT8ARRAYOID,
            element_typeid = float,
            elements = [count, sum, zero],
            location = -1
        );
        Some(build::call(pg_sys::F_FLOAT8_AVG.into(), float, &[state.node()]))
    }
}

/// Whether the aggregate of several results is that of all their rows, as for `min`, `bool_and` and the sum of floats.
fn combines_own_results(call: Ref<Aggref>) -> bool {
    let support = AggregateSupport::get(call.aggfnoid);
    let has_one_argument = items!(call.args, TargetEntry).count() == 1;
    has_one_argument && support.finalize.is_none() && support.combine == Some(support.transition)
}

/// The call of `function` on a partial aggregate, with the collations of `call`.
fn second_stage(call: Ref<Aggref>, function: u32, result: Oid, partial: NodeRef) -> NodeRef {
    // `count` may have a collatable argument.
    let collation = if partial.collation() == Oid::INVALID { Oid::INVALID } else { call.inputcollid };
    let stage = copy_with!(
        call,
        aggfnoid = Oid::from(function),
        aggtype = result,
        inputcollid = collation,
        aggargtypes = NodeList::of_oids([partial.result_type()]),
        args = construct::target_list([partial]),
        aggdistinct = Nil,
        aggfilter = Nil,
        aggstar = false,
        aggno = -1,
        aggtransno = -1
    );
    stage.node()
}
