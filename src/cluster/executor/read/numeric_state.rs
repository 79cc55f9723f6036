//! The serialised state of `sum` and `avg` for bigint and numeric, built from a count and a sum.

use crate::cluster::executor::remote_query::ColumnFormat;

/// `sum` is the output of `numeric_send`.
pub fn state(format: ColumnFormat, count: i64, sum: &[u8]) -> Option<Vec<u8>> {
    const SPECIAL: [i32; 3] = [0xC000, 0xD000, 0xF000]; // NaN, infinity, -infinity
    let word = |place: usize| Some(i16::from_be_bytes(*sum.get(place * 2..)?.first_chunk()?));
    let (digits, weight, sign, scale) = (word(0)?, word(1)?, i32::from(word(2)?.cast_unsigned()), word(3)?);
    let special = SPECIAL.map(|kind| i64::from(kind == sign));
    let is_number = special == [0; 3];
    let sign = if is_number { sign } else { 0 };
    let mut state = Vec::with_capacity(sum.len() + 64);
    state.extend(if is_number { count } else { 0 }.to_be_bytes());
    for field in [i32::from(digits), i32::from(weight), sign, i32::from(scale)] {
        state.extend(field.to_be_bytes());
    }
    state.extend(sum.get(8..)?);
    if format == ColumnFormat::NumericSum {
        state.extend(i32::from(scale).to_be_bytes());
        state.extend(count.to_be_bytes());
        special.iter().for_each(|count| state.extend(count.to_be_bytes()));
    }
    Some(state)
}

#[cfg(test)]
mod unit {
    use super::*;

    #[test]
    fn sums_become_states() {
        // -0.05: one digit, 500, with weight -1, negative, two places
        let sum = [0, 1, 0xFF, 0xFF, 0x40, 0, 0, 2, 0x01, 0xF4];
        let short = [0, 0, 0, 0, 0, 0, 0, 7, 0, 0, 0, 1, 0xFF, 0xFF, 0xFF, 0xFF, 0, 0, 0x40, 0, 0, 0, 0, 2, 0x01, 0xF4];
        assert_eq!(state(ColumnFormat::IntegerSum, 7, &sum).unwrap(), short);
        let long = state(ColumnFormat::NumericSum, 7, &sum).unwrap();
        assert_eq!((&long[..short.len()], long.len()), (&short[..], short.len() + 36));
        let nan = state(ColumnFormat::NumericSum, 7, &[0, 0, 0, 0, 0xC0, 0, 0, 0]).unwrap();
        assert_eq!((nan[7], nan[nan.len() - 17]), (0, 1));
        assert_eq!(state(ColumnFormat::IntegerSum, 7, &sum[..5]), None);
    }
}
