//! Column statistics derived from stripe metadata, so that an unanalyzed table is planned like an analyzed one.
//! Statistics from ANALYZE take precedence.

mod distribution;
mod gather;
mod growth;
mod outputs;

use crate::columnar::stripe::summaries;
use crate::pg::catalog::statistic::{self, Scalars, Slot, Subject, Summary};
use crate::pg::error::OrRaise;
use crate::pg::executor::values;
use crate::pg::memory::ScratchContext;
use crate::pg::pg_sys::*;
use crate::pg::server::shmem;
use crate::pg::sort::ranks::{DistinctValues, Kind, Result};
use crate::pg::{LockMode, OidExt, OpenRel, Rel};
use distribution::{Facts, Sampled, count_distinct, describe};
use gather::{Gathered, Weighted, gather, widths};
use std::rc::Rc;

/// From this share of the rows on, different values are taken to become more as the table grows. ANALYZE does so too.
const GROWING: f64 = 0.1;

/// Gives the planner statistics of a column of a columnar table, or of a query that may read some; false if there are none, or ANALYZE has left some.
///
/// # Safety
/// Arguments as core passes them to `get_relation_stats_hook`.
pub unsafe fn describe_variable(
    root: *mut PlannerInfo,
    entry: *mut RangeTblEntry,
    attribute: i16,
    variable: *mut VariableStatData,
) -> bool {
    // SAFETY: the caller's promise.
    unsafe {
        if matches!((*entry).rtekind, RTEKind::RTE_CTE | RTEKind::RTE_SUBQUERY) {
            return outputs::describe(root, entry, attribute, variable);
        }
        if (*entry).rtekind != RTEKind::RTE_RELATION || (*entry).inh {
            return false;
        }
        let Some(summary) = summary((*entry).relid, attribute) else { return false };
        (*variable).statsTuple = summary.copy();
        (*variable).freefunc = Some(statistic::free);
        (*variable).acl_ok = statistic::may_see_values(root, entry, attribute);
        true
    }
}

/// Average bytes of the values of a columnar table's column; 0 if nothing is known.
pub fn average_width(relation: Oid, attribute: i16) -> i32 {
    let column = usize::try_from(attribute).ok().and_then(|number| number.checked_sub(1));
    let Some(column) = column.filter(|_| shmem::is_preloaded() && !statistic::is_analyzed(relation, attribute)) else {
        return 0;
    };
    let make = || widths(OpenRel::table(relation, LockMode::NoLock).rel()).or_raise();
    summaries::widths(relation, make).and_then(|widths| widths.get(column).copied()).unwrap_or(0)
}

/// What is known of a column of a columnar table, unless ANALYZE has found something out.
fn summary(relation: Oid, attribute: i16) -> Option<Rc<Summary>> {
    let column = usize::try_from(attribute).ok()?.checked_sub(1)?;
    if !shmem::is_preloaded() || statistic::is_analyzed(relation, attribute) {
        return None;
    }
    let table = OpenRel::table(relation, LockMode::NoLock);
    // SAFETY: the descriptor is valid while the table is open.
    let found = unsafe { values::attributes(table.rel().desc()) }.get(column)?;
    let subject = Subject { relation, attribute, type_oid: found.atttypid, collation: found.attcollation };
    summaries::summary(subject, || summarize(table.rel(), column, subject))
}

/// Makes a row of pg_statistic of what the stripes know.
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
    // SAFETY: the values are the column's, and what they point to is still there.
    let summary = unsafe { Summary::form(subject, &scalars, &slots) };
    drop(scratch);
    Some(summary)
}

/// How many values are different.
struct Distinct {
    /// In all of the table.
    count: f64,
    /// As pg_statistic has it: negative, as a share of the rows, if it grows with them.
    stored: f64,
}

fn distinct(gathered: &Gathered, sorted: &[Sampled]) -> Distinct {
    let share = 1.0 - gathered.nulls / gathered.rows;
    let values = gathered.all_rows * share;
    let (known, single) = count_distinct(sorted);
    let estimate = gathered.distinct.estimate(values).max(known as f64).min(values.max(1.0));
    let count = match () {
        () if gathered.complete && !sorted.is_empty() => known as f64,
        // Each has been met more than once, so these are probably all.
        () if single == 0 && known > 0 && estimate < known as f64 * 1.2 + 1.0 && gathered.wide == 0.0 => known as f64,
        () => estimate.round(),
    };
    // A sketch cannot tell all from most of them, a sample without a pair can.
    let unique = single == known && known > 1 && count > values * 0.7;
    let stored = match () {
        () if unique => -share,
        () if count > gathered.all_rows * GROWING => -(count / gathered.all_rows).min(1.0),
        () => count,
    };
    Distinct { count: if unique { values } else { count }, stored }
}

/// The rank and the place of each sampled value, in their order; equal ones have the same rank. An error if memory is short.
fn order(sample: &[Weighted], subject: Subject, less_than: Oid) -> Result<Vec<(u32, u32)>> {
    let (mut length, mut by_value) = (0, false);
    // SAFETY: the function fills what it is given.
    unsafe { get_typlenbyval(subject.type_oid, &mut length, &mut by_value) };
    let kind = if by_value { Kind::InPlace } else { Kind::Pointed(length) };
    // SAFETY: the operator is that of the column's type, of which the values are; they point into vectors that are held.
    let mut different = unsafe { DistinctValues::new(kind, less_than, subject.collation) };
    let mut order = Vec::with_capacity(sample.len());
    for (place, value) in sample.iter().enumerate() {
        order.push((different.code(value.datum)?, place as u32));
    }
    let (ranks, _) = different.ranks()?;
    order.iter_mut().for_each(|(code, _)| *code = ranks[*code as usize]);
    order.sort_unstable();
    Ok(order)
}

fn sorted(sample: &[Weighted], order: &[(u32, u32)]) -> Vec<Sampled> {
    let mut last = None;
    let sampled = |(rank, place): &(u32, u32)| {
        let Weighted { weight, position, .. } = sample[*place as usize];
        Sampled { weight, position, repeated: last.replace(*rank) == Some(*rank) }
    };
    order.iter().map(sampled).collect()
}

/// Common values, histogram and correlation.
fn slots(gathered: &Gathered, subject: Subject, less_than: Oid, equal: Oid) -> (Vec<Slot>, Distinct) {
    let order = order(&gathered.sample, subject, less_than).unwrap_or_default();
    let sorted = sorted(&gathered.sample, &order);
    let distinct = distinct(gathered, &sorted);
    let facts = Facts {
        values: (gathered.rows - gathered.nulls).max(1.0),
        rows: gathered.rows,
        distinct: distinct.count,
        grows: distinct.stored < 0.0,
        wide: gathered.wide > 0.0,
    };
    let found = describe(&sorted, &facts);
    let datum = |place: &usize| gathered.sample.get(order.get(*place)?.1 as usize).map(|value| value.datum);
    let common: Vec<Datum> = found.common.iter().filter_map(|(place, _)| datum(place)).collect();
    let mut histogram: Vec<Datum> = found.histogram.iter().filter_map(datum).collect();
    widen(&mut histogram, &common, gathered.bounds);
    let mut slots = Vec::new();
    if !common.is_empty() {
        let numbers = found.common.iter().map(|(_, share)| *share).collect();
        slots.push(Slot { kind: STATISTIC_KIND_MCV, operator: equal, numbers, values: common });
    }
    if histogram.len() >= 2 {
        slots.push(Slot {
            kind: STATISTIC_KIND_HISTOGRAM,
            operator: less_than,
            numbers: Vec::new(),
            values: histogram,
        });
    }
    if let Some(correlation) = found.correlation {
        let numbers = vec![correlation];
        slots.push(Slot { kind: STATISTIC_KIND_CORRELATION, operator: less_than, numbers, values: Vec::new() });
    }
    (slots, distinct)
}

/// Lets a histogram of integers begin with the least and end with the greatest of all values, which the sample need not have.
fn widen(histogram: &mut [Datum], common: &[Datum], bounds: Option<(i64, i64)>) {
    let (Some((low, high)), [first, .., last]) = (bounds, histogram) else { return };
    let place = |value: i64| Datum::from(value as usize);
    for (end, bound) in [(first, place(low)), (last, place(high))] {
        if !common.contains(&bound) {
            *end = bound;
        }
    }
}
