//! Computes a lower bound for an expression such as `now() - interval '1 day'` that holds at any later time and in any
//! time zone.
//!
//! PostgreSQL's functions are not used because they can raise errors, and a query that never evaluates the expression
//! must not fail at plan time. Unsupported expressions have no bound.

use super::interval::{Interval, Unit};
use crate::pg::compat::pointers;
use crate::pg::memory::stack;
use crate::pg::pg_sys::{
    self, Datum, GetCurrentStatementStartTimestamp, GetCurrentTransactionStartTimestamp, Node, NodeTag, Oid,
};
use pgrx::FromDatum;

const MINUTE: i64 = 60_000_000;
const HOUR: i64 = 60 * MINUTE;
pub const DAY: i64 = 24 * HOUR;
/// How much a server's clock may be put back while plans are kept.
const CLOCK: i64 = HOUR;
/// Clocks of a time zone have been put forward and back by up to a day, where the date line was moved, besides summer time.
const JUMP: i64 = 2 * DAY;
/// The farthest that PostgreSQL accepts for a time zone is a week from UTC.
const ZONE: i64 = 7 * DAY;
/// A month later or earlier is up to three days more from one month than from the next, and the hour counts.
const MONTHS: i64 = 4 * DAY;

/// Where clocks that show a moment are.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Clocks {
    /// Where the session is. Their distance from UTC cancels out when the moment is compared with one of type `timestamptz`.
    Here,
    /// In a time zone that the query names.
    Elsewhere,
}

/// What is known of a moment, in microseconds since 2000 (UTC).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Moment {
    earliest: i64,
    clocks: Clocks,
    /// Whether it has been computed by what clocks show.
    by_clocks: bool,
}

impl Moment {
    fn now(microsecond: i64) -> Self {
        Self { earliest: microsecond.saturating_sub(CLOCK), clocks: Clocks::Here, by_clocks: false }
    }

    fn by_clocks(self) -> Self {
        Self { by_clocks: true, ..self }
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
            earliest = begin(month.checked_add(by.months)?)?.checked_add(since)?.checked_sub(MONTHS)?;
        }
        earliest = earliest.checked_add(by.days.checked_mul(DAY)?)?.checked_add(by.microseconds)?;
        Some(Self { earliest, by_clocks: self.by_clocks || by.months != 0 || by.days != 0, ..self })
    }

    /// What `date_trunc` makes of it.
    fn truncated(self, unit: &str) -> Option<Self> {
        let unit = unit.to_ascii_lowercase();
        let length = match unit.strip_suffix('s').unwrap_or(&unit) {
            "microsecond" | "millisecond" | "second" | "minute" => return self.earlier(MINUTE),
            "hour" => return self.by_clocks().earlier(HOUR),
            "day" => return self.by_clocks().earlier(DAY),
            "week" => return self.by_clocks().earlier(7 * DAY),
            "month" => 1,
            "quarter" => 3,
            "year" => 12,
            _ => return None,
        };
        // Clocks may show another month.
        let month = Interval::month(Unit::Microsecond, self.earliest.checked_sub(ZONE)?)?;
        let begin = Interval::begin_of_month(Unit::Microsecond, month.div_euclid(length) * length)?;
        Self { earliest: begin, ..self }.by_clocks().earlier(ZONE)
    }

    /// As a column shows it that has a time zone or not.
    fn shown(self, with_zone: bool) -> Option<i64> {
        let is_as_computed = with_zone == (self.clocks == Clocks::Here);
        self.earliest.checked_sub(match (is_as_computed, self.by_clocks) {
            (false, _) => ZONE,
            (true, true) => JUMP,
            (true, false) => 0,
        })
    }
}

/// What a moment is shifted by.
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

/// The microsecond before which a moment that an expression computes will never be, as a column shows it that has a time zone or not. `None` for what is no
/// moment that goes on.
///
/// # Safety
/// `node` must be a valid expression that has been analysed and not planned.
pub unsafe fn earliest(node: *mut Node, with_zone: bool) -> Option<i64> {
    // SAFETY: the caller's promise.
    unsafe { moment(node)?.shown(with_zone) }
}

/// The function that an expression calls, by itself or by an operator, and its arguments.
///
/// # Safety
/// As for [`earliest`].
unsafe fn call(node: *mut Node) -> Option<(u32, Vec<*mut Node>)> {
    // SAFETY: each node has the type that its tag says.
    unsafe {
        match (*node).type_ {
            NodeTag::T_FuncExpr => {
                let call = &*node.cast::<pg_sys::FuncExpr>();
                Some((call.funcid.to_u32(), pointers(call.args)))
            }
            NodeTag::T_OpExpr => {
                let call = &*node.cast::<pg_sys::OpExpr>();
                Some((pg_sys::get_opcode(call.opno).to_u32(), pointers(call.args)))
            }
            _ => None,
        }
    }
}

/// # Safety
/// As for [`earliest`].
unsafe fn moment(node: *mut Node) -> Option<Moment> {
    stack::check_depth();
    // SAFETY: as for `call`; the clock is this process's.
    unsafe {
        let now = || Moment::now(GetCurrentTransactionStartTimestamp());
        if (*node).type_ == NodeTag::T_SQLValueFunction {
            use pg_sys::SQLValueFunctionOp::*;
            return match (*node.cast::<pg_sys::SQLValueFunction>()).op {
                SVFOP_CURRENT_TIMESTAMP | SVFOP_CURRENT_TIMESTAMP_N => Some(now()),
                SVFOP_LOCALTIMESTAMP | SVFOP_LOCALTIMESTAMP_N => Some(now().by_clocks()),
                SVFOP_CURRENT_DATE => now().truncated("day"),
                _ => None,
            };
        }
        let (function, arguments) = call(node)?;
        match (function, &arguments[..]) {
            (pg_sys::F_NOW | pg_sys::F_TRANSACTION_TIMESTAMP, []) => Some(now()),
            (pg_sys::F_STATEMENT_TIMESTAMP, []) => Some(Moment::now(GetCurrentStatementStartTimestamp())),
            // To fewer digits of a second.
            (pg_sys::F_TIMESTAMPTZ_TIMESTAMPTZ_INT4 | pg_sys::F_TIMESTAMP_TIMESTAMP_INT4, [at, _]) => {
                moment(*at)?.earlier(MINUTE)
            }
            (pg_sys::F_DATE_TIMESTAMPTZ | pg_sys::F_DATE_TIMESTAMP, [at]) => moment(*at)?.truncated("day"),
            (pg_sys::F_TIMESTAMP_DATE, [at]) => moment(*at),
            (pg_sys::F_TIMESTAMP_TIMESTAMPTZ, [at]) => Some(moment(*at)?.by_clocks()),
            (pg_sys::F_TIMESTAMPTZ_TIMESTAMP | pg_sys::F_TIMESTAMPTZ_DATE, [at]) => {
                let at = moment(*at)?.by_clocks();
                let here = Moment { clocks: Clocks::Here, ..at };
                if at.clocks == Clocks::Here { Some(here) } else { here.earlier(ZONE) }
            }
            // now() AT TIME ZONE 'UTC'
            (pg_sys::F_TIMEZONE_TEXT_TIMESTAMPTZ, [zone, at]) if constant(*zone, pg_sys::TEXTOID).is_some() => {
                Moment { clocks: Clocks::Elsewhere, ..moment(*at)?.by_clocks() }.earlier(ZONE)
            }
            (pg_sys::F_DATE_TRUNC_TEXT_TIMESTAMPTZ | pg_sys::F_DATE_TRUNC_TEXT_TIMESTAMP, [unit, at]) => {
                moment(*at)?.truncated(&String::from_datum(constant(*unit, pg_sys::TEXTOID)?, false)?)
            }
            (pg_sys::F_TIMESTAMPTZ_PL_INTERVAL, [at, by]) => moment(*at)?.shifted(shift(*by)?),
            (pg_sys::F_TIMESTAMPTZ_MI_INTERVAL, [at, by]) => moment(*at)?.shifted(shift(*by)?.times(-1)?),
            (pg_sys::F_INTERVAL_PL_TIMESTAMPTZ, [by, at]) => moment(*at)?.shifted(shift(*by)?),
            (pg_sys::F_TIMESTAMP_PL_INTERVAL | pg_sys::F_DATE_PL_INTERVAL, [at, by]) => {
                moment(*at)?.by_clocks().shifted(shift(*by)?)
            }
            (pg_sys::F_TIMESTAMP_MI_INTERVAL | pg_sys::F_DATE_MI_INTERVAL, [at, by]) => {
                moment(*at)?.by_clocks().shifted(shift(*by)?.times(-1)?)
            }
            (pg_sys::F_DATE_PLI, [at, days]) => moment(*at)?.shifted(Shift { days: whole(*days)?, ..Shift::default() }),
            (pg_sys::F_DATE_MII, [at, days]) => {
                moment(*at)?.shifted(Shift { days: whole(*days)?.checked_neg()?, ..Shift::default() })
            }
            _ => None,
        }
    }
}

/// An interval that consists of constants.
///
/// # Safety
/// As for [`earliest`].
unsafe fn shift(node: *mut Node) -> Option<Shift> {
    stack::check_depth();
    // SAFETY: as for `call`; a constant is of the type that it says.
    unsafe {
        if let Some(value) = constant(node, pg_sys::INTERVALOID) {
            let value = &*value.cast_mut_ptr::<pg_sys::Interval>();
            // From 17 on this is how an interval without end looks; before, no moment can be so far away.
            let has_end = ![i32::MIN, i32::MAX].contains(&value.month);
            return has_end.then(|| Shift {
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
                shift(*by)?.times(whole(*factor)?)
            }
            (pg_sys::F_MAKE_INTERVAL, parts) => made(parts),
            _ => None,
        }
    }
}

/// What `make_interval` makes of its arguments: years, months, weeks, days, hours, minutes, seconds, by place or by name.
///
/// # Safety
/// As for [`earliest`].
unsafe fn made(parts: &[*mut Node]) -> Option<Shift> {
    let months = |months| Shift { months, ..Shift::default() };
    let days = |days| Shift { days, ..Shift::default() };
    let time = |microseconds| Shift { microseconds, ..Shift::default() };
    let units = [months(12), months(1), days(7), days(1), time(HOUR), time(MINUTE), time(1_000_000)];
    parts.iter().enumerate().try_fold(Shift::default(), |sum, (place, part)| {
        // SAFETY: the caller's promise; a named argument has the place that it says.
        let (place, value) = unsafe {
            match (**part).type_ {
                NodeTag::T_NamedArgExpr => {
                    let named = &*part.cast::<pg_sys::NamedArgExpr>();
                    (usize::try_from(named.argnumber).ok()?, whole(named.arg.cast())?)
                }
                _ => (place, whole(*part)?),
            }
        };
        sum.and(units.get(place)?.times(value)?)
    })
}

/// The value of a constant of a type that is not NULL.
///
/// # Safety
/// As for [`earliest`].
unsafe fn constant(node: *mut Node, r#type: Oid) -> Option<Datum> {
    // SAFETY: each node has the type that its tag says.
    unsafe {
        let found = (*node).type_ == NodeTag::T_Const;
        let value = found.then(|| &*node.cast::<pg_sys::Const>())?;
        (value.consttype == r#type && !value.constisnull).then_some(value.constvalue)
    }
}

/// A whole number that is constant, also where a fraction could be.
///
/// # Safety
/// As for [`earliest`].
unsafe fn whole(node: *mut Node) -> Option<i64> {
    stack::check_depth();
    // SAFETY: a constant is of the type that it says.
    unsafe {
        if let Some(value) = constant(node, pg_sys::INT4OID) {
            return Some((value.value() as i32).into());
        }
        if let Some(value) = constant(node, pg_sys::FLOAT8OID) {
            let value = f64::from_bits(value.value() as u64);
            return (value.fract() == 0.0 && value.abs() < 1e15).then_some(value as i64);
        }
        match (call(node)?.0, &call(node)?.1[..]) {
            (pg_sys::F_FLOAT8_INT4, [value]) => whole(*value),
            _ => None,
        }
    }
}

#[cfg(test)]
mod unit {
    use super::*;
    use proptest::prelude::*;

    const MARCH_31: i64 = 9_221 * DAY;

    fn now() -> Moment {
        Moment { earliest: MARCH_31, clocks: Clocks::Here, by_clocks: false }
    }

    #[test]
    fn moments_are_shown_where_clocks_are() {
        assert_eq!(now().shown(true), Some(MARCH_31));
        assert_eq!(now().shown(false), Some(MARCH_31 - ZONE));
        assert_eq!(now().by_clocks().shown(true), Some(MARCH_31 - JUMP));
        assert_eq!(Moment { clocks: Clocks::Elsewhere, ..now() }.shown(false), Some(MARCH_31));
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
            let second = Moment { earliest: MARCH_31 + later, ..now() }.shifted(by);
            prop_assert!(first.and_then(|at| at.shown(true)) <= second.and_then(|at| at.shown(true)));
        }
    }
}
