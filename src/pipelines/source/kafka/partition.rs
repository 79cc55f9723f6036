//! The state of one partition, and the checks that its offsets still mean the same messages.
//!
//! A checkpoint records the topic ID, and the offset, hash and leader epoch of the last message. After each assignment
//! that message is fetched again and compared, which also works with brokers that have no topic IDs.

use super::client::{self, Client};
use super::native::Record;
use crate::pipelines::source::{Checkpoint, Seek, Trouble};
use rdkafka::Offset;
use rdkafka::error::RDKafkaErrorCode;
use std::fmt;
use std::time::{Duration, Instant};
use xxhash_rust::xxh3::xxh3_64;

const RETRY_INTERVAL: Duration = Duration::from_secs(3);

/// Stored as `hash:offset:epoch:topic ID:loaded epoch`, where each part may be empty. Version 0.2 stored only the hash.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Mark {
    pub hash: Option<u64>,
    pub offset: Option<i64>,
    pub epoch: Option<i32>,
    pub topic_id: Option<u128>,
    /// After a log truncation: the messages up to this leader epoch have been loaded.
    pub loaded_epoch: Option<i32>,
}

impl Mark {
    fn of(checkpoint: &Checkpoint) -> Self {
        let mut parts = checkpoint.state().unwrap_or_default().split(':');
        let mut next = || parts.next().unwrap_or_default();
        let hash = u64::from_str_radix(next(), 16).ok();
        Self {
            hash,
            offset: next().parse().ok().or(hash.map(|_| checkpoint.position - 1)),
            epoch: next().parse().ok().filter(|epoch| *epoch >= 0),
            topic_id: u128::from_str_radix(next(), 16).ok(),
            loaded_epoch: next().parse().ok(),
        }
    }

    fn at(&self, position: i64) -> Checkpoint {
        Checkpoint { position, mark: Some(self.to_string()) }
    }
}

impl fmt::Display for Mark {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let parts = [
            self.hash.map(|hash| format!("{hash:016x}")),
            self.offset.map(|offset| offset.to_string()),
            self.epoch.map(|epoch| epoch.to_string()),
            self.topic_id.map(|id| format!("{id:032x}")),
            self.loaded_epoch.map(|epoch| epoch.to_string()),
        ];
        f.write_str(&parts.map(Option::unwrap_or_default).join(":"))
    }
}

pub fn hash(record: &Record) -> u64 {
    xxh3_64(record.value.unwrap_or_default())
}

#[derive(Default)]
enum State {
    /// It waits for the next assignment.
    #[default]
    Ready,
    Reading,
    OutOfRange,
    /// Another message, of this leader epoch, has the offset of the last one that was read.
    Diverged(i32),
    /// Until the given time, or until the pipeline restarts.
    Suspended(Option<Instant>),
}

#[derive(Default)]
pub struct Partition {
    pub name: String,
    number: i32,
    state: State,
    /// The mark at the last assignment.
    mark: Mark,
    /// The checkpoint once everything delivered is committed. `None` until a seek to either end is resolved.
    position: Option<i64>,
    /// The offset that such a seek has led to, until it is stored.
    pub resolved: Option<i64>,
    /// The last end of the partition that was reached. Transaction markers put it after the last message.
    reached: i64,
    /// The first offset that the broker was last known to have.
    low_watermark: i64,
    pub skips_next: bool,
    pub trouble: Option<Trouble>,
    /// Set while it has no leader.
    pub unavailable: Option<Trouble>,
    pub reported_end: Option<i64>,
}

impl Partition {
    pub fn new(topic: &str, number: i32) -> Self {
        Self { name: format!("{topic}/{number}"), number, ..Self::default() }
    }

    pub fn is_ready(&self) -> bool {
        matches!(self.state, State::Ready)
    }

    pub fn is_reading(&self) -> bool {
        matches!(self.state, State::Reading)
    }

    /// Messages known to exist that have not been delivered.
    pub fn backlog(&self, client: &Client) -> i64 {
        let range = self.position.zip(client.cached_high_watermark(self.number)).filter(|_| self.is_reading());
        range.map_or(0, |(position, end)| end - position)
    }

    /// Discards what was learned since the last checkpoint.
    pub fn rewind(&mut self) {
        if !matches!(self.state, State::Suspended(_)) {
            (self.state, self.low_watermark) = (State::Ready, 0);
        }
    }

    pub fn suspend(&mut self, trouble: Trouble, retries: bool) {
        (self.state, self.trouble) =
            (State::Suspended(retries.then(|| Instant::now() + RETRY_INTERVAL)), Some(trouble));
    }

    /// Compares the state with the committed checkpoint, and returns a new one if that has to move without messages.
    pub fn reconcile(
        &mut self,
        known: &Checkpoint,
        client: &Client,
        topic_id: Option<u128>,
        skip: bool,
    ) -> Option<Checkpoint> {
        match self.state {
            State::Suspended(until) if until.is_none_or(|until| Instant::now() < until) => return None,
            State::Suspended(_) => self.state = State::Ready,
            State::Reading if self.position.is_some_and(|position| position != known.position) => {
                self.state = State::Ready
            }
            _ => {}
        }
        self.next_checkpoint(known, client, topic_id, skip).unwrap_or_else(|trouble| {
            let retries = trouble.waiting;
            self.suspend(trouble, retries);
            None
        })
    }

    fn next_checkpoint(
        &mut self,
        known: &Checkpoint,
        client: &Client,
        topic_id: Option<u128>,
        skip: bool,
    ) -> Result<Option<Checkpoint>, Trouble> {
        let (mark, position, fresh) = (Mark::of(known), known.position, Mark { topic_id, ..Mark::default() });
        let is_same_topic = mark.topic_id.zip(topic_id).map(|(then, now)| then == now);
        let recreated = ("the topic was recreated", None);
        let truncated = ("the log was truncated after a leader change", mark.epoch);
        let may_be_truncated = is_same_topic == Some(true) && mark.epoch.is_some();
        let (cause, loaded_epoch) = match (known.request(), &self.state) {
            (Some(Seek::Position(position)), _) => return Ok(Some(fresh.at(position.max(0)))),
            (Some(Seek::Timestamp(millis)), _) => {
                let end = client.watermarks(self.number)?.1;
                return Ok(Some(fresh.at(client.offset_for_time(self.number, millis)?.unwrap_or(end))));
            }
            (Some(Seek::Earliest | Seek::Latest), State::OutOfRange) => {
                return Err(Trouble::waiting(format!("could not get the offsets of partition {}", self.name)));
            }
            (Some(Seek::Earliest | Seek::Latest), _) => return Ok(None),
            _ if is_same_topic == Some(false) => recreated,
            (_, State::Diverged(epoch)) if may_be_truncated && Some(*epoch) > mark.epoch => truncated,
            (_, State::Diverged(_)) => recreated,
            (_, State::OutOfRange) => match client.watermarks(self.number)? {
                (low, _) if position < low => ("messages were deleted before they were read", None),
                (_, high) if position > high && may_be_truncated => truncated,
                (_, high) if position > high && mark.hash.is_some() => recreated,
                (_, high) if position > high => {
                    let name = &self.name;
                    return Err(Trouble::waiting(format!("partition {name} ends at offset {high}, before {position}")));
                }
                (low, _) => {
                    (self.state, self.low_watermark) = (State::Ready, low);
                    return Ok(None);
                }
            },
            (None, State::Reading) if self.reached > position => {
                self.position = Some(self.reached);
                return Ok(Some(Mark { topic_id, loaded_epoch: None, ..mark }.at(self.reached)));
            }
            _ => return Ok(None),
        };
        if !skip {
            return Err(Trouble::failing(format!(
                "partition {} cannot continue at offset {position}: {cause}. Set option \"on_loss\" to \"skip\" to continue with the messages that exist",
                self.name
            )));
        }
        let low = client.watermarks(self.number)?.0;
        self.rewind();
        Ok(Some(Mark { loaded_epoch, ..fresh }.at(low)))
    }

    /// The checkpoint for a seek that has just been resolved.
    pub fn take_resolved(&mut self, topic_id: Option<u128>) -> Option<Checkpoint> {
        self.resolved.take().map(|offset| Mark { topic_id, ..Mark::default() }.at(offset))
    }

    /// Starts reading at a checkpoint, and returns the offset to fetch from. `None` if it is suspended.
    pub fn assign(&mut self, known: &Checkpoint) -> Option<Offset> {
        if !self.is_ready() && !self.is_reading() {
            return None;
        }
        (self.state, self.reached, self.skips_next) = (State::Reading, 0, known.request() == Some(Seek::Skip));
        (self.mark, self.position) = (Mark::default(), None);
        Some(match known.request() {
            Some(Seek::Earliest) => Offset::Beginning,
            Some(Seek::Latest) => Offset::End,
            _ => {
                (self.mark, self.position) = (Mark::of(known), Some(known.position));
                Offset::Offset(self.mark.offset.filter(|last| *last >= self.low_watermark).unwrap_or(known.position))
            }
        })
    }

    fn resolve(&mut self, offset: i64) -> i64 {
        *self.position.get_or_insert_with(|| *self.resolved.insert(offset))
    }

    /// Whether a fetched record is new and must be delivered.
    #[inline]
    pub fn accepts(&mut self, record: &Record) -> bool {
        if !self.is_reading() {
            return false;
        }
        if record.offset >= self.resolve(record.offset) {
            return self.mark.loaded_epoch.is_none_or(|loaded| record.epoch > loaded);
        }
        if self.mark.offset == Some(record.offset) && self.mark.hash != Some(hash(record)) {
            self.state = State::Diverged(record.epoch);
        }
        false
    }

    pub fn delivered(&mut self, offset: i64) {
        (self.position, self.trouble) = (Some(offset + 1), None);
    }

    pub fn handle_error(&mut self, code: RDKafkaErrorCode, message: &str, offset: i64) {
        use RDKafkaErrorCode::{AutoOffsetReset, LogTruncation, OffsetOutOfRange, PartitionEOF};
        match code {
            _ if !self.is_reading() => {}
            PartitionEOF => {
                self.resolve(offset);
                (self.reached, self.trouble, self.mark.loaded_epoch) = (offset, None, None);
            }
            AutoOffsetReset | OffsetOutOfRange | LogTruncation => self.state = State::OutOfRange,
            // librdkafka continues after a corrupt record batch, which would lose its messages.
            _ => {
                let what = format!("could not read partition {}: {message}", self.name);
                self.suspend(Trouble { what, waiting: !client::is_permanent(code) }, true);
            }
        }
    }
}
