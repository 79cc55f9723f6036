//! Numerics as scaled 128-bit integers: division with PostgreSQL's result scale, and conversion from and to columns.

use crate::execution::vector_sort::storage::out_of_memory;
use crate::pg::error::OrochiError;
use orochi_encoding::{Decimal, Selection};
use orochi_kernels::batch::{Column, Decimals, Kind, Values, bounds};
use orochi_kernels::order::Arena;
use orochi_kernels::wide::Wide;

/// The powers of ten that fit. Scales are indexes of this table.
pub static POWERS: [i128; 39] = {
    let (mut powers, mut exponent) = ([1; 39], 1);
    while exponent < powers.len() {
        powers[exponent] = powers[exponent - 1] * 10;
        exponent += 1;
    }
    powers
};

/// The magnitude of a numeric's base-10,000 digits, in units of its display scale.
pub fn parse(digits: &[u8], weight: i16, scale: u16) -> Option<i128> {
    let digits = digits.as_chunks().0;
    let value = digits
        .iter()
        .try_fold(0i128, |sum, digit| sum.checked_mul(10_000)?.checked_add(u16::from_le_bytes(*digit).into()))?;
    let exponent = 4 * (i64::from(weight) + 1 - digits.len() as i64) + i64::from(scale);
    let power = *POWERS.get(exponent.unsigned_abs() as usize)?;
    if exponent < 0 { Some(value / power) } else { value.checked_mul(power) }
}

/// `sum / count` and its scale, as `numeric_div` computes them.
#[inline]
pub fn divide(sum: i128, scale: usize, count: i64) -> Option<(i128, usize)> {
    let Wide { value, scale } =
        Wide { value: sum, scale: scale as i32 }.divide(Wide { value: count.into(), scale: 0 })?;
    ((scale as usize) < POWERS.len()).then_some((value, scale as usize))
}

/// A numeric in the short format, with a four-byte header.
pub fn render(value: i128, scale: usize, image: &mut [u8; 32]) -> &[u8] {
    const LIMB: u128 = 10u128.pow(16);
    let places = scale.div_ceil(4);
    let (mut rest, padding) = (value.unsigned_abs(), POWERS[4 * places - scale] as u64);
    // Least significant first, four from each limb.
    let (mut digits, mut count, mut carry) = ([0u16; 12], 0, 0);
    while rest > 0 || carry > 0 {
        let high = if rest < LIMB { 0 } else { rest / LIMB };
        carry += (rest - high * LIMB) as u64 * padding;
        for digit in &mut digits[count..count + 4] {
            (*digit, carry) = ((carry % 10_000) as u16, carry / 10_000);
        }
        (rest, count) = (high, count + 4);
    }
    let end = digits[..count].iter().rposition(|digit| *digit != 0).map_or(0, |last| last + 1);
    let digits = &digits[digits[..end].iter().position(|digit| *digit != 0).unwrap_or(0)..end];
    let weight = if end == 0 { 0 } else { end as i16 - places as i16 - 1 };
    let header = 0x8000 | u16::from(value < 0) << 13 | (scale as u16) << 7 | (weight as u16 & 0x7f);
    let len = 6 + 2 * digits.len();
    image[..4].copy_from_slice(&((len as u32) << 2).to_le_bytes());
    image[4..6].copy_from_slice(&header.to_le_bytes());
    image[6..]
        .as_chunks_mut()
        .0
        .iter_mut()
        .zip(digits.iter().rev())
        .for_each(|(out, digit)| *out = digit.to_le_bytes());
    &image[..len]
}

/// Collects the rows of a numeric column.
#[derive(Default)]
pub struct NumericColumn {
    values: Vec<i128>,
    scales: Vec<u8>,
    /// The rows that are not scaled integers.
    images: Vec<(usize, Vec<u8>)>,
}

impl NumericColumn {
    #[inline]
    pub fn push(&mut self, value: i128, scale: usize) {
        self.values.push(value);
        self.scales.push(scale as u8);
    }

    pub fn push_image(&mut self, image: Vec<u8>) {
        self.images.push((self.values.len(), image));
        self.push(0, 0);
    }

    fn decimals(&mut self, nulls: &Selection) -> Option<Decimals> {
        let scale = self.scales.iter().copied().max().filter(|scale| *scale <= 18 && self.images.is_empty())?;
        nulls.iter().for_each(|row| self.scales[row] = scale);
        let mut integers = vec![0; self.values.len()];
        for (out, (value, own)) in integers.iter_mut().zip(self.values.iter().zip(&self.scales)) {
            *out = i64::try_from(*value).ok()?.checked_mul(POWERS[usize::from(scale - own)] as i64)?;
        }
        let (low, high) = bounds(&integers);
        let mut decimals = Decimals::within(integers, scale, (low, high));
        decimals.shown = (self.scales.iter().copied().min() != Some(scale)).then(|| self.scales.clone());
        [low, high].into_iter().all(|value| Decimal { value, scale }.is_small()).then_some(decimals)
    }

    /// Takes the rows.
    pub fn finish(&mut self, nulls: Selection) -> Result<Column, OrochiError> {
        let decimals = self.decimals(&nulls);
        let rows = self.values.drain(..).zip(self.scales.drain(..));
        if let Some(decimals) = decimals {
            return Ok(Column { values: Values::Decimals(decimals), nulls, same: false });
        }
        let (mut arena, mut images) = (Arena::new(Kind::Numeric), self.images.drain(..).peekable());
        for (row, (value, scale)) in rows.enumerate() {
            let pushed = match images.next_if(|(own, _)| *own == row) {
                Some((_, image)) => arena.push(&image),
                None => arena.push(render(value, scale.into(), &mut [0; 32])),
            };
            pushed.map_err(out_of_memory)?;
        }
        arena.into_column(nulls).map_err(out_of_memory)
    }
}
