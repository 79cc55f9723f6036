//! Kafka topics. All partitions are assigned directly and read from the pipeline's checkpoints; the consumer group's
//! offsets are only written, for monitoring.

mod client;
mod decode;
mod fetch_size;
mod group_offsets;
mod http;
mod native;
mod oauth;
mod partition;
mod registry;
mod topic;

use super::batch::{Header, Marker};
use super::{Batch, Checkpoints, Context, Origin, Polled, Source, Trouble};
use crate::pg::check_for_interrupts;
use client::Client;
use decode::{Decoded, Decoder};
use fetch_size::FetchSize;
use group_offsets::GroupOffsets;
use native::{EventData, Record};
use orochi_formats::{EXCERPT_BYTES, Layout, MAX_MESSAGE_BYTES, Malformed};
use partition::{Mark, Partition};
use rdkafka::Offset;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::{Duration, Instant};
use topic::Topic;

/// How long a poll collects messages at most, and how long it waits for another one once it has some.
const BATCH_TIMEOUT: Duration = Duration::from_millis(200);
const LINGER: Duration = Duration::from_millis(5);
/// Metadata reveals new partitions, a recreated topic and an unreachable cluster.
const METADATA_INTERVAL: Duration = Duration::from_secs(2);
/// The interval while there is a backlog, during which requests would only cost throughput.
const BUSY_METADATA_INTERVAL: Duration = Duration::from_secs(15);
/// Topics take turns, at least this far apart, since each request waits behind a fetch.
const MIN_METADATA_SPACING: Duration = Duration::from_millis(500);
/// With this many messages waiting at the brokers, a batch that is not full shows that fetches are too small.
const MIN_BACKLOG: i64 = 1000;

pub struct Topics {
    context: Context,
    layout: Layout,
    client: Client,
    fetch_size: FetchSize,
    decoder: Decoder,
    group_offsets: Option<GroupOffsets>,
    /// Ordered by name.
    topics: Vec<Topic>,
    /// How many partitions the client is fetching.
    assigned: usize,
    /// The time of the last metadata request, and the topic whose turn is next.
    refreshed: Instant,
    next_refresh: usize,
    needs_new_client: bool,
    /// A batch that waits until the checkpoints at its start are stored.
    held: Option<Batch>,
}

/// The partitions of the topics that can be read.
fn partitions(topics: &mut [Topic]) -> impl Iterator<Item = &mut Partition> {
    topics.iter_mut().filter(|topic| topic.trouble.is_none()).flat_map(|topic| topic.partitions.values_mut())
}

fn find<'a>(topics: &'a mut [Topic], name: &str) -> Option<&'a mut Topic> {
    let index = topics.binary_search_by(|topic| (*topic.name).cmp(name)).ok()?;
    topics.get_mut(index)
}

impl Topics {
    pub fn new(context: Context) -> Result<Self, Trouble> {
        let fetch_size = FetchSize::default();
        let layout =
            Layout::of_messages(context.format, &context.options, &context.fields).map_err(Trouble::failing)?;
        let names = BTreeSet::from_iter(context.options.list("topic").unwrap_or_default());
        if names.is_empty() {
            return Err(Trouble::failing("option \"topic\" names no topic"));
        }
        Ok(Self {
            decoder: Decoder::new(&context, &layout)?,
            layout,
            client: Client::new(&context, fetch_size.current)?,
            group_offsets: GroupOffsets::new(&context),
            context,
            fetch_size,
            topics: names.iter().map(|name| Topic::new(name)).collect(),
            assigned: 0,
            refreshed: Instant::now(),
            next_refresh: 0,
            needs_new_client: false,
            held: None,
        })
    }

    /// Discards everything fetched since the checkpoints.
    fn rewind(&mut self) {
        self.held = None;
        partitions(&mut self.topics).for_each(Partition::rewind);
    }

    /// Requests the metadata of the stale topics. Fails if no topic can be read.
    fn refresh_metadata(&mut self) -> Result<(), Trouble> {
        for index in 0..self.topics.len() {
            if self.topics[index].is_stale {
                self.refresh_topic(index)?;
                self.refreshed = Instant::now();
            }
        }
        if self.topics.iter().any(|topic| topic.trouble.is_none()) {
            return Ok(());
        }
        self.topics.iter_mut().for_each(|topic| topic.is_stale = true);
        // Keeps events from piling up.
        self.collect();
        self.trouble().map_or(Ok(()), Err)
    }

    fn refresh_topic(&mut self, index: usize) -> Result<(), Trouble> {
        check_for_interrupts();
        // librdkafka's cached leader epochs would not fit a new topic of the same name.
        let error = match self.client.metadata(&self.topics[index]) {
            Ok(metadata) => {
                if self.topics[index].update(metadata) {
                    self.needs_new_client = true;
                    self.rewind();
                }
                return Ok(());
            }
            Err(error) => error,
        };
        let code = error.rdkafka_error_code();
        if !code.is_some_and(client::concerns_topic) {
            self.topics.iter_mut().for_each(|topic| topic.is_stale = true);
            self.rewind();
            // The cause of a failed connection is among the queued events.
            self.collect();
            return Err(self.client.explain(&error, &self.topics[index].name));
        }
        if self.topics[index].trouble.is_none() {
            self.rewind();
        }
        let topic = &mut self.topics[index];
        if code.is_some_and(client::is_missing) && !topic.partitions.is_empty() {
            self.needs_new_client = true;
            topic.partitions.clear();
        }
        topic.trouble = Some(self.client.explain(&error, &topic.name));
        topic.is_stale = false;
        Ok(())
    }

    /// Checkpoints of new partitions, and those that move without messages.
    fn reconcile(&mut self, checkpoints: &Checkpoints) -> Checkpoints {
        let readable = self.topics.iter_mut().filter(|topic| topic.trouble.is_none());
        readable.flat_map(|topic| topic.reconcile(checkpoints, &self.client, &self.context.options)).collect()
    }

    fn assign(&mut self, checkpoints: &Checkpoints) -> Result<(), Trouble> {
        if self.needs_new_client {
            self.client = Client::new(&self.context, self.fetch_size.current)?;
            (self.needs_new_client, self.assigned) = (false, 0);
            self.client.refresh_token(&self.context)?;
            self.group_offsets.iter_mut().for_each(GroupOffsets::repeat);
        }
        let reading = partitions(&mut self.topics).filter(|partition| partition.is_reading()).count();
        if reading == self.assigned && !partitions(&mut self.topics).any(|partition| partition.is_ready()) {
            return Ok(());
        }
        let start = |partition: &mut Partition| {
            Some((partition.id.clone(), partition.assign(checkpoints.get(&partition.name)?)?))
        };
        let offsets: Vec<_> = partitions(&mut self.topics).filter_map(start).collect();
        self.assigned = offsets.len();
        self.client.assign(&offsets).inspect_err(|_| self.rewind())
    }

    fn collect(&mut self) -> Batch {
        let (mut batch, mut origins, deadline) = (Batch::default(), BTreeMap::new(), Instant::now() + BATCH_TIMEOUT);
        let native = &self.client.native;
        while !batch.is_full() {
            check_for_interrupts();
            let wait = || {
                let left = deadline.checked_duration_since(Instant::now())?;
                native.poll(if batch.is_empty() { left } else { LINGER })
            };
            let Some(mut event) = native.poll(Duration::ZERO).or_else(wait) else { break };
            match event.data() {
                EventData::Record(record) => {
                    let Some(topic) = find(&mut self.topics, record.topic) else { continue };
                    let Some(partition) = topic.partitions.get_mut(&record.partition) else { continue };
                    if !partition.accepts(&record) {
                        topic.is_stale |= partition.is_lost();
                        continue;
                    }
                    let decoded = match self.decoder.decode(&record) {
                        Err(trouble) if partition.skips_next => {
                            Decoded { error: Some(Box::new(Malformed::Invalid(trouble.what))), ..Decoded::default() }
                        }
                        Err(trouble) => {
                            partition.suspend(trouble, true);
                            continue;
                        }
                        Ok(decoded) => decoded,
                    };
                    let origin = *origins.entry((Rc::clone(&topic.name), record.partition)).or_insert_with(|| {
                        let (name, layout, marker) = (partition.name.clone(), self.layout.clone(), marker(topic.id));
                        batch.origins.push(Rc::new(Origin { name, partition: Some(record.partition), layout, marker }));
                        batch.origins.len() - 1
                    });
                    append(&mut batch, origin, &record, decoded, std::mem::take(&mut partition.skips_next));
                    partition.delivered(record.offset);
                }
                EventData::Error { code, message, at: Some((topic, number, offset)) } => {
                    let Some(topic) = find(&mut self.topics, &topic) else { continue };
                    let Some(partition) = topic.partitions.get_mut(&number) else { continue };
                    partition.handle_error(code, &message, offset);
                    topic.is_stale |= partition.is_lost();
                }
                EventData::ConnectionFailure(line) => self.client.note_failure(&line),
                EventData::Statistics(json) => self.fetch_size.observe(&json),
                // librdkafka reconnects by itself, and the next metadata request reports a lasting failure.
                EventData::Error { .. } | EventData::Other => {}
            }
        }
        batch
    }

    fn take_resolved(&mut self) -> Checkpoints {
        self.topics.iter_mut().flat_map(Topic::take_resolved).collect()
    }

    /// Leaves the next batch in `held`, unless it returns checkpoints that must change first.
    fn fetch(&mut self, checkpoints: &Checkpoints) -> Result<Checkpoints, Trouble> {
        self.client.refresh_token(&self.context)?;
        self.refresh_metadata()?;
        let updates = self.reconcile(checkpoints);
        if !updates.is_empty() {
            return Ok(updates);
        }
        self.assign(checkpoints)?;
        let batch = self.collect();
        let has_backlog = !batch.is_empty()
            && self.topics.iter().map(|topic| topic.backlog(&self.client)).sum::<i64>() >= MIN_BACKLOG;
        self.needs_new_client |= self.fetch_size.adapt(has_backlog && !batch.is_full());
        self.held = Some(batch).filter(|batch| !batch.is_empty());
        // After fetching, so that a batch from a recreated topic is discarded.
        let interval = if has_backlog { BUSY_METADATA_INTERVAL } else { METADATA_INTERVAL };
        if self.refreshed.elapsed() >= (interval / self.topics.len() as u32).max(MIN_METADATA_SPACING) {
            self.topics[self.next_refresh].is_stale = true;
            self.next_refresh = (self.next_refresh + 1) % self.topics.len();
        }
        self.refresh_metadata()?;
        Ok(self.take_resolved())
    }
}

fn marker(topic_id: Option<u128>) -> Marker {
    Rc::new(move |header, _| {
        let (hash, offset, epoch) = (Some(header.hash), Some(header.positions.start), Some(header.epoch));
        Mark { hash, offset, epoch, topic_id, loaded_epoch: None, anchor: None }.to_string()
    })
}

fn append(batch: &mut Batch, origin: usize, record: &Record, decoded: Decoded, skip: bool) {
    let headers = decode::headers(record);
    let mut parts =
        [decoded.key.as_deref().or(record.key), decoded.value.as_deref().or(record.value), headers.as_deref()];
    let mut error = decoded.error.or_else(|| skip.then(|| Box::new(Malformed::Skipped)));
    for part in parts.iter_mut().flatten().filter(|part| part.len() > MAX_MESSAGE_BYTES) {
        (*part, error) = (&part[..EXCERPT_BYTES], Some(Box::new(Malformed::too_large())));
    }
    let header = Header {
        origin,
        positions: record.offset..record.offset + 1,
        error,
        layout: decoded.layout,
        headers: parts[2].map(|json| batch.store(json)).unwrap_or_default(),
        timestamp: record.timestamp,
        epoch: record.epoch,
        hash: partition::hash(record),
    };
    batch.push(header, parts[0], parts[1]);
}

impl Source for Topics {
    fn poll(&mut self, checkpoints: &Checkpoints) -> Result<Polled, Trouble> {
        if let Some(group_offsets) = &mut self.group_offsets {
            group_offsets.send(&mut self.client);
        }
        let mut updates = self.take_resolved();
        if updates.is_empty() && self.held.is_none() {
            updates = self.fetch(checkpoints)?;
        }
        Ok(if updates.is_empty() {
            self.held.take().map_or(Polled::Nothing, Polled::Batch)
        } else {
            Polled::Checkpoints(updates)
        })
    }

    fn pause(&self) -> Duration {
        Duration::ZERO
    }

    fn committed(&mut self, checkpoints: &Checkpoints) {
        let Some(group_offsets) = &mut self.group_offsets else { return };
        let offset = |partition: &mut Partition| {
            let known = checkpoints.get(&partition.name).filter(|known| known.request().is_none())?;
            Some((partition.id.clone(), Offset::Offset(known.position)))
        };
        group_offsets.set(partitions(&mut self.topics).filter_map(offset).collect());
        group_offsets.send(&mut self.client);
    }

    fn block(&mut self, origin: &str, trouble: Trouble) {
        if let Some(partition) = partitions(&mut self.topics).find(|partition| partition.name == origin) {
            partition.suspend(trouble, false);
        }
    }

    fn trouble(&self) -> Option<Trouble> {
        Trouble::summarize(self.topics.iter().flat_map(Topic::troubles))
    }

    fn take_ends(&mut self) -> Vec<(String, i64)> {
        let mut ends = Vec::new();
        for topic in &mut self.topics {
            for (number, partition) in &mut topic.partitions {
                let Some(end) = self.client.native.high_watermark(&topic.c_name, *number) else { continue };
                if partition.reported_end.replace(end) != Some(end) {
                    ends.push((partition.name.clone(), end));
                }
            }
        }
        ends
    }
}
