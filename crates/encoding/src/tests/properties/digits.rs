//! Numerics stored by digit position, and decimals of mixed scales. Only writers of version 0.6.0 choose either for a table's column.

use super::numerics::{from_words, numeric, short_format};
use super::stripes::check_seekable;
use super::*;

properties!(every_length, special_values, fallbacks, mixed_scales);

/// A numeric with a one-byte header that is too large for the decimal codec.
fn large(random: &Random, digit_count: usize) -> Vec<u8> {
    let mut words = vec![short_format(random.one_in(2), random.pick(&[16, 20]), random.within(5..8) as u16)];
    words.extend((0..digit_count).map(|_| random.within(1..10_000) as u16));
    from_words(&words, false)
}

fn encoding_of(random: &Random, values: &Values) -> Encoding {
    check_seekable(random, NUMERIC, values, values.len(), Compression::None)[0].entry.encoding
}

fn every_length(random: &Random) {
    for longest in 1..=12 {
        let rows = random.pick(&[200, 1023, 1024]);
        let mut values = column_of(rows, |_| large(random, random.within(longest.max(3) - 2..longest + 1)));
        assert_eq!(encoding_of(random, &values), Encoding::Digits, "{longest} digits");
        for row in [0, random.within(0..rows), rows - 1] {
            values[row] = None;
        }
        assert_eq!(encoding_of(random, &values), Encoding::Digits, "{longest} digits and NULLs");
        check_column(random, NUMERIC, &values, rows, random.pick(&COMPRESSIONS));
    }
}

/// NaN, the infinities, zero and the long format have no other form than any numeric.
fn special_values(random: &Random) {
    let mut values = column_of(300, |_| large(random, 5));
    let special: [&[u16]; 5] = [&[0xc000], &[0xd000], &[0xf000], &[0x8a00], &[0x4064, 0xffe7, 17]];
    for words in special {
        values[random.within(0..300)] = Some(from_words(words, false));
    }
    assert_eq!(encoding_of(random, &values), Encoding::Digits);
}

fn fallbacks(random: &Random) {
    let four_byte_header = from_words(&[0x8105, 7], true);
    let odd_length = varlena(&[0x05, 0x81, 7], false);
    for misfit in [large(random, 13), four_byte_header, odd_length, varlena(&[], false)] {
        let mut values = column_of(300, |_| large(random, 5));
        values[random.within(0..300)] = Some(misfit);
        assert_eq!(encoding_of(random, &values), Encoding::Plain);
    }
    let repeated = [large(random, 6), large(random, 7)];
    assert_eq!(encoding_of(random, &column_of(300, |row| repeated[row % 2].clone())), Encoding::Dictionary);
    assert_eq!(encoding_of(random, &column_of(1, |_| large(random, 6))), Encoding::Plain);
}

fn mixed_scales(random: &Random) {
    let mut values = column_of(300, |_| numeric(i128::from(random.bits(30)) - (1 << 29), random.within(0..7) as u8));
    values[random.within(0..300)] = None;
    assert_eq!(encoding_of(random, &values), Encoding::Decimal);
    assert_ne!(check_column(random, NUMERIC, &values, 300, Compression::None)[0].entry.encoding, Encoding::Decimal);
}
