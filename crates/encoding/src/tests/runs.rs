//! Runs of packed indexes.

use crate::{ColumnType, Compression, Decoder, Order, RunWriter, Value, decode_run};
use proptest::collection::vec;
use proptest::prelude::*;

/// Returns the size of the run.
fn round_trip(values: &[Option<u64>]) -> usize {
    let types = [ColumnType::fixed(8, Order::Signed)];
    let mut writer = RunWriter::new(&types, Compression::Zstd { level: 3 }).unwrap();
    let mut size = 0;
    for _ in 0..2 {
        values.iter().for_each(|value| writer.push(|_| value.map_or(Value::Null, Value::Word)).unwrap());
        let bytes = writer.finish().unwrap();
        let vector = decode_run(&bytes, &types, &mut Decoder::default()).unwrap().remove(0);
        assert_eq!((0..vector.len()).map(|row| vector.word(row)).collect::<Vec<_>>(), values);
        assert!(decode_run(&bytes[1..], &types, &mut Decoder::default()).is_err());
        size = bytes.len();
    }
    size
}

#[test]
fn repeating_steps_take_little_space() {
    let rows: Vec<_> = (0..1024).map(|at| Some(at % 5 * 60 + at / 5 % 60 + at / 300 * 300)).collect();
    assert!(round_trip(&rows) < 128);
}

proptest! {
    #[test]
    fn any_steps_are_restored(steps in vec(any::<u64>(), 1..40), rows in 1..=1024_usize, null in 0..3000_usize) {
        let mut sum = 0_u64;
        let value = |row: usize| {
            sum = sum.wrapping_add(steps[row % steps.len()]);
            (row != null).then_some(sum)
        };
        round_trip(&(0..rows).map(value).collect::<Vec<_>>());
    }
}
