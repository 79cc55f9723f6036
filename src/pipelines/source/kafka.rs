//! A topic of Kafka. The partitions are assigned here, and read from where the pipeline's own checkpoints say; the group's offsets in Kafka only tell others how far it is.

use super::{Context, Found, MOST_BYTES, MOST_MESSAGES, Source};
use crate::pipelines::format::Layout;
use crate::pipelines::options::Options;
use crate::pipelines::record::{Checkpoint, Checkpoints, Place, Proof, Record, Trouble, message_mark};
use rdkafka::client::ClientContext;
use rdkafka::config::{ClientConfig, RDKafkaLogLevel};
use rdkafka::consumer::{BaseConsumer, CommitMode, Consumer, ConsumerContext};
use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use rdkafka::message::{BorrowedMessage, Message};
use rdkafka::topic_partition_list::{Offset, TopicPartitionList};
use std::collections::BTreeMap;
use std::fs;
use std::rc::Rc;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

/// How long the process waits for a message, and then for more of them.
const WAIT: [Duration; 2] = [Duration::from_millis(200), Duration::from_millis(5)];
/// How long it waits for an answer about the topic.
const ANSWER: Duration = Duration::from_secs(1);
/// How often it looks for new partitions.
const NEW_PARTITIONS: Duration = Duration::from_secs(30);
/// After so long without a message it asks whether anybody is there. The client itself would notice after a minute.
const QUIET: Duration = Duration::from_secs(3);

const SILENCE: &str = "no broker answers at";

/// Why the last connection has failed, as the client tells it while it is polled.
#[derive(Default)]
struct Failures(Mutex<Option<String>>);

impl ClientContext for Failures {
    fn log(&self, _level: RDKafkaLogLevel, kind: &str, message: &str) {
        if kind == "FAIL" {
            // Between the names of thread and broker and how long it took.
            let what = message.rsplit_once("]: ").map_or(message, |(_, what)| what);
            let what = what.split_once(" (after ").map_or(what, |(what, _)| what);
            *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Some(what.to_owned());
        }
    }
}

impl ConsumerContext for Failures {}

/// The topic of a pipeline.
pub struct Topic {
    consumer: BaseConsumer<Failures>,
    brokers: String,
    topic: String,
    options: Options,
    /// The partitions that are read.
    places: BTreeMap<i32, Rc<Place>>,
    /// The client has been told of all of them.
    is_assigned: bool,
    context: Context,
    looked: Option<Instant>,
    /// When a broker has last been heard of.
    heard: Instant,
    /// What the broker has last complained about.
    trouble: Option<Trouble>,
    /// A partition whose next messages the broker has deleted, or which has been made anew.
    lost: Option<i32>,
}

impl Topic {
    pub fn new(context: Context) -> Result<Self, Trouble> {
        let options = context.options.clone();
        let brokers = options.list("brokers").unwrap_or_default().join(",");
        let consumer = configure(&context.name, &brokers, &options)?
            .create_with_context::<_, BaseConsumer<_>>(Failures::default())
            .map_err(|error| Trouble::failing(format!("the options are not what a Kafka client takes: {error}")))?;
        let topic = options.text("topic").unwrap_or_default().to_owned();
        Ok(Self {
            consumer,
            brokers,
            topic,
            options,
            places: BTreeMap::new(),
            is_assigned: false,
            context,
            looked: None,
            heard: Instant::now(),
            trouble: None,
            lost: None,
        })
    }

    /// Looks for partitions that are not read yet. Returns where new ones begin, which has to be kept before they are read.
    fn look(&mut self, checkpoints: &Checkpoints) -> Result<Checkpoints, Trouble> {
        let metadata = self.consumer.fetch_metadata(Some(&self.topic), ANSWER).map_err(|error| self.explain(&error))?;
        let topic = metadata.topics().iter().find(|topic| topic.name() == self.topic);
        let partitions: Vec<i32> =
            topic.map(|topic| topic.partitions().iter().map(|partition| partition.id()).collect()).unwrap_or_default();
        if partitions.is_empty() {
            return Err(Trouble::waiting(format!("topic \"{}\" does not exist at {}", self.topic, self.brokers)));
        }
        let mut starts = Checkpoints::new();
        // Messages of partitions that are added later have all come since the pipeline began.
        let is_first = partitions.iter().all(|partition| !checkpoints.contains_key(&self.name(*partition)));
        for partition in partitions {
            if self.places.contains_key(&partition) {
                continue;
            }
            let layout = Layout::of_messages(self.context.format, &self.options, &self.context.columns)?;
            let place = Rc::new(Place { name: self.name(partition), layout, proof: Proof::Message });
            if checkpoints.contains_key(&place.name) {
                self.places.insert(partition, place);
            } else {
                let (low, high) = self.watermarks(partition)?;
                let begins_last = is_first && self.options.text("start_from") == Some("latest");
                starts.extend([place.start(if begins_last { high } else { low })]);
            }
        }
        Ok(starts)
    }

    /// Reads all partitions from the last message that was read, if that is still there: offsets begin anew in a topic that is made anew.
    fn assign(&self, checkpoints: &Checkpoints) -> Result<(), Trouble> {
        let list = self.list(checkpoints, |partition, known| {
            let is_there = known.mark.is_some() && self.watermarks(partition)?.0 < known.position;
            Ok(known.position - i64::from(is_there))
        })?;
        self.consumer.assign(&list).map_err(|error| self.explain(&error))
    }

    fn list(
        &self,
        checkpoints: &Checkpoints,
        offset: impl Fn(i32, &Checkpoint) -> Result<i64, Trouble>,
    ) -> Result<TopicPartitionList, Trouble> {
        let mut list = TopicPartitionList::new();
        for (partition, place) in &self.places {
            if let Some(checkpoint) = checkpoints.get(&place.name) {
                let offset = Offset::Offset(offset(*partition, checkpoint)?);
                list.add_partition_offset(&self.topic, *partition, offset).map_err(|error| self.explain(&error))?;
            }
        }
        Ok(list)
    }

    /// The first message of a partition, and the one after its last.
    fn watermarks(&self, partition: i32) -> Result<(i64, i64), Trouble> {
        self.consumer.fetch_watermarks(&self.topic, partition, ANSWER).map_err(|error| self.explain(&error))
    }

    fn name(&self, partition: i32) -> String {
        format!("{}/{partition}", self.topic)
    }

    /// Adds why nobody answers. If that is a password or a certificate, waiting does not help.
    fn reason(&self, trouble: Trouble) -> Trouble {
        // What the client has to tell waits in its queue. Once partitions are assigned there may be messages, which must not be taken here.
        if self.places.is_empty() {
            while self.consumer.poll(WAIT[1]).is_some() {}
        }
        let failure = self.consumer.context().0.lock().unwrap_or_else(PoisonError::into_inner).clone();
        match failure.filter(|_| trouble.what.starts_with(SILENCE)) {
            Some(failure) => {
                let waiting = !failure.contains("SASL") && !failure.contains("SSL");
                Trouble { what: format!("{}: {failure}", trouble.what), waiting }
            }
            None => trouble,
        }
    }

    /// What an error means to the pipeline.
    fn explain(&self, error: &KafkaError) -> Trouble {
        use RDKafkaErrorCode::*;
        let brokers = &self.brokers;
        match error.rdkafka_error_code() {
            Some(
                AllBrokersDown | BrokerTransportFailure | OperationTimedOut | Resolve | RequestTimedOut | NodeUpdate,
            ) => Trouble::waiting(format!("{SILENCE} {brokers}")),
            Some(UnknownTopicOrPartition | UnknownTopic | UnknownPartition) => {
                Trouble::waiting(format!("topic \"{}\" does not exist at {brokers}", self.topic))
            }
            Some(
                Authentication | SaslAuthenticationFailed | TopicAuthorizationFailed | GroupAuthorizationFailed | SSL,
            ) => Trouble::failing(format!("the broker refuses the pipeline: {error}")),
            _ => Trouble::waiting(format!("the broker at {brokers} answers: {error}")),
        }
    }

    fn record(&self, message: &BorrowedMessage, checkpoints: &Checkpoints) -> Option<Record> {
        let place = self.places.get(&message.partition())?;
        let (start, known) = (message.offset(), checkpoints.get(&place.name)?);
        let bytes = message.payload().map(<[u8]>::to_vec);
        (start >= known.position).then(|| Record { place: place.clone(), start, end: start + 1, bytes })
    }

    /// Whether a message stands where another one has been read.
    fn is_another(&self, message: &BorrowedMessage, checkpoints: &Checkpoints) -> bool {
        let known = self.places.get(&message.partition()).and_then(|place| checkpoints.get(&place.name));
        let mark = known.filter(|known| known.position == message.offset() + 1).and_then(|known| known.mark.as_ref());
        mark.is_some_and(|mark| *mark != message_mark(message.payload()))
    }

    /// What to do about messages that the broker has deleted before they were read.
    fn skip(&mut self, partition: i32, checkpoints: &Checkpoints) -> Result<Found, Trouble> {
        let place = self.places.get(&partition).cloned();
        let Some((place, known)) =
            place.and_then(|place| checkpoints.get(&place.name).map(|known| (place.clone(), known.position)))
        else {
            return Ok(Found::Messages(Vec::new()));
        };
        let (low, high) = self.watermarks(partition)?;
        if self.options.text("on_loss") != Some("skip") {
            let why = if known < low { "some were deleted before they were read" } else { "it has been made anew" };
            return Err(Trouble::failing(format!(
                "partition {} has messages {low} to {high}, and the next one is {known}: {why}. With option \"on_loss\" as \"skip\" the pipeline goes on with {low}",
                place.name
            )));
        }
        self.lost = None;
        self.looked = None;
        self.places.clear();
        Ok(Found::Starts([place.start(low)].into()))
    }
}

impl Source for Topic {
    fn poll(&mut self, checkpoints: &Checkpoints) -> Result<Found, Trouble> {
        if let Some(partition) = self.lost {
            return self.skip(partition, checkpoints);
        }
        let is_due = self.looked.is_none_or(|looked| looked.elapsed() >= NEW_PARTITIONS);
        if !self.is_assigned || self.trouble.is_some() || is_due || self.heard.elapsed() >= QUIET {
            let known = self.places.len();
            let starts = self.look(checkpoints);
            self.is_assigned &= self.places.len() == known;
            let starts = starts.map_err(|trouble| self.reason(trouble))?;
            if !starts.is_empty() {
                return Ok(Found::Starts(starts));
            }
            if !self.is_assigned {
                self.assign(checkpoints)?;
                self.is_assigned = true;
            }
            self.trouble = None;
            self.heard = Instant::now();
            self.looked = Some(self.heard);
        }
        let (mut records, mut bytes) = (Vec::new(), 0);
        while records.len() < MOST_MESSAGES && bytes < MOST_BYTES {
            match self.consumer.poll(WAIT[usize::from(!records.is_empty())]) {
                None => break,
                Some(Ok(message)) if self.is_another(&message, checkpoints) => {
                    self.lost = Some(message.partition());
                    break;
                }
                Some(Ok(message)) => {
                    self.heard = Instant::now();
                    bytes += message.payload_len();
                    records.extend(self.record(&message, checkpoints));
                }
                Some(Err(error)) => {
                    let trouble = self.explain(&error);
                    if matches!(
                        error.rdkafka_error_code(),
                        Some(RDKafkaErrorCode::AutoOffsetReset | RDKafkaErrorCode::OffsetOutOfRange)
                    ) {
                        self.lost = self.find_lost(checkpoints);
                        // The client has stopped reading it.
                        self.is_assigned = false;
                    }
                    self.trouble = Some(trouble);
                    break;
                }
            }
        }
        match &self.trouble {
            // What was received counts; the trouble is looked into next.
            Some(trouble) if records.is_empty() && self.lost.is_none() => Err(trouble.clone()),
            _ => Ok(Found::Messages(records)),
        }
    }

    fn pause(&self) -> Duration {
        Duration::ZERO
    }

    fn committed(&mut self, checkpoints: &Checkpoints) {
        // For those who look at the group in Kafka; nothing here depends on it.
        if let Ok(list) = self.list(checkpoints, |_, known| Ok(known.position)) {
            let _ = self.consumer.commit(&list, CommitMode::Async);
        }
    }
}

impl Topic {
    /// The first partition whose next message is not there.
    fn find_lost(&self, checkpoints: &Checkpoints) -> Option<i32> {
        let is_lost = |(partition, place): &(&i32, &Rc<Place>)| {
            let known = checkpoints.get(&place.name).map_or(0, |known| known.position);
            self.watermarks(**partition).is_ok_and(|(low, high)| known < low || known > high)
        };
        self.places.iter().find(is_lost).map(|(partition, _)| *partition)
    }
}

/// The client's configuration. librdkafka blocks all signals in its threads, and has no part of PostgreSQL to call.
fn configure(pipeline: &str, brokers: &str, options: &Options) -> Result<ClientConfig, Trouble> {
    let mut config = ClientConfig::new();
    config.set_log_level(RDKafkaLogLevel::Info);
    let group = options.text("group").map_or_else(|| format!("orochi-{pipeline}"), str::to_owned);
    let own = [
        ("bootstrap.servers", brokers),
        ("group.id", &group),
        ("client.id", "orochi"),
        ("enable.auto.commit", "false"),
        ("enable.auto.offset.store", "false"),
        // Messages that are gone are reported, not passed over.
        ("auto.offset.reset", "error"),
        ("isolation.level", "read_committed"),
        ("check.crcs", "true"),
        // Memory: so much waits in the client at most.
        ("queued.max.messages.kbytes", "16384"),
        ("fetch.max.bytes", "8388608"),
        ("message.max.bytes", "8388608"),
        ("reconnect.backoff.max.ms", "1000"),
    ];
    own.iter().for_each(|(name, value)| {
        config.set(*name, *value);
    });
    for (option, name) in [
        ("security_protocol", "security.protocol"),
        ("sasl_username", "sasl.username"),
        ("ssl_ca_file", "ssl.ca.location"),
        ("ssl_certificate_file", "ssl.certificate.location"),
        ("ssl_key_file", "ssl.key.location"),
    ] {
        if let Some(value) = options.text(option) {
            config.set(name, value);
        }
    }
    if let Some(file) = options.text("sasl_password_file") {
        let password = fs::read_to_string(file)
            .map_err(|error| Trouble::failing(format!("could not read file {file}: {error}")))?;
        config.set("sasl.password", password.trim_end_matches(['\r', '\n']));
        config.set("sasl.mechanisms", options.text("sasl_mechanism").unwrap_or("plain").to_uppercase());
    }
    Ok(config)
}
