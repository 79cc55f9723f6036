//! EXPLAIN output of VectorJoin.

use super::node;
use super::plan::Bound;
use crate::execution::explain_fallback;
use crate::pg::compat::{explains_tables, pointers};
use crate::pg::pg_sys::*;
use orochi_kernels::join::Limit;
use pgrx::pg_guard;
use std::ffi::CStr;

#[pg_guard]
pub unsafe extern "C-unwind" fn explain(node: *mut CustomScanState, ancestors: *mut List, out: *mut ExplainState) {
    // SAFETY: core's arguments; nothing runs meanwhile.
    unsafe {
        let state = node::state(node);
        let scan = (*node).ss.ps.plan.cast::<CustomScan>();
        let context = set_deparse_context_plan((*out).deparse_cxt, (*node).ss.ps.plan, ancestors);
        let verbose = explains_tables(out);
        let show = |label: &CStr, list: *mut List| {
            if !list.is_null() {
                ExplainPropertyList(label.as_ptr(), list, out);
            }
        };
        let text = |expression: *mut Node| deparse_expression(expression, context, verbose, true);
        ExplainPropertyText(c"Join Type".as_ptr(), state.shape.way.name().as_ptr(), out);
        let expressions = pointers::<Node>((*scan).custom_exprs);
        let (keys, residual) = expressions.split_at_checked(2 * state.shape.keys).unwrap_or_default();
        let (probe, build) = keys.split_at_checked(state.shape.keys).unwrap_or_default();
        let mut conditions = std::ptr::null_mut();
        for (number, (left, right)) in probe.iter().zip(build).enumerate() {
            let format = if number < state.shape.null_safe { c"%s IS NOT DISTINCT FROM %s" } else { c"%s = %s" };
            conditions = lappend(conditions, psprintf(format.as_ptr(), text(*left), text(*right)).cast());
        }
        show(c"Hash Cond", conditions);
        let (ranges, residual) = state.shape.split_ranges(residual);
        let mut conditions = std::ptr::null_mut();
        for range in ranges {
            let format = match (range.limit, range.bound) {
                (Limit::MaxStart, Bound::Exclusive) => c"%s > %s",
                (Limit::MaxStart, _) => c"%s >= %s",
                (_, Bound::Exclusive) => c"%s < %s",
                _ => c"%s <= %s",
            };
            conditions = lappend(conditions, psprintf(format.as_ptr(), text(range.probe), text(range.build)).cast());
        }
        show(c"Range Cond", conditions);
        let filters = residual
            .iter()
            .skip(state.shape.hashed)
            .fold(std::ptr::null_mut(), |list, filter| lappend(list, text(*filter).cast()));
        show(c"Join Filter", filters);
        explain_fallback::explain(node, ancestors, out, false);
        if (*out).analyze && state.peak > 0 {
            ExplainPropertyInteger(c"Build Rows".as_ptr(), std::ptr::null(), state.table_rows as i64, out);
            let kilobytes = state.peak.div_ceil(1024) as i64;
            ExplainPropertyInteger(c"Peak Memory Usage".as_ptr(), c"kB".as_ptr(), kilobytes, out);
        }
        if (*out).analyze && state.spill.partitions > 0 {
            ExplainPropertyInteger(c"Batches".as_ptr(), std::ptr::null(), state.spill.partitions as i64, out);
            let kilobytes = state.spill.bytes.div_ceil(1024) as i64;
            ExplainPropertyInteger(c"Disk Usage".as_ptr(), c"kB".as_ptr(), kilobytes, out);
        }
    }
}
