//! Dictionary encoding. Its codes are the only frames that are decoded into 16 bits.

use super::integers::frame_header;
use super::*;
use crate::bytes::Cursor;

properties!(every_code_width, patched_codes, short_entries, colliding_hashes);

const TYPES: [ColumnType; 5] =
    [TEXT, ColumnType::varlena(8, Order::Padded), UUID, ColumnType::fixed(11, Order::None), CSTRING];

/// Checks a vector with the given codes and returns the header of their frame.
fn check_codes(random: &Random, column: ColumnType, codes: &[usize]) -> (bool, i64) {
    let count = codes.iter().max().unwrap() + 1;
    let entries = column_of(count, |code| {
        let content = |len: usize| format!("{:<len$}", format!("{:x} {code}", random.bits(12))).into_bytes();
        match column.physical {
            Physical::Fixed { len } => content(len.into()),
            Physical::Varlena { .. } => random.varlena(&content(random.pick(&[9, 10, 11, 12, 60, 126, 127]))),
            Physical::CString => [content(random.within(9..20)), vec![0]].concat(),
        }
    });
    let values = codes.iter().map(|code| entries[*code].clone()).collect();
    let payload = check_codec(random, column, &values, Encoding::Dictionary);
    let mut cursor = Cursor::new(&payload, "test");
    assert_eq!(cursor.varint().unwrap(), count as u64);
    frame_header(cursor)
}

/// Filters use a bit mask for up to 64 entries and a table above that.
fn every_code_width(random: &Random) {
    for count in [1, 2, 3, 8, 9, 32, 64, 65, 256, 257] {
        for column in [TEXT, random.pick(&TYPES[1..])] {
            let rows = random.pick(&random.row_counts());
            let codes: Vec<_> = (0..rows).map(|row| if row < count { row } else { random.within(0..count) }).collect();
            assert_eq!(check_codes(random, column, &codes), (false, 0));
        }
    }
}

/// Frames with patches whose base is zero, positive and negative. No code is negative, but a base can be.
fn patched_codes(random: &Random) {
    for column in TYPES {
        for rows in random.row_counts() {
            // Codes are assigned in order of appearance: `before` rare ones, one frequent one, and `after` rare ones.
            let skewed = |before: usize, after: usize| -> Vec<_> {
                (0..before).chain(vec![before; rows - before - after]).chain(before + 1..=before + after).collect()
            };
            assert_eq!(check_codes(random, column, &skewed(0, random.within(8..13))), (true, 0));
            let before = random.within(4..8);
            assert_eq!(check_codes(random, column, &skewed(before, 5)), (true, before as i64));
        }
        assert!(matches!(check_codes(random, column, &codes_with_negative_base(random)), (true, ..0)));
    }
}

/// Searches skewed vectors with slightly more than 256 entries for one whose best frame starts below zero.
fn codes_with_negative_base(random: &Random) -> Vec<usize> {
    let candidate = |_| -> Vec<_> {
        let (rows, frequent, count) = (random.pick(&[1023, 1024]), random.within(40..70), random.within(257..262));
        let leading = vec![0; random.within(1..5)];
        let repeats = vec![frequent; rows - count - leading.len()];
        leading.into_iter().chain(0..frequent).chain(repeats).chain(frequent..count).collect()
    };
    let starts_below_zero = |codes: &Vec<usize>| {
        let (codes, mut bytes): (Vec<_>, _) = (codes.iter().map(|code| *code as i64).collect(), vec![]);
        frame::Frame::of(&codes).encode(&codes, &mut vec![], &mut bytes).unwrap();
        frame_header(Cursor::new(&bytes, "test")).1 < 0
    };
    (0..100_000).map(candidate).find(starts_below_zero).expect("no frame with a negative base")
}

/// The hash function has separate paths for 2 to 3 and for 4 to 8 bytes.
fn short_entries(random: &Random) {
    let entries = column_of(40, |code| varlena(&random.bytes(code % 10), false));
    check_codec(random, TEXT, &(0..500).map(|_| random.pick(&entries)).collect(), Encoding::Dictionary);
}

fn colliding_hashes(random: &Random) {
    let byte = random.bits(8) as u8;
    // The last byte cancels the difference in length.
    let values: [&[u8]; 2] = [&[byte; 4], &[byte, byte, byte, byte, byte ^ 0x10]];
    let mut dictionary = dictionary::Dictionary::default();
    assert!(dictionary.build(4, 4, |row| Some(values[row % 2])).unwrap());
    assert_eq!(dictionary.firsts(), [0, 1]);
}
