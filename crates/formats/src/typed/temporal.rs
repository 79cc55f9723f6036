//! Numbers for date and time columns, when no schema declares their unit.

use super::convert::ambiguous;
use super::epoch::{self, Number, Unit};
use super::{ColumnType, Hints, logical};
use crate::Malformed;

/// A number with this many digits cannot be a date such as 20250131.
const MIN_EPOCH_DIGITS: usize = 9;
/// Debezium counts a month as a twelfth of 365.25 days.
const MONTH_MICROSECONDS: u128 = 2_629_800_000_000;
const DAY_MICROSECONDS: i128 = 86_400_000_000;

fn overflow(message: String, needs_option: bool) -> Malformed {
    Malformed::Conversion { message, sqlstate: "22008", needs_option }
}

/// YYYYMMDD or YYMMDD for a date or timestamp, as PostgreSQL documents them.
pub(super) fn is_compact_date(text: &str, column: &ColumnType) -> bool {
    matches!((column, text.len()), (ColumnType::Date | ColumnType::Timestamp { .. }, 6 | 8))
        && text.bytes().all(|byte| byte.is_ascii_digit())
}

impl Hints {
    /// `None` if the text stays as it is. `is_number`: a schema declares it as one.
    #[inline]
    pub(super) fn temporal(
        &self,
        text: &str,
        is_number: bool,
        column: &ColumnType,
    ) -> Result<Option<String>, Malformed> {
        match (column, Number::parse(text.trim_ascii())) {
            (ColumnType::Array { element, .. }, _) => self.array(text, element).map(Some),
            (_, Some(number)) => self.number(text.trim_ascii(), number, is_number, column),
            (_, None) if is_number && text.ends_with("Infinity") && *self == Self::default() => {
                Err(overflow(format!("the number {text:.200} is not a time without option \"epoch\""), false))
            }
            (_, None) => Ok(None),
        }
    }

    /// Numbers contain none of an array literal's punctuation, so splitting at it finds them.
    fn array(&self, literal: &str, column: &ColumnType) -> Result<String, Malformed> {
        let (mut result, mut start, mut is_quoted) = (String::new(), 0, false);
        for (index, punctuation) in literal.match_indices(['{', '}', ',', '"']) {
            if is_quoted && punctuation != "\"" {
                continue;
            }
            let element = &literal[start..index];
            let is_value = is_quoted || !matches!(element.trim(), "" | "NULL");
            match is_value.then(|| self.temporal(element, false, column)).transpose()?.flatten() {
                Some(rewritten) => result += &rewritten,
                None => result += element,
            }
            result += punctuation;
            is_quoted ^= punctuation == "\"";
            start = index + 1;
        }
        Ok(result + &literal[start..])
    }

    fn number(
        &self,
        text: &str,
        number: Number,
        is_number: bool,
        column: &ColumnType,
    ) -> Result<Option<String>, Malformed> {
        let is_duration = matches!(column, ColumnType::Time { .. } | ColumnType::Interval);
        let digits = text.trim_start_matches('-').bytes().take_while(u8::is_ascii_digit).count();
        let is_long = digits >= MIN_EPOCH_DIGITS || text.contains(['e', 'E']);
        let is_day_of_year = !is_number && !text.starts_with('-') && (digits, text.len()) == (4, 8);
        let is_date = is_compact_date(text, column) || !is_duration && is_day_of_year;
        let unit = match column {
            _ if self.own_unit.is_some() => self.own_unit,
            _ if self.is_debezium => self.debezium_unit(text, number, column),
            ColumnType::Date => self.common_unit.filter(|unit| *unit == Unit::Days || !is_date),
            _ => self.common_unit.filter(|_| !is_duration),
        };
        if self.is_debezium
            && !is_duration
            && let Some(infinity) = logical::infinity(text, unit.unwrap_or(Unit::Milliseconds))
        {
            return Ok(Some(infinity.into()));
        }
        let Some(unit) = unit else {
            let remedy = match (self.is_debezium, is_duration) {
                (true, _) => {
                    "this column's unit, or option \"time_precision_mode\" the connector's time.precision.mode, by default \"adaptive\""
                }
                _ if is_date || is_duration && !is_number => return Ok(None),
                (_, true) => "this column's unit: s, ms, us, ns or days",
                (_, false) => "its unit: s, ms, us, ns or days since 1970",
            };
            let message = format!("the number {text} is not a time unless option \"epoch\" gives {remedy}");
            return Err(overflow(message, is_long || is_number || self.is_debezium));
        };
        if self.is_debezium && *column == ColumnType::Interval {
            self.check_interval(text, unit)?;
        }
        if self.is_exact {
            crate::exact::check_epoch(text, number, unit, column)?;
        }
        // Milliseconds are still checked, since the source's precision may exceed the column's.
        let is_certain = self.is_debezium
            && matches!((column, unit), (ColumnType::Date, Unit::Days) | (_, Unit::Microseconds))
            && self.time_precision_mode.is_some();
        match number.microseconds(unit) {
            Some(time) if is_duration => Ok(Some(epoch::time(time))),
            Some(time) if is_certain || epoch::PLAUSIBLE.contains(&time) => Ok(Some(epoch::timestamp(time))),
            _ => Err(overflow(
                format!("{text} is outside the years 1 to 9999: check the unit in option \"epoch\""),
                false,
            )),
        }
    }

    /// By default, Debezium sends milliseconds up to precision 3, so one unit for all columns may be wrong for some.
    fn debezium_unit(&self, text: &str, number: Number, column: &ColumnType) -> Option<Unit> {
        let (precision, valid) = match column {
            ColumnType::Time { precision } => (precision, 0..DAY_MICROSECONDS + 1),
            ColumnType::Timestamp { precision, .. } => (precision, epoch::PLAUSIBLE),
            ColumnType::Date => return Some(Unit::Days),
            _ => return Some(Unit::Microseconds),
        };
        let is_coarse = precision.is_some_and(|precision| precision <= 3);
        let may_be_milliseconds = || {
            logical::infinity(text, Unit::Milliseconds).is_some()
                || number.microseconds(Unit::Milliseconds).is_some_and(|time| time != 0 && valid.contains(&time))
        };
        match (self.time_precision_mode.as_deref(), column) {
            (None, _) => self.common_unit.filter(|unit| {
                !(is_coarse && matches!(unit, Unit::Microseconds | Unit::Nanoseconds) && may_be_milliseconds())
            }),
            (Some("adaptive_time_microseconds"), ColumnType::Time { .. }) => Some(Unit::Microseconds),
            (Some(mode), _) if is_coarse || mode == "connect" => Some(Unit::Milliseconds),
            (Some(_), _) => Some(Unit::Microseconds),
        }
    }

    /// Refuses an interval from Debezium that may contain months, unless the column has its own unit.
    pub(super) fn check_interval(&self, text: &str, unit: Unit) -> Result<(), Malformed> {
        let length = Number::parse(text).and_then(|number| number.microseconds(unit)).unwrap_or_default();
        if self.own_unit.is_some() || length.unsigned_abs() < MONTH_MICROSECONDS {
            return Ok(());
        }
        Err(ambiguous(format!(
            "the interval {text} may contain months: set the connector's interval.handling.mode to \"string\", or give this column a unit in option \"epoch\" to load it as hours"
        )))
    }
}

/// The number from which `JsonWriter::duration` has written `raw`.
pub(super) fn ticks(raw: &str, per_second: i64) -> Option<String> {
    let text = raw.trim_matches(['"', '-']);
    let (clock, fraction) = text.split_once('.').unwrap_or((text, "0"));
    let seconds =
        clock.split(':').try_fold(0_i64, |total, part| total.checked_mul(60)?.checked_add(part.parse().ok()?))?;
    let ticks = seconds.checked_mul(per_second)?.checked_add(fraction.parse().ok()?)?;
    Some(format!("{}{ticks}", if raw.trim_start_matches('"').starts_with('-') { "-" } else { "" }))
}
