//! The functions behind `accessors.sql`.

use super::call::{Call, Returned, export};
use super::errors::describe;
use crate::pg::error::OrRaise;
use crate::pg::types::varlena;
use orochi_summaries::candlestick::Candlestick;
use orochi_summaries::point::{Bounds, Point};
use orochi_summaries::{Summary, timevector};
use pgrx::prelude::*;

export!(summary_value, summary_time, summary_interpolate, with_bounds, candlestick);

fn stored(summary: Summary) -> Returned {
    Ok(Some(varlena::value(&[&summary.encode()?])))
}

fn summary_value(call: &Call) -> Returned {
    let (Some(summary), Some(name), Some(option)) = (call.summary(0)?, call.text(1), call.text(2)) else {
        return Ok(None);
    };
    Ok(summary.value(&name, &option)?.into_datum())
}

fn summary_time(call: &Call) -> Returned {
    let (Some(summary), Some(name)) = (call.summary(0)?, call.text(1)) else { return Ok(None) };
    Ok(summary.time(&name)?.into_datum())
}

fn summary_interpolate(call: &Call) -> Returned {
    let required = (call.summary(0)?, call.text(1), call.text(2), call.time(3), call.time(4));
    let (Some(summary), Some(name), Some(unit), Some(start), Some(end)) = required else { return Ok(None) };
    Ok(summary.interpolate(&name, &unit, Bounds { start, end }, [call.summary(5)?, call.summary(6)?])?.into_datum())
}

fn with_bounds(call: &Call) -> Returned {
    let Some(Summary::Counter(counter)) = call.summary(0)? else { return Ok(None) };
    stored(Summary::Counter(counter.with_bounds(call.bounds(1))?))
}

fn candlestick(call: &Call) -> Returned {
    let prices = [call.point(0, 1)?, call.point(0, 2)?, call.point(0, 3)?, call.point(0, 4)?];
    let [Some(open), Some(high), Some(low), Some(close)] = prices else { return Ok(None) };
    stored(Summary::Candlestick(Candlestick::of_period([open, high, low, close], call.float(5))))
}

/// The time is declared as timestamptz, which has the representation of an `i64`.
#[pg_extern(sql = false)]
fn timevector_unnest<'a>(series: &'a [u8]) -> TableIterator<'a, (name!(time, i64), name!(value, f64))> {
    let points = timevector::points(series).map_err(describe).or_raise();
    TableIterator::new(points.iter().map(Point::unpack).map(|point| (point.time, point.value)))
}
