//! The area under a series of points.

use crate::point::{Accrued, Bounds, Point, seconds};
use crate::{Error, Result};
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Method {
    /// Last observation carried forward.
    Locf,
    Linear,
}

impl Method {
    pub fn parse(name: &str) -> Result<Self> {
        let methods = [("locf", Self::Locf), ("linear", Self::Linear), ("trapezoidal", Self::Linear)];
        let found = methods.into_iter().find(|(known, _)| name.eq_ignore_ascii_case(known));
        found
            .map(|(_, method)| method)
            .ok_or_else(|| Error::unknown("weighting method", name, "locf, linear and trapezoidal"))
    }

    /// The area from `start` to `end`, a nonempty part of the segment between two points.
    fn area(self, left: Point, right: Point, start: i64, end: i64) -> f64 {
        let middle = seconds(left.time, start).midpoint(seconds(left.time, end)) / seconds(left.time, right.time);
        let height = match self {
            Self::Locf => left.value,
            Self::Linear => left.value * (1.0 - middle) + right.value * middle,
        };
        height * seconds(start, end)
    }
}

/// Accepts the spellings of PostgreSQL's interval input.
pub fn unit_in_seconds(unit: &str) -> Result<f64> {
    Ok(match unit.to_ascii_lowercase().as_str() {
        "microsecond" | "microseconds" | "microsecon" | "us" | "usec" | "usecs" | "usecond" | "useconds" => 1e-6,
        "millisecond" | "milliseconds" | "millisecon" | "ms" | "msec" | "msecs" | "msecond" | "mseconds" => 1e-3,
        "second" | "seconds" | "s" | "sec" | "secs" => 1.0,
        "minute" | "minutes" | "m" | "min" | "mins" => 60.0,
        "hour" | "hours" | "h" | "hr" | "hrs" => 3600.0,
        _ => return Err(Error::unknown("time unit", unit, "microsecond, millisecond, second, minute and hour")),
    })
}

#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct TimeWeight {
    pub method: Method,
    pub first: Point,
    pub last: Point,
    /// In value-seconds.
    area: f64,
}

impl TimeWeight {
    pub fn new(method: Method, point: Point) -> Self {
        Self { method, first: point, last: point, area: 0.0 }
    }

    pub(crate) fn append(&mut self, later: &Self) {
        self.area += self.method.area(self.last, later.first, self.last.time, later.first.time) + later.area;
        self.last = later.last;
    }

    pub(crate) fn area(&self) -> Accrued {
        Accrued { amount: self.area, start: self.first.time, end: self.last.time }
    }

    /// Extends the area to the bounds, given the nearest points beyond them. LOCF needs no later point.
    pub(crate) fn interpolate(&self, bounds: Bounds, before: Option<Point>, after: Option<Point>) -> Accrued {
        let mut area = self.area();
        if let Some(before) = before.filter(|_| bounds.start < area.start) {
            area.amount += self.method.area(before, self.first, bounds.start, area.start);
            area.start = bounds.start;
        }
        let carried = (self.method == Method::Locf).then_some(Point { time: bounds.end, ..self.last });
        if let Some(after) = after.or(carried).filter(|_| area.end < bounds.end) {
            area.amount += self.method.area(self.last, after, area.end, bounds.end);
            area.end = bounds.end;
        }
        area
    }
}
