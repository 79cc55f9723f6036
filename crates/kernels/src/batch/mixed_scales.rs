//! Builds decimals from numerics whose scales differ.

use super::{Bytes, Decimals};
use orochi_encoding::{Decimal, Selection};

pub(super) const POWERS: [i64; 19] = {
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
            Decimal { value: integers[entry], scale: scales[entry] } = Decimal::parse(contents.value(entry))?;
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
