//! Option `exact`: refuses the values of which a column's input function would silently drop a part.

use crate::Malformed;
use crate::inference::is_identifier;
use crate::inference::temporal::{MAX_FRACTION_DIGITS, Parts};
use crate::typed::ColumnType;

/// A date has no more digits than `20250131`.
const MAX_DATE_DIGITS: usize = 8;

/// `text` is what the input function would get.
#[inline]
pub fn check(text: &str, column: &ColumnType) -> Result<(), Malformed> {
    let Some(lost) = loss(text.trim_ascii(), column) else { return Ok(()) };
    let message = format!("\"{text:.200}\" would lose {lost}, which option \"exact\" forbids");
    Err(Malformed::Conversion { message, sqlstate: "22P02", needs_option: false })
}

fn loss(text: &str, column: &ColumnType) -> Option<&'static str> {
    match column {
        _ if column.is_number() && is_identifier(text) => Some("its leading zero or plus sign"),
        ColumnType::Numeric { scale: Some(scale), .. } => {
            let (mantissa, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
            let digits = mantissa.split_once('.').map_or(0, |(_, fraction)| fraction.trim_end_matches('0').len());
            (digits as i64 - i64::from(exponent.parse::<i32>().ok()?) > i64::from(*scale)).then_some("digits")
        }
        ColumnType::Date | ColumnType::Time { .. } | ColumnType::Timestamp { .. } => temporal_loss(text, column),
        _ => None,
    }
}

fn temporal_loss(text: &str, column: &ColumnType) -> Option<&'static str> {
    let (keeps_zone, precision) = match column {
        ColumnType::Timestamp { has_zone, precision } => (*has_zone, *precision),
        ColumnType::Time { precision } => (false, *precision),
        _ => (false, None),
    };
    let Some(parts) = Parts::split(text) else {
        return match text.bytes().filter(u8::is_ascii_digit).count() {
            // The input functions read words such as `today`.
            0 if !text.is_empty() && !text.ends_with("infinity") => Some("its wording"),
            digits if digits > MAX_DATE_DIGITS && *column == ColumnType::Date => Some("its time of day"),
            _ if !keeps_zone && (text.ends_with('Z') || text.contains('+')) => Some("its time zone"),
            _ => None,
        };
    };
    let is_midnight = parts.clock.bytes().all(|byte| matches!(byte, b'0' | b':')) && parts.fraction_digits() == 0;
    if *column == ColumnType::Date && !is_midnight {
        Some("its time of day")
    } else if matches!(column, ColumnType::Time { .. }) && !parts.date.is_empty() {
        Some("its date")
    } else if !keeps_zone && parts.zone.starts_with(|first: char| !first.is_ascii_digit()) {
        Some("its time zone")
    } else {
        let kept = precision.and_then(|digits| usize::try_from(digits).ok()).unwrap_or(MAX_FRACTION_DIGITS);
        (parts.fraction_digits() > kept).then_some("digits")
    }
}
