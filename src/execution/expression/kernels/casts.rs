//! I/O casts between text and numbers or timestamps.

use super::arguments::Output;
use super::clock::{DAY, HOUR, MINUTE, SECOND, ZoneSource, ordinary, with_clock};
use super::intervals::days_in_month;
use super::numerics::Numerics;
use super::{Arguments, Kernel, kernel};
use crate::pg::catalog::BuiltinType;
use crate::pg::pg_sys::Oid;
use crate::pg::types::calendar::first_of_month;
use orochi_encoding::Selection;
use orochi_kernels::batch::{Bytes, NumberTexts, Operand, Values, bounds, double_word, each};
use orochi_kernels::wide::Wide;

pub fn between(source: Oid, target: Oid) -> Option<Kernel> {
    match (BuiltinType::of(source)?, BuiltinType::of(target)?) {
        (BuiltinType::Int2 | BuiltinType::Int4 | BuiltinType::Int8, BuiltinType::Text | BuiltinType::Varchar) => {
            kernel(from_integers)
        }
        (BuiltinType::Text | BuiltinType::Varchar, BuiltinType::Timestamp | BuiltinType::TimestampTz) => {
            with_clock(ZoneSource::Session, move |arguments, clock| {
                let texts = arguments.strings(0)?;
                arguments.map_words(|row| match parse_timestamp(texts.get(row))? {
                    (local, _) if BuiltinType::Timestamp.is(target) => Some(local),
                    (local, Some(offset)) => Some(local - offset),
                    (local, None) => clock.utc(local),
                })
            })
        }
        (BuiltinType::Numeric, BuiltinType::Text | BuiltinType::Varchar) => kernel(|arguments| {
            let values = Numerics::of(arguments, 0)?;
            arguments.map_strings(|row, output| write_numeric(values.get(row)?, output))
        }),
        (BuiltinType::Text | BuiltinType::Varchar, BuiltinType::Int2) => to_integer(i16::MAX.into()),
        (BuiltinType::Text | BuiltinType::Varchar, BuiltinType::Int4) => to_integer(i32::MAX.into()),
        (BuiltinType::Text | BuiltinType::Varchar, BuiltinType::Int8) => to_integer(i64::MAX.into()),
        (BuiltinType::Text | BuiltinType::Varchar, BuiltinType::Numeric) => kernel(|arguments| {
            if let Some(values) = stored_numerics(arguments) {
                return Some(values);
            }
            let texts = arguments.strings(0)?;
            arguments.map_numerics(|row| Wide::from_text(texts.get(row)))
        }),
        (BuiltinType::Text | BuiltinType::Varchar, BuiltinType::Float8) => kernel(|arguments| {
            if let Some(values) = stored_floats(arguments) {
                return Some(values);
            }
            let texts = arguments.strings(0)?;
            arguments.map_words(|row| {
                let text = texts.get(row);
                let float = Wide::from_text(text)?.to_float()?;
                // Unlike a numeric, a float keeps the sign of zero.
                Some(double_word(if text[0] == b'-' { -float.abs() } else { float }))
            })
        }),
        _ => None,
    }
}

/// The argument as numerics, if it comes from a subcolumn of numbers.
pub fn stored_numerics(arguments: &Arguments<'_>) -> Option<Values> {
    Some(NumberTexts::numbers_of(&arguments.columns[0])?.values)
}

/// The same as integers, if all are whole and at most `max` in magnitude.
pub fn stored_integers(arguments: &Arguments<'_>, max: i64) -> Option<Values> {
    let Values::Decimals(numbers) = stored_numerics(arguments)? else { return None };
    let (low, high) = numbers.bounds();
    (numbers.scale == 0 && -max <= low && high <= max).then_some(Values::Words(numbers.integers))
}

/// The same as doubles.
pub fn stored_floats(arguments: &Arguments<'_>) -> Option<Values> {
    let Values::Decimals(numbers) = stored_numerics(arguments)? else { return None };
    let ((low, high), integers) = (numbers.bounds(), &numbers.integers[..]);
    if low.unsigned_abs().max(high.unsigned_abs()) <= 1 << f64::MANTISSA_DIGITS {
        // Both operands are exact, so the quotient is correctly rounded.
        let divisor = 10i64.checked_pow(numbers.scale.into())? as f64;
        return Some(Values::Words(each(integers, |integer| double_word(integer as f64 / divisor)).into()));
    }
    arguments
        .map_words(|row| Wide { value: integers[row].into(), scale: numbers.scale.into() }.to_float().map(double_word))
}

fn to_integer(max: i128) -> Option<Kernel> {
    kernel(move |arguments| {
        if let Some(values) = stored_integers(arguments, max as i64) {
            return Some(values);
        }
        let texts = arguments.strings(0)?;
        arguments.map_words(|row| {
            let Wide { value, scale } = Wide::from_text(texts.get(row))?;
            (scale == 0 && value.abs() <= max).then_some(value as i64)
        })
    })
}

/// Integers from a small range yield a dictionary.
fn from_integers(arguments: &Arguments<'_>) -> Option<Values> {
    let Operand::Each(integers) = arguments.words(0)? else { return None };
    let ((low, high), mut buffer) = (bounds(integers), itoa::Buffer::new());
    let mut print = |rows: &Arguments<'_>, integers: &[i64]| {
        rows.map_strings(|row, output| output.push(buffer.format(integers[row]).as_bytes()))
    };
    if high.abs_diff(low) >= arguments.rows.count() as u64 / 2 {
        return print(arguments, integers);
    }
    let range: Vec<i64> = (low..=high).collect();
    let all = Selection::first(range.len());
    let entries = Arguments::new(&[], &all, range.len());
    let Values::Bytes(bytes) = print(&entries, &range)? else { return None };
    let codes = Some(integers.iter().map(|integer| (integer - low) as u16).collect());
    entries.finish().0.is_empty().then_some(Values::Bytes(Bytes { codes, ..bytes }))
}

/// The local time and UTC offset of an ISO 8601 timestamp with seconds, which every `DateStyle` reads in the same way.
fn parse_timestamp(text: &[u8]) -> Option<(i64, Option<i64>)> {
    let number = |digits: &[u8], min: i64, max: i64| {
        let value = digits
            .iter()
            .try_fold(0, |value, digit| digit.is_ascii_digit().then(|| value * 10 + i64::from(digit - b'0')));
        value.filter(|value| (min..=max).contains(value))
    };
    let (head, mut rest) = text.split_first_chunk::<19>()?;
    let [b'-', b'-', b' ' | b'T', b':', b':'] = [head[4], head[7], head[10], head[13], head[16]] else { return None };
    let (year, month) = (number(&head[..4], 1000, 9999)?, number(&head[5..7], 1, 12)?);
    let mut local = (first_of_month(year, month) + number(&head[8..10], 1, days_in_month(year, month))? - 1) * DAY;
    local += number(&head[11..13], 0, 23)? * HOUR
        + number(&head[14..16], 0, 59)? * MINUTE
        + number(&head[17..], 0, 59)? * SECOND;
    if let [b'.', b'0'..=b'9', ..] = rest {
        let digits = rest[1..].iter().take(6).take_while(|byte| byte.is_ascii_digit()).count();
        local += number(&rest[1..=digits], 0, SECOND)? * 10i64.pow(6 - digits as u32);
        rest = &rest[1 + digits..];
    }
    let offset = match rest {
        [] => None,
        [b'Z'] => Some(0),
        [sign @ (b'+' | b'-'), _, _] | [sign @ (b'+' | b'-'), _, _, b':', _, _] => {
            let offset =
                number(&rest[1..3], 0, 15)? * HOUR + number(rest.get(4..).unwrap_or_default(), 0, 59)? * MINUTE;
            Some(if *sign == b'-' { -offset } else { offset })
        }
        _ => return None,
    };
    Some((ordinary(local)?, offset))
}

/// Appends the text of a numeric.
pub fn write_numeric(number: Wide, output: &mut Output) -> Option<()> {
    let (mut buffer, scale) = (itoa::Buffer::new(), number.scale as usize);
    let digits = buffer.format(u64::try_from(number.value.unsigned_abs()).ok()?).as_bytes();
    let (whole, fraction) = digits.split_at(digits.len().saturating_sub(scale));
    if number.value < 0 {
        output.push(b"-")?;
    }
    output.push(if whole.is_empty() { b"0" } else { whole })?;
    if scale > 0 {
        output.push(b".")?;
        (fraction.len()..scale).try_for_each(|_| output.push(b"0"))?;
        output.push(fraction)?;
    }
    Some(())
}
