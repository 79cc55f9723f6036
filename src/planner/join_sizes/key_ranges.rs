//! Join estimates for partly overlapping key ranges, such as a 200-year date dimension and five years of sales.
//!
//! PostgreSQL assumes that filtered dimension rows are spread uniformly, estimates one year at 1% of the sales or less,
//! and chooses nested loops. If the filter column is correlated with the key, histograms give the surviving key range
//! and the number of fact rows in it. The dimension's row estimate is scaled up to produce that join size. Estimates
//! are never lowered, and heap-only queries are unaffected.

use crate::execution::columnar_scan::estimate::known_conditions;
use crate::execution::columnar_scan::zone_filter::Condition;
use crate::execution::ranks::{Ranks, ranks};
use crate::pg::compat::pointers;
use crate::pg::error::OrochiError;
use crate::pg::executor::values;
use crate::pg::pg_sys::*;
use crate::pg::{LockMode, OpenRel};
use orochi_encoding::{Order, Test};
use std::ops::RangeInclusive;
use std::result::Result;

/// Ranges of integers, which do not overlap.
type Ranges = Vec<RangeInclusive<i64>>;

/// Columns rise and fall together if each does so with the places of the rows at least as much as this.
const MIN_CORRELATION: f64 = 0.95;
/// Estimates that are off by less are left alone.
const MIN_CORRECTION: f64 = 2.0;

/// Corrects the expected rows of a table that is about to be joined.
///
/// # Safety
/// `rel` must be a relation of the query that `root` plans.
pub unsafe fn correct(root: *mut PlannerInfo, rel: *mut RelOptInfo) -> Result<(), OrochiError> {
    // SAFETY: the caller's promise.
    unsafe {
        if (*rel).baserestrictinfo.is_null() || (*rel).rows >= (*rel).tuples {
            return Ok(());
        }
        match largest_partner(root, rel) {
            Some((key, other)) => correct_one(root, rel, key, other),
            None => Ok(()),
        }
    }
}

/// Share of a column's different values that are left by the join with the largest table that its own is joined with.
///
/// # Safety
/// `column` must be one of the query, whose joins have been planned.
pub unsafe fn left_by_join(root: *mut PlannerInfo, column: *mut Var) -> f64 {
    // SAFETY: the caller's promise.
    let share = || unsafe {
        let (key, other) = largest_partner(root, base(root, column)?)?;
        let (own, keys, others) = (ranks(root, column)?, ranks(root, key)?, ranks(root, other)?);
        ((own.correlation * keys.correlation).abs() >= MIN_CORRELATION).then(|| keys.within(&others.all()))
    };
    share().unwrap_or(1.0)
}

/// The column by which a table is joined with the largest other one, and that one's.
///
/// # Safety
/// As for [`correct`].
unsafe fn largest_partner(root: *mut PlannerInfo, rel: *mut RelOptInfo) -> Option<(*mut Var, *mut Var)> {
    // SAFETY: the caller's promise; the lists hold what their names say.
    unsafe {
        let mut found: Option<(f64, *mut Var, *mut Var)> = None;
        for class in pointers::<EquivalenceClass>((*root).eq_classes) {
            if (*class).ec_has_const || (*class).ec_has_volatile || !bms_overlap((*class).ec_relids, (*rel).relids) {
                continue;
            }
            let columns: Vec<_> = pointers::<EquivalenceMember>((*class).ec_members)
                .into_iter()
                .filter_map(|member| column((*member).em_expr.cast()))
                .filter_map(|var| Some((base(root, var)?, var)))
                .collect();
            let Some((_, key)) = columns.iter().find(|(table, _)| *table == rel) else { continue };
            for (table, var) in columns.iter().filter(|(table, _)| *table != rel) {
                if found.is_none_or(|(tuples, ..)| tuples < (**table).tuples) {
                    found = Some(((**table).tuples, *key, *var));
                }
            }
        }
        found.map(|(_, key, other)| (key, other))
    }
}

/// The column that an expression is.
///
/// # Safety
/// `node` must be an expression.
unsafe fn column(node: *mut Node) -> Option<*mut Var> {
    // SAFETY: the caller's promise.
    unsafe {
        (!node.is_null() && (*node).type_ == NodeTag::T_Var && (*node.cast::<Var>()).varattno > 0).then(|| node.cast())
    }
}

/// The table that a column is of, if the query reads it as it is.
///
/// # Safety
/// The arguments must be of one query.
unsafe fn base(root: *mut PlannerInfo, var: *mut Var) -> Option<*mut RelOptInfo> {
    // SAFETY: the caller's promise; there is an element for each number of a table.
    unsafe {
        let number =
            usize::try_from((*var).varno).ok().filter(|number| *number < (*root).simple_rel_array_size as usize)?;
        let (rel, entry) = (*(*root).simple_rel_array.add(number), *(*root).simple_rte_array.add(number));
        let plain = !rel.is_null()
            && (*rel).reloptkind == RelOptKind::RELOPT_BASEREL
            && (*entry).rtekind == RTEKind::RTE_RELATION
            && !(*entry).inh;
        plain.then_some(rel)
    }
}

/// Corrects the expected rows of `rel`, whose column `key` is compared with `other`.
///
/// # Safety
/// As for [`correct`].
unsafe fn correct_one(
    root: *mut PlannerInfo,
    rel: *mut RelOptInfo,
    key: *mut Var,
    other: *mut Var,
) -> Result<(), OrochiError> {
    // SAFETY: the caller's promise; the planner holds a lock on each of its tables.
    unsafe {
        let entry = *(*root).simple_rte_array.add((*rel).relid as usize);
        let table = OpenRel::table((*entry).relid, LockMode::NoLock);
        let clauses = extract_actual_clauses((*rel).baserestrictinfo, false);
        let conditions = known_conditions(root, rel, clauses, table.rel().desc())?;
        let wanted = wanted(&conditions);
        if wanted.is_empty() {
            return Ok(());
        }
        let (Some(keys), Some(others)) = (ranks(root, key), ranks(root, other)) else { return Ok(()) };
        let mut more = 1.0f64;
        for (column, ranges) in &wanted {
            let Some(form) = values::attributes(table.rel().desc()).get(*column) else { continue };
            let factor = if form.attnum == (*key).varattno {
                more_of_range(ranges, &keys, &others)
            } else {
                let (kind, modifier, collation) = (form.atttypid, form.atttypmod, form.attcollation);
                let column = makeVar((*key).varno as _, form.attnum, kind, modifier, collation, 0);
                let Some(own) = ranks(root, column) else { continue };
                more_together(ranges, &own, &keys, &others)
            };
            more = more.max(factor);
        }
        if more > MIN_CORRECTION {
            (*rel).rows = ((*rel).rows * more).min((*rel).tuples.max(1.0));
        }
        Ok(())
    }
}

/// The ranges in which each column has to be that all its conditions leave.
fn wanted(conditions: &[Condition]) -> Vec<(usize, Ranges)> {
    let mut wanted: Vec<(usize, Ranges)> = Vec::new();
    for condition in conditions {
        let Some(new) = ranges(condition) else { continue };
        match wanted.iter_mut().find(|(column, _)| *column == condition.column) {
            Some((_, ranges)) => *ranges = common(ranges, &new),
            None => wanted.push((condition.column, new)),
        }
    }
    wanted
}

/// What lies in both of two lists of ranges.
fn common(a: &[RangeInclusive<i64>], b: &[RangeInclusive<i64>]) -> Ranges {
    let both = |a: &RangeInclusive<i64>, b: &RangeInclusive<i64>| *a.start().max(b.start())..=*a.end().min(b.end());
    a.iter().flat_map(|a| b.iter().map(move |b| both(a, b))).filter(|range| !range.is_empty()).collect()
}

/// The integers between which a condition wants a column to be.
fn ranges(condition: &Condition) -> Option<Ranges> {
    let integer = |key: u64| (key ^ (1 << 63)) as i64;
    if condition.order != Order::Signed || condition.or_null {
        return None;
    }
    match &condition.test {
        Test::Between(low, high) => Some(vec![integer(*low)..=integer(*high)]),
        Test::OneOf(zones) => Some(zones.iter().map(|zone| integer(zone.min)..=integer(zone.max)).collect()),
        _ => None,
    }
}

/// How many times more of `others` have keys in some ranges than of the keys themselves.
fn more_of_range(ranges: &[RangeInclusive<i64>], keys: &Ranks, others: &Ranks) -> f64 {
    let share = |ranks: &Ranks| ranges.iter().map(|range| ranks.within(range)).sum::<f64>();
    ratio(share(others), share(keys))
}

/// The same for the ranges of a column that rises or falls with the keys.
fn more_together(ranges: &[RangeInclusive<i64>], values: &Ranks, keys: &Ranks, others: &Ranks) -> f64 {
    if (values.correlation * keys.correlation).abs() < MIN_CORRELATION {
        return 1.0;
    }
    let falls = values.correlation * keys.correlation < 0.0;
    let (mut kept, mut met) = (0.0, 0.0);
    for range in ranges {
        let (low, high) = (values.below(*range.start()), values.below(range.end().saturating_add(1)));
        let (first, last) = if falls { (1.0 - high, 1.0 - low) } else { (low, high) };
        kept += high - low;
        met += others.below(keys.at(last)) - others.below(keys.at(first));
    }
    ratio(met, kept)
}

fn ratio(met: f64, kept: f64) -> f64 {
    if kept > 0.0 { met / kept } else { 1.0 }
}

#[cfg(test)]
mod tests {
    use super::{Ranks, common, more_of_range, more_together};

    fn even(first: i64, last: i64, correlation: f64) -> Ranks {
        let bounds = (0..=100).map(|part| first + (last - first) * part / 100).collect();
        Ranks::new(bounds, Vec::new(), correlation).unwrap()
    }

    #[test]
    fn a_year_of_the_calendar_is_a_fifth_of_the_sales() {
        let (years, days, sales) = (even(1900, 2100, 1.0), even(0, 73_000, 1.0), even(36_500, 38_325, 0.0));
        let more = |first, last| more_together(&[first..=last], &years, &days, &sales);
        assert!((35.0..45.0).contains(&more(2001, 2001)), "{}", more(2001, 2001));
        assert!((15.0..45.0).contains(&more(2000, 2005)), "{}", more(2000, 2005));
        assert!(more(1950, 1960) < 0.1);
        assert!((0.9..1.1).contains(&more(1900, 2100)));
    }

    #[test]
    fn falling_columns_are_turned() {
        let (ages, days, sales) = (even(0, 200, -1.0), even(0, 73_000, 1.0), even(36_500, 38_325, 0.0));
        assert!(more_together(&[96..=99], &ages, &days, &sales) > 20.0);
        assert!(more_together(&[150..=160], &ages, &days, &sales) < 0.1);
    }

    #[test]
    fn conditions_of_a_column_are_taken_together() {
        assert_eq!(common(&[i64::MIN..=20, 30..=40], &[10..=i64::MAX]), [10..=20, 30..=40]);
        assert_eq!(common(&[1..=5], &[7..=9]), []);
    }

    #[test]
    fn independent_columns_say_nothing() {
        let (months, days, sales) = (even(1, 12, 0.1), even(0, 73_000, 1.0), even(36_500, 38_325, 0.0));
        assert_eq!(more_together(&[3..=3], &months, &days, &sales), 1.0);
    }

    #[test]
    fn ranges_of_the_key_itself_are_compared() {
        let (days, sales) = (even(0, 73_000, 1.0), even(36_500, 38_325, 0.0));
        let more = more_of_range(&[37_000..=37_030], &days, &sales);
        assert!((35.0..45.0).contains(&more), "{more}");
    }
}
