//! Integer schemes, frames of reference and bit packing.

use super::*;
use crate::bytes::Cursor;

properties!(every_scheme, every_bit_width, patched_frames, mixed_distributions, short_vectors);

/// The integer schemes, with their stored codes.
#[derive(Debug, Clone, Copy)]
pub enum Scheme {
    Frame = 0,
    Delta = 1,
    DeltaOfDelta = 2,
    Runs = 3,
    Dictionary = 4,
}

impl Scheme {
    pub const ALL: [Scheme; 5] = [Self::Frame, Self::Delta, Self::DeltaOfDelta, Self::Runs, Self::Dictionary];

    /// Signed integers of `width` bits for which this scheme is the smallest. The delta schemes need 16 and 22 bits.
    pub fn sample(self, random: &Random, rows: usize, width: u32) -> Vec<i64> {
        let any = || random.bits(64) as i64 >> (64 - width);
        // One value in each quarter of the range.
        let distinct = [-2, -1, 0, 1].map(|quarter| (quarter << (width - 2)) + random.bits(width - 4) as i64);
        let (base, sign, run) = (any() / 4, random.pick(&[-1, 1]), random.within(30..60));
        let value = |row: usize| match self {
            Self::Frame => any(),
            Self::Delta => base + sign * (row as i64 * 16 + random.bits(2) as i64),
            Self::DeltaOfDelta => base + sign * (row * row) as i64,
            Self::Runs => distinct[row / run % 4],
            Self::Dictionary => random.pick(&distinct),
        };
        (0..rows).map(value).collect()
    }
}

/// Whether the frame at the cursor has patches, and its base.
pub fn frame_header(mut cursor: Cursor<'_>) -> (bool, i64) {
    (cursor.u8().unwrap() & 0x80 != 0, frame::unzigzag(cursor.varint().unwrap()))
}

fn values_of(integers: &[i64], len: u16) -> Values {
    column_of(integers.len(), |row| integers[row].to_le_bytes()[..len.into()].to_vec())
}

fn every_scheme(random: &Random) {
    for (len, order) in [1, 2, 4, 8].into_iter().flat_map(|len| [(len, Order::Signed), (len, Order::Unsigned)]) {
        for scheme in Scheme::ALL {
            if matches!((scheme, len), (Scheme::Delta, 1) | (Scheme::DeltaOfDelta, 1 | 2)) {
                continue;
            }
            let integers = scheme.sample(random, random.pick(&random.row_counts()), 8 * u32::from(len));
            let payload =
                check_codec(random, ColumnType::fixed(len, order), &values_of(&integers, len), Encoding::Integers);
            assert_eq!(payload[0], scheme as u8, "{scheme:?}, {len} bytes, {order:?}");
        }
    }
    for rows in random.row_counts() {
        let values = column_of(rows, |_| vec![random.bits(1) as u8]);
        check_codec(random, ColumnType::fixed(1, Order::Bool), &values, Encoding::Integers);
    }
}

fn every_bit_width(random: &Random) {
    for width in 0..=64 {
        for rows in [MAX_VECTOR_ROWS, random.within(200..264)] {
            let base = (random.bits(64) as i64).checked_shl(width).unwrap_or(i64::MIN);
            let integers: Vec<_> = (0..rows).map(|_| base.wrapping_add(random.bits(width) as i64)).collect();
            let stored = check_column(random, BIGINT, &values_of(&integers, 8), rows, Compression::None);
            // A constant with a long base may also be stored as one run.
            assert!(width == 0 || stored[0].bytes[..2] == [Scheme::Frame as u8, width as u8], "{width} bits");
        }
    }
}

/// Outliers above the frame, below it and on both sides, also where offsets wrap around.
fn patched_frames(random: &Random) {
    let (cold, top) = (1 << 40, i64::MAX - 4095);
    for (base, outliers) in [(0, [cold, cold]), (0, [-cold, -cold]), (-99, [i64::MIN, i64::MAX]), (top, [i64::MIN, 0])]
    {
        for rows in random.row_counts() {
            let mut integers: Vec<_> = (0..rows).map(|_| base + random.bits(12) as i64).collect();
            integers[random.within(10..rows - 10)] = outliers[0];
            integers[random.pick(&[0, rows - 1])] = outliers[1];
            let payload = check_codec(random, BIGINT, &values_of(&integers, 8), Encoding::Integers);
            assert_eq!(payload[0], Scheme::Frame as u8);
            assert!(frame_header(Cursor::new(&payload[1..], "test")).0);
        }
    }
}

/// Two clusters in any proportion. A period of 16 rows misleads the encoder's sample.
fn mixed_distributions(random: &Random) {
    for period in [2, 5, 16, 16, 17, 30, 100] {
        for sums in 0..3 {
            let clusters = [(); 2].map(|()| (random.bits(64) as i64 >> random.bits(6), random.within(0..65) as u32));
            let cluster = (0..MAX_VECTOR_ROWS).map(|row| clusters[usize::from(row % period == 0)]);
            let mut integers: Vec<_> =
                cluster.map(|(base, width)| base.wrapping_add(random.bits(width) as i64)).collect();
            for row in (0..sums).flat_map(|_| 1..MAX_VECTOR_ROWS) {
                integers[row] = integers[row].wrapping_add(integers[row - 1]);
            }
            let stored = check_column(random, BIGINT, &values_of(&integers, 8), MAX_VECTOR_ROWS, Compression::None);
            assert_eq!(stored[0].entry.encoding, Encoding::Integers);
        }
    }
}

fn short_vectors(random: &Random) {
    for rows in [1, 2, 3, 63, 64, 65] {
        let integers: Vec<_> = Scheme::ALL.iter().flat_map(|scheme| scheme.sample(random, rows, 64)).collect();
        let stored = check_column(random, BIGINT, &values_of(&integers, 8), rows, Compression::None);
        assert!(stored.iter().all(|stored| stored.entry.encoding == Encoding::Integers));
    }
}
