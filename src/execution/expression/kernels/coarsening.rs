//! Truncates timestamp arguments to the precision that a function's result depends on, so that the result cache gets hits.

use super::clock::{Clock, DAY, HOUR, MINUTE, SECOND, ZoneSource, with_clock};
use super::intervals::Interval;
use super::{Arguments, Kernel};
use crate::pg::node::build::orochi_function_name;
use crate::pg::pg_sys::{self, Oid};
use orochi_kernels::batch::Values;

/// The index of the argument, and a kernel that computes its replacement and declines no single rows.
pub fn of_function(function: Oid, argument_count: usize) -> Option<(usize, Kernel)> {
    let (index, zone, precision): (_, _, fn(&Arguments<'_>) -> Option<i64>) = match function.to_u32() {
        pg_sys::F_TO_CHAR_TIMESTAMP_TEXT => (0, ZoneSource::None, format_precision),
        pg_sys::F_TO_CHAR_TIMESTAMPTZ_TEXT => (0, ZoneSource::Session, format_precision),
        _ => match (orochi_function_name(function)?.as_str(), argument_count) {
            ("time_bucket_months", 3) => (1, ZoneSource::None, |arguments| {
                bucket_precision(arguments)
                    .filter(|_| arguments.constant_word(2).is_some_and(|origin| origin % DAY == 0))
            }),
            ("time_bucket", 5) => (1, ZoneSource::Argument(2), |arguments| {
                bucket_precision(arguments)
                    .filter(|_| arguments.columns[3..].iter().all(|column| column.same && column.is_null(0)))
            }),
            _ => return None,
        },
    };
    Some((index, with_clock(zone, move |arguments, clock| coarsen(arguments, index, precision(arguments)?, clock))?))
}

/// Errs on the fine side: a match may be part of a literal or of other patterns.
fn format_precision(arguments: &Arguments<'_>) -> Option<i64> {
    let format = String::from_utf8_lossy(arguments.constant(1)?).to_ascii_uppercase();
    let has = |patterns: &[&str]| patterns.iter().any(|pattern| format.contains(pattern));
    match () {
        () if has(&["MS", "US", "FF", "TZ"]) => None,
        () if has(&["SS"]) => Some(SECOND),
        () if has(&["MI"]) => Some(MINUTE),
        () if has(&["HH", "AM", "PM", ".M."]) => Some(HOUR),
        () => Some(DAY),
    }
}

/// For buckets whose origin is a midnight.
fn bucket_precision(arguments: &Arguments<'_>) -> Option<i64> {
    match Interval::read(arguments.constant(0)?)?.time {
        0 => Some(DAY),
        time => (time > 0 && DAY % time == 0).then_some(time),
    }
}

/// Replaces each time by the earliest one in the same local unit with no transition between them.
fn coarsen(arguments: &Arguments<'_>, index: usize, unit: i64, clock: &mut Clock) -> Option<Values> {
    let mut latest = 0..0;
    let mut earliest = |time: i64| {
        if !latest.contains(&time) {
            let next = clock.next_transition(time)?;
            let start = time - (time + next.before).rem_euclid(unit);
            let mut first = start;
            while let Some(at) = Some(clock.next_transition(first)?.at).filter(|at| (first + 1..=time).contains(at)) {
                first = at;
            }
            latest = first..next.at.min(start + unit);
        }
        Some(latest.start)
    };
    arguments.map_argument(index, |time| earliest(time).or(Some(time)))
}
