//! Open, high, low and close prices, with the traded volume.

use crate::point::{Point, are_ordered};
use crate::{Error, Result, divide};
use serde::{Deserialize, Serialize};
use std::cmp::{max_by, min_by};

#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct Candlestick {
    open: Point,
    high: Point,
    low: Point,
    close: Point,
    /// The sums of volume and of price times volume, over the inputs that have a volume.
    traded: Option<(f64, f64)>,
}

impl Candlestick {
    pub fn of_trade(trade: Point, volume: Option<f64>) -> Self {
        let traded = volume.map(|volume| (volume, trade.value * volume));
        Self { open: trade, high: trade, low: trade, close: trade, traded }
    }

    /// The volume counts at the typical price: the mean of high, low and close.
    pub fn of_period([open, high, low, close]: [Point; 4], volume: Option<f64>) -> Self {
        let typical = (high.value + low.value + close.value) / 3.0;
        Self { open, high, low, close, traded: volume.map(|volume| (volume, typical * volume)) }
    }

    pub(crate) fn is_valid(&self) -> bool {
        are_ordered(&[self.open, self.high, self.close]) && are_ordered(&[self.open, self.low, self.close])
    }

    /// The two may overlap. A repeated high or low keeps its earliest time.
    pub(crate) fn merge(&mut self, other: &Self) {
        self.open = min_by(self.open, other.open, Point::by_time);
        self.close = max_by(self.close, other.close, Point::by_time);
        self.high = min_by(self.high, other.high, |a, b| b.by_value(a).then(a.by_time(b)));
        self.low = min_by(self.low, other.low, |a, b| a.by_value(b).then(a.by_time(b)));
        self.traded = self.traded.into_iter().chain(other.traded).reduce(|a, b| (a.0 + b.0, a.1 + b.1));
    }

    pub(crate) fn point(&self, name: &str) -> Result<Point> {
        match name {
            "open" => Ok(self.open),
            "high" => Ok(self.high),
            "low" => Ok(self.low),
            "close" => Ok(self.close),
            _ => Err(Error::unknown_accessor(name)),
        }
    }

    pub(crate) fn value(&self, accessor: &str) -> Result<Option<f64>> {
        Ok(match accessor {
            "volume" => self.traded.map(|(volume, _)| volume),
            "vwap" => self.traded.and_then(|(volume, turnover)| divide(turnover, volume)),
            _ => Some(self.point(accessor)?.value),
        })
    }
}
