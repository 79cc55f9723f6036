//! Builds decimals from numerics whose scales differ.

use super::{Bytes, Decimals};
use orochi_encoding::{Decimal, Selection};

pub(crate) const POWERS: [i64; 19] = {
    let mut powers = [1; 19];
    let mut exponent = 1;
    while exponent < powers.len() {
        powers[exponent] = powers[exponent - 1] * 10;
        exponent += 1;
    }
    powers
};

impl Decimals {
    /// Converts integers with their own scales to the largest scale. Both must be zero outside `rows`. `None` if a value does not fit.
    pub fn from_scales(mut integers: Vec<i64>, mut scales: Vec<u8>, rows: &Selection) -> Option<Self> {
        let scale = scales.iter().copied().fold(0, u8::max);
        let mut smaller = *rows;
        smaller.keep(&scales, |own| *own < scale);
        for row in smaller.iter() {
            integers[row] = integers[row].checked_mul(*POWERS.get(usize::from(scale - scales[row]))?)?;
        }
        let mut decimals = Self::new(integers, scale);
        if !smaller.is_empty() {
            Selection::first(scales.len()).and_not(rows).iter().for_each(|row| scales[row] = scale);
            decimals.shown = Some(scales);
        }
        let (low, high) = decimals.bounds();
        [low, high].into_iter().all(|value| Decimal { value, scale }.is_small()).then_some(decimals)
    }

    /// Reads the numerics of rows that are not null. `None` if one is too large or not finite.
    pub fn parse(numerics: &Bytes, rows: &Selection) -> Option<Self> {
        let (contents, entries) = (numerics.contents(), numerics.used_entries(rows));
        let (mut integers, mut scales) = (vec![0; numerics.starts.len()], vec![0; numerics.starts.len()]);
        for entry in entries.iter() {
            let short = contents.data.get(contents.start(entry)..).and_then(<[u8]>::first_chunk).and_then(parse_short);
            Decimal { value: integers[entry], scale: scales[entry] } =
                short.or_else(|| Decimal::parse(contents.value(entry)))?;
        }
        let mut decimals = Self::from_scales(integers, scales, &entries)?;
        if let Some(codes) = &numerics.codes {
            let entries: Vec<u32> = codes.iter().map(|code| u32::from(*code)).collect();
            decimals.integers = super::taken(&decimals.integers, &entries).into();
            decimals.shown = decimals.shown.map(|shown| super::taken(&shown, &entries));
        }
        Some(decimals)
    }
}

/// Reads a numeric with a one-byte header, the short format and up to four base-10,000 digits, followed by any bytes.
/// It does not branch on the length or the scale, which are unpredictable here.
#[inline(always)]
fn parse_short(&[first, low, high, ref digits @ ..]: &[u8; 11]) -> Option<Decimal> {
    let (header, digit_bytes) = (u16::from_le_bytes([low, high]), (first >> 1).wrapping_sub(3));
    if first & 1 == 0 || digit_bytes > 8 || header >> 14 != 2 {
        return None;
    }
    let digits = u64::from_le_bytes(*digits) & ((1u128 << (8 * digit_bytes)) - 1) as u64;
    let pair = |digits: u64| (digits & 0xffff) * 10_000 + (digits >> 16 & 0xffff);
    let (scale, weight) = ((header >> 7 & 0x3f) as u8, i32::from((low << 1) as i8 >> 1));
    let padding = *POWERS.get((12 - 4 * weight - i32::from(scale)) as usize)?;
    let magnitude = ((pair(digits) * 100_000_000 + pair(digits >> 32)) / padding as u64) as i64;
    Some(Decimal { value: if header & 0x2000 == 0 { magnitude } else { -magnitude }, scale })
}
