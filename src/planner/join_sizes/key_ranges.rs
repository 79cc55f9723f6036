//! Join estimates for partly overlapping key ranges, such as a 200-year date dimension and five years of sales.
//!
//! PostgreSQL assumes that filtered dimension rows are spread uniformly, estimates one year at 1% of the sales or less,
//! and chooses nested loops. If the filter column is correlated with the key, histograms give the surviving key range
//! and the number of fact rows in it. The dimension's row estimate is scaled up to produce that join size. Estimates
//! are never lowered, and heap-only queries are unaffected.

#![expect(clippy::single_range_in_vec_init, reason = "a set of keys is a list of ranges, which often has one")]

use crate::execution::batch_path::batch_source;
use crate::execution::columnar_scan::estimate::known_conditions;
use crate::execution::columnar_scan::zone_filter::Condition;
use crate::execution::ranks::{Ranks, ranks};
use crate::pg::error::OrochiError;
use crate::pg::node::{Planner, PlannerRel, Ref, child, construct, field, items, nodes, set};
use crate::pg::pg_sys::{NodeTag, Var};
use crate::pg::{LockMode, OpenRel};
use orochi_encoding::{Order, Test};
use std::ops::RangeInclusive;

/// Ranges of integers, which do not overlap.
type Ranges = Vec<RangeInclusive<i64>>;

/// Two columns count as correlated if the product of their correlations with the physical order reaches this.
const MIN_CORRELATION: f64 = 0.95;
/// Estimates that are off by less are left alone.
const MIN_CORRECTION: f64 = 2.0;

/// Corrects the row estimate of a table that is about to be joined.
pub fn correct(root: Planner, rel: PlannerRel) -> Result<(), OrochiError> {
    if rel.baserestrictinfo.is_null() || rel.rows >= rel.tuples {
        return Ok(());
    }
    let Some((key, other)) = largest_partner(root, rel) else { return Ok(()) };
    correct_one(root, rel, key, other)?;
    // Queries tend to select the keys that are frequent in the larger table, such as a popular tag by its name.
    // A lookup by an index, as of one customer, is more likely to be typical.
    let is_scanned = field!(rel.cheapest_total_path)
        .is_some_and(|path| matches!(path.pathtype, NodeTag::T_SeqScan | NodeTag::T_CustomScan));
    let is_fact =
        |table: PlannerRel| is_scanned && table.tuples > rel.tuples && batch_source(nodes!(table.pathlist)).is_some();
    if let Some(others) = base(root, other).filter(|table| is_fact(*table)).and_then(|_| ranks(root, other)) {
        let popular = others.concentration() * root.distinct_estimate(other.node()).0;
        if popular > rel.rows * MIN_CORRECTION {
            super::set_rows(rel, popular.min(rel.tuples).round());
        }
    }
    Ok(())
}

/// The fraction of a column's distinct values that survive the join with its table's largest join partner.
pub fn fraction_after_join(root: Planner, column: Ref<Var>) -> f64 {
    let fraction = || {
        let (key, other) = largest_partner(root, base(root, column)?)?;
        let (own, keys, others) = (ranks(root, column)?, ranks(root, key)?, ranks(root, other)?);
        ((own.correlation * keys.correlation).abs() >= MIN_CORRELATION).then(|| keys.within(&others.all()))
    };
    fraction().unwrap_or(1.0)
}

/// The join columns of a table and of its largest join partner.
fn largest_partner(root: Planner, rel: PlannerRel) -> Option<(Ref<Var>, Ref<Var>)> {
    let mut found = None;
    for class in root.join_classes().filter(|class| class.mentions(rel)) {
        let columns: Vec<_> = items!(class.ec_members, EquivalenceMember)
            .filter_map(|member| child!(member.em_expr)?.as_var().filter(|var| var.varattno > 0))
            .filter_map(|var| Some((base(root, var)?, var)))
            .collect();
        let Some((_, key)) = columns.iter().find(|(table, _)| *table == rel) else { continue };
        for (table, var) in columns.iter().filter(|(table, _)| *table != rel) {
            if found.is_none_or(|(tuples, _, _)| tuples < table.tuples) {
                found = Some((table.tuples, *key, *var));
            }
        }
    }
    found.map(|(_, key, other)| (key, other))
}

/// A column's table, if it is a plain one without children.
fn base(root: Planner, var: Ref<Var>) -> Option<PlannerRel> {
    let (rel, entry) = (root.rel_at(var.varno)?, root.entry_at(var.varno)?);
    (rel.is_base() && entry.is_relation() && !entry.inh).then_some(rel)
}

/// Corrects the row estimate of `rel`, whose column `key` is joined with `other`.
fn correct_one(root: Planner, rel: PlannerRel, key: Ref<Var>, other: Ref<Var>) -> Result<(), OrochiError> {
    let table = OpenRel::table(root.entry(rel).relid, LockMode::NoLock);
    let clauses = nodes!(rel.baserestrictinfo).actual_clauses();
    let conditions = known_conditions(root, rel, clauses, table.rel().descriptor())?;
    let allowed_ranges = allowed_ranges(&conditions);
    if allowed_ranges.is_empty() {
        return Ok(());
    }
    let (Some(keys), Some(others)) = (ranks(root, key), ranks(root, other)) else { return Ok(()) };
    let mut correction = 1.0f64;
    for (column, ranges) in &allowed_ranges {
        let Some(form) = table.rel().descriptor().attributes().get(*column) else { continue };
        let factor = if form.attnum == key.varattno {
            key_range_factor(ranges, &keys, &others)
        } else {
            let Some(own) = ranks(root, construct::column(key.varno, form)) else { continue };
            correlated_range_factor(ranges, &own, &keys, &others)
        };
        correction = correction.max(factor);
    }
    if correction > MIN_CORRECTION {
        set!(rel, rows = (rel.rows * correction).min(rel.tuples.max(1.0)));
    }
    Ok(())
}

/// The ranges that all conditions on each column allow.
fn allowed_ranges(conditions: &[Condition]) -> Vec<(usize, Ranges)> {
    let mut allowed_ranges: Vec<(usize, Ranges)> = Vec::new();
    for condition in conditions {
        let Some(new) = ranges(condition) else { continue };
        match allowed_ranges.iter_mut().find(|(column, _)| *column == condition.column) {
            Some((_, ranges)) => *ranges = intersection(ranges, &new),
            None => allowed_ranges.push((condition.column, new)),
        }
    }
    allowed_ranges
}

fn intersection(a: &[RangeInclusive<i64>], b: &[RangeInclusive<i64>]) -> Ranges {
    let both = |a: &RangeInclusive<i64>, b: &RangeInclusive<i64>| *a.start().max(b.start())..=*a.end().min(b.end());
    a.iter().flat_map(|a| b.iter().map(move |b| both(a, b))).filter(|range| !range.is_empty()).collect()
}

/// The integer ranges that a condition allows.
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

/// The fraction of `others` within the ranges, relative to the fraction of `keys`.
fn key_range_factor(ranges: &[RangeInclusive<i64>], keys: &Ranks, others: &Ranks) -> f64 {
    let share = |ranks: &Ranks| ranges.iter().map(|range| ranks.within(range)).sum::<f64>();
    ratio(share(others), share(keys))
}

/// The same for ranges of a column that is correlated with the key.
fn correlated_range_factor(ranges: &[RangeInclusive<i64>], values: &Ranks, keys: &Ranks, others: &Ranks) -> f64 {
    if (values.correlation * keys.correlation).abs() < MIN_CORRELATION {
        return 1.0;
    }
    let is_descending = values.correlation * keys.correlation < 0.0;
    let (mut selected, mut matched) = (0.0, 0.0);
    for range in ranges {
        let (low, high) = (values.below(*range.start()), values.below(range.end().saturating_add(1)));
        let (first, last) = if is_descending { (1.0 - high, 1.0 - low) } else { (low, high) };
        selected += high - low;
        matched += others.below(keys.at(last)) - others.below(keys.at(first));
    }
    ratio(matched, selected)
}

fn ratio(matched: f64, selected: f64) -> f64 {
    if selected > 0.0 { matched / selected } else { 1.0 }
}

#[cfg(test)]
mod tests {
    use super::{Ranks, correlated_range_factor, intersection, key_range_factor};

    fn even(first: i64, last: i64, correlation: f64) -> Ranks {
        let bounds = (0..=100).map(|part| first + (last - first) * part / 100).collect();
        Ranks::new(bounds, Vec::new(), correlation).unwrap()
    }

    #[test]
    fn a_year_of_the_calendar_is_a_fifth_of_the_sales() {
        let (years, days, sales) = (even(1900, 2100, 1.0), even(0, 73_000, 1.0), even(36_500, 38_325, 0.0));
        let correction = |first, last| correlated_range_factor(&[first..=last], &years, &days, &sales);
        assert!((35.0..45.0).contains(&correction(2001, 2001)), "{}", correction(2001, 2001));
        assert!((15.0..45.0).contains(&correction(2000, 2005)), "{}", correction(2000, 2005));
        assert!(correction(1950, 1960) < 0.1);
        assert!((0.9..1.1).contains(&correction(1900, 2100)));
    }

    #[test]
    fn falling_columns_are_turned() {
        let (ages, days, sales) = (even(0, 200, -1.0), even(0, 73_000, 1.0), even(36_500, 38_325, 0.0));
        assert!(correlated_range_factor(&[96..=99], &ages, &days, &sales) > 20.0);
        assert!(correlated_range_factor(&[150..=160], &ages, &days, &sales) < 0.1);
    }

    #[test]
    fn conditions_of_a_column_are_taken_together() {
        assert_eq!(intersection(&[i64::MIN..=20, 30..=40], &[10..=i64::MAX]), [10..=20, 30..=40]);
        assert_eq!(intersection(&[1..=5], &[7..=9]), []);
    }

    #[test]
    fn independent_columns_say_nothing() {
        let (months, days, sales) = (even(1, 12, 0.1), even(0, 73_000, 1.0), even(36_500, 38_325, 0.0));
        assert_eq!(correlated_range_factor(&[3..=3], &months, &days, &sales), 1.0);
    }

    #[test]
    fn ranges_of_the_key_itself_are_compared() {
        let (days, sales) = (even(0, 73_000, 1.0), even(36_500, 38_325, 0.0));
        let correction = key_range_factor(&[37_000..=37_030], &days, &sales);
        assert!((35.0..45.0).contains(&correction), "{correction}");
    }
}
