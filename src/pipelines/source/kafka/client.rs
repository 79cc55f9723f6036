//! The Kafka client of a pipeline: its configuration, its requests, and the meaning of their errors.
//!
//! librdkafka blocks all signals in its threads, which never call PostgreSQL.

use super::native::NativeConsumer;
use super::oauth::TokenRefresher;
use crate::pg::check_for_interrupts;
use crate::pipelines::source::{Context, Trouble};
use rdkafka::config::{ClientConfig, RDKafkaLogLevel};
use rdkafka::consumer::{CommitMode, Consumer};
use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use rdkafka::topic_partition_list::{Offset, TopicPartitionList};
use std::cell::{Cell, RefCell};
use std::ffi::CString;
use std::time::Duration;

/// The timeout of metadata requests at first, and after one has failed.
const REQUEST_TIMEOUTS: [Duration; 2] = [Duration::from_secs(3), Duration::from_secs(5)];

pub struct Client {
    pub native: NativeConsumer,
    pub topic: String,
    tokens: Option<TokenRefresher>,
    c_topic: CString,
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

impl Client {
    pub fn new(context: &Context, fetch_bytes: u64) -> Result<Self, Trouble> {
        let brokers = context.options.list("brokers").unwrap_or_default().join(",");
        let tokens = TokenRefresher::new(&context.options)?;
        let consumer = configure(context, &brokers, fetch_bytes)?
            .create()
            .map_err(|error| Trouble::failing(format!("could not create the Kafka client: {error}")))?;
        let native =
            NativeConsumer::new(consumer).ok_or_else(|| Trouble::failing("the Kafka client has no consumer group"))?;
        let topic = context.options.text("topic").unwrap_or_default().to_owned();
        let c_topic = CString::new(topic.as_str()).unwrap_or_default();
        Ok(Self { native, topic, tokens, c_topic, brokers, timeout: REQUEST_TIMEOUTS[0].into(), failure: None.into() })
    }

    pub fn refresh_token(&mut self, context: &Context) -> Result<(), Trouble> {
        self.tokens.as_mut().map_or(Ok(()), |tokens| tokens.refresh(&context.options, &self.native))
    }

    pub fn metadata(&self) -> Result<Metadata, KafkaError> {
        let metadata = self.native.consumer.fetch_metadata(Some(&self.topic), self.timeout.get());
        let metadata = metadata.inspect_err(|_| self.timeout.set(REQUEST_TIMEOUTS[1]))?;
        self.failure.take();
        let topic = metadata.topics().iter().find(|topic| topic.name() == self.topic);
        let partitions = topic.map(|topic| topic.partitions()).unwrap_or_default();
        let missing = partitions.is_empty().then_some(RDKafkaErrorCode::UnknownTopic);
        if let Some(code) = topic.and_then(|topic| topic.error()).map(Into::into).or(missing) {
            return Err(KafkaError::MetadataFetch(code));
        }
        let leaders = partitions.iter().map(|partition| partition.leader());
        let broker = [metadata.orig_broker_id()].into_iter().chain(leaders).find(|broker| *broker >= 0);
        check_for_interrupts();
        Ok(Metadata {
            topic_id: broker.and_then(|broker| self.native.topic_id(&self.c_topic, broker, self.timeout.get())),
            partitions: partitions.iter().map(|partition| (partition.id(), partition.leader() >= 0)).collect(),
        })
    }

    fn list(&self, offsets: impl IntoIterator<Item = (i32, Offset)>) -> Result<TopicPartitionList, KafkaError> {
        let mut list = TopicPartitionList::new();
        for (partition, offset) in offsets {
            list.add_partition_offset(&self.topic, partition, offset)?;
        }
        Ok(list)
    }

    /// Replaces the assignment, which discards prefetched messages.
    pub fn assign(&self, offsets: Vec<(i32, Offset)>) -> Result<(), Trouble> {
        self.list(offsets).and_then(|list| self.native.consumer.assign(&list)).map_err(|error| self.explain(&error))
    }

    /// For monitoring tools only, so errors are ignored.
    pub fn commit(&self, offsets: Vec<(i32, Offset)>) {
        let _ = self.list(offsets).and_then(|list| self.native.consumer.commit(&list, CommitMode::Async));
    }

    /// The first offset of a partition, and the one after its last.
    pub fn watermarks(&self, partition: i32) -> Result<(i64, i64), Trouble> {
        check_for_interrupts();
        let found = self.native.consumer.fetch_watermarks(&self.topic, partition, REQUEST_TIMEOUTS[1]);
        found.map_err(|error| self.explain(&error))
    }

    pub fn cached_high_watermark(&self, partition: i32) -> Option<i64> {
        self.native.high_watermark(&self.c_topic, partition)
    }

    /// The offset of the first message at or after a time, if there is one.
    pub fn offset_for_time(&self, partition: i32, millis: i64) -> Result<Option<i64>, Trouble> {
        check_for_interrupts();
        let query = || {
            let times = self.list([(partition, Offset::Offset(millis.max(0)))])?;
            let found = self.native.consumer.offsets_for_times(times, REQUEST_TIMEOUTS[1])?;
            let Some(found) = found.find_partition(&self.topic, partition) else { return Ok(None) };
            found.error().map(|()| found.offset().to_raw().filter(|offset| *offset >= 0))
        };
        query().map_err(|error| self.explain(&error))
    }

    /// Records a log line without its thread name and duration, which would make each repetition differ.
    pub fn note_failure(&self, line: &str) {
        let cause = line.rsplit_once("]: ").map_or(line, |(_, cause)| cause);
        self.failure.replace(Some(cause.split_once(" (after ").map_or(cause, |(cause, _)| cause).into()));
    }

    pub fn explain(&self, error: &KafkaError) -> Trouble {
        use RDKafkaErrorCode::*;
        let Self { brokers, topic, .. } = self;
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
    let group = options.text("group").map_or_else(|| format!("orochi-{}", context.name), str::to_owned);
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
