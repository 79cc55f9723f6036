//! A Kafka topic. All partitions are assigned directly and read from the pipeline's checkpoints; the consumer group's
//! offsets are only written, for monitoring.

mod client;
mod decode;
mod fetch_size;
mod http;
mod native;
mod oauth;
mod partition;
mod registry;

use super::batch::{Header, Marker};
use super::{Batch, Checkpoint, Checkpoints, Context, Origin, Polled, Seek, Source, Trouble};
use crate::pg::check_for_interrupts;
use client::Client;
use decode::{Decoded, Decoder};
use fetch_size::FetchSize;
use native::{EventData, Record};
use orochi_formats::{EXCERPT_BYTES, Layout, MAX_MESSAGE_BYTES, Malformed};
use partition::{Mark, Partition};
use rdkafka::Offset;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::{Duration, Instant};

/// How long a poll collects messages at most, and how long it waits for another one once it has some.
const BATCH_TIMEOUT: Duration = Duration::from_millis(200);
const LINGER: Duration = Duration::from_millis(5);
/// Metadata reveals new partitions, a recreated topic and an unreachable cluster.
const METADATA_INTERVAL: Duration = Duration::from_secs(2);
/// The interval while there is a backlog, during which requests would only cost throughput.
const BUSY_METADATA_INTERVAL: Duration = Duration::from_secs(15);
/// With this many messages waiting at the brokers, a batch that is not full shows that fetches are too small.
const MIN_BACKLOG: i64 = 1000;

pub struct Topic {
    context: Context,
    layout: Layout,
    client: Client,
    fetch_size: FetchSize,
    decoder: Decoder,
    topic_id: Option<u128>,
    partitions: BTreeMap<i32, Partition>,
    /// How many partitions the client is fetching.
    assigned: usize,
    /// `None` if the last request failed.
    refreshed: Option<Instant>,
    needs_new_client: bool,
    /// A batch that waits until the checkpoints at its start are stored.
    held: Option<Batch>,
}

impl Topic {
    pub fn new(context: Context) -> Result<Self, Trouble> {
        let fetch_size = FetchSize::default();
        let layout =
            Layout::of_messages(context.format, &context.options, &context.fields).map_err(Trouble::failing)?;
        Ok(Self {
            decoder: Decoder::new(&context, &layout)?,
            layout,
            client: Client::new(&context, fetch_size.current)?,
            context,
            fetch_size,
            topic_id: None,
            partitions: BTreeMap::new(),
            assigned: 0,
            refreshed: None,
            needs_new_client: false,
            held: None,
        })
    }

    /// Discards everything fetched since the checkpoints.
    fn rewind(&mut self) {
        self.held = None;
        self.partitions.values_mut().for_each(Partition::rewind);
    }

    fn refresh_metadata(&mut self) -> Result<(), Trouble> {
        self.refreshed = None;
        let metadata = self.client.metadata().map_err(|error| {
            // librdkafka's cached leader epochs would not fit a new topic of the same name.
            self.needs_new_client |= self.assigned > 0 && error.rdkafka_error_code().is_some_and(client::is_missing);
            self.rewind();
            // The cause of a failed connection is among the queued events.
            self.collect();
            self.client.explain(&error)
        })?;
        if self.topic_id.zip(metadata.topic_id).is_some_and(|(before, now)| before != now) {
            self.partitions.clear();
            (self.held, self.needs_new_client) = (None, true);
        }
        self.topic_id = metadata.topic_id.or(self.topic_id);
        for (number, has_leader) in metadata.partitions {
            let partition = self.partitions.entry(number).or_insert_with(|| Partition::new(&self.client.topic, number));
            partition.unavailable =
                (!has_leader).then(|| Trouble::waiting(format!("partition {} has no leader", partition.name)));
        }
        self.refreshed = Some(Instant::now());
        Ok(())
    }

    /// Checkpoints of new partitions, and those that move without messages.
    fn reconcile(&mut self, checkpoints: &Checkpoints) -> Checkpoints {
        let options = &self.context.options;
        // All messages of a partition that is added later were produced after the pipeline's start.
        let is_first_start = self.partitions.values().all(|partition| !checkpoints.contains_key(&partition.name));
        let start =
            if is_first_start && options.text("start_from") == Some("latest") { Seek::Latest } else { Seek::Earliest };
        let skip = options.text("on_loss") == Some("skip");
        let update = |partition: &mut Partition| {
            let checkpoint = match checkpoints.get(&partition.name) {
                Some(known) => partition.reconcile(known, &self.client, self.topic_id, skip)?,
                None => Checkpoint::with_seek(None, start),
            };
            Some((partition.name.clone(), checkpoint))
        };
        self.partitions.values_mut().filter_map(update).collect()
    }

    fn assign(&mut self, checkpoints: &Checkpoints) -> Result<(), Trouble> {
        if self.needs_new_client {
            self.client = Client::new(&self.context, self.fetch_size.current)?;
            (self.needs_new_client, self.assigned) = (false, 0);
            self.client.refresh_token(&self.context)?;
        }
        let reading = self.partitions.values().filter(|partition| partition.is_reading()).count();
        if reading == self.assigned && !self.partitions.values().any(Partition::is_ready) {
            return Ok(());
        }
        let start = |(number, partition): (&i32, &mut Partition)| {
            Some((*number, partition.assign(checkpoints.get(&partition.name)?)?))
        };
        let offsets: Vec<_> = self.partitions.iter_mut().filter_map(start).collect();
        self.assigned = offsets.len();
        self.client.assign(offsets).inspect_err(|_| self.rewind())
    }

    fn collect(&mut self) -> Batch {
        let (mut batch, mut origins, deadline) = (Batch::default(), BTreeMap::new(), Instant::now() + BATCH_TIMEOUT);
        let (native, topic_id) = (&self.client.native, self.topic_id);
        let marker: Marker = Rc::new(move |header, _| {
            let (hash, offset, epoch) = (Some(header.hash), Some(header.positions.start), Some(header.epoch));
            Mark { hash, offset, epoch, topic_id, loaded_epoch: None }.to_string()
        });
        while !batch.is_full() {
            check_for_interrupts();
            let wait = || {
                let left = deadline.checked_duration_since(Instant::now())?;
                native.poll(if batch.is_empty() { left } else { LINGER })
            };
            let Some(mut event) = native.poll(Duration::ZERO).or_else(wait) else { break };
            match event.data() {
                EventData::Record(record) => {
                    let Some(partition) = self.partitions.get_mut(&record.partition) else { continue };
                    if !partition.accepts(&record) {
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
                    let origin = *origins.entry(record.partition).or_insert_with(|| {
                        let (name, layout, marker) = (partition.name.clone(), self.layout.clone(), Rc::clone(&marker));
                        batch.origins.push(Rc::new(Origin { name, partition: Some(record.partition), layout, marker }));
                        batch.origins.len() - 1
                    });
                    append(&mut batch, origin, &record, decoded, std::mem::take(&mut partition.skips_next));
                    partition.delivered(record.offset);
                }
                EventData::Error { code, message, at: Some((number, offset)) } => {
                    self.partitions
                        .entry(number)
                        .and_modify(|partition| partition.handle_error(code, &message, offset));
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
        let resolved = |partition: &mut Partition| {
            partition.take_resolved(self.topic_id).map(|checkpoint| (partition.name.clone(), checkpoint))
        };
        self.partitions.values_mut().filter_map(resolved).collect()
    }

    /// Leaves the next batch in `held`, unless it returns checkpoints that must change first.
    fn fetch(&mut self, checkpoints: &Checkpoints) -> Result<Checkpoints, Trouble> {
        self.client.refresh_token(&self.context)?;
        if self.refreshed.is_none() {
            self.refresh_metadata()?;
        }
        let updates = self.reconcile(checkpoints);
        if !updates.is_empty() {
            return Ok(updates);
        }
        self.assign(checkpoints)?;
        let batch = self.collect();
        let has_backlog = !batch.is_empty()
            && self.partitions.values().map(|partition| partition.backlog(&self.client)).sum::<i64>() >= MIN_BACKLOG;
        self.needs_new_client |= self.fetch_size.adapt(has_backlog && !batch.is_full());
        self.held = Some(batch).filter(|batch| !batch.is_empty());
        // After fetching, so that a batch from a recreated topic is discarded.
        let interval = if has_backlog { BUSY_METADATA_INTERVAL } else { METADATA_INTERVAL };
        if self.refreshed.is_some_and(|refreshed| refreshed.elapsed() >= interval) {
            self.refresh_metadata()?;
        }
        Ok(self.take_resolved())
    }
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

impl Source for Topic {
    fn poll(&mut self, checkpoints: &Checkpoints) -> Result<Polled, Trouble> {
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
        let offset = |(number, partition): (&i32, &Partition)| {
            let known = checkpoints.get(&partition.name).filter(|known| known.request().is_none())?;
            Some((*number, Offset::Offset(known.position)))
        };
        let offsets: Vec<_> = self.partitions.iter().filter_map(offset).collect();
        if !offsets.is_empty() && !self.needs_new_client {
            self.client.commit(offsets);
        }
    }

    fn block(&mut self, origin: &str, trouble: Trouble) {
        if let Some(partition) = self.partitions.values_mut().find(|partition| partition.name == origin) {
            partition.suspend(trouble, false);
        }
    }

    fn trouble(&self) -> Option<Trouble> {
        Trouble::summarize(
            self.partitions
                .values()
                .filter_map(|partition| partition.trouble.as_ref().or(partition.unavailable.as_ref())),
        )
    }

    fn take_ends(&mut self) -> Vec<(String, i64)> {
        let changed = |(number, partition): (&i32, &mut Partition)| {
            let end = self.client.cached_high_watermark(*number)?;
            (partition.reported_end.replace(end) != Some(end)).then(|| (partition.name.clone(), end))
        };
        self.partitions.iter_mut().filter_map(changed).collect()
    }
}
