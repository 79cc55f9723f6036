//! Properties that hold across the summaries. tests/timeseries compares the accessors with plain SQL.

use crate::candlestick::Candlestick;
use crate::point::{Bounds, Point, TIMES};
use crate::state::{Operation, State};
use crate::statistics::{Moments, Regression};
use crate::time_weight::Method;
use crate::{Error, Result, Summary, timevector};

const SECOND: i64 = 1_000_000;
const ORDERED: [Operation; 3] =
    [Operation::TimeWeight(Method::Locf), Operation::TimeWeight(Method::Linear), Operation::Counter(None)];

fn pack(points: &[(i64, f64)]) -> Vec<u8> {
    points.iter().flat_map(|(second, value)| Point::new(second * SECOND, *value).unwrap().pack()).collect()
}

fn finish(state: &mut State, buffer: &mut [u8]) -> Result<Vec<u8>> {
    let mut stored = Vec::new();
    state.finish(buffer, &mut |piece| stored.extend(piece))?;
    Ok(stored)
}

fn summarize(operation: Operation, points: &[(i64, f64)]) -> Summary {
    Summary::decode(&finish(&mut State::new(operation), &mut pack(points)).unwrap()).unwrap()
}

fn rollup(parts: &[Summary]) -> Result<Summary> {
    let (mut state, mut buffer) = State::of_summary(parts[0])?;
    for part in &parts[1..] {
        let (other, records) = State::of_summary(*part)?;
        state.combine(&State::deserialize(&other.serialize()?)?.0)?;
        buffer.extend(records);
    }
    Summary::decode(&finish(&mut state, &mut buffer)?)
}

fn series() -> Vec<(i64, f64)> {
    (0..30).map(|i| (i * 10 + i * i % 7, (i * i % 23) as f64)).collect()
}

fn bounds(start: i64, end: i64) -> Bounds {
    Bounds { start: start * SECOND, end: end * SECOND }
}

#[track_caller]
fn assert_close(found: Result<Option<f64>>, expected: f64) {
    let found = found.unwrap().unwrap();
    assert!((found - expected).abs() <= 1e-9 * expected.abs().max(1.0), "{found} is not {expected}");
}

#[test]
fn finishing_after_every_row_equals_finishing_once() {
    let points: Vec<_> = (0..60).map(|i| (i * 7 % 41, (i % 9) as f64)).collect();
    for operation in ORDERED.into_iter().chain([Operation::Lttb(5)]) {
        let (mut state, mut buffer) = (State::new(operation), Vec::new());
        for (position, point) in points.iter().enumerate() {
            buffer.extend(pack(&[*point]));
            let reversed: Vec<_> = points[..=position].iter().rev().copied().collect();
            assert_eq!(finish(&mut state, &mut buffer), finish(&mut State::new(operation), &mut pack(&reversed)));
        }
    }
}

#[test]
fn counters_roll_up_at_every_split() {
    let points = series();
    let counter = |points: &[_]| summarize(Operation::Counter(None), points);
    for split in 1..points.len() {
        let merged = rollup(&[counter(&points[split..]), counter(&points[..split])]).unwrap();
        for name in ["delta", "irate_left", "irate_right", "num_resets", "num_changes", "slope", "intercept", "corr"] {
            assert_close(merged.value(name, ""), counter(&points).value(name, "").unwrap().unwrap());
        }
        assert!(matches!(rollup(&[counter(&points[split..]), counter(&points[..=split])]), Err(Error::Overlap { .. })));
    }
}

#[test]
fn interpolated_buckets_add_up() {
    for (operation, name) in ORDERED.into_iter().zip(["integral", "integral", "delta"]) {
        let points = series();
        let (early, late) = (summarize(operation, &points[..5]), summarize(operation, &points[5..]));
        let first = early.interpolate(name, "s", bounds(0, 50), [None, Some(late)]).unwrap().unwrap();
        let second = late.interpolate(name, "s", bounds(50, points[29].0), [Some(early), None]).unwrap().unwrap();
        assert_close(summarize(operation, &points).value(name, "s"), first + second);
    }
}

#[test]
fn extrapolation_stops_at_zero_and_at_gaps() {
    for (base, start, end, expected) in [(100.0, 0, 40, 40.0), (2.0, 0, 40, 32.0), (100.0, -50, 90, 30.0)] {
        let points = [(10, base), (20, base + 10.0), (30, base + 20.0)];
        let counter = summarize(Operation::Counter(Some(bounds(start, end))), &points);
        assert_close(counter.value("extrapolated_delta", "prometheus"), expected);
        assert_close(counter.value("extrapolated_rate", "Prometheus"), expected / (end - start) as f64);
    }
}

#[test]
fn moments_keep_their_precision() {
    let moments = |values: [f64; 4]| rollup(&values.map(|value| Summary::Moments(Moments::new(value)))).unwrap();
    let far = moments([1.0, 2.0, 3.0, 4.0].map(|value| value + 1e12));
    assert_close(far.value("variance", "pop"), 1.25);
    assert_close(far.value("kurtosis", "pop"), 1.64);
    assert_eq!(moments([0.1; 4]).value("variance", "sample"), Ok(Some(0.0)));
}

#[test]
fn lttb_returns_the_resolution_in_time_order() {
    let mut points = series();
    (points[7].1, points[20].1) = (f64::NAN, f64::INFINITY);
    for resolution in 3..35 {
        let stored = finish(&mut State::new(Operation::Lttb(resolution)), &mut pack(&points)).unwrap();
        let kept = timevector::points(&stored).unwrap();
        assert_eq!(kept.len(), points.len().min(resolution as usize));
        assert!(kept.is_sorted_by(|a, b| Point::unpack(a).time < Point::unpack(b).time));
    }
}

#[test]
fn damaged_values_are_refused_or_usable() {
    let extremes = [(TIMES.start / SECOND, 5.0), (TIMES.end / SECOND - 1, 1.0)];
    for summary in [
        summarize(ORDERED[1], &extremes),
        summarize(Operation::Counter(Some(Bounds { start: TIMES.start, end: TIMES.end - 1 })), &extremes),
        Summary::Regression(Regression::new(1.0, 2.0)),
        Summary::Candlestick(Candlestick::of_trade(Point { time: 1, value: 2.0 }, Some(3.0))),
    ] {
        assert_eq!(rollup(&[summary]), Ok(summary));
        let stored = summary.encode().unwrap();
        for position in 0..stored.len() {
            assert!(Summary::decode(&stored[..position]).is_err());
            for byte in [0, 1, 127, 255] {
                let mut damaged = stored.clone();
                damaged[position] = byte;
                let Ok(accepted) = Summary::decode(&damaged) else { continue };
                assert!(!matches!(rollup(&[accepted, summary]), Err(Error::Malformed(_))));
                for name in ["first_time", "high_time", "counter_zero_time"] {
                    assert!(accepted.time(name).ok().flatten().is_none_or(|time| TIMES.contains(&time)));
                }
            }
        }
    }
}
