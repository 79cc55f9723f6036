//! Option `exact`: refuses the values of which a cast or a column's input function would silently drop a part.

use crate::Malformed;
use crate::inference::is_identifier;
use crate::inference::temporal::{MAX_FRACTION_DIGITS, Parts};
use crate::record::{Annotation, Item, Tag};
use crate::typed::epoch::{DAY, Number, Unit};
use crate::typed::{ColumnType, Logical, Node};
use apache_avro::BigDecimal;

/// A date has no more digits than `20250131`.
const MAX_DATE_DIGITS: usize = 8;

/// `text` is what the input function would get.
#[inline]
pub fn check(text: &str, column: &ColumnType) -> Result<(), Malformed> {
    refuse(text, loss(text.trim_ascii(), column))
}

/// The same for a value before its conversion. The parts of a container are checked when they are converted.
pub(crate) fn check_node(node: Node, column: &ColumnType) -> Result<(), Malformed> {
    if !(column.is_number() || column.is_temporal() || *column == ColumnType::TimeTz) {
        return Ok(());
    }
    match node {
        Node::Json(raw, _) if raw.starts_with('"') => check_scalar(raw.trim_matches('"'), Tag::String, column),
        Node::Json(raw, _) if raw.starts_with(['{', '[']) => Ok(()),
        Node::Json(raw, _) => check_scalar(raw, Tag::Decimal, column),
        Node::Typed(item) => match item.tag {
            Tag::List | Tag::Object => Ok(()),
            Tag::Annotated => check_annotated(item, column),
            // The conversion refuses bytes that are not text.
            tag => item.text().map_or(Ok(()), |text| check_scalar(text, tag, column)),
        },
    }
}

/// The same for a number of units since 1970 or since midnight.
pub(crate) fn check_epoch(text: &str, number: Number, unit: Unit, column: &ColumnType) -> Result<(), Malformed> {
    let (resolution, lost) = match column {
        ColumnType::Date => (DAY, "its time of day"),
        ColumnType::Time { precision: Some(precision) } | ColumnType::Timestamp { precision: Some(precision), .. } => {
            (10_i128.pow((MAX_FRACTION_DIGITS as u32).saturating_sub(precision.unsigned_abs())), "digits")
        }
        _ => (1, "digits"),
    };
    let is_rounded =
        number.has_finer_digits(unit) || number.microseconds(unit).is_some_and(|time| time % resolution != 0);
    refuse(text, is_rounded.then_some(lost))
}

fn check_annotated(item: Item, column: &ColumnType) -> Result<(), Malformed> {
    let (annotation, value) = item.annotated()?;
    let Annotation::Connect(logical) = annotation else { return check_node(Node::Typed(value), column) };
    let raw = value.to_json()?;
    let (tag, unit) = match logical {
        Logical::Decimal { .. } | Logical::VariableScaleDecimal => (Tag::Decimal, None),
        _ if column.is_number() => return check_node(Node::Typed(value), column),
        Logical::Timestamp(unit) => (Tag::Timestamp, Some(unit)),
        Logical::Time(unit) => (Tag::Time, Some(unit)),
        Logical::Duration(unit) => (Tag::Interval, Some(unit)),
        _ => return Ok(()),
    };
    let text = logical.decode(&raw)?;
    if unit == Some(Unit::Nanoseconds) && raw.parse::<i64>().is_ok_and(|ticks| ticks % 1000 != 0) {
        return refuse(&raw, Some("digits"));
    }
    // These timestamps have no zone, but are decoded as UTC.
    check_scalar(text.trim_end_matches(" BC").trim_end_matches('Z').trim_end_matches("+00"), tag, column)
}

fn check_scalar(text: &str, tag: Tag, column: &ColumnType) -> Result<(), Malformed> {
    let text = text.trim_ascii();
    let lost = match (tag, column) {
        (_, ColumnType::Real | ColumnType::Float) if !fits_float(text, tag, column) => Some("digits"),
        (Tag::Date, _) => None,
        // Its unit decides, in `check_epoch`.
        _ if tag.is_number() && column.is_temporal() => None,
        (Tag::Interval, ColumnType::Time { .. }) => Some("its sign and days"),
        (Tag::Timestamp | Tag::TimestampTz, ColumnType::TimeTz) => Some("its date"),
        (_, ColumnType::TimeTz | ColumnType::Interval) => {
            Parts::split(text).filter(|parts| parts.fraction_digits() > MAX_FRACTION_DIGITS).map(|_| "digits")
        }
        _ => loss(text.trim_end_matches(" BC"), column),
    };
    refuse(text, lost)
}

/// Whether a `real` or `double precision` column gives the number back. Invalid text is left to the input function.
fn fits_float(text: &str, tag: Tag, column: &ColumnType) -> bool {
    let is_single = *column == ColumnType::Real;
    if tag == Tag::Real || tag == Tag::Float && !is_single {
        return true;
    }
    let Some(double) = text.parse::<f64>().ok().filter(|value| value.is_finite()) else { return true };
    let single = double as f32;
    if tag == Tag::Float {
        return f64::from(single) == double;
    }
    // The column refuses an underflow, and the comparison below would expand its exponent.
    if double == 0.0 {
        return true;
    }
    let shortest = if is_single { format!("{single:e}") } else { format!("{double:e}") };
    shortest.parse::<BigDecimal>().ok() == text.parse().ok()
}

#[inline]
fn refuse(text: &str, lost: Option<&str>) -> Result<(), Malformed> {
    let Some(lost) = lost else { return Ok(()) };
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
