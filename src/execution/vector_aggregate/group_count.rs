//! Estimates the number of groups. PostgreSQL assumes that a truncated timestamp has as many distinct values as the
//! original, and likewise for any other expression.

use crate::execution::expression::{interval_length, is_date_bin};
use crate::execution::ranks::span;
use crate::pg::compat::{list, pointers};
use crate::pg::node::NodeRef;
use crate::pg::pg_sys::*;
use std::ffi::CStr;

/// Queries group by expressions to form buckets and categories. These are assumed to number the square root of the rows, or this many.
const MIN_DERIVED_GROUPS: f64 = 200.0;
const SECOND: f64 = 1e6;
const DAY: f64 = 86_400.0 * SECOND;

/// How many groups so many rows have by some expressions.
///
/// # Safety
/// The expressions must be of the query that `root` plans, and there must be one at least.
pub unsafe fn group_count(root: *mut PlannerInfo, groups: &[*mut Node], rows: f64) -> f64 {
    // SAFETY: the caller's promise.
    unsafe {
        let core = |groups: &[*mut Node]| {
            let groups = list(groups.iter().copied());
            estimate_num_groups(root, groups, rows, std::ptr::null_mut(), std::ptr::null_mut())
        };
        let (mut known, mut derived, mut others) = (1.0, Vec::new(), Vec::new());
        for group in groups {
            match rounded_values(root, *group) {
                Some(values) => known *= values,
                None if NodeRef::new(*group).is_some_and(is_derived) => derived.push(*group),
                None => others.push(*group),
            }
        }
        let expected = core(groups);
        if others.len() == groups.len() {
            return expected;
        }
        if !derived.is_empty() {
            known *= core(&derived).min(rows.sqrt().max(MIN_DERIVED_GROUPS));
        }
        let others = if others.is_empty() { 1.0 } else { core(&others) };
        (known * others).clamp(1.0, expected.max(1.0))
    }
}

/// How many values a timestamp has that date_trunc or date_bin rounds, if the expression is one.
///
/// # Safety
/// As for [`group_count`].
unsafe fn rounded_values(root: *mut PlannerInfo, group: *mut Node) -> Option<f64> {
    // SAFETY: the caller's promise; each node has the type that its tag says.
    unsafe {
        if (*group).type_ != NodeTag::T_FuncExpr {
            return None;
        }
        let call = &*group.cast::<FuncExpr>();
        let rounds = [F_DATE_TRUNC_TEXT_TIMESTAMP, F_DATE_TRUNC_TEXT_TIMESTAMPTZ, F_DATE_TRUNC_TEXT_TIMESTAMPTZ_TEXT];
        let bins = is_date_bin(call.funcid);
        if !bins && !rounds.contains(&call.funcid.to_u32()) {
            return None;
        }
        let arguments = pointers::<Node>(call.args);
        let (unit, moment) = (*arguments.first()?, *arguments.get(1)?);
        if (*unit).type_ != NodeTag::T_Const || (*moment).type_ != NodeTag::T_Var {
            return None;
        }
        let unit = &*unit.cast::<Const>();
        if unit.constisnull {
            return None;
        }
        let length = if bins {
            interval_length(&*unit.constvalue.cast_mut_ptr::<[u8; size_of::<Interval>()]>()).map(|length| length as f64)
        } else {
            let name = text_to_cstring(unit.constvalue.cast_mut_ptr());
            let length = length_of(CStr::from_ptr(name).to_bytes());
            pfree(name.cast());
            length
        };
        let span = span(root, moment.cast())?;
        Some(((*span.end() as f64 - *span.start() as f64) / length?).floor() + 1.0)
    }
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
