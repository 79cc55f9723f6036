//! Vectorized `date_trunc`. Fixed-length units are computed natively where the UTC offset does not change. Otherwise it
//! is treated as a step function, so PostgreSQL's function is called a few times per step instead of per row.

use crate::pg::error::OrochiError;
use crate::pg::pg_sys::{self, Oid};
use crate::pg::types::POSTGRES_EPOCH_SECONDS;
use orochi_kernels::batch::{bounds, multiples_below};

/// The result for all arguments of an interval, ends included.
#[derive(Debug, Clone, Copy)]
struct Stretch {
    low: i64,
    high: i64,
    value: i64,
}

/// Moments from one change of the clocks to the next, ends included, and how far local time is ahead.
#[derive(Debug, Clone, Copy)]
struct Season {
    low: i64,
    high: i64,
    ahead: i64,
    /// Until then local time does not come again when clocks are set back at the end.
    once: i64,
}

/// A change of the clocks, and how far local time is ahead before and after it.
struct Change {
    at: i64,
    before: i64,
    after: i64,
}

/// What is known of a function that rounds timestamps down.
#[derive(Debug)]
pub struct Steps {
    /// It goes by the clocks of the session's time zone.
    local: bool,
    zone: *mut pg_sys::pg_tz,
    /// What it rounds to.
    unit: Vec<u8>,
    /// Its length, if that is always the same.
    length: Option<i64>,
    season: Season,
    /// The last result of such a unit.
    last: Stretch,
    /// The stretches that were found last; the first of them is the one that was of use last.
    known: Vec<Stretch>,
    /// How far the last two results were apart.
    width: i64,
    /// How far beyond an argument the next attempt looks where that says nothing.
    reach: i64,
    /// How often the function was asked, and how many arguments there were, since [`Self::begin`].
    asked: usize,
    all: usize,
    /// Batches that are not worth an attempt.
    idle: u32,
}

/// Stretches that are remembered.
const MAX_KNOWN: usize = 32;
/// So many batches go without attempts after one in which these did not pay.
const PAUSE: u32 = 32;

pub const SECOND: i64 = 1_000_000;
pub const DAY: i64 = 86_400 * SECOND;
/// A Monday, when weeks begin.
const MONDAY: i64 = 2 * DAY;
/// No moment is in it.
const NEVER: Season = Season { low: i64::MAX, high: i64::MIN, ahead: 0, once: 0 };
/// No argument is in it.
const NOWHERE: Stretch = Stretch { low: i64::MAX, high: i64::MIN, value: 0 };
/// Arguments around which there are others that PostgreSQL's functions take.
const USUAL: std::ops::Range<i64> = -100_000_000_000_000_000..9_000_000_000_000_000_000;

impl Steps {
    /// Of a function, if it is one that rounds timestamps down.
    pub fn of_function(function: Oid) -> Option<Self> {
        let local = match function.to_u32() {
            pg_sys::F_DATE_TRUNC_TEXT_TIMESTAMP => false,
            pg_sys::F_DATE_TRUNC_TEXT_TIMESTAMPTZ => true,
            _ => return None,
        };
        Some(Self::new(local))
    }

    /// For timestamps with a time zone if `local`.
    pub fn new(local: bool) -> Self {
        Self {
            local,
            zone: std::ptr::null_mut(),
            unit: Vec::new(),
            length: None,
            season: NEVER,
            last: NOWHERE,
            known: Vec::new(),
            width: 0,
            reach: SECOND,
            asked: 0,
            all: 0,
            idle: 0,
        }
    }

    /// Prepares for a batch of arguments that are rounded to a unit; false if it is better to ask the function for each of them, because the last ones lay far apart.
    pub fn begin(&mut self, unit: &[u8]) -> bool {
        // SAFETY: a setting of this process.
        let zone = unsafe { pg_sys::session_timezone };
        if self.unit != unit || self.zone != zone {
            (self.zone, self.unit, self.width) = (zone, unit.to_vec(), 0);
            self.known.clear();
            self.season = NEVER;
            self.last = NOWHERE;
            self.length = match unit {
                b"second" => Some(SECOND),
                b"minute" => Some(60 * SECOND),
                b"hour" => Some(3600 * SECOND),
                b"day" => Some(DAY),
                b"week" => Some(7 * DAY),
                _ => None,
            };
        }
        if self.idle == 0 && self.asked > self.all / 2 + 64 {
            self.idle = PAUSE;
        }
        (self.asked, self.all) = (0, 0);
        self.idle = self.idle.saturating_sub(1);
        self.idle == 0
    }

    /// The result for an argument; `call` asks the function.
    #[inline]
    pub fn value(
        &mut self,
        argument: i64,
        call: &mut impl FnMut(i64) -> Result<i64, OrochiError>,
    ) -> Result<i64, OrochiError> {
        self.all += 1;
        if (self.last.low..=self.last.high).contains(&argument) {
            return Ok(self.last.value);
        }
        if let Some(length) = self.length
            && let Some(value) = self.floor(argument, length)
        {
            return Ok(value);
        }
        match self.known.first() {
            Some(Stretch { low, high, value }) if *low <= argument && argument <= *high => Ok(*value),
            _ => self.search(argument, call),
        }
    }

    /// The results for all arguments, if they take no function and lie between the same changes of the clocks.
    pub fn values(&mut self, arguments: &[i64]) -> Option<Vec<i64>> {
        let (low, high) = bounds(arguments);
        let length = self.length.filter(|_| low <= high)?;
        let (first, _) = (self.floor(low, length)?, self.floor(high, length)?);
        let season = self.season.low..=self.season.high;
        let (between, span) = (season.contains(&low) && season.contains(&high), high.abs_diff(first));
        let results = (between && span < 1 << 51).then(|| multiples_below(arguments, first, length))?;
        self.all += arguments.len();
        Some(results)
    }

    /// Microseconds since 2000 in local time; `None` for infinite and extreme values. Requires [`Self::begin`].
    #[inline]
    pub fn local_time(&mut self, moment: i64) -> Option<i64> {
        if !(self.season.low..=self.season.high).contains(&moment) {
            self.season = self.season_of(moment)?;
        }
        Some(moment + self.season.ahead)
    }

    /// Rounds down by local time; `None` where clocks are changed between the result and the argument.
    #[inline]
    fn floor(&mut self, argument: i64, length: i64) -> Option<i64> {
        if !(self.season.low..=self.season.high).contains(&argument) {
            self.season = self.season_of(argument)?;
        }
        let Season { low, ahead, once, .. } = self.season;
        let value = argument - (argument + ahead - MONDAY).rem_euclid(length);
        // Up to an hour PostgreSQL goes by the clock of the argument.
        let known = (low..once).contains(&value) || length <= 3600 * SECOND;
        if known {
            // Arguments come in order more often than not, and dividing takes long.
            let high = (value + length - 1).min(self.season.high);
            self.last = Stretch { low: value.max(low), high, value };
        }
        known.then_some(value)
    }

    #[cold]
    fn season_of(&self, argument: i64) -> Option<Season> {
        if !USUAL.contains(&argument) {
            return None;
        }
        let Change { at, before, after } = self.next_change(argument)?;
        // It began no later than the last change before.
        let known = self.season.high == at - 1 && self.season.ahead == before;
        let low = if !self.local {
            USUAL.start
        } else if known {
            self.season.low.min(argument)
        } else {
            argument
        };
        Some(Season { low, high: at - 1, ahead: before, once: at - (before - after).max(0) })
    }

    fn search(
        &mut self,
        argument: i64,
        call: &mut impl FnMut(i64) -> Result<i64, OrochiError>,
    ) -> Result<i64, OrochiError> {
        if let Some(place) = self.known.iter().position(|known| known.low <= argument && argument <= known.high) {
            self.known.swap(0, place);
            return Ok(self.known[0].value);
        }
        self.next(argument, call)
    }

    fn next(
        &mut self,
        argument: i64,
        call: &mut impl FnMut(i64) -> Result<i64, OrochiError>,
    ) -> Result<i64, OrochiError> {
        let mut asked = 1;
        let value = call(argument)?;
        if !USUAL.contains(&argument) || !USUAL.contains(&value) || value > argument {
            return Ok(value);
        }
        // What lies closest together is likely to be one step.
        let apart = |known: &Stretch| value.abs_diff(known.value).try_into().ok().filter(|apart| *apart > 0);
        self.width = self.known.iter().filter_map(apart).min().unwrap_or(self.width);
        // As long as clocks are not changed, a later argument has no earlier result. So where both ends have the same, all between them have.
        let (Some(first), Some(change)) = (self.next_change(value), self.next_change(argument)) else {
            return Ok(value);
        };
        let low = if first.at > argument { value } else { argument };
        let mut same = |guess: i64| -> Result<bool, OrochiError> {
            asked += 1;
            Ok(argument < guess && guess < change.at && USUAL.contains(&guess) && call(guess)? == value)
        };
        let (whole, further) = (value.saturating_add(self.width - 1), argument.saturating_add(self.reach));
        let high = if same(whole)? {
            whole
        } else if same(further)? {
            self.reach = self.reach.saturating_mul(2);
            further
        } else {
            self.reach = (self.reach / 2).max(1);
            argument
        };
        self.asked += asked;
        self.known.truncate(MAX_KNOWN - 1);
        self.known.insert(0, Stretch { low, high, value });
        Ok(value)
    }

    /// The next change of the clocks after a moment.
    fn next_change(&self, moment: i64) -> Option<Change> {
        if !self.local {
            return Some(Change { at: USUAL.end, before: 0, after: 0 });
        }
        let seconds = moment.div_euclid(SECOND) + POSTGRES_EPOCH_SECONDS;
        let (mut ahead, mut summer, mut change, mut ahead_after, mut summer_after) = (0, 0, 0, 0, 0);
        // SAFETY: the zone is that of the session, which stays as long as it is not changed.
        let found = unsafe {
            pg_sys::pg_next_dst_boundary(
                &seconds,
                &mut ahead,
                &mut summer,
                &mut change,
                &mut ahead_after,
                &mut summer_after,
                self.zone,
            )
        };
        let (before, after) = (ahead * SECOND, ahead_after * SECOND);
        match found {
            0 => Some(Change { at: USUAL.end, before, after: before }),
            1 => Some(Change { at: (change - POSTGRES_EPOCH_SECONDS).saturating_mul(SECOND), before, after }),
            _ => None,
        }
    }
}

// They need the server's time zone to be linked.
#[cfg(any(test, feature = "pg_test"))]
#[pgrx::pg_schema]
#[allow(clippy::unwrap_used, reason = "a test may stop at the first surprise")]
mod tests {
    use super::*;
    use crate::pg::pg_sys;
    use pgrx::prelude::*;

    #[pg_test]
    fn units_of_one_length_need_no_function() {
        let mut steps = Steps::of_function(Oid::from(pg_sys::F_DATE_TRUNC_TEXT_TIMESTAMP)).unwrap();
        let mut floor = |unit: &[u8], day: i64| {
            steps.begin(unit);
            let value = steps.value(day * DAY + 7_500_000_000, &mut |_| Ok(i64::MIN)).unwrap();
            (value.div_euclid(DAY), value.rem_euclid(DAY) / SECOND)
        };
        // 2000 began on a Saturday.
        assert_eq!(
            [floor(b"week", 0), floor(b"week", 1), floor(b"week", 2), floor(b"week", -5)],
            [(-5, 0), (-5, 0), (2, 0), (-5, 0)]
        );
        assert_eq!([floor(b"day", -1), floor(b"hour", 3), floor(b"minute", -3)], [(-1, 0), (3, 7200), (-3, 7500)]);
        steps.begin(b"day");
        assert_eq!(steps.value(i64::MAX, &mut |_| Ok(5)).unwrap(), 5);
    }

    #[pg_test]
    fn a_function_is_asked_a_few_times_for_each_step() {
        let mut steps = Steps::of_function(Oid::from(pg_sys::F_DATE_TRUNC_TEXT_TIMESTAMP)).unwrap();
        let mut calls = 0;
        let mut hour = |argument: i64| {
            calls += 1;
            Ok(argument.div_euclid(3600) * 3600)
        };
        let arguments = (-50_000..50_000).chain((0..100_000).rev()).chain([7, 90_000, 8, 3600, 3599, i64::MAX]);
        assert!(steps.begin(b"a while"));
        for argument in arguments {
            assert_eq!(steps.value(argument, &mut hour).unwrap(), argument.div_euclid(3600) * 3600);
        }
        assert!(calls < 300, "{calls}");
        // Of arguments that lie far apart each is one to ask for.
        assert!(steps.begin(b"a while"));
        for argument in (0..1000).map(|number| number * 7919 % 1000 * 1_000_000) {
            steps.value(argument, &mut |argument| Ok(argument)).unwrap();
        }
        assert!(!steps.begin(b"a while"));
        assert!((0..PAUSE).any(|_| steps.begin(b"a while")));
    }
}
