//! Estimates the number of groups. PostgreSQL assumes that a truncated timestamp has as many distinct values as the
//! original, and likewise for any other expression without statistics of its own.

use crate::execution::expression::{interval_length, is_date_bin};
use crate::execution::ranks::span;
use crate::pg::catalog::statistic;
use crate::pg::node::{NodeRef, Planner, nodes};
use crate::pg::pg_sys::{self, NodeTag};

/// Queries group by expressions to form buckets and categories. These are assumed to number the square root of the rows, or this many.
const MIN_DERIVED_GROUPS: f64 = 200.0;
const SECOND: f64 = 1e6;
const DAY: f64 = 86_400.0 * SECOND;

/// The estimated number of groups in `rows` input rows.
pub fn group_count(root: Planner, groups: &[NodeRef], rows: f64) -> f64 {
    let estimate = |groups: &[NodeRef]| root.group_count(groups, rows);
    let (mut known, mut derived, mut others) = (1.0, Vec::new(), Vec::new());
    for group in groups {
        if !is_derived(*group) || statistic::exist_for(root, *group) {
            others.push(*group);
        } else if let Some(values) = rounded_values(root, *group) {
            known *= values;
        } else {
            derived.push(*group);
        }
    }
    let expected = estimate(groups);
    if others.len() == groups.len() {
        return expected;
    }
    if !derived.is_empty() {
        known *= estimate(&derived).min(rows.sqrt().max(MIN_DERIVED_GROUPS));
    }
    let others = if others.is_empty() { 1.0 } else { estimate(&others) };
    (known * others).clamp(1.0, expected.max(1.0))
}

/// The number of distinct values of a `date_trunc` or `date_bin` call.
fn rounded_values(root: Planner, group: NodeRef) -> Option<f64> {
    let call = group.as_func()?;
    let rounds = [
        pg_sys::F_DATE_TRUNC_TEXT_TIMESTAMP,
        pg_sys::F_DATE_TRUNC_TEXT_TIMESTAMPTZ,
        pg_sys::F_DATE_TRUNC_TEXT_TIMESTAMPTZ_TEXT,
    ];
    let bins = is_date_bin(call.funcid);
    if !bins && !rounds.contains(&call.funcid.to_u32()) {
        return None;
    }
    let (unit, moment) = (nodes!(call.args).get(0)?.datum()?, nodes!(call.args).get(1)?.as_var()?);
    // SAFETY: the first argument of date_bin is an interval, and that of date_trunc is text.
    let length = unsafe {
        if bins {
            interval_length(&*unit.cast_mut_ptr::<[u8; 16]>()).map(|length| length as f64)
        } else {
            length_of(crate::pg::types::varlena::bytes(unit))
        }
    };
    let span = span(root, moment)?;
    Some(((*span.end() as f64 - *span.start() as f64) / length?).floor() + 1.0)
}

/// Microseconds of a unit, about.
fn length_of(unit: &[u8]) -> Option<f64> {
    Some(match unit.to_ascii_lowercase().as_slice() {
        b"millisecond" | b"milliseconds" => 1e3,
        b"second" => SECOND,
        b"minute" => 60.0 * SECOND,
        b"hour" => 3600.0 * SECOND,
        b"day" => DAY,
        b"week" => 7.0 * DAY,
        b"month" => 30.4 * DAY,
        b"quarter" => 91.3 * DAY,
        b"year" => 365.2 * DAY,
        _ => return None,
    })
}

fn is_derived(key: NodeRef) -> bool {
    key.contains(&mut |node| matches!(node.tag(), NodeTag::T_FuncExpr | NodeTag::T_OpExpr | NodeTag::T_CaseExpr))
}
