//! Numerics stored as scaled integers.

use super::integers::Scheme;
use super::numerics::{any_form, from_words, normalize, numeric, short_format};
use super::*;

properties!(every_scheme, every_scale, small_ranges, fallbacks, parsing_is_lossless);

/// The greatest unscaled value that the codec takes.
fn greatest(scale: u8) -> i128 {
    i128::from(i64::MAX) / 10i128.pow((scale.next_multiple_of(4) - scale).into())
}

fn every_scheme(random: &Random) {
    for scheme in Scheme::ALL {
        for rows in random.row_counts() {
            let (scale, unit) = (random.within(4..19) as u8, random.within(0..5) as u8);
            let integers = scheme.sample(random, rows, 30);
            let value = |row: usize| i128::from(integers[row] * 2 + 1) * 10i128.pow(unit.into());
            let values = column_of(rows, |row| any_form(random, &numeric(value(row), scale)));
            assert_eq!(check_codec(random, NUMERIC, &values, Encoding::Decimal)[..3], [scale, unit, scheme as u8]);
        }
    }
}

fn every_scale(random: &Random) {
    for scale in 0..=18 {
        let values = column_of(random.within(10..150), |row| {
            let (any, round) = (i128::from(random.bits(63)) % greatest(scale), 10i128.pow(random.bits(3) as u32));
            let magnitude = [greatest(scale), 0, any >> random.bits(6), any / round * round][row % 4];
            any_form(random, &numeric(magnitude * random.pick(&[-1, 1]), scale))
        });
        assert_eq!(check_codec(random, NUMERIC, &values, Encoding::Decimal)[0], scale);
    }
}

/// With more selected rows than possible values, each value is rendered once.
fn small_ranges(random: &Random) {
    for (least, width) in [(0, 0), (-9, 4), (greatest(4) - 15, 4), (-greatest(4), 7)] {
        let values = column_of(random.within(130..300), |_| numeric(least + i128::from(random.bits(width)), 4));
        check_codec(random, NUMERIC, &values, Encoding::Decimal);
    }
}

/// One value that does not fit sends its vector to another codec, between two decimal vectors.
fn fallbacks(random: &Random) {
    let special: [&[u16]; 7] = [&[0xc000], &[0xd000], &[0xf000], &[0xa100], &[0x8102, 0, 5, 0], &[2], &[]];
    let finite = [numeric(1, 3), numeric(1, 19), numeric(greatest(2) + 1, 2), numeric(-1 << 100, 2)];
    for misfit in special.map(|words| from_words(words, random.one_in(2))).into_iter().chain(finite) {
        for row in [50, random.within(51..100)] {
            let mut values = column_of(150, |_| numeric(random.bits(2).into(), 2));
            values[row] = Some(misfit.clone());
            let stored = check_column(random, NUMERIC, &values, 50, Compression::None);
            let encodings: Vec<_> = stored.iter().map(|stored| stored.entry.encoding).collect();
            assert_eq!(encodings, [Encoding::Decimal, Encoding::Dictionary, Encoding::Decimal]);
        }
    }
}

/// Among well-formed and malformed numerics, the parser accepts only those that it can reproduce.
fn parsing_is_lossless(random: &Random) {
    for _ in 0..10_000 {
        let weight = (random.within(0..12) as u16).wrapping_sub(6);
        let mut words = vec![short_format(random.one_in(2), random.within(0..21) as u16, weight)];
        let digit = |_| random.pick(&[0, 1000, 9999, 10_000, 1844, random.within(0..10_000) as u16]);
        words.extend((0..random.within(0..7)).map(digit));
        let mut bytes = from_words(&words, true);
        bytes.extend(random.one_in(10).then_some(1));
        let bytes = any_form(random, &bytes);
        if let Some(decimal) = Decimal::parse(&bytes) {
            assert!(decimal.is_small());
            assert_eq!(numeric(decimal.value.into(), decimal.scale), normalize(&bytes));
        }
    }
    // Each of these overflows a different step of the parser.
    let overflows: [&[u16]; 5] =
        [&[4, 0x7fff, 1], &[0, 0x7fff, 1], &[0, 0x8000, 1, 1], &[0x8004, 1844, 6744, 737, 955, 9999], &[1; 40_000]];
    overflows.iter().for_each(|words| assert_eq!(Decimal::parse(&from_words(words, true)), None));
    for bytes in [&[][..], &[1], &[0, 0], &[2, 0, 0, 0]] {
        assert_eq!(Decimal::parse(bytes), None);
    }
    assert!(!Decimal { value: 1, scale: 19 }.is_small());
}
