//! What the fixed-size summaries have in common: the stored format, merging, and accessors by their SQL names.

use crate::candlestick::Candlestick;
use crate::counter::Counter;
use crate::point::{Bounds, Point, are_ordered};
use crate::statistics::{Moments, Regression};
use crate::time_weight::{TimeWeight, unit_in_seconds};
use crate::{Error, FORMAT_VERSION, Result, timevector};
use serde::{Deserialize, Serialize};

/// The position of a variant is its stored tag.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub enum Summary {
    TimeWeight(TimeWeight),
    Counter(Counter),
    Moments(Moments),
    Regression(Regression),
    Candlestick(Candlestick),
}

impl<Read, Finish> From<postcard::DeserializerError<Read, Finish>> for Error {
    fn from(_: postcard::DeserializerError<Read, Finish>) -> Self {
        Self::Malformed("truncated or invalid data")
    }
}

impl<Write, Finish> From<postcard::SerializerError<Write, Finish>> for Error {
    fn from(_: postcard::SerializerError<Write, Finish>) -> Self {
        Self::Malformed("summary exceeds its size limit")
    }
}

/// Checks that the bytes are a value of the SQL type with this name.
pub fn validate(type_name: &str, stored: &[u8]) -> Result<()> {
    if type_name == "timevector" {
        return timevector::points(stored).map(drop);
    }
    (Summary::decode(stored)?.type_name() == type_name).ok_or(Error::Malformed("summary of another type"))
}

impl Summary {
    fn type_name(&self) -> &'static str {
        match self {
            Self::TimeWeight(_) => "timeweightsummary",
            Self::Counter(_) => "countersummary",
            Self::Moments(_) => "statssummary1d",
            Self::Regression(_) => "statssummary2d",
            Self::Candlestick(_) => "candlestick",
        }
    }

    pub fn encode(&self) -> Result<Vec<u8>> {
        Ok(postcard::to_vec(&(FORMAT_VERSION, self))?)
    }

    pub fn decode(stored: &[u8]) -> Result<Self> {
        let body = stored.strip_prefix(&[FORMAT_VERSION]).ok_or(Error::Malformed("unknown format version"))?;
        let (summary, []) = postcard::take_from_bytes(body)? else { return Err(Error::Malformed("trailing data")) };
        let is_valid = match &summary {
            Self::TimeWeight(weight) => are_ordered(&[weight.first, weight.last]),
            Self::Counter(counter) => counter.is_valid(),
            Self::Moments(moments) => moments.is_valid(),
            Self::Regression(regression) => regression.is_valid(),
            Self::Candlestick(candlestick) => candlestick.is_valid(),
        };
        is_valid.then_some(summary).ok_or(Error::Malformed("inconsistent fields"))
    }

    /// The first and last point, for the summaries that must be merged in time order.
    pub(crate) fn ends(&self) -> Option<(Point, Point)> {
        match self {
            Self::TimeWeight(TimeWeight { first, last, .. }) | Self::Counter(Counter { first, last, .. }) => {
                Some((*first, *last))
            }
            _ => None,
        }
    }

    fn require_same_method(&self, other: &Self) -> Result<()> {
        match (self, other) {
            (Self::TimeWeight(own), Self::TimeWeight(other)) if own.method != other.method => {
                Err(Error::Mismatch("method"))
            }
            _ => Ok(()),
        }
    }

    pub(crate) fn merge(&mut self, other: &Self) -> Result<()> {
        self.require_same_method(other)?;
        if let Some(((_, last), (first, _))) = self.ends().zip(other.ends())
            && first.time <= last.time
        {
            return Err(Error::Overlap { end: last.time, start: first.time });
        }
        match (self, other) {
            (Self::TimeWeight(own), Self::TimeWeight(other)) => own.append(other),
            (Self::Counter(own), Self::Counter(other)) => own.append(other),
            (Self::Moments(own), Self::Moments(other)) => own.merge(other),
            (Self::Regression(own), Self::Regression(other)) => own.merge(other),
            (Self::Candlestick(own), Self::Candlestick(other)) => own.merge(other),
            _ => return Err(Error::Mismatch("summary type")),
        }
        Ok(())
    }

    /// `option` is the accessor's method or unit, if it has one. `None` means that the result is undefined.
    pub fn value(&self, accessor: &str, option: &str) -> Result<Option<f64>> {
        match (self, accessor) {
            (_, "first_val") => Ok(self.ends().map(|(first, _)| first.value)),
            (_, "last_val") => Ok(self.ends().map(|(_, last)| last.value)),
            (Self::TimeWeight(weight), "average") => Ok(weight.area().per_second()),
            (Self::TimeWeight(weight), "integral") => Ok(Some(weight.area().amount / unit_in_seconds(option)?)),
            (Self::TimeWeight(_), _) => Err(Error::unknown_accessor(accessor)),
            (Self::Counter(counter), _) => counter.value(accessor, option),
            (Self::Moments(moments), _) => moments.value(accessor, option),
            (Self::Regression(regression), _) => regression.value(accessor, option),
            (Self::Candlestick(candlestick), _) => candlestick.value(accessor),
        }
    }

    pub fn time(&self, accessor: &str) -> Result<Option<i64>> {
        match (self, accessor.trim_end_matches("_time")) {
            (Self::Candlestick(candlestick), name) => Ok(Some(candlestick.point(name)?.time)),
            (Self::Counter(counter), "counter_zero") => Ok(counter.zero_time()),
            (_, "first") => Ok(self.ends().map(|(first, _)| first.time)),
            (_, "last") => Ok(self.ends().map(|(_, last)| last.time)),
            _ => Err(Error::unknown_accessor(accessor)),
        }
    }

    /// Like [`Self::value`], for the whole of a bucket, given the summaries before and after it.
    pub fn interpolate(
        &self,
        accessor: &str,
        unit: &str,
        bucket: Bounds,
        neighbors: [Option<Self>; 2],
    ) -> Result<Option<f64>> {
        if !bucket.is_finite() {
            return Err(Error::InfiniteTime);
        }
        neighbors.iter().flatten().try_for_each(|neighbor| self.require_same_method(neighbor))?;
        let [previous, next] = neighbors.map(|neighbor| neighbor?.ends());
        let (before, after) = (previous.map(|(_, last)| last), next.map(|(first, _)| first));
        let (first, last) = self.ends().unzip();
        for (point, allowed, what) in [
            (first, bucket.start..=i64::MAX, "the summary starts before the interval"),
            (last, i64::MIN..=bucket.end, "the summary ends after the interval"),
            (before, i64::MIN..=bucket.start, "prev ends after the start of the interval"),
            (after, bucket.end..=i64::MAX, "next starts before the end of the interval"),
        ] {
            if let Some(point) = point.filter(|point| !allowed.contains(&point.time)) {
                return Err(Error::Misplaced { what, time: point.time });
            }
        }
        let total = match self {
            Self::TimeWeight(weight) => weight.interpolate(bucket, before, after),
            Self::Counter(counter) => counter.interpolate(bucket, before, after),
            _ => return Err(Error::unknown_accessor(accessor)),
        };
        match accessor {
            "average" | "rate" => Ok(total.per_second()),
            "integral" => Ok(Some(total.amount / unit_in_seconds(unit)?)),
            "delta" => Ok(Some(total.amount)),
            _ => Err(Error::unknown_accessor(accessor)),
        }
    }
}
