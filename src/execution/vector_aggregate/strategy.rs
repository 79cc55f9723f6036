//! Decides at plan time how an aggregation's calls are executed.

use super::aggregates::BITMAP_SHIFT;
use super::functions::{Holistic, Method, arguments, counted_fields};
use crate::execution::memory;
use crate::execution::ranks::span;
use crate::pg::node::{NodeRef, Planner, Ref, child, children, field, items};
use crate::pg::pg_sys::{self, Aggref, PlannerInfo};
use orochi_kernels::aggregate::{Function, Order};

/// With this many groups, DISTINCT is faster within partitions of the input than in separate tables.
const MANY_GROUPS: f64 = 5000.0;
const MAX_DISTINCT_TABLES: usize = 64;
/// The rows of a partition whose groups fit in the CPU cache.
const PARTITION_ROWS: f64 = 16_384.0;
/// The memory per partition from which its fragments are large enough to be efficient.
const PARTITION_MEMORY: usize = 128 << 10;

#[derive(Default)]
pub struct Strategy {
    /// The calls of `array_agg` of which only the first element is used.
    pub first_elements: Vec<usize>,
    holistic: usize,
    distinct: usize,
    /// Some call counts distinct rows, which only a separate table does natively.
    counts_rows: bool,
    /// The calls of `count(DISTINCT ...)` on integers, with the bitmaps that their range of values takes per group.
    bitmaps: Vec<(usize, f64)>,
    /// The work per row beyond that of simple kernels, in units of `cpu_operator_cost`.
    pub row_cost: f64,
}

impl Strategy {
    pub fn new(root: Planner, calls: &[Ref<Aggref>]) -> Self {
        let mut strategy = Self::default();
        for (number, &call) in calls.iter().enumerate() {
            let having = field!(root.parse).and_then(|query| child!(query.havingQual));
            let only_first = call.aggfnoid.to_u32() == pg_sys::F_ARRAY_AGG_ANYNONARRAY
                && !child!(root.processed_tlist).into_iter().chain(having).any(|node| uses_whole_array(node, call));
            let method = Method::of(call, only_first);
            if let Method::FirstElement = method {
                strategy.first_elements.push(number);
            }
            if call.aggfnoid.to_u32() == pg_sys::F_COUNT_ANY && !call.aggdistinct.is_null() {
                strategy.bitmaps.extend(bitmaps_per_group(root, arguments(call)[0]).map(|bitmaps| (number, bitmaps)));
            }
            let counts_rows = counted_fields(call, &arguments(call)).is_some();
            strategy.counts_rows |= counts_rows;
            strategy.holistic += usize::from(method.is_holistic() && !counts_rows);
            strategy.distinct += usize::from(!call.aggdistinct.is_null());
            strategy.row_cost += match method {
                Method::Holistic(Holistic::Transition)
                | Method::Combinable
                | Method::Kernel(Function::Extreme { order: Order::Server, .. }) => 0.8,
                _ if method.is_holistic() || !call.aggdistinct.is_null() => 0.6,
                Method::Kernel(_) => 0.0,
                _ => 0.2,
            };
        }
        strategy
    }

    /// Whether states of separately aggregated rows can be combined.
    pub fn has_partial_states(&self) -> bool {
        self.holistic + self.distinct == 0
    }

    /// The calls whose bitmaps are expected to be fewer than the rows.
    pub fn bitmap_counts(&self, groups: f64, rows: f64) -> Vec<usize> {
        self.bitmaps.iter().filter(|(_, bitmaps)| groups * bitmaps < rows).map(|(call, _)| *call).collect()
    }

    /// Whether all rows are partitioned before they are aggregated.
    pub fn is_partitioned(&self, groups: f64, sets: usize) -> bool {
        self.holistic > 0
            || self.distinct > 0 && sets == 0 && groups >= MANY_GROUPS && !self.counts_rows
            || self.distinct * sets > MAX_DISTINCT_TABLES
    }
}

/// The hash bits by which this many rows are partitioned.
pub fn partition_bits(rows: f64) -> u32 {
    ((rows / PARTITION_ROWS) as usize).clamp(64, 256).min(memory::expected_limit() / PARTITION_MEMORY).max(16).ilog2()
}

/// Whether an expression uses a call's result other than as `(call)[1]`.
fn uses_whole_array(node: NodeRef, call: Ref<Aggref>) -> bool {
    if let Some(other) = node.as_aggref() {
        return other.aggno == call.aggno;
    }
    let is_first_element = node.cast::<pg_sys::SubscriptingRef>().is_some_and(|subscript| {
        subscript.reflowerindexpr.is_null()
            && subscript.refassgnexpr.is_null()
            && matches!(children!(subscript.refupperindexpr)[..], [index] if index.constant_value() == Some(1i32))
            && child!(subscript.refexpr).is_some_and(|array| array.as_aggref().is_some())
    });
    !is_first_element && node.any_child(&mut |child| uses_whole_array(child, call))
}

/// Known for integer columns with statistics, also as the result of a CASE.
fn bitmaps_per_group(root: Ref<PlannerInfo>, argument: NodeRef) -> Option<f64> {
    let branch = argument.cast::<pg_sys::CaseExpr>().and_then(|case| items!(case.args, CaseWhen).next());
    let column = branch.and_then(|branch| child!(branch.result)).unwrap_or(argument).as_var()?;
    let values = span(root, column)?;
    Some((values.end().abs_diff(*values.start()) >> BITMAP_SHIFT) as f64 + 1.0)
}
