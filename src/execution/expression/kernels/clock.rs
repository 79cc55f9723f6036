//! Conversion between UTC and local time, with a cache of the zone's transitions. Times are microseconds since 2000.

use super::{Arguments, Kernel, kernel};
use crate::pg::types::POSTGRES_EPOCH_SECONDS;
use crate::pg::types::time_zone::Zone;
use crate::pg::types::zone_rules::ZoneRules;
use orochi_kernels::batch::Values;
use std::ffi::CString;
use std::ops::Range;

pub const SECOND: i64 = 1_000_000;
pub const MINUTE: i64 = 60 * SECOND;
pub const HOUR: i64 = 60 * MINUTE;
pub const DAY: i64 = 24 * HOUR;
/// The years 2 to 9999. PostgreSQL handles the others, and infinity.
const DAYS: Range<i64> = -729_754..2_921_940;
/// The cache has a slot for each period of 2^43 microseconds, or 102 days.
const PERIOD_BITS: u32 = 43;
const SLOTS: usize = 256;

/// The time, if it is in the range that kernels handle.
#[inline(always)]
pub fn ordinary(time: i64) -> Option<i64> {
    (DAYS.start * DAY..DAYS.end * DAY).contains(&time).then_some(time)
}

#[inline(always)]
pub fn midnight(date: i64) -> Option<i64> {
    DAYS.contains(&date).then(|| date * DAY)
}

/// Where a function gets its time zone.
#[derive(Clone, Copy)]
pub enum ZoneSource {
    /// Its timestamps have none.
    None,
    Session,
    Argument(usize),
}

/// A change of the UTC offset.
#[derive(Clone, Copy, Default)]
pub struct Transition {
    pub at: i64,
    pub before: i64,
    pub after: i64,
}

pub struct Clock {
    zone: Option<ZoneRules>,
    fixed: Option<i64>,
    /// A period, and the first two transitions after its start.
    slots: Vec<(i64, [Transition; 2])>,
    /// Keys and results that the kernel has computed in this zone.
    pub day_results: Vec<(i64, i64)>,
}

/// A kernel that needs a clock. It declines batches whose zone varies or is an abbreviation.
pub fn with_clock(
    source: ZoneSource,
    compute: impl Fn(&Arguments<'_>, &mut Clock) -> Option<Values> + 'static,
) -> Option<Kernel> {
    let mut latest = LatestClock(None);
    kernel(move |arguments| compute(arguments, latest.get(source, arguments)?))
}

/// A clock with the session's zone and the name that it was resolved for.
struct LatestClock(Option<(ZoneRules, Vec<u8>, Option<Clock>)>);

impl LatestClock {
    fn get(&mut self, source: ZoneSource, arguments: &Arguments<'_>) -> Option<&mut Clock> {
        let session = ZoneRules::session();
        let name = if let ZoneSource::Argument(index) = source { arguments.constant(index)? } else { b"-" };
        self.0.take_if(|latest| latest.0 != session || latest.1 != name);
        let resolve = || match source {
            ZoneSource::None => Some(Clock::UTC),
            ZoneSource::Session => Clock::new(session),
            ZoneSource::Argument(_) => Clock::named(name),
        };
        self.0.get_or_insert_with(|| (session, name.to_vec(), resolve())).2.as_mut()
    }
}

impl Clock {
    const UTC: Self = Self { zone: None, fixed: Some(0), slots: Vec::new(), day_results: Vec::new() };

    fn new(zone: ZoneRules) -> Option<Self> {
        if zone.has_leap_seconds() {
            return None;
        }
        let fixed = zone.fixed_offset().map(|offset| offset * SECOND);
        let slots = vec![(i64::MIN, Default::default()); if fixed.is_some() { 0 } else { SLOTS }];
        Some(Self { zone: Some(zone), fixed, slots, day_results: Vec::new() })
    }

    fn named(name: &[u8]) -> Option<Self> {
        // Abbreviations take precedence over zone names, and settings can redefine them.
        if name.eq_ignore_ascii_case(b"utc") {
            return (Zone::new("UTC").offset(0) == 0).then_some(Self::UTC);
        }
        let name = CString::new(name).ok().filter(|_| name.contains(&b'/'))?;
        Self::new(ZoneRules::named(&name)?)
    }

    /// The first transition after a moment.
    #[inline(always)]
    pub fn next_transition(&mut self, moment: i64) -> Option<Transition> {
        let period = ordinary(moment)? >> PERIOD_BITS;
        if let Some(offset) = self.fixed {
            return Some(Transition { at: i64::MAX, before: offset, after: offset });
        }
        let (cached, transitions) = &self.slots[period as usize % SLOTS];
        let next = transitions[usize::from(moment >= transitions[0].at)];
        if *cached == period && moment < next.at { Some(next) } else { self.load(period, moment) }
    }

    #[cold]
    fn load(&mut self, period: i64, moment: i64) -> Option<Transition> {
        let first = self.look_up(period << PERIOD_BITS)?;
        let second = if first.at >> PERIOD_BITS == period { self.look_up(first.at)? } else { first };
        self.slots[period as usize % SLOTS] = (period, [first, second]);
        if moment < first.at { Some(first) } else { self.look_up(moment) }
    }

    fn look_up(&self, moment: i64) -> Option<Transition> {
        let seconds = moment.div_euclid(SECOND) + POSTGRES_EPOCH_SECONDS;
        let (before, next) = self.zone?.next_transition(seconds)?;
        let before = before * SECOND;
        match next {
            // Valid only for this period: at the last entry of its table, PostgreSQL reports no transition even if the rules repeat.
            None => Some(Transition { at: ((moment >> PERIOD_BITS) + 1) << PERIOD_BITS, before, after: before }),
            Some((at, after)) => Some(Transition {
                at: (at - POSTGRES_EPOCH_SECONDS).saturating_mul(SECOND),
                before,
                after: after * SECOND,
            }),
        }
    }

    #[inline(always)]
    pub fn local(&mut self, moment: i64) -> Option<i64> {
        Some(moment + self.next_transition(moment)?.before)
    }

    /// A skipped or repeated local time resolves to the later moment, as in `DetermineTimeZoneOffset`.
    #[inline(always)]
    pub fn utc(&mut self, local: i64) -> Option<i64> {
        let Transition { at, before, after } = self.next_transition(ordinary(local)? - DAY)?;
        Some(local - if local - after < at { before } else { after })
    }
}
