//! Central moments of one variable, and linear regression of two.
//!
//! Merging uses the distance between the means. Sums of raw powers would lose all digits when the mean is large compared with the spread.

use crate::{Error, Result, divide};
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct Moments {
    count: u64,
    sum: f64,
    /// Unlike `sum / count`, this is exact for equal values, so that their variance is zero.
    mean: f64,
    /// Sums of the second, third and fourth powers of the deviations from the mean.
    m2: f64,
    m3: f64,
    m4: f64,
}

impl Moments {
    pub fn new(value: f64) -> Self {
        let deviation = if value.is_finite() { 0.0 } else { f64::NAN };
        Self { count: 1, sum: value, mean: value, m2: deviation, m3: deviation, m4: deviation }
    }

    pub(crate) fn is_valid(&self) -> bool {
        self.count > 0 && (self.m2 >= 0.0 || self.m2.is_nan())
    }

    pub(crate) fn merge(&mut self, other: &Self) {
        let total = self.count as f64 + other.count as f64;
        let (a, b) = (self.count as f64 / total, other.count as f64 / total);
        let distance = other.mean - self.mean;
        let square = distance * distance;
        let between = square * self.count as f64 * other.count as f64 / total;
        self.m4 += other.m4
            + between * square * (a * a - a * b + b * b)
            + 6.0 * square * (a * a * other.m2 + b * b * self.m2)
            + 4.0 * distance * (a * other.m3 - b * self.m3);
        self.m3 += other.m3 + between * distance * (a - b) + 3.0 * distance * (a * other.m2 - b * self.m2);
        self.m2 += other.m2 + between;
        self.mean += distance * other.count as f64 / total;
        self.sum += other.sum;
        self.count = self.count.saturating_add(other.count);
    }

    fn shifted(self, offset: f64) -> Self {
        Self { sum: self.sum + offset * self.count as f64, mean: self.mean + offset, ..self }
    }

    /// Divides by the degrees of freedom.
    fn normalize(&self, sum: f64, method: &str) -> Result<Option<f64>> {
        match method.to_ascii_lowercase().as_str() {
            "population" | "pop" => Ok(divide(sum, self.count as f64)),
            "sample" | "samp" => Ok(divide(sum, self.count as f64 - 1.0)),
            _ => Err(Error::unknown("statistical method", method, "sample and population")),
        }
    }

    fn standardize(&self, sum: f64, order: f64, method: &str) -> Result<Option<f64>> {
        let moments = self.normalize(sum, method)?.zip(self.normalize(self.m2, method)?);
        Ok(moments.and_then(|(moment, variance)| divide(moment, variance.powf(order / 2.0))))
    }

    pub(crate) fn value(&self, accessor: &str, method: &str) -> Result<Option<f64>> {
        match accessor {
            "num_vals" => Ok(Some(self.count as f64)),
            "sum" => Ok(Some(self.sum)),
            "average" => Ok(Some(self.sum / self.count as f64)),
            "variance" => self.normalize(self.m2, method),
            "stddev" => Ok(self.normalize(self.m2, method)?.map(f64::sqrt)),
            "skewness" => self.standardize(self.m3, 3.0, method),
            "kurtosis" => self.standardize(self.m4, 4.0, method),
            _ => Err(Error::unknown_accessor(accessor)),
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct Regression {
    y: Moments,
    x: Moments,
    /// Sum of the products of the deviations.
    comoment: f64,
}

impl Regression {
    pub fn new(y: f64, x: f64) -> Self {
        let (y, x) = (Moments::new(y), Moments::new(x));
        Self { y, x, comoment: y.m2 * x.m2 }
    }

    pub(crate) fn is_valid(&self) -> bool {
        self.y.is_valid() && self.x.is_valid() && self.y.count == self.x.count
    }

    pub(crate) fn count(&self) -> u64 {
        self.x.count
    }

    pub(crate) fn merge(&mut self, other: &Self) {
        let (own, added) = (self.count() as f64, other.count() as f64);
        let distances = (other.x.mean - self.x.mean) * (other.y.mean - self.y.mean);
        self.comoment += other.comoment + distances * own * added / (own + added);
        self.y.merge(&other.y);
        self.x.merge(&other.x);
    }

    /// As if the offsets had been added to every input.
    pub(crate) fn shifted(self, y: f64, x: f64) -> Self {
        Self { y: self.y.shifted(y), x: self.x.shifted(x), ..self }
    }

    fn slope(&self) -> Option<f64> {
        divide(self.comoment, self.x.m2)
    }

    pub(crate) fn x_intercept(&self) -> Option<f64> {
        Some(self.x.mean - divide(self.y.mean, self.slope()?)?)
    }

    /// Undefined results are those of PostgreSQL's `regr_*` aggregates.
    pub(crate) fn value(&self, accessor: &str, method: &str) -> Result<Option<f64>> {
        let correlation = (self.x.m2 != 0.0 && self.y.m2 != 0.0)
            .then(|| (self.comoment / self.x.m2.sqrt() / self.y.m2.sqrt()).clamp(-1.0, 1.0));
        match (accessor, accessor.rsplit_once('_')) {
            (_, Some((name, "x"))) => self.x.value(name, method),
            (_, Some((name, "y"))) => self.y.value(name, method),
            ("num_vals", _) => Ok(Some(self.count() as f64)),
            ("covariance", _) => self.x.normalize(self.comoment, method),
            ("slope", _) => Ok(self.slope()),
            ("intercept", _) => Ok(self.slope().map(|slope| self.y.mean - slope * self.x.mean)),
            ("x_intercept", _) => Ok(self.x_intercept()),
            ("corr", _) => Ok(correlation),
            ("determination_coeff", _) => Ok(self.slope().map(|_| correlation.map_or(1.0, |r| r * r))),
            _ => Err(Error::unknown_accessor(accessor)),
        }
    }
}
