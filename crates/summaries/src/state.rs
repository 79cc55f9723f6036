//! The transition state of all aggregates: a [`State`], and a buffer of records that the caller allocates.
//!
//! Parallel workers and shards see interleaved times, whose time-weighted or counter summaries could not be merged. So these aggregates
//! buffer their input, partial states are combined by concatenation, and only the final function sorts and summarizes.

use crate::counter::Counter;
use crate::point::{Bounds, Packed, Point};
use crate::time_weight::{Method, TimeWeight};
use crate::{Error, FORMAT_VERSION, Result, Summary, timevector};
use serde::{Deserialize, Serialize};

/// For one group. The hexadecimal text of a full buffer must stay well below PostgreSQL's limit of 1 GB.
pub const MAX_BUFFER_BYTES: usize = 256 << 20;
pub const POINT_BYTES: usize = size_of::<Packed>();
/// A buffered summary: its first point as the sort key, its encoding, and padding.
pub const SUMMARY_BYTES: usize = 256;

/// What the final function does with the buffer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Operation {
    /// Inputs are merged on arrival, and the buffer stays empty.
    Merge,
    Rollup,
    TimeWeight(Method),
    Counter(Option<Bounds>),
    Lttb(u32),
    Timevector,
}

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct State {
    operation: Operation,
    summary: Option<Summary>,
    /// How many records at the start of the buffer `summary` covers. A growing window frame finishes the state for every row.
    summarized: usize,
}

/// The point at the start of a record.
fn key<const N: usize>(record: &[u8; N]) -> Point {
    Point::unpack(&record.as_chunks().0[0])
}

fn sort<const N: usize>(records: &mut [[u8; N]]) {
    records.sort_unstable_by(|a, b| key(a).by_time(&key(b)));
}

impl State {
    pub fn new(operation: Operation) -> Self {
        Self { operation, summary: None, summarized: 0 }
    }

    /// The state and buffer for a single summary.
    pub fn of_summary(summary: Summary) -> Result<(Self, Vec<u8>)> {
        let Some((first, _)) = summary.ends() else {
            return Ok((Self { summary: Some(summary), ..Self::new(Operation::Merge) }, Vec::new()));
        };
        let mut record = vec![0; SUMMARY_BYTES];
        record[..POINT_BYTES].copy_from_slice(&first.pack());
        postcard::to_slice(&summary, &mut record[POINT_BYTES..])?;
        Ok((Self::new(Operation::Rollup), record))
    }

    /// The caller appends the other state's buffer to this one's.
    pub fn combine(&mut self, other: &Self) -> Result<()> {
        match (&mut self.operation, other.operation) {
            (Operation::Merge, Operation::Merge) => other.summary.iter().try_for_each(|summary| self.merge(summary))?,
            (Operation::Counter(own), Operation::Counter(other)) => *own = Bounds::hull(*own, other),
            (own, other) if *own == other => {}
            (Operation::Lttb(_), _) => return Err(Error::Mismatch("resolution")),
            _ => return Err(Error::Mismatch("method")),
        }
        Ok(())
    }

    fn merge(&mut self, other: &Summary) -> Result<()> {
        match &mut self.summary {
            Some(summary) => summary.merge(other)?,
            None => self.summary = Some(*other),
        }
        Ok(())
    }

    /// The buffer follows these bytes.
    pub fn serialize(&self) -> Result<Vec<u8>> {
        Ok(postcard::to_vec(&(FORMAT_VERSION, self))?)
    }

    pub fn deserialize(bytes: &[u8]) -> Result<(Self, &[u8])> {
        let body = bytes.strip_prefix(&[FORMAT_VERSION]).ok_or(Error::Malformed("unknown state version"))?;
        Ok(postcard::take_from_bytes(body)?)
    }

    /// The records that remain to be merged, in time order. Starts over if one of them is not later than the summary.
    fn take_pending<'a, const N: usize>(&mut self, buffer: &'a mut [u8]) -> &'a [[u8; N]] {
        let records = buffer.as_chunks_mut::<N>().0;
        let end = self.summary.and_then(|summary| summary.ends()).map_or(i64::MAX, |(_, last)| last.time);
        if records.get(self.summarized..).is_none_or(|added| added.iter().any(|record| key(record).time <= end)) {
            *self = Self::new(self.operation);
        }
        let start = std::mem::replace(&mut self.summarized, records.len());
        sort(&mut records[start..]);
        &records[start..]
    }

    /// Of points with the same time, only the greatest counts.
    fn merge_points(&mut self, buffer: &mut [u8], summarize: &dyn Fn(Point) -> Summary) -> Result<()> {
        let runs = self.take_pending::<POINT_BYTES>(buffer).chunk_by(|a, b| key(a).time == key(b).time);
        runs.filter_map(<[_]>::last).try_for_each(|point| self.merge(&summarize(key(point))))
    }

    /// Emits the stored form of the result in pieces. More input may follow.
    pub fn finish(&mut self, buffer: &mut [u8], emit: &mut dyn FnMut(&[u8])) -> Result<()> {
        match self.operation {
            Operation::Merge => {}
            Operation::Rollup => {
                for record in self.take_pending::<SUMMARY_BYTES>(buffer) {
                    self.merge(&postcard::from_bytes(&record[POINT_BYTES..])?)?;
                }
            }
            Operation::TimeWeight(method) => {
                self.merge_points(buffer, &|point| Summary::TimeWeight(TimeWeight::new(method, point)))?
            }
            Operation::Counter(bounds) => {
                self.merge_points(buffer, &|point| Summary::Counter(Counter::new(point)))?;
                if let Some(Summary::Counter(counter)) = &mut self.summary {
                    *counter = counter.with_bounds(bounds)?;
                }
            }
            Operation::Lttb(resolution) => {
                let points = buffer.as_chunks_mut().0;
                sort(points);
                emit(&timevector::HEADER);
                timevector::lttb(points, resolution, emit);
            }
            Operation::Timevector => {
                emit(&timevector::HEADER);
                emit(buffer);
            }
        }
        if let Some(summary) = &self.summary {
            emit(&summary.encode()?);
        }
        Ok(())
    }
}
