//! The state of one partition, and the checks that its offsets still mean the same messages.
//!
//! A checkpoint records the topic ID, and the offset, hash and leader epoch of the last message. After each assignment
//! that message is fetched again and compared, which also works with brokers that have no topic IDs. If it is gone, the
//! leader is asked where that epoch ends (KIP-320), since only that tells compaction or retention from a truncation.
//!
//! After a seek there is no last message. The checkpoint then has an *anchor*: its offset, with the leader's epoch at that
//! time. The same question tells whether the log before the anchor is still that leader's.

use super::client::{self, Client, LogEnd};
use super::native::Record;
use crate::pipelines::source::{Checkpoint, Seek, Trouble};
use rdkafka::Offset;
use rdkafka::error::RDKafkaErrorCode;
use std::cmp::Ordering;
use std::fmt;
use std::rc::Rc;
use std::time::{Duration, Instant};
use xxhash_rust::xxh3::xxh3_64;

const RETRY_INTERVAL: Duration = Duration::from_secs(3);
/// After this long without the leader's answer, the status names the partition.
const VALIDATION_TIMEOUT: Duration = Duration::from_secs(15);

/// Stored as `hash:offset:epoch:topic ID:loaded epoch`, where each part may be empty, and `:anchor` if there is one.
/// Version 0.2 stored only the hash.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Mark {
    pub hash: Option<u64>,
    pub offset: Option<i64>,
    pub epoch: Option<i32>,
    pub topic_id: Option<u128>,
    /// After a log truncation: the messages up to this leader epoch have been loaded.
    pub loaded_epoch: Option<i32>,
    /// Instead of a last message: the offset before which the log was that of the leader of `epoch`.
    pub anchor: Option<i64>,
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
            anchor: next().parse().ok(),
        }
    }

    /// The end of the part of the log that `epoch` vouches for.
    fn end(&self) -> Option<i64> {
        self.offset.map(|last| last + 1).or(self.anchor)
    }

    /// Adds an anchor, unless nothing precedes the position, the log ends before it, or the broker has no epochs.
    fn anchored(self, position: i64, end: LogEnd) -> Self {
        match end.epoch {
            Some(epoch) if (1..=end.offset).contains(&position) => {
                Self { epoch: Some(epoch), anchor: Some(position), ..self }
            }
            _ => self,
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
        f.write_str(&parts.map(Option::unwrap_or_default).join(":"))?;
        self.anchor.map_or(Ok(()), |anchor| write!(f, ":{anchor}"))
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
    /// A message of this leader epoch shows that the log before the checkpoint is not the one that was read.
    Diverged(i32),
    /// Until the given time, or until the pipeline restarts.
    Suspended(Option<Instant>),
}

/// Whether the log still contains the last message that was read, or has lost it for a harmless reason.
#[derive(Default, Clone, Copy, PartialEq, Eq)]
enum Continuity {
    #[default]
    Confirmed,
    /// Nothing has been fetched since the assignment.
    Unknown,
    /// The anchor was confirmed, but no message has followed it, so the leader may change again.
    Idle,
    /// The fetched messages do not tell, and are ignored until the leader has been asked.
    Doubtful,
    /// The leader has been asked about the log before this offset, at this time. Any message confirms it.
    Asked(i64, Instant),
}

#[derive(Default, Clone)]
pub struct PartitionId {
    pub topic: Rc<str>,
    pub number: i32,
}

#[derive(Default)]
pub struct Partition {
    pub name: String,
    pub id: PartitionId,
    state: State,
    continuity: Continuity,
    /// The mark at the last assignment.
    mark: Mark,
    /// The checkpoint once everything delivered is committed. `None` until a seek to the start is resolved.
    position: Option<i64>,
    /// The offset that such a seek has led to, until it is stored.
    pub resolved: Option<i64>,
    /// The last end of the partition that was reached. Transaction markers put it after the last message.
    reached: i64,
    /// The first offset that the broker was last known to have.
    low_watermark: i64,
    /// The last position for which the broker was asked for an anchor.
    anchor_attempt: i64,
    pub skips_next: bool,
    pub trouble: Option<Trouble>,
    /// Set while it has no leader.
    pub unavailable: Option<Trouble>,
    pub reported_end: Option<i64>,
}

impl Partition {
    pub fn new(id: PartitionId) -> Self {
        Self { name: format!("{}/{}", id.topic, id.number), id, ..Self::default() }
    }

    pub fn is_ready(&self) -> bool {
        matches!(self.state, State::Ready)
    }

    pub fn is_reading(&self) -> bool {
        matches!(self.state, State::Reading)
    }

    pub fn reading_position(&self) -> Option<i64> {
        self.position.filter(|_| self.is_reading())
    }

    /// Whether its offsets have turned out invalid, for which a recreated topic may be the cause.
    pub fn is_lost(&self) -> bool {
        matches!(self.state, State::OutOfRange | State::Diverged(_))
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
            State::Reading => self.verify(client),
            _ => {}
        }
        self.next_checkpoint(known, client, topic_id, skip).unwrap_or_else(|trouble| {
            let retries = trouble.waiting;
            self.suspend(trouble, retries);
            None
        })
    }

    /// Asks the leader if the fetched messages leave a doubt.
    fn verify(&mut self, client: &Client) {
        let (Some(end), Some(epoch)) = (self.mark.end(), self.mark.epoch) else { return };
        let unverified = || Trouble::waiting(format!("could not verify the offsets of partition {}", self.name));
        match self.continuity {
            Continuity::Doubtful => {
                // Once retention has removed all of an epoch, the leader reports the start of the log as its end.
                let offset = end.max(self.low_watermark);
                self.continuity = Continuity::Asked(offset, Instant::now());
                if !client.validate(&self.id, offset, epoch) {
                    self.suspend(unverified(), true);
                }
            }
            // librdkafka repeats the request without reporting its errors.
            Continuity::Asked(_, since) if since.elapsed() >= VALIDATION_TIMEOUT => self.trouble = Some(unverified()),
            _ => {}
        }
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
            (Some(Seek::Position(position)), _) => {
                let position = position.max(0);
                return Ok(Some(fresh.anchored(position, self.log_end(client)?).at(position)));
            }
            (Some(Seek::Timestamp(millis)), _) => {
                let end = client.watermarks(&self.id)?.1;
                let position = client.offset_for_time(&self.id, millis)?.unwrap_or(end);
                return Ok(Some(fresh.anchored(position, self.log_end(client)?).at(position)));
            }
            (Some(Seek::Latest), _) => {
                let end = self.log_end(client)?;
                return Ok(Some(fresh.anchored(end.offset, end).at(end.offset)));
            }
            (Some(Seek::Earliest), State::OutOfRange) => {
                return Err(Trouble::waiting(format!("could not get the offsets of partition {}", self.name)));
            }
            (Some(Seek::Earliest), _) => return Ok(None),
            _ if is_same_topic == Some(false) => recreated,
            (_, State::Diverged(epoch)) if may_be_truncated && Some(*epoch) > mark.epoch => truncated,
            (_, State::Diverged(_)) => recreated,
            (_, State::OutOfRange) => match client.watermarks(&self.id)? {
                (low, _) if position < low => ("messages were deleted before they were read", None),
                (_, high) if position > high && may_be_truncated => truncated,
                (_, high) if position > high && mark.end().is_some() => recreated,
                (_, high) if position > high => {
                    let name = &self.name;
                    return Err(Trouble::waiting(format!("partition {name} ends at offset {high}, before {position}")));
                }
                (low, _) if matches!(self.continuity, Continuity::Asked(offset, _) if offset >= low) => {
                    if may_be_truncated {
                        truncated
                    } else {
                        recreated
                    }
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
            // Its position has come from the log's start, from transaction markers, or from a seek beyond the end.
            (None, State::Reading)
                if mark.end().is_none() && self.reached == position && self.anchor_attempt != position =>
            {
                let anchored = Mark { topic_id, loaded_epoch: None, ..mark }.anchored(position, self.log_end(client)?);
                self.anchor_attempt = position;
                if anchored.anchor.is_none() {
                    return Ok(None);
                }
                self.rewind();
                return Ok(Some(anchored.at(position)));
            }
            _ => return Ok(None),
        };
        if !skip {
            return Err(Trouble::failing(format!(
                "partition {} cannot continue at offset {position}: {cause}. Set option \"on_loss\" to \"skip\" to continue with the messages that exist",
                self.name
            )));
        }
        let low = client.watermarks(&self.id)?.0;
        self.rewind();
        Ok(Some(Mark { loaded_epoch, ..fresh }.at(low)))
    }

    /// Does not wait for a leader that is known to be missing.
    fn log_end(&self, client: &Client) -> Result<LogEnd, Trouble> {
        match &self.unavailable {
            Some(trouble) => Err(trouble.clone()),
            None => client.log_end(&self.id),
        }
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
        self.continuity = Continuity::Confirmed;
        Some(match known.request() {
            Some(Seek::Earliest) => Offset::Beginning,
            _ => {
                (self.mark, self.position) = (Mark::of(known), Some(known.position));
                if self.mark.end().is_some_and(|end| end <= known.position) && self.mark.epoch.is_some() {
                    self.continuity = Continuity::Unknown;
                }
                let first = self.mark.offset.or(self.mark.anchor);
                let start = first.map_or(known.position, |first| first.max(self.low_watermark));
                Offset::Offset(start.min(known.position))
            }
        })
    }

    fn resolve(&mut self, offset: i64) -> i64 {
        *self.position.get_or_insert_with(|| *self.resolved.insert(offset))
    }

    /// Whether a fetched record is new and must be delivered.
    #[inline]
    pub fn accepts(&mut self, record: &Record) -> bool {
        if !self.is_reading() || self.continuity == Continuity::Doubtful {
            return false;
        }
        let is_new = record.offset >= self.resolve(record.offset);
        if !is_new || self.continuity != Continuity::Confirmed {
            self.compare(record, is_new);
        }
        is_new
            && self.is_reading()
            && self.continuity == Continuity::Confirmed
            && self.mark.loaded_epoch.is_none_or(|loaded| record.epoch > loaded)
    }

    /// Checks a record against the mark. Epochs never decrease within a log, and only one leader writes in each.
    fn compare(&mut self, record: &Record, is_new: bool) {
        let Some(first) = self.mark.offset.or(self.mark.anchor).filter(|first| record.offset >= *first) else { return };
        let epochs = self.mark.epoch.filter(|_| record.epoch >= 0).map(|marked| record.epoch.cmp(&marked));
        // An anchor has the leader's epoch, which may be later than that of the messages after it.
        let has_message = self.mark.offset.is_some();
        // Between the last message and the checkpoint, there were only transaction markers and aborted messages.
        let is_unexpected =
            if has_message && record.offset == first { self.mark.hash != Some(hash(record)) } else { !is_new };
        if is_unexpected || has_message && epochs == Some(Ordering::Less) {
            self.state = State::Diverged(record.epoch);
        } else if matches!(self.continuity, Continuity::Unknown | Continuity::Idle) && epochs == Some(Ordering::Greater)
        {
            self.continuity = Continuity::Doubtful;
        } else {
            self.continuity = Continuity::Confirmed;
        }
    }

    pub fn delivered(&mut self, offset: i64) {
        (self.position, self.trouble) = (Some(offset + 1), None);
    }

    pub fn handle_error(&mut self, code: RDKafkaErrorCode, message: &str, offset: i64) {
        use RDKafkaErrorCode::{AutoOffsetReset, LogTruncation, OffsetOutOfRange, PartitionEOF};
        match code {
            _ if !self.is_reading() => {}
            PartitionEOF if matches!(self.continuity, Continuity::Unknown | Continuity::Doubtful) => {
                self.continuity = Continuity::Doubtful;
            }
            PartitionEOF => {
                let is_idle = self.mark.anchor.is_some() && self.continuity != Continuity::Confirmed;
                self.continuity = if is_idle { Continuity::Idle } else { Continuity::Confirmed };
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
