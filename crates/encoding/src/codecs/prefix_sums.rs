//! Turns differences into values. All arithmetic wraps.

use crate::MAX_VECTOR_ROWS;
use orochi_simd::kernel;

const PADDING: usize = 16;
const BLOCK: usize = 128;

/// A reusable buffer for the offsets of a full vector, preceded by zeros.
#[derive(Debug, Default)]
pub(crate) struct Offsets(Vec<u16>);

impl Offsets {
    pub fn rows_mut(&mut self) -> &mut [u16] {
        self.0.resize(PADDING + MAX_VECTOR_ROWS, 0);
        &mut self.0[PADDING..]
    }
}

/// `before` precedes the first value.
pub(crate) fn in_place(before: i64, differences: &mut [i64]) {
    let mut sum = before;
    for value in differences {
        sum = sum.wrapping_add(*value);
        *value = sum;
    }
}

kernel! {
    /// Each difference is `base`, plus an offset below 2^14, plus its patch if it has one.
    /// A value is the one four rows earlier plus four differences, so four lanes advance independently.
    pub(crate) fn of_offsets(offsets: &Offsets, patches: &[(usize, i64)], before: i64, base: i64, out: &mut [i64; MAX_VECTOR_ROWS]) {
        let (mut lanes, stride) = ([before; 4], base.wrapping_mul(4));
        for (lane, back) in lanes.iter_mut().zip([3, 2, 1, 0]) {
            *lane = lane.wrapping_sub(base.wrapping_mul(back));
        }
        for (number, block) in out.as_chunks_mut::<BLOCK>().0.iter_mut().enumerate() {
            let (window, mut steps) = (&offsets.0[PADDING - 3 + number * BLOCK..][..BLOCK + 3], [0u16; BLOCK]);
            for (row, step) in steps.iter_mut().enumerate() {
                *step = (0..4).fold(0, |sum: u16, lane| sum.wrapping_add(window[row + lane]));
            }
            for (values, steps) in block.as_chunks_mut::<4>().0.iter_mut().zip(steps.as_chunks::<4>().0) {
                for (lane, step) in lanes.iter_mut().zip(steps) {
                    *lane = lane.wrapping_add(stride.wrapping_add((*step).into()));
                }
                *values = lanes;
            }
            for (row, patch) in patches.iter().filter(|(row, _)| row / BLOCK == number) {
                block[row % BLOCK..].iter_mut().for_each(|value| *value = value.wrapping_add(*patch));
                lanes.iter_mut().for_each(|lane| *lane = lane.wrapping_add(*patch));
            }
        }
    }
}

kernel! {
    /// Each difference is `step`, plus its patch if it has one, as for the timestamps of regular measurements. The patches are in row order.
    pub(crate) fn of_constant(patches: &[(usize, i64)], before: i64, step: i64, out: &mut [i64; MAX_VECTOR_ROWS]) {
        let (mut start, mut sum) = (0, before);
        for &(end, patch) in patches.iter().chain(&[(MAX_VECTOR_ROWS, 0)]) {
            for value in &mut out[start..end] {
                sum = sum.wrapping_add(step);
                *value = sum;
            }
            (start, sum) = (end, sum.wrapping_add(patch));
        }
    }
}

#[cfg(test)]
mod unit {
    use crate::bytes::Cursor;
    use crate::codecs::frame::{Frame, decode_sums};

    #[test]
    fn sums_do_not_depend_on_width_or_patches() {
        for width in 0..18 {
            for (base, outliers) in
                [(0, 0), (-77, 1), (i64::MAX - (1 << 20), 2), (10_000_000, 3), (5, 5), (9, 20), (9, 21)]
            {
                let mut expected: Vec<i64> =
                    (0..1024).map(|row| base + (!(row / 5 * 7919) & ((1 << width) - 1))).collect();
                [1023, 0, 127, 3, 500]
                    .into_iter()
                    .chain(600..)
                    .take(outliers)
                    .for_each(|row| expected[row] = -(1 << 50));
                let (mut bytes, mut found) = (Vec::new(), [0; 1024]);
                Frame::of(&expected).encode(&expected, &mut Vec::new(), &mut bytes).unwrap();
                let mut cursor = Cursor::new(&bytes, "test");
                decode_sums(&mut cursor, -9, &mut Default::default(), &mut found).unwrap();
                cursor.finish().unwrap();
                super::in_place(-9, &mut expected);
                assert_eq!(found[..], expected[..], "width {width}, base {base}");
            }
        }
    }
}
