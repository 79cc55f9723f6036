//! CUIDs as time values: the letter `c`, then Unix milliseconds as eight lowercase base-36 digits. A tick is a second.

use super::span::Span;

const RADIX: u32 = 36;
const DIGITS: u32 = 8;

pub const SECONDS: Span = Span { first: 0, last: ((RADIX as i64).pow(DIGITS) - 1) / 1_000 };

/// `None` if the string does not start like a CUID.
pub fn second(cuid: &[u8]) -> Option<i64> {
    let digits = cuid.strip_prefix(b"c")?.get(..DIGITS as usize)?;
    let append = |number, digit: &u8| {
        let value = char::from(*digit).to_digit(RADIX).filter(|_| !digit.is_ascii_uppercase())?;
        Some(number * i64::from(RADIX) + i64::from(value))
    };
    Some(digits.iter().try_fold(0, append)? / 1_000)
}

/// The string that sorts between the CUIDs of a second in [`SECONDS`] and all earlier ones.
pub fn boundary(second: i64) -> String {
    let radix = i64::from(RADIX);
    let digit = |place| char::from_digit((second * 1_000 / radix.pow(place) % radix) as u32, RADIX);
    std::iter::once('c').chain((0..DIGITS).rev().filter_map(digit)).collect()
}
