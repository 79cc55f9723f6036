//! The Kafka client of a pipeline: its configuration, its requests, and the meaning of their errors.
//!
//! librdkafka blocks all signals in its threads, which never call PostgreSQL.

use super::native::{self, NativeConsumer, PendingRequest};
use super::oauth::TokenRefresher;
use super::partition::PartitionId;
use super::topic::Topic;
use crate::pg::check_for_interrupts;
use crate::pipelines::source::{Context, Trouble};
use rdkafka::config::{ClientConfig, RDKafkaLogLevel};
use rdkafka::consumer::Consumer;
use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use rdkafka::topic_partition_list::{Offset, TopicPartitionList};
use std::cell::{Cell, RefCell};
use std::time::Duration;

/// The timeout of metadata requests at first, and after one has failed.
const REQUEST_TIMEOUTS: [Duration; 2] = [Duration::from_secs(3), Duration::from_secs(5)];

pub struct Client {
    /// Declared first, since it must be released before the consumer.
    pub offset_request: Option<PendingRequest>,
    pub native: NativeConsumer,
    /// For errors that concern all of them.
    topics: String,
    tokens: Option<TokenRefresher>,
    brokers: String,
    timeout: Cell<Duration>,
    /// Why the last connection failed.
    failure: RefCell<Option<String>>,
}

pub struct Metadata {
    pub topic_id: Option<u128>,
    /// Each partition's number, and whether it has a leader.
    pub partitions: Vec<(i32, bool)>,
}

#[derive(Clone, Copy)]
pub struct LogEnd {
    /// The offset after the last committed message.
    pub offset: i64,
    /// The leader's epoch, which brokers before Kafka 2.1 do not report.
    pub epoch: Option<i32>,
}

impl Client {
    pub fn new(context: &Context, fetch_bytes: u64) -> Result<Self, Trouble> {
        let brokers = context.options.list("brokers").unwrap_or_default().join(",");
        let tokens = TokenRefresher::new(&context.options)?;
        let consumer = configure(context, &brokers, fetch_bytes)?
            .create()
            .map_err(|error| Trouble::failing(format!("could not create the Kafka client: {error}")))?;
        let native =
            NativeConsumer::new(consumer).ok_or_else(|| Trouble::failing("the Kafka client has no consumer group"))?;
        let topics = context.options.list("topic").unwrap_or_default().join(", ");
        let timeout = REQUEST_TIMEOUTS[0].into();
        Ok(Self { offset_request: None, native, topics, tokens, brokers, timeout, failure: None.into() })
    }

    pub fn refresh_token(&mut self, context: &Context) -> Result<(), Trouble> {
        self.tokens.as_mut().map_or(Ok(()), |tokens| tokens.refresh(&context.options, &self.native))
    }

    pub fn metadata(&self, Topic { name, c_name, .. }: &Topic) -> Result<Metadata, KafkaError> {
        let metadata = self.native.consumer.fetch_metadata(Some(&**name), self.timeout.get());
        let metadata = metadata.inspect_err(|_| self.timeout.set(REQUEST_TIMEOUTS[1]))?;
        self.failure.take();
        let topic = metadata.topics().iter().find(|topic| topic.name() == &**name);
        let partitions = topic.map(|topic| topic.partitions()).unwrap_or_default();
        let missing = partitions.is_empty().then_some(RDKafkaErrorCode::UnknownTopic);
        if let Some(code) = topic.and_then(|topic| topic.error()).map(Into::into).or(missing) {
            return Err(KafkaError::MetadataFetch(code));
        }
        let leaders = partitions.iter().map(|partition| partition.leader());
        let broker = [metadata.orig_broker_id()].into_iter().chain(leaders).find(|broker| *broker >= 0);
        check_for_interrupts();
        Ok(Metadata {
            topic_id: broker.and_then(|broker| self.native.topic_id(c_name, broker, self.timeout.get())),
            partitions: partitions.iter().map(|partition| (partition.id(), partition.leader() >= 0)).collect(),
        })
    }

    /// Replaces the assignment, which discards prefetched messages.
    pub fn assign(&self, offsets: &[(PartitionId, Offset)]) -> Result<(), Trouble> {
        let result = list(offsets).and_then(|list| self.native.consumer.assign(&list));
        result.map_err(|error| self.explain(&error, &self.topics))
    }

    /// Continues at `offset` if the log still has everything before it that it had in the leader epoch. Otherwise the
    /// partition gets an error as for an offset that is out of range.
    pub fn validate(&self, partition: &PartitionId, offset: i64, epoch: i32) -> bool {
        check_for_interrupts();
        let position = list(&[(partition.clone(), Offset::Offset(offset))]);
        position.is_ok_and(|position| self.native.seek_with_epoch(position, epoch, REQUEST_TIMEOUTS[1]))
    }

    /// The first offset of a partition, and the one after its last.
    pub fn watermarks(&self, PartitionId { topic, number }: &PartitionId) -> Result<(i64, i64), Trouble> {
        check_for_interrupts();
        let found = self.native.consumer.fetch_watermarks(topic, *number, REQUEST_TIMEOUTS[1]);
        found.map_err(|error| self.explain(&error, topic))
    }

    pub fn log_end(&self, partition: &PartitionId) -> Result<LogEnd, Trouble> {
        check_for_interrupts();
        let query = || {
            let request = list(&[(partition.clone(), Offset::End)])?;
            let found = self.native.consumer.offsets_for_times(request, REQUEST_TIMEOUTS[1])?;
            let epoch = native::leader_epoch(&found);
            let Some(end) = found.find_partition(&partition.topic, partition.number) else { return Ok(None) };
            let offset = end.offset().to_raw().filter(|offset| *offset >= 0);
            end.error().map(|()| offset.map(|offset| LogEnd { offset, epoch }))
        };
        let end = query().map_err(|error| self.explain(&error, &partition.topic))?;
        end.ok_or_else(|| {
            Trouble::waiting(format!("could not get the offsets of partition {}/{}", partition.topic, partition.number))
        })
    }

    /// The offset of the first message at or after a time, if there is one.
    pub fn offset_for_time(&self, partition: &PartitionId, millis: i64) -> Result<Option<i64>, Trouble> {
        check_for_interrupts();
        let query = || {
            let times = list(&[(partition.clone(), Offset::Offset(millis.max(0)))])?;
            let found = self.native.consumer.offsets_for_times(times, REQUEST_TIMEOUTS[1])?;
            let Some(found) = found.find_partition(&partition.topic, partition.number) else { return Ok(None) };
            found.error().map(|()| found.offset().to_raw().filter(|offset| *offset >= 0))
        };
        query().map_err(|error| self.explain(&error, &partition.topic))
    }

    /// Records a log line without its thread name and duration, which would make each repetition differ.
    pub fn note_failure(&self, line: &str) {
        let cause = line.rsplit_once("]: ").map_or(line, |(_, cause)| cause);
        self.failure.replace(Some(cause.split_once(" (after ").map_or(cause, |(cause, _)| cause).into()));
    }

    pub fn explain(&self, error: &KafkaError, topic: &str) -> Trouble {
        use RDKafkaErrorCode::*;
        let brokers = &self.brokers;
        match error.rdkafka_error_code() {
            Some(
                AllBrokersDown | BrokerTransportFailure | OperationTimedOut | Resolve | RequestTimedOut | NodeUpdate,
            ) => {
                let cause = self.failure.borrow().as_ref().map(|cause| format!(": {cause}")).unwrap_or_default();
                // Waiting does not fix a password or a certificate.
                let waiting = !cause.contains("SASL") && !cause.contains("SSL");
                Trouble { what: format!("no broker is reachable at {brokers}{cause}"), waiting }
            }
            Some(code) if is_missing(code) => {
                Trouble::waiting(format!("topic \"{topic}\" does not exist at {brokers}"))
            }
            code => Trouble {
                what: format!("could not read topic \"{topic}\" at {brokers}: {error}"),
                waiting: !code.is_some_and(is_permanent),
            },
        }
    }
}

pub fn list(offsets: &[(PartitionId, Offset)]) -> Result<TopicPartitionList, KafkaError> {
    let mut list = TopicPartitionList::new();
    for (partition, offset) in offsets {
        list.add_partition_offset(&partition.topic, partition.number, *offset)?;
    }
    Ok(list)
}

pub fn group(context: &Context) -> String {
    context.options.text("group").map_or_else(|| format!("orochi-{}", context.name), str::to_owned)
}

/// Whether an error of a metadata request says nothing about other topics.
pub fn concerns_topic(code: RDKafkaErrorCode) -> bool {
    use RDKafkaErrorCode::*;
    is_missing(code) || matches!(code, TopicAuthorizationFailed | InvalidTopic | LeaderNotAvailable)
}

pub fn is_missing(code: RDKafkaErrorCode) -> bool {
    use RDKafkaErrorCode::*;
    matches!(code, UnknownTopicOrPartition | UnknownTopic | UnknownPartition)
}

pub fn is_permanent(code: RDKafkaErrorCode) -> bool {
    use RDKafkaErrorCode::*;
    matches!(
        code,
        Authentication | SaslAuthenticationFailed | SSL | TopicAuthorizationFailed | ClusterAuthorizationFailed
    ) || matches!(
        code,
        InvalidTopic | BadMessage | InvalidMessage | BadCompression | NotImplemented | MessageSizeTooLarge
    )
}

/// Reads a password or a certificate.
pub fn read_secret(path: &str) -> Result<String, Trouble> {
    let text = std::fs::read_to_string(path)
        .map_err(|error| Trouble::failing(format!("could not read file {path}: {error}")))?;
    Ok(text.trim_end_matches(['\r', '\n']).into())
}

fn configure(context: &Context, brokers: &str, fetch_bytes: u64) -> Result<ClientConfig, Trouble> {
    let (options, fetch_bytes) = (&context.options, fetch_bytes.to_string());
    let group = group(context);
    let mut config = ClientConfig::new();
    config.set_log_level(RDKafkaLogLevel::Info);
    for (name, value) in [
        ("bootstrap.servers", brokers),
        ("group.id", &group),
        ("client.id", "orochi"),
        ("enable.auto.commit", "false"),
        ("enable.auto.offset.store", "false"),
        // Reports the offset after transaction markers and aborted messages.
        ("enable.partition.eof", "true"),
        ("auto.offset.reset", "error"),
        ("isolation.level", "read_committed"),
        ("check.crcs", "true"),
        ("queued.max.messages.kbytes", "16384"),
        // The default of one second would limit throughput to one queue per second.
        ("fetch.queue.backoff.ms", "5"),
        // Metadata requests wait behind an idle fetch on the same connection.
        ("fetch.wait.max.ms", "100"),
        // Brokers return at least one record batch, however large.
        ("fetch.max.bytes", &fetch_bytes),
        ("max.partition.fetch.bytes", &fetch_bytes),
        ("message.max.bytes", &fetch_bytes),
        ("statistics.interval.ms", "500"),
        ("reconnect.backoff.max.ms", "1000"),
    ] {
        config.set(name, value);
    }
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
    if options.text("sasl_mechanism") == Some("oauthbearer") {
        config.set("sasl.mechanisms", "OAUTHBEARER");
    } else if let Some(file) = options.text("sasl_password_file") {
        config.set("sasl.password", read_secret(file)?);
        config.set("sasl.mechanisms", options.text("sasl_mechanism").unwrap_or("plain").to_uppercase());
    }
    Ok(config)
}
