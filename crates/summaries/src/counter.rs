//! Monotonic counters. A decrease means that the counter was reset to zero.

use crate::point::{Accrued, Bounds, MICROSECONDS_PER_SECOND, Point, TIMES, are_ordered, seconds};
use crate::statistics::Regression;
use crate::{Error, Result};
use serde::{Deserialize, Serialize};

/// A series that ends more than this many sampling intervals from a bound is assumed to have stopped, as in Prometheus.
const EXTRAPOLATION_THRESHOLD: f64 = 1.1;

#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct Counter {
    pub first: Point,
    /// With only one point, all four are equal.
    second: Point,
    penultimate: Point,
    pub last: Point,
    /// Sum of the values before each reset.
    reset_sum: f64,
    resets: u64,
    changes: u64,
    /// Of the reset-adjusted values, on the seconds since the first point.
    regression: Regression,
    bounds: Option<Bounds>,
}

/// The increase between consecutive points.
fn step(from: Point, to: Point) -> Accrued {
    let amount = if to.value < from.value { to.value } else { to.value - from.value };
    Accrued { amount, start: from.time, end: to.time }
}

impl Counter {
    pub fn new(point: Point) -> Self {
        let [first, second, penultimate, last] = [point; 4];
        let regression = Regression::new(point.value, 0.0);
        // A NaN could hide a reset.
        let reset_sum = if point.value.is_nan() { f64::NAN } else { 0.0 };
        Self { first, second, penultimate, last, reset_sum, resets: 0, changes: 0, regression, bounds: None }
    }

    pub(crate) fn is_valid(&self) -> bool {
        [self.second, self.penultimate].iter().all(|inner| are_ordered(&[self.first, *inner, self.last]))
            && self.regression.is_valid()
            && (self.regression.count() == 1) == (self.first.time == self.last.time)
            && [self.resets, self.changes, self.regression.count()].is_sorted()
            && self.with_bounds(self.bounds).is_ok()
    }

    pub fn with_bounds(self, bounds: Option<Bounds>) -> Result<Self> {
        let is_outside = |time: &i64| bounds.is_some_and(|bounds| !(bounds.start..bounds.end).contains(time));
        match [self.first.time, self.last.time].into_iter().find(is_outside) {
            Some(time) => Err(Error::OutOfBounds { time }),
            None => Ok(Self { bounds, ..self }),
        }
    }

    pub(crate) fn append(&mut self, later: &Self) {
        let is_reset = later.first.value < self.last.value;
        if is_reset {
            self.reset_sum += self.last.value;
        }
        if self.regression.count() == 1 {
            self.second = later.first;
        }
        let is_change = self.last.by_value(&later.first).is_ne();
        self.resets = self.resets.saturating_add(later.resets).saturating_add(is_reset.into());
        self.changes = self.changes.saturating_add(later.changes).saturating_add(is_change.into());
        self.regression.merge(&later.regression.shifted(self.reset_sum, seconds(self.first.time, later.first.time)));
        self.reset_sum += later.reset_sum;
        self.penultimate = if later.regression.count() == 1 { self.last } else { later.penultimate };
        self.last = later.last;
        self.bounds = Bounds::hull(self.bounds, later.bounds);
    }

    fn increase(&self) -> Accrued {
        let amount = self.last.value - self.first.value + self.reset_sum;
        Accrued { amount, start: self.first.time, end: self.last.time }
    }

    /// Adds the share of the steps from `before` and to `after` that is within the bounds.
    pub(crate) fn interpolate(&self, bounds: Bounds, before: Option<Point>, after: Option<Point>) -> Accrued {
        let mut total = self.increase();
        let steps = [before.map(|before| step(before, self.first)), after.map(|after| step(self.last, after))];
        for step in steps.into_iter().flatten() {
            let (start, end) = (step.start.max(bounds.start), step.end.min(bounds.end));
            if start < end {
                total.amount += step.amount * seconds(start, end) / seconds(step.start, step.end);
                (total.start, total.end) = (total.start.min(start), total.end.max(end));
            }
        }
        total
    }

    fn extrapolate(&self, method: &str) -> Result<Option<Accrued>> {
        if !method.eq_ignore_ascii_case("prometheus") {
            return Err(Error::unknown("extrapolation method", method, "prometheus"));
        }
        let Bounds { start, end } = self.bounds.filter(|bounds| bounds.is_finite()).ok_or(Error::Unbounded)?;
        let Some(rate) = self.increase().per_second() else { return Ok(None) };
        let sampling_interval = seconds(self.first.time, self.last.time) / (self.regression.count() - 1) as f64;
        let mut before = seconds(start, self.first.time);
        // The counter cannot have been negative.
        if rate > 0.0 && self.first.value >= 0.0 {
            before = before.min(self.first.value / rate);
        }
        let limited =
            |gap| if gap < sampling_interval * EXTRAPOLATION_THRESHOLD { gap } else { sampling_interval / 2.0 };
        let amount = self.increase().amount + rate * (limited(before) + limited(seconds(self.last.time, end)));
        Ok(Some(Accrued { amount, start, end }))
    }

    /// `None` if the regression line does not reach zero at a finite timestamp.
    pub(crate) fn zero_time(&self) -> Option<i64> {
        let offset = (self.regression.x_intercept()? * MICROSECONDS_PER_SECOND).round();
        self.first.time.checked_add(offset as i64).filter(|time| offset.abs() < i64::MAX as f64 && TIMES.contains(time))
    }

    pub(crate) fn value(&self, accessor: &str, method: &str) -> Result<Option<f64>> {
        Ok(match accessor {
            "delta" => Some(self.increase().amount),
            "rate" => self.increase().per_second(),
            "time_delta" => Some(seconds(self.first.time, self.last.time)),
            "idelta_left" => Some(step(self.first, self.second).amount),
            "irate_left" => step(self.first, self.second).per_second(),
            "idelta_right" => Some(step(self.penultimate, self.last).amount),
            "irate_right" => step(self.penultimate, self.last).per_second(),
            "extrapolated_delta" => self.extrapolate(method)?.map(|increase| increase.amount),
            "extrapolated_rate" => self.extrapolate(method)?.and_then(Accrued::per_second),
            "num_elements" => Some(self.regression.count() as f64),
            "num_changes" => Some(self.changes as f64),
            "num_resets" => Some(self.resets as f64),
            _ => self.regression.shifted(0.0, seconds(0, self.first.time)).value(accessor, method)?,
        })
    }
}
