//! Compares filters on encoded vectors with row-by-row evaluation on the input.

use super::*;

/// How far the key of a numeric may differ when it is computed from a scaled integer instead of digits.
const DECIMAL_KEY_ERROR: u64 = 64;

pub struct Predicates {
    order: Order,
    /// Each test with the rows that must pass it and those that may. They differ only for numerics.
    cases: Vec<(Test, Selection, Selection)>,
}

impl Predicates {
    pub fn new(random: &Random, column: ColumnType, input: &[Option<Vec<u8>>]) -> Self {
        let keys_of = |value: &Option<Vec<u8>>| order_keys(column.order, column.physical, value.as_ref()?);
        let keys: Vec<_> = input.iter().map(keys_of).collect();
        let mut tests = vec![Test::Never, Test::Null, Test::NotNull];
        if column.order != Order::None {
            let mut zones = [(); 3].map(|()| random.pick(&keys).unwrap_or(Zone { min: 7, max: 7 }));
            zones.sort_by_key(|zone| zone.min);
            let [low, middle, high] = zones;
            let above = middle.max.saturating_add(1);
            let (from, to) = random.pick(&[(0, 0), (0, middle.max), (above, u64::MAX), (u64::MAX, u64::MAX)]);
            tests.extend([Test::Between(low.min, high.max), Test::Between(from, to), Test::OneOf(zones.to_vec())]);
        }
        if column.order == Order::Signed {
            let width = random.pick(&[0, 2, 1000]);
            let starts = [(); 40].map(|()| random.pick(&keys).map_or(7, |zone| zone.min));
            let mut zones = starts.map(|min| Zone { min, max: min.saturating_add(width) });
            zones.sort_by_key(|zone| zone.min);
            tests.push(Test::OneOf(zones.to_vec()));
        }
        let error = if column.order == Order::Decimal { DECIMAL_KEY_ERROR } else { 0 };
        let case = |test: Test| {
            let (mut must, mut may) = (Selection::none(), Selection::none());
            for (row, (value, keys)) in input.iter().zip(&keys).enumerate() {
                // A value without keys is compressed and may be anything.
                let Zone { min, max } = keys.unwrap_or(Zone { min: 0, max: u64::MAX });
                let error = error.min((max - min) / 2);
                if passes(&test, value.is_none(), min + error, max - error) {
                    must.insert(row);
                }
                if passes(&test, value.is_none(), min.saturating_sub(error), max.saturating_add(error)) {
                    may.insert(row);
                }
            }
            (test, must, may)
        };
        Predicates { order: column.order, cases: tests.into_iter().map(case).collect() }
    }

    /// The zone map never prunes a vector with a matching row.
    pub fn check_zone(&self, entry: &VectorEntry) {
        for (test, must, _) in &self.cases {
            assert!(
                must.is_empty() || test.can_pass(entry.zone, entry.rows.into(), entry.null_count.into()),
                "{test:?}"
            );
        }
    }

    pub fn check_narrow(&self, vector: &Vector, selection: &Selection) {
        for (test, must, may) in &self.cases {
            let mut rows = *selection;
            vector.narrow(self.order, test, &mut rows);
            assert_eq!(must.and(selection).and_not(&rows).at_or_after(0), None, "{test:?} drops a matching row");
            assert_eq!(rows.and_not(&may.and(selection)).at_or_after(0), None, "{test:?} keeps a wrong row");
        }
    }
}

fn passes(test: &Test, is_null: bool, min: u64, max: u64) -> bool {
    match test {
        Test::Never => false,
        Test::Null => is_null,
        _ if is_null => false,
        Test::NotNull => true,
        Test::Between(low, high) => min <= *high && *low <= max,
        Test::OneOf(zones) => zones.iter().any(|zone| min <= zone.max && zone.min <= max),
    }
}
