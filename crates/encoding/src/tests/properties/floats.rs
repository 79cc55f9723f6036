//! ALP, ALP-RD and their fallbacks. Values are compared bit for bit.

use super::integers::Scheme;
use super::*;

properties!(
    alp_over_every_scheme,
    alp_exponents,
    alp_exceptions,
    alp_after_a_misleading_sample,
    alp_rd_cuts,
    fallbacks
);

const REAL: ColumnType = ColumnType::fixed(4, Order::Float4);

fn floats(column: ColumnType, rows: usize, value: impl Fn(usize) -> f64) -> Values {
    column_of(rows, |row| match column {
        REAL => (value(row) as f32).to_le_bytes().to_vec(),
        _ => value(row).to_le_bytes().to_vec(),
    })
}

fn alp_over_every_scheme(random: &Random) {
    for scheme in Scheme::ALL {
        for rows in random.row_counts() {
            let integers = scheme.sample(random, rows, 30);
            // The last digit is never zero, which fixes the exponent.
            let values = floats(DOUBLE, rows, |row| (integers[row] * 2 + 1) as f64 / 100.0);
            assert_eq!(check_codec(random, DOUBLE, &values, Encoding::Alp)[..4], [2, 0, 0, scheme as u8]);
        }
    }
}

fn alp_exponents(random: &Random) {
    let any = || random.within(1..22) as u8;
    for (column, width) in [(REAL, 10), (DOUBLE, 36)] {
        for (e, f) in [(0, 0), (any(), 0), (22, 0), (0, any()), (0, 22)] {
            let power = |exponent: u8| 10u128.pow(exponent.into()) as f64;
            let value = |_| (random.bits(64) as i64 >> (64 - width)) as f64 * power(f) / power(e);
            let values = floats(column, random.pick(&random.row_counts()), value);
            assert_eq!(check_codec(random, column, &values, Encoding::Alp)[..2], [e, f]);
        }
    }
}

fn alp_exceptions(random: &Random) {
    let special = [f64::NAN, -f64::NAN, f64::INFINITY, f64::NEG_INFINITY, -0.0, 1e-40, 3e38];
    for column in [REAL, DOUBLE] {
        for rows in random.row_counts() {
            let is_special = |row: usize| row.is_multiple_of(101) || row == rows - 1;
            let value = |row| if is_special(row) { special[row % 7] } else { random.bits(9) as f64 / 10.0 };
            let payload = check_codec(random, column, &floats(column, rows, value), Encoding::Alp);
            assert_eq!(payload[..3], [1, 0, (0..rows).filter(|row| is_special(*row)).count() as u8]);
        }
    }
}

/// Only the sampled rows are whole numbers.
fn alp_after_a_misleading_sample(random: &Random) {
    let value = |row: usize| random.bits(16) as f64 / if row.is_multiple_of(32) { 1.0 } else { 1000.0 };
    assert_eq!(check_codec(random, DOUBLE, &floats(DOUBLE, MAX_VECTOR_ROWS, value), Encoding::Alp)[..3], [3, 0, 0]);
}

/// Cuts below 12 bits never save the required eighth.
fn alp_rd_cuts(random: &Random) {
    for left in 12..=16 {
        for exceptions in [0, 5] {
            let rows = random.pick(&random.row_counts());
            // Eight prefixes of both signs, too large for ALP.
            let prefix = |code: u64| (code & 1) << 63 | 0x6 << 60 | code << 56;
            let value = |row: usize| {
                let high = if row % 131 == 1 && row / 131 < exceptions { 1 << 60 } else { prefix(random.bits(3)) };
                f64::from_bits(high | random.bits(64 - left))
            };
            let payload = check_codec(random, DOUBLE, &floats(DOUBLE, rows, value), Encoding::AlpRd);
            assert_eq!([payload[0], payload[1], payload[18]], [left as u8, 8, exceptions as u8]);
        }
    }
}

fn fallbacks(random: &Random) {
    for (column, len) in [(REAL, 4), (DOUBLE, 8)] {
        let rows = random.pick(&random.row_counts());
        let values = floats(column, rows, |_| random.pick(&[f64::NAN, -0.0, 1e-40, f64::INFINITY]));
        check_codec(random, column, &values, Encoding::Integers);
        // Most rows are too small for ALP.
        let noise = |row: usize| random.bits(64) & if row % 5 < 4 { !(0x7 << 60) } else { u64::MAX };
        let values = column_of(MAX_VECTOR_ROWS, |row| noise(row).to_le_bytes()[8 - len..].to_vec());
        check_codec(random, column, &values, Encoding::Plain);
    }
}
