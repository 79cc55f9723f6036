//! Computes a lower bound for an expression such as `now() - interval '1 day'` that holds at any later time and in any
//! time zone.
//!
//! PostgreSQL's functions are not used because they can raise errors, and a query that never evaluates the expression
//! must not fail at plan time. Unsupported expressions have no bound.

use super::interval::{Interval, Unit};
use crate::pg::memory::stack;
use crate::pg::node::{NodeRef, View, child};
use crate::pg::transaction::state;
use crate::pg::{pg_sys, server};

pub const MINUTE: i64 = 60_000_000;
const HOUR: i64 = 60 * MINUTE;
pub const DAY: i64 = 24 * HOUR;
/// Bounds also hold this long before [`clock`], so that clock skew between coordinators causes no replanning.
pub const MAX_CLOCK_STEP: i64 = HOUR;
/// A zone's UTC offset has changed by up to a day where the date line moved, plus daylight saving time.
const MAX_OFFSET_CHANGE: i64 = 2 * DAY;
/// PostgreSQL accepts offsets of up to a week.
const MAX_UTC_OFFSET: i64 = 7 * DAY;
/// Months differ in length by up to three days, and the time of day adds less than one.
const MONTH_MARGIN: i64 = 4 * DAY;

/// The time zone of a local time.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Zone {
    /// Its offset cancels out in a comparison with a `timestamptz`.
    Session,
    /// By AT TIME ZONE.
    Named,
}

/// A lower bound of a time, in microseconds since 2000 (UTC).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct LowerBound {
    earliest: i64,
    zone: Zone,
    /// Whether the computation used local time.
    in_local_time: bool,
}

impl LowerBound {
    fn now(microsecond: i64) -> Self {
        Self { earliest: microsecond.saturating_sub(MAX_CLOCK_STEP), zone: Zone::Session, in_local_time: false }
    }

    fn in_local_time(self) -> Self {
        Self { in_local_time: true, ..self }
    }

    fn earlier(self, microseconds: i64) -> Option<Self> {
        Some(Self { earliest: self.earliest.checked_sub(microseconds)?, ..self })
    }

    fn shifted(self, by: Shift) -> Option<Self> {
        let mut earliest = self.earliest;
        if by.months != 0 {
            let month = Interval::month(Unit::Microsecond, earliest)?;
            let begin = |month| Interval::begin_of_month(Unit::Microsecond, month);
            let since = earliest.checked_sub(begin(month)?)?;
            earliest = begin(month.checked_add(by.months)?)?.checked_add(since)?.checked_sub(MONTH_MARGIN)?;
        }
        earliest = earliest.checked_add(by.days.checked_mul(DAY)?)?.checked_add(by.microseconds)?;
        Some(Self { earliest, in_local_time: self.in_local_time || by.months != 0 || by.days != 0, ..self })
    }

    /// The bound after `date_trunc`.
    fn truncated(self, unit: &str) -> Option<Self> {
        let unit = unit.to_ascii_lowercase();
        let length = match unit.strip_suffix('s').unwrap_or(&unit) {
            "microsecond" | "millisecond" | "second" | "minute" => return self.earlier(MINUTE),
            "hour" => return self.in_local_time().earlier(HOUR),
            "day" => return self.in_local_time().earlier(DAY),
            "week" => return self.in_local_time().earlier(7 * DAY),
            "month" => 1,
            "quarter" => 3,
            "year" => 12,
            _ => return None,
        };
        // The local time may be in another month.
        let month = Interval::month(Unit::Microsecond, self.earliest.checked_sub(MAX_UTC_OFFSET)?)?;
        let begin = Interval::begin_of_month(Unit::Microsecond, month.div_euclid(length) * length)?;
        Self { earliest: begin, ..self }.in_local_time().earlier(MAX_UTC_OFFSET)
    }

    /// The bound for a column with or without a time zone.
    fn for_column(self, with_zone: bool) -> Option<i64> {
        let is_as_computed = with_zone == (self.zone == Zone::Session);
        self.earliest.checked_sub(match (is_as_computed, self.in_local_time) {
            (false, _) => MAX_UTC_OFFSET,
            (true, true) => MAX_OFFSET_CHANGE,
            (true, false) => 0,
        })
    }
}

/// An interval.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
struct Shift {
    months: i64,
    days: i64,
    microseconds: i64,
}

impl Shift {
    fn times(self, factor: i64) -> Option<Self> {
        Some(Self {
            months: self.months.checked_mul(factor)?,
            days: self.days.checked_mul(factor)?,
            microseconds: self.microseconds.checked_mul(factor)?,
        })
    }

    fn and(self, other: Self) -> Option<Self> {
        Some(Self {
            months: self.months.checked_add(other.months)?,
            days: self.days.checked_add(other.days)?,
            microseconds: self.microseconds.checked_add(other.microseconds)?,
        })
    }
}

/// The time from which bounds are derived. On a participant, it is the coordinator's.
pub fn clock() -> i64 {
    state::start_time().min(server::statement_start())
}

/// A lower bound of an expression, for a column with or without a time zone. `None` unless the expression
/// advances with the clock.
pub fn earliest(node: NodeRef, with_zone: bool) -> Option<i64> {
    lower_bound(node)?.for_column(with_zone)
}

/// The function that an expression calls, by itself or by an operator, and its arguments.
fn call(node: NodeRef) -> Option<(u32, Vec<NodeRef>)> {
    node.called_function().map(|(function, arguments)| (function.to_u32(), arguments.to_vec()))
}

fn lower_bound(node: NodeRef) -> Option<LowerBound> {
    stack::check_depth();
    let now = || LowerBound::now(clock());
    if let View::SQLValueFunction(function) = node.view() {
        use pg_sys::SQLValueFunctionOp::*;
        return match function.op {
            SVFOP_CURRENT_TIMESTAMP | SVFOP_CURRENT_TIMESTAMP_N => Some(now()),
            SVFOP_LOCALTIMESTAMP | SVFOP_LOCALTIMESTAMP_N => Some(now().in_local_time()),
            SVFOP_CURRENT_DATE => now().truncated("day"),
            _ => None,
        };
    }
    let (function, arguments) = call(node)?;
    match (function, &arguments[..]) {
        (pg_sys::F_NOW | pg_sys::F_TRANSACTION_TIMESTAMP | pg_sys::F_STATEMENT_TIMESTAMP, []) => Some(now()),
        // Rounding to a lower precision.
        (pg_sys::F_TIMESTAMPTZ_TIMESTAMPTZ_INT4 | pg_sys::F_TIMESTAMP_TIMESTAMP_INT4, [at, _]) => {
            lower_bound(*at)?.earlier(MINUTE)
        }
        (pg_sys::F_DATE_TIMESTAMPTZ | pg_sys::F_DATE_TIMESTAMP, [at]) => lower_bound(*at)?.truncated("day"),
        (pg_sys::F_TIMESTAMP_DATE, [at]) => lower_bound(*at),
        (pg_sys::F_TIMESTAMP_TIMESTAMPTZ, [at]) => Some(lower_bound(*at)?.in_local_time()),
        (pg_sys::F_TIMESTAMPTZ_TIMESTAMP | pg_sys::F_TIMESTAMPTZ_DATE, [at]) => {
            let at = lower_bound(*at)?.in_local_time();
            let here = LowerBound { zone: Zone::Session, ..at };
            if at.zone == Zone::Session { Some(here) } else { here.earlier(MAX_UTC_OFFSET) }
        }
        // now() AT TIME ZONE 'UTC'
        (pg_sys::F_TIMEZONE_TEXT_TIMESTAMPTZ, [zone, at]) if zone.constant_bytes().is_some() => {
            LowerBound { zone: Zone::Named, ..lower_bound(*at)?.in_local_time() }.earlier(MAX_UTC_OFFSET)
        }
        (pg_sys::F_DATE_TRUNC_TEXT_TIMESTAMPTZ | pg_sys::F_DATE_TRUNC_TEXT_TIMESTAMP, [unit, at]) => {
            lower_bound(*at)?.truncated(&unit.constant_value::<String>()?)
        }
        (pg_sys::F_TIMESTAMPTZ_PL_INTERVAL, [at, by]) => lower_bound(*at)?.shifted(shift(*by)?),
        (pg_sys::F_TIMESTAMPTZ_MI_INTERVAL, [at, by]) => lower_bound(*at)?.shifted(shift(*by)?.times(-1)?),
        (pg_sys::F_INTERVAL_PL_TIMESTAMPTZ, [by, at]) => lower_bound(*at)?.shifted(shift(*by)?),
        (pg_sys::F_TIMESTAMP_PL_INTERVAL | pg_sys::F_DATE_PL_INTERVAL, [at, by]) => {
            lower_bound(*at)?.in_local_time().shifted(shift(*by)?)
        }
        (pg_sys::F_TIMESTAMP_MI_INTERVAL | pg_sys::F_DATE_MI_INTERVAL, [at, by]) => {
            lower_bound(*at)?.in_local_time().shifted(shift(*by)?.times(-1)?)
        }
        (pg_sys::F_DATE_PLI, [at, days]) => {
            lower_bound(*at)?.shifted(Shift { days: integer(*days)?, ..Shift::default() })
        }
        (pg_sys::F_DATE_MII, [at, days]) => {
            lower_bound(*at)?.shifted(Shift { days: integer(*days)?.checked_neg()?, ..Shift::default() })
        }
        _ => None,
    }
}

/// An interval that consists of constants.
fn shift(node: NodeRef) -> Option<Shift> {
    stack::check_depth();
    if let Some(value) = node.constant_interval() {
        // These values mean infinity from 17 on, and overflow any timestamp before.
        let is_finite = ![i32::MIN, i32::MAX].contains(&value.month);
        return is_finite.then(|| Shift {
            months: value.month.into(),
            days: value.day.into(),
            microseconds: value.time,
        });
    }
    let (function, arguments) = call(node)?;
    match (function, &arguments[..]) {
        (pg_sys::F_INTERVAL_UM, [by]) => shift(*by)?.times(-1),
        (pg_sys::F_INTERVAL_PL, [one, other]) => shift(*one)?.and(shift(*other)?),
        (pg_sys::F_INTERVAL_MI, [one, other]) => shift(*one)?.and(shift(*other)?.times(-1)?),
        (pg_sys::F_INTERVAL_MUL, [by, factor]) | (pg_sys::F_MUL_D_INTERVAL, [factor, by]) => {
            shift(*by)?.times(integer(*factor)?)
        }
        (pg_sys::F_MAKE_INTERVAL, parts) => make_interval(parts),
        _ => None,
    }
}

/// The arguments are years, months, weeks, days, hours, minutes and seconds, by position or by name.
fn make_interval(parts: &[NodeRef]) -> Option<Shift> {
    let months = |months| Shift { months, ..Shift::default() };
    let days = |days| Shift { days, ..Shift::default() };
    let time = |microseconds| Shift { microseconds, ..Shift::default() };
    let units = [months(12), months(1), days(7), days(1), time(HOUR), time(MINUTE), time(1_000_000)];
    parts.iter().enumerate().try_fold(Shift::default(), |sum, (position, part)| {
        let (position, value) = match part.view() {
            View::NamedArgExpr(named) => (usize::try_from(named.argnumber).ok()?, integer(child!(named.arg)?)?),
            _ => (position, integer(*part)?),
        };
        sum.and(units.get(position)?.times(value)?)
    })
}

/// A constant integer, which may have a floating-point type.
fn integer(node: NodeRef) -> Option<i64> {
    stack::check_depth();
    if let Some(value) = node.constant_value::<i32>() {
        return Some(value.into());
    }
    if let Some(value) = node.constant_value::<f64>() {
        return (value.fract() == 0.0 && value.abs() < 1e15).then_some(value as i64);
    }
    match (call(node)?.0, &call(node)?.1[..]) {
        (pg_sys::F_FLOAT8_INT4, [value]) => integer(*value),
        _ => None,
    }
}

#[cfg(test)]
mod unit {
    use super::*;
    use proptest::prelude::*;

    const MARCH_31: i64 = 9_221 * DAY;

    fn now() -> LowerBound {
        LowerBound { earliest: MARCH_31, zone: Zone::Session, in_local_time: false }
    }

    #[test]
    fn moments_are_shown_where_clocks_are() {
        assert_eq!(now().for_column(true), Some(MARCH_31));
        assert_eq!(now().for_column(false), Some(MARCH_31 - MAX_UTC_OFFSET));
        assert_eq!(now().in_local_time().for_column(true), Some(MARCH_31 - MAX_OFFSET_CHANGE));
        assert_eq!(LowerBound { zone: Zone::Named, ..now() }.for_column(false), Some(MARCH_31));
    }

    #[test]
    fn what_is_too_far_away_is_nowhere() {
        for by in [
            Shift { months: i64::MAX, ..Shift::default() },
            Shift { days: i64::MAX, ..Shift::default() },
            Shift { days: i64::MAX / DAY, ..Shift::default() },
            Shift { microseconds: i64::MAX, ..Shift::default() },
        ] {
            assert_eq!(now().shifted(by), None, "{by:?}");
        }
        assert_eq!(now().truncated("moon"), None);
        assert_eq!(Shift { months: 2, ..Shift::default() }.times(i64::MAX), None);
    }

    proptest! {
        #[test]
        fn later_moments_are_never_before(later in 0..4_000 * DAY, months in -50i64..50, days in -50i64..50) {
            let by = Shift { months, days, microseconds: 0 };
            let first = now().shifted(by).and_then(|at| at.truncated("month"));
            let second = LowerBound { earliest: MARCH_31 + later, ..now() }.shifted(by);
            prop_assert!(first.and_then(|at| at.for_column(true)) <= second.and_then(|at| at.for_column(true)));
        }
    }
}
