//! Builds PostgreSQL numerics independently of the decimal codec.

use super::*;

pub fn from_words(words: &[u16], long_header: bool) -> Vec<u8> {
    varlena(bytemuck::cast_slice(words), long_header)
}

/// `value` / 10^`scale` in the short format with a four-byte varlena header, as the decoder returns it.
pub fn numeric(value: i128, scale: u8) -> Vec<u8> {
    let groups = scale.div_ceil(4);
    let mut rest = value.unsigned_abs() * 10u128.pow((groups * 4 - scale).into());
    let mut words = vec![];
    while rest > 0 {
        words.insert(0, (rest % 10_000) as u16);
        rest /= 10_000;
    }
    let weight = if value == 0 { 0 } else { words.len() as i16 - 1 - i16::from(groups) };
    while words.pop_if(|digit| *digit == 0).is_some() {}
    words.insert(0, short_format(value < 0, scale.into(), weight as u16));
    from_words(&words, true)
}

pub fn short_format(negative: bool, scale: u16, weight: u16) -> u16 {
    0x8000 | u16::from(negative) << 13 | scale << 7 | weight & 0x7f
}

/// A result of [`numeric`] in either format, with either varlena header.
pub fn any_form(random: &Random, numeric: &[u8]) -> Vec<u8> {
    let mut content = numeric[4..].to_vec();
    if random.one_in(4) {
        let header = u16::from_le_bytes([content[0], content[1]]);
        let words = [(header & 0x2000) << 1 | header >> 7 & 0x3f, ((header << 9) as i16 >> 9) as u16];
        content.splice(..2, words.into_iter().flat_map(u16::to_le_bytes));
    }
    varlena(&content, random.one_in(3))
}

/// The inverse of [`any_form`].
pub fn normalize(numeric: &[u8]) -> Vec<u8> {
    let mut content = numeric[if numeric[0] & 1 == 1 { 1 } else { 4 }..].to_vec();
    if let [scale, sign @ ..0x80, weight, _, ..] = content[..] {
        content.splice(..4, short_format(sign & 0x40 != 0, scale.into(), weight.into()).to_le_bytes());
    }
    varlena(&content, true)
}
