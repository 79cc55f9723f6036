//! Bucket boundaries across daylight saving time transitions. Independent of PostgreSQL.
//!
//! A bucket starts when local time first reaches or passes its start. When clocks fall back, buckets that fit in the
//! repeated period (an hour) occur twice, and longer ones (a day) continue. Every bucket thus starts at or before the
//! instants that it contains, and after the previous bucket.

/// In microseconds: a window with at most one transition, and longer than any. Some zones have skipped or repeated a whole day.
const TRANSITION_WINDOW: i64 = 26 * 3_600_000_000;
/// No zone reverts a transition within this time.
const MIN_ROUND_TRIP: i64 = 8 * 24 * 3_600_000_000;
const SECOND: i64 = 1_000_000;

/// A transition, with the UTC offsets before and after it.
struct Change {
    at: i64,
    before: i64,
    after: i64,
}

impl Change {
    /// The length of the repeated period.
    fn back(&self) -> i64 {
        self.before - self.after
    }
}

/// The transition between two instants, if there is one. Transitions occur at whole seconds.
fn change(offset: &impl Fn(i64) -> i64, from: i64, to: i64) -> Option<Change> {
    let before = offset(from);
    if offset(to) == before {
        return None;
    }
    let (mut same, mut other) = (from.div_euclid(SECOND), to.div_euclid(SECOND));
    while other - same > 1 {
        let middle = same + (other - same) / 2;
        if offset(middle * SECOND) == before { same = middle } else { other = middle }
    }
    let at = other * SECOND;
    Some(Change { at, before, after: offset(at) })
}

/// The start of the bucket that contains an instant. `length` is the bucket length, or exceeds any transition if that
/// varies. `first` floors a local time, and `offset` returns the UTC offset at an instant.
pub fn begin(
    mut moment: i64,
    length: i64,
    first: impl Fn(i64) -> Option<i64>,
    offset: impl Fn(i64) -> i64,
) -> Option<i64> {
    let (first, begin) = loop {
        let ahead = offset(moment);
        let first = first(moment.checked_add(ahead)?)?;
        // Correct if there has been no transition since.
        let begin = first.checked_sub(ahead)?;
        if moment.saturating_sub(begin) < MIN_ROUND_TRIP && offset(begin.saturating_sub(TRANSITION_WINDOW)) == ahead {
            return Some(begin);
        }
        match change(&offset, moment.saturating_sub(TRANSITION_WINDOW), moment) {
            // A repeated local time, in a bucket that started before the transition.
            Some(change) if moment - change.at < change.back() && (length > change.back() || begin < change.at) => {
                moment = change.at - 1;
            }
            _ => break (first, begin),
        }
    };
    let later = moment.min(begin.saturating_add(TRANSITION_WINDOW));
    let Some(change) = change(&offset, begin.saturating_sub(TRANSITION_WINDOW), later) else {
        return first.checked_sub(offset(later));
    };
    let (once, again) = (first.checked_sub(change.before)?, first.checked_sub(change.after)?);
    Some(match once < change.at {
        true if length <= change.back() && again >= change.at => again,
        true => once,
        // The local start occurs only after the transition, or was skipped by it.
        false => again.max(change.at),
    })
}

#[cfg(test)]
mod unit {
    use super::*;
    use proptest::prelude::*;

    const MINUTE: i64 = 60 * SECOND;
    const HOUR: i64 = 60 * MINUTE;
    const DAY: i64 = 24 * HOUR;

    /// A zone with one transition, at 0.
    fn clocks(by: i64) -> impl Fn(i64) -> i64 {
        move |moment| if moment < 0 { -5 * HOUR } else { -5 * HOUR + by }
    }

    fn bucket(moment: i64, length: i64, origin: i64, by: i64) -> i64 {
        let first = |shown: i64| Some(origin + (shown - origin).div_euclid(length) * length);
        begin(moment, length, first, clocks(by)).unwrap_or(i64::MIN)
    }

    #[test]
    fn hours_come_twice_and_days_go_on() {
        // At 2 o'clock it is 1 again: midnight was two hours before.
        let origin = -7 * HOUR;
        let bucket = |moment, length| bucket(moment, length, origin, -HOUR);
        assert_eq!([-1, 0, HOUR - 1, HOUR].map(|moment| bucket(moment, HOUR)), [-HOUR, 0, 0, HOUR]);
        assert_eq!(
            [-1, 0, 23 * HOUR - 1, 23 * HOUR].map(|moment| bucket(moment, DAY)),
            [-2 * HOUR, -2 * HOUR, -2 * HOUR, 23 * HOUR]
        );
    }

    #[test]
    fn a_beginning_that_is_left_out_is_the_change() {
        // At midnight it is 1 o'clock, or the day after.
        assert_eq!([-1, 0, 5 * HOUR].map(|moment| bucket(moment, DAY, -5 * HOUR, HOUR)), [-DAY, 0, 0]);
        assert_eq!([-1, 0, DAY].map(|moment| bucket(moment, DAY, -5 * HOUR, DAY)), [-DAY, 0, DAY]);
        assert_eq!(bucket(0, DAY, -5 * HOUR - 30 * MINUTE, HOUR), -30 * MINUTE);
        assert_eq!(
            [-1, 0, HOUR].map(|moment| bucket(moment, DAY, -5 * HOUR + 30 * MINUTE, HOUR)),
            [30 * MINUTE - DAY, 0, 0]
        );
    }

    proptest! {
        #[test]
        fn buckets_follow_each_other(
            moment in -3 * DAY..3 * DAY,
            later in 0..2 * DAY,
            minutes in 1i64..5_000,
            origin in -10_000i64..10_000,
            by in -48i64..=48,
        ) {
            let bucket = |moment| bucket(moment, minutes * MINUTE, origin * MINUTE, by * 30 * MINUTE);
            let begin = bucket(moment);
            prop_assert!(begin <= moment);
            prop_assert_eq!(bucket(begin), begin, "a bucket has its beginning");
            prop_assert!(bucket(moment + later) >= begin);
            prop_assert!(bucket(moment + later) == begin || bucket(moment + later) > moment, "buckets do not overlap");
        }
    }
}
