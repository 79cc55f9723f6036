//! EXPLAIN output of VectorJoin.

use super::plan::Bound;
use super::state::State;
use crate::execution::explain_fallback;
use crate::pg::executor::{CustomNode, NodeExplain};
use crate::pg::node::children;
use orochi_kernels::join::Limit;
use std::ffi::CString;

pub fn explain(state: &State, node: CustomNode, out: NodeExplain) {
    let show = |label, conditions: Vec<CString>| {
        if !conditions.is_empty() {
            out.list(label, &conditions);
        }
    };
    let text = |expression| out.deparse_with_casts(expression, out.qualifies_columns());
    let infix = |left, operator: &str, right| {
        CString::new([text(left).to_bytes(), operator.as_bytes(), text(right).to_bytes()].join(&b' '))
            .unwrap_or_default()
    };
    out.text(c"Join Type", state.shape.join_kind.name());
    let (plan, shape) = (node.plan(), &state.shape);
    let expressions = children!(plan.custom_exprs);
    let (keys, rest) = expressions.split_at(2 * shape.keys);
    let equality = |key: usize| {
        infix(keys[key], if key < shape.null_safe { "IS NOT DISTINCT FROM" } else { "=" }, keys[shape.keys + key])
    };
    show(c"Hash Cond", (0..shape.keys).map(equality).collect());
    let (ranges, residual) = shape.split_ranges(rest);
    let ranges = ranges.into_iter().map(|range| {
        let operator = match (range.limit, range.bound) {
            (Limit::MaxStart, Bound::Exclusive) => ">",
            (Limit::MaxStart, _) => ">=",
            (_, Bound::Exclusive) => "<",
            _ => "<=",
        };
        infix(range.probe, operator, range.build)
    });
    show(c"Range Cond", ranges.collect());
    show(c"Join Filter", residual.iter().copied().skip(shape.hashed).map(text).collect());
    explain_fallback::explain(node, out, false);
    if out.analyze && state.peak > 0 {
        out.integer(c"Build Rows", state.table_rows as i64);
        out.size(c"Peak Memory Usage", state.peak);
    }
    if out.analyze && state.visited_pairs > 0 {
        out.integer(c"Pairs Visited", state.visited_pairs as i64);
    }
    if out.analyze && state.spill.partitions > 0 {
        out.integer(c"Batches", state.spill.partitions as i64);
        out.size(c"Disk Usage", state.spill.bytes as usize);
    }
}
