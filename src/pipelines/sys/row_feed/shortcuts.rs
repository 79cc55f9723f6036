//! Parses the most common notations of numbers and times without the input function, which gets everything else.

use crate::pg::catalog::columns::Type;
use crate::pg::pg_sys::{self, Datum};

const SECOND: i64 = 1_000_000;

/// `None` unless the value is valid and independent of settings.
#[inline]
pub fn parse(kind: &Type, text: &str) -> Option<Datum> {
    match kind.oid {
        pg_sys::INT2OID => text.parse::<i16>().ok().map(Datum::from),
        pg_sys::INT4OID => text.parse::<i32>().ok().map(Datum::from),
        pg_sys::INT8OID => text.parse::<i64>().ok().map(Datum::from),
        pg_sys::FLOAT8OID => text.parse::<f64>().ok().filter(|v| v.is_normal()).map(|v| Datum::from(v.to_bits())),
        pg_sys::DATEOID => date(text.as_bytes()).map(Datum::from),
        pg_sys::TIMESTAMPOID if kind.typmod < 0 => {
            let (time, zone) = timestamp(text.as_bytes())?;
            (zone.is_empty() || offset(zone).is_some()).then(|| Datum::from(time))
        }
        pg_sys::TIMESTAMPTZOID if kind.typmod < 0 => {
            let (time, zone) = timestamp(text.as_bytes())?;
            Some(Datum::from(time - offset(zone)?))
        }
        _ => None,
    }
}

/// At most six digits.
#[inline]
fn number(digits: &[u8], range: std::ops::RangeInclusive<i64>) -> Option<i64> {
    let append = |sum: i64, digit: &u8| digit.is_ascii_digit().then(|| sum * 10 + i64::from(digit - b'0'));
    digits.iter().try_fold(0, append).filter(|number| range.contains(number))
}

/// `2025-01-31` as days since 2000. February 29 is left to the input function.
fn date(text: &[u8]) -> Option<i64> {
    const DAYS: [i64; 12] = [31, 28, 31, 30, 31, 30, 31, 31, 30, 31, 30, 31];
    let [_, _, _, _, b'-', _, _, b'-', _, _] = text else { return None };
    let (year, month) = (number(&text[..4], 1..=9999)?, number(&text[5..7], 1..=12)?);
    let day = number(&text[8..], 1..=DAYS[month as usize - 1])?;
    // Counted from March, so that a leap day ends its year.
    let (year, month) = if month > 2 { (year, month - 3) } else { (year - 1, month + 9) };
    Some(365 * year + year / 4 - year / 100 + year / 400 + (153 * month + 2) / 5 + day - 730_426)
}

/// `2025-01-31T12:00:00.5` as microseconds since 2000, and the rest of the text.
fn timestamp(text: &[u8]) -> Option<(i64, &[u8])> {
    let [b'T' | b' ', _, _, b':', _, _, b':', _, _, rest @ ..] = text.get(10..)? else { return None };
    let hours = date(&text[..10])? * 24 + number(&text[11..13], 0..=23)?;
    let time = ((hours * 60 + number(&text[14..16], 0..=59)?) * 60 + number(&text[17..19], 0..=59)?) * SECOND;
    let [b'.', fraction @ ..] = rest else { return Some((time, rest)) };
    let digits @ 1..=6 = fraction.iter().take_while(|byte| byte.is_ascii_digit()).count() else { return None };
    Some((time + number(&fraction[..digits], 0..=SECOND)? * 10_i64.pow(6 - digits as u32), &fraction[digits..]))
}

/// `Z`, `+01` or `-05:30` as microseconds east of UTC.
fn offset(zone: &[u8]) -> Option<i64> {
    let minutes = match zone {
        [b'Z'] => return Some(0),
        [b'+' | b'-', _, _] => 0,
        [b'+' | b'-', _, _, b':', _, _] => number(&zone[4..], 0..=59)?,
        _ => return None,
    };
    let offset = (number(&zone[1..3], 0..=15)? * 60 + minutes) * 60 * SECOND;
    Some(if zone[0] == b'-' { -offset } else { offset })
}
