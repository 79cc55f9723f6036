//! Skewed columns: runs of frequent values among rare ones. Only these select patched frame-of-reference encoding.

use super::codecs::{numeric, stored_with};
use super::*;
use crate::stripe::directory::Encoding;

const TEXT: ColumnType = ColumnType::varlena(4, Order::Bytes);

/// Some rows that follow each other: how many, the first of their values, and how many different ones they draw from.
fn any_stretch() -> impl Strategy<Value = (usize, u64, u64)> {
    let first = prop_oneof![0..3u64, 0..300u64, any::<u64>().prop_map(|word| word >> (word % 63 + 1))];
    (prop_oneof![1..4usize, 1..40usize, 1..700usize], first, prop_oneof![1..4u64, 1..300u64, Just(1 << 40)])
}

fn any_numbers() -> impl Strategy<Value = Vec<u64>> {
    (vec(any_stretch(), 1..12), any::<u64>(), any::<bool>()).prop_map(|(stretches, seed, is_shuffled)| {
        let noise = |row: usize| xxhash_rust::xxh3::xxh3_64_with_seed(&row.to_le_bytes(), seed);
        let rows = stretches.iter().flat_map(|(rows, first, kinds)| (0..*rows).map(move |_| (*first, *kinds)));
        let mut numbers: Vec<_> = rows.enumerate().map(|(row, (first, kinds))| first + noise(row) % kinds).collect();
        for row in (1..numbers.len()).filter(|_| is_shuffled) {
            numbers.swap(row, noise(!row) as usize % (row + 1));
        }
        numbers
    })
}

/// Of some 260 texts the 60th is the most frequent, so the frame of their codes that has the fewest patches begins at -1.
#[test]
fn a_frame_of_codes_may_begin_below_zero() {
    for (early, late) in (55..65).flat_map(|early| (820..832).map(move |late| (early, late))) {
        let text = |row: usize| match row {
            ..3 => "first".into(),
            _ if (early..late).contains(&row) => "frequent".into(),
            _ => format!("rare {row}"),
        };
        let (_, encodings) =
            stored_with(Compression::None, TEXT, 1024, |row| Some(varlena(text(row).as_bytes(), false)));
        assert_eq!(encodings, [Encoding::Dictionary]);
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(200))]

    #[test]
    fn skewed_values_survive(numbers in any_numbers(), nulls in prop_oneof![Just(u64::MAX), 2..50u64]) {
        let check = |column, value: &dyn Fn(u64) -> Vec<u8>| {
            let value = |row: usize| (numbers[row] % nulls != 1).then(|| value(numbers[row]));
            stored_with(Compression::None, column, numbers.len(), value);
        };
        check(TEXT, &|number| varlena(format!("text {number}").as_bytes(), false));
        check(ColumnType::fixed(16, Order::Bytes), &|number| u128::from(number).to_le_bytes().to_vec());
        check(ColumnType::fixed(8, Order::Signed), &|number| number.to_le_bytes().to_vec());
        check(ColumnType::fixed(4, Order::Unsigned), &|number| (number as u32).to_le_bytes().to_vec());
        check(ColumnType::fixed(2, Order::Signed), &|number| (number as u16).to_le_bytes().to_vec());
        check(ColumnType::fixed(8, Order::Float8), &|number| (number as f64 / 100.0).to_le_bytes().to_vec());
        check(ColumnType::fixed(8, Order::Float8), &|number| (number as f64 / 7.0).to_le_bytes().to_vec());
        check(ColumnType::fixed(4, Order::Float4), &|number| (number as f32 / 10.0).to_le_bytes().to_vec());
        check(ColumnType::varlena(4, Order::Decimal), &|number| numeric((number >> 2) as i64 - 20, 2));
    }
}
