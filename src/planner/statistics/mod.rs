//! Column statistics derived from stripe metadata, so that an unanalyzed table is planned like an analyzed one.
//! Statistics from ANALYZE take precedence.

mod distribution;
mod gather;
mod growth;
mod outputs;

use crate::columnar::stripe::summaries;
use crate::columnar::sys::ranks::{DistinctValues, Kind, Result};
use crate::pg::catalog::statistic::{self, Scalars, Slot, Subject, Summary};
use crate::pg::catalog::types;
use crate::pg::error::OrRaise;
use crate::pg::memory::ScratchContext;
use crate::pg::node::Ref;
use crate::pg::pg_sys::{self, Datum, Oid, PlannerInfo, RangeTblEntry, VariableStatData};
use crate::pg::server::shmem;
use crate::pg::{LockMode, OidExt, OpenRel, Rel};
use distribution::{ColumnTotals, Sampled, count_distinct, describe};
use gather::{Gathered, Weighted, gather, widths};
use std::rc::Rc;

/// Above this fraction of the rows, the distinct count is assumed to scale with the table, as in ANALYZE.
const SCALING_THRESHOLD: f64 = 0.1;

/// Provides statistics for a column of a columnar table, subquery or CTE; false if there are none, or ANALYZE has stored some.
///
/// # Safety
/// The arguments must be those of `get_relation_stats_hook`.
pub unsafe fn describe_variable(
    root: *mut PlannerInfo,
    entry: *mut RangeTblEntry,
    attribute: i16,
    variable: *mut VariableStatData,
) -> bool {
    // SAFETY: the planner passes its state, one of its range table entries, and the structure that it wants filled.
    let (root, entry, variable) = unsafe { (Ref::of(root), Ref::of(entry), Ref::of(variable)) };
    if entry.is_cte() || entry.is_subquery() {
        return outputs::describe(root, entry, attribute, variable);
    }
    if !entry.is_relation() || entry.inh {
        return false;
    }
    let Some(summary) = summary(entry.relid, attribute) else { return false };
    variable.set_statistics(&summary, root.may_see_values(entry, attribute));
    true
}

/// Average bytes of the values of a columnar table's column; 0 if nothing is known.
pub fn average_width(relation: Oid, attribute: i16) -> i32 {
    let column = usize::try_from(attribute).ok().and_then(|number| number.checked_sub(1));
    let Some(column) = column.filter(|_| shmem::is_preloaded() && !statistic::is_analyzed(relation, attribute)) else {
        return 0;
    };
    let compute = || widths(OpenRel::table(relation, LockMode::NoLock).rel()).or_raise();
    summaries::widths(relation, compute).and_then(|widths| widths.get(column).copied()).unwrap_or(0)
}

/// The statistics of a columnar table's column, unless it has been analyzed.
fn summary(relation: Oid, attribute: i16) -> Option<Rc<Summary>> {
    let column = usize::try_from(attribute).ok()?.checked_sub(1)?;
    if !shmem::is_preloaded() || statistic::is_analyzed(relation, attribute) {
        return None;
    }
    let table = OpenRel::table(relation, LockMode::NoLock);
    let found = table.rel().descriptor().attributes().get(column)?;
    let subject = Subject { relation, attribute, type_oid: found.atttypid, collation: found.attcollation };
    summaries::summary(subject, || summarize(table.rel(), column, subject))
}

/// Builds a pg_statistic row from stripe metadata.
fn summarize(table: Rel, column: usize, subject: Subject) -> Option<Summary> {
    let gathered = gather(table, column).or_raise()?;
    let scratch = ScratchContext::enter();
    let (less_than, equal) = statistic::operators(subject.type_oid);
    let (slots, distinct) = match less_than.is_valid() && equal.is_valid() {
        true => slots(&gathered, subject, less_than, equal),
        false => (Vec::new(), distinct(&gathered, &[])),
    };
    let values = (gathered.rows - gathered.nulls).max(0.0);
    let scalars = Scalars {
        null_fraction: gathered.nulls / gathered.rows,
        width: if values > 0.0 { (gathered.bytes / values).clamp(1.0, 1e9) as i32 } else { 0 },
        distinct: if values > 0.0 { distinct.stored } else { 0.0 },
    };
    // SAFETY: the slots hold values of the column, which point into the vectors that `gathered` owns.
    let summary = unsafe { Summary::form(subject, &scalars, &slots) };
    drop(scratch);
    Some(summary)
}

/// A distinct count.
struct Distinct {
    /// In all of the table.
    count: f64,
    /// As in `stadistinct`: a negative fraction of the rows if it scales with them.
    stored: f64,
}

fn distinct(gathered: &Gathered, sorted: &[Sampled]) -> Distinct {
    let share = 1.0 - gathered.nulls / gathered.rows;
    let values = gathered.all_rows * share;
    let (in_sample, single) = count_distinct(sorted);
    let estimate = gathered.distinct.estimate(values).max(in_sample as f64).min(values.max(1.0));
    let count = match () {
        () if gathered.complete && !sorted.is_empty() => in_sample as f64,
        // Every sampled value occurs more than once, so there are probably no others.
        () if single == 0 && in_sample > 0 && estimate < in_sample as f64 * 1.2 + 1.0 && gathered.wide == 0.0 => {
            in_sample as f64
        }
        () => estimate.round(),
    };
    // A sketch cannot tell unique from nearly unique, but a sample without duplicates can.
    let unique = single == in_sample && in_sample > 1 && count > values * 0.7;
    let stored = match () {
        () if unique => -share,
        () if count > gathered.all_rows * SCALING_THRESHOLD => -(count / gathered.all_rows).min(1.0),
        () => count,
    };
    Distinct { count: if unique { values } else { count }, stored }
}

/// The dense rank and the index of each sampled value, in sort order. Fails if memory is short.
fn order(sample: &[Weighted], subject: Subject, less_than: Oid) -> Result<Vec<(u32, u32)>> {
    let layout = types::TypeLayout::of(subject.type_oid);
    let kind = if layout.by_value { Kind::ByValue } else { Kind::ByReference(layout.len) };
    // SAFETY: the operator is that of the column's type, of which the values are; they point into vectors that are held.
    let mut distinct = unsafe { DistinctValues::new(kind, less_than, subject.collation) };
    let mut order = Vec::with_capacity(sample.len());
    for (index, value) in sample.iter().enumerate() {
        order.push((distinct.code(value.datum)?, index as u32));
    }
    let (ranks, _) = distinct.ranks()?;
    order.iter_mut().for_each(|(code, _)| *code = ranks[*code as usize]);
    order.sort_unstable();
    Ok(order)
}

fn sorted(sample: &[Weighted], order: &[(u32, u32)]) -> Vec<Sampled> {
    let mut last = None;
    let sampled = |(rank, index): &(u32, u32)| {
        let Weighted { weight, position, .. } = sample[*index as usize];
        Sampled { weight, position, repeated: last.replace(*rank) == Some(*rank) }
    };
    order.iter().map(sampled).collect()
}

/// Common values, histogram and correlation.
fn slots(gathered: &Gathered, subject: Subject, less_than: Oid, equal: Oid) -> (Vec<Slot>, Distinct) {
    let order = order(&gathered.sample, subject, less_than).unwrap_or_default();
    let sorted = sorted(&gathered.sample, &order);
    let distinct = distinct(gathered, &sorted);
    let totals = ColumnTotals {
        values: (gathered.rows - gathered.nulls).max(1.0),
        rows: gathered.rows,
        distinct: distinct.count,
        grows: distinct.stored < 0.0,
        wide: gathered.wide > 0.0,
    };
    let found = describe(&sorted, &totals);
    let datum = |index: &usize| gathered.sample.get(order.get(*index)?.1 as usize).map(|value| value.datum);
    let common: Vec<Datum> = found.common.iter().filter_map(|(index, _)| datum(index)).collect();
    let mut histogram: Vec<Datum> = found.histogram.iter().filter_map(datum).collect();
    widen(&mut histogram, &common, gathered.bounds);
    let mut slots = Vec::new();
    if !common.is_empty() {
        let numbers = found.common.iter().map(|(_, share)| *share).collect();
        slots.push(Slot { kind: pg_sys::STATISTIC_KIND_MCV, operator: equal, numbers, values: common });
    }
    if histogram.len() >= 2 {
        slots.push(Slot {
            kind: pg_sys::STATISTIC_KIND_HISTOGRAM,
            operator: less_than,
            numbers: Vec::new(),
            values: histogram,
        });
    }
    if let Some(correlation) = found.correlation {
        let numbers = vec![correlation];
        slots.push(Slot { kind: pg_sys::STATISTIC_KIND_CORRELATION, operator: less_than, numbers, values: Vec::new() });
    }
    (slots, distinct)
}

/// Extends an integer histogram to the column's minimum and maximum, which the sample may lack.
fn widen(histogram: &mut [Datum], common: &[Datum], bounds: Option<(i64, i64)>) {
    let (Some((low, high)), [first, .., last]) = (bounds, histogram) else { return };
    let datum = |value: i64| Datum::from(value as usize);
    for (end, bound) in [(first, datum(low)), (last, datum(high))] {
        if !common.contains(&bound) {
            *end = bound;
        }
    }
}
