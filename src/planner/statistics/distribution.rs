//! Derives most common values, a histogram and the correlation from a sorted sample, as in pg_statistic. Independent of
//! PostgreSQL.

/// The statistics target: the number of most common values, and of histogram buckets.
const TARGET: usize = 100;

/// A sampled value.
#[derive(Debug, Clone, Copy)]
pub struct Sampled {
    /// How many values it stands for.
    pub weight: f64,
    /// The total weight of the values before it in the table.
    pub position: f64,
    /// Whether it equals the one before.
    pub repeated: bool,
}

/// What is known of the column besides the sample.
#[derive(Debug, Clone, Copy)]
pub struct ColumnTotals {
    /// The table's non-null values, including those too wide to sample.
    pub values: f64,
    /// Rows of the table.
    pub rows: f64,
    pub distinct: f64,
    /// Whether the distinct count is assumed to scale with the table.
    pub grows: bool,
    /// Whether some values are too wide to sample.
    pub wide: bool,
}

/// Values are identified by their indexes in the sorted sample.
#[derive(Debug, Default, PartialEq)]
pub struct Distribution {
    /// Most common values with their frequencies, in descending order.
    pub common: Vec<(usize, f64)>,
    /// Values that divide the others into parts of equal size.
    pub histogram: Vec<usize>,
    /// Between the sort order and the physical order, from -1 to 1.
    pub correlation: Option<f64>,
}

/// Equal values.
#[derive(Debug, Clone, Copy)]
struct Group {
    first: usize,
    count: usize,
    weight: f64,
}

fn groups(sorted: &[Sampled]) -> Vec<Group> {
    let mut groups: Vec<Group> = Vec::new();
    for (first, value) in sorted.iter().enumerate() {
        match groups.last_mut() {
            Some(group) if value.repeated => {
                group.count += 1;
                group.weight += value.weight;
            }
            _ => groups.push(Group { first, count: 1, weight: value.weight }),
        }
    }
    groups
}

/// The number of distinct values in the sample, and of those that occur once.
pub fn count_distinct(sorted: &[Sampled]) -> (usize, usize) {
    let groups = groups(sorted);
    (groups.len(), groups.iter().filter(|group| group.count == 1).count())
}

/// Describes sorted values.
pub fn describe(sorted: &[Sampled], totals: &ColumnTotals) -> Distribution {
    let groups = groups(sorted);
    if groups.is_empty() {
        return Distribution::default();
    }
    let common = common(&groups, sorted.len(), totals);
    let mut is_common = vec![false; groups.len()];
    for index in &common {
        is_common[*index] = true;
    }
    let others = groups.iter().zip(&is_common).filter(|(_, common)| !**common).map(|(group, _)| *group);
    Distribution {
        histogram: histogram(sorted, &others.collect::<Vec<_>>()),
        common: common.iter().map(|index| (groups[*index].first, groups[*index].weight / totals.rows)).collect(),
        correlation: correlation(sorted),
    }
}

/// Indexes of the groups that are common, the most common first.
fn common(groups: &[Group], sampled: usize, totals: &ColumnTotals) -> Vec<usize> {
    let mut order: Vec<usize> = (0..groups.len()).collect();
    order.sort_by(|a, b| groups[*b].weight.total_cmp(&groups[*a].weight).then(a.cmp(b)));
    // With few distinct values, the list is assumed to be complete.
    let all = groups.len() <= TARGET && !totals.grows && !totals.wide && totals.distinct < groups.len() as f64 + 0.5;
    if all {
        return order;
    }
    order.retain(|index| groups[*index].count > 1);
    order.truncate(TARGET);
    let mut rest: f64 = totals.values - order.iter().map(|index| groups[*index].weight).sum::<f64>();
    // A value is common if it is significantly more frequent than the average of the others. With many values, some exceed the
    // average by chance, hence three standard deviations.
    while let Some(last) = order.last() {
        let group = groups[*last];
        let others = (totals.distinct - order.len() as f64).max(1.0);
        let share = (rest.max(0.0) / others / totals.values).min(1.0);
        let expected = share * sampled as f64;
        let deviation = (expected * (1.0 - share)).max(0.0).sqrt();
        if group.count as f64 > expected + 3.0 * deviation + 1.0 {
            break;
        }
        rest += group.weight;
        order.pop();
    }
    order
}

/// The indexes of the bounds of an equal-weight histogram.
fn histogram(sorted: &[Sampled], groups: &[Group]) -> Vec<usize> {
    if groups.len() < 2 {
        return Vec::new();
    }
    let indexes: Vec<usize> = groups.iter().flat_map(|group| group.first..group.first + group.count).collect();
    let total: f64 = indexes.iter().map(|index| sorted[*index].weight).sum();
    let bounds = groups.len().min(TARGET + 1);
    let mut found = Vec::with_capacity(bounds);
    let (mut before, mut next) = (0.0, 0);
    for index in &indexes {
        before += sorted[*index].weight;
        // The last bound is the greatest value.
        while next + 1 < bounds && before > total * next as f64 / (bounds - 1) as f64 {
            found.push(*index);
            next += 1;
        }
    }
    found.truncate(bounds - 1);
    found.extend(indexes.last());
    found
}

/// The correlation between physical position and rank.
fn correlation(sorted: &[Sampled]) -> Option<f64> {
    if sorted.len() < 2 {
        return None;
    }
    let total: f64 = sorted.iter().map(|value| value.weight).sum();
    let mean = total / 2.0;
    let (mut before, mut both, mut ranks, mut positions) = (0.0, 0.0, 0.0, 0.0);
    for value in sorted {
        let rank = before + value.weight / 2.0 - mean;
        let position = value.position + value.weight / 2.0 - mean;
        both += value.weight * rank * position;
        ranks += value.weight * rank * rank;
        positions += value.weight * position * position;
        before += value.weight;
    }
    let scale = (ranks * positions).sqrt();
    (scale > 0.0).then(|| (both / scale).clamp(-1.0, 1.0))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Values in the order of the table, each standing for `weight`.
    fn sorted(values: &[u32], weight: f64) -> (Vec<u32>, Vec<Sampled>) {
        let mut order: Vec<usize> = (0..values.len()).collect();
        order.sort_by_key(|index| (values[*index], *index));
        let mut last = None;
        let sampled = order.iter().map(|index| {
            let repeated = last.replace(values[*index]) == Some(values[*index]);
            Sampled { weight, position: *index as f64 * weight, repeated }
        });
        let sampled = sampled.collect();
        (order.iter().map(|index| values[*index]).collect(), sampled)
    }

    fn totals(values: usize, distinct: f64) -> ColumnTotals {
        ColumnTotals { values: values as f64, rows: values as f64, distinct, grows: false, wide: false }
    }

    #[test]
    fn few_values_are_all_common() {
        let values: Vec<u32> = (0..1000).map(|i| if i % 10 == 0 { 7 } else { i % 3 }).collect();
        let (names, sampled) = sorted(&values, 2.0);
        let found = describe(&sampled, &ColumnTotals { rows: 4000.0, ..totals(2000, 4.0) });
        assert_eq!(found.common.len(), 4);
        assert!(found.histogram.is_empty());
        let seven = found.common.iter().find(|(index, _)| names[*index] == 7).map(|(_, share)| *share);
        assert!((seven.unwrap_or(0.0) - 0.05).abs() < 1e-9);
    }

    #[test]
    fn skewed_values_are_found_and_others_are_not() {
        // Half of the values are one of two, the others are spread over 10,000.
        let values: Vec<u32> = (0..8000u32).map(|i| if i % 4 < 2 { i % 4 } else { 10 + i * 7919 % 10_000 }).collect();
        let (names, sampled) = sorted(&values, 10.0);
        let found = describe(&sampled, &totals(80_000, 10_000.0));
        assert_eq!(found.common.iter().map(|(index, _)| names[*index]).collect::<Vec<_>>(), [0, 1]);
        assert!((found.common[0].1 - 0.25).abs() < 1e-9);
        assert_eq!(found.histogram.len(), 101);
        assert!(found.histogram.iter().all(|index| names[*index] >= 10));
        let middle = names[found.histogram[50]];
        assert!((4700..5300).contains(&middle), "{middle}");
    }

    #[test]
    fn different_values_have_no_common_ones() {
        let (names, sampled) = sorted(&(0..5000).rev().collect::<Vec<_>>(), 3.0);
        let found = describe(&sampled, &ColumnTotals { grows: true, ..totals(15_000, 15_000.0) });
        assert!(found.common.is_empty());
        assert_eq!((names[found.histogram[0]], names[found.histogram[100]]), (0, 4999));
        assert!((found.correlation.unwrap_or(0.0) + 1.0).abs() < 1e-6);
    }

    #[test]
    fn two_values_have_two_bounds() {
        let (_, sampled) = sorted(&[5, 9], 1.0);
        let found = describe(&sampled, &ColumnTotals { grows: true, ..totals(2, 2.0) });
        assert_eq!(found.histogram, [0, 1]);
        assert_eq!(describe(&[], &totals(0, 0.0)), Distribution::default());
    }
}
