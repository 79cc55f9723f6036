//! Safe wrappers for what the `rdkafka` crate does not expose: the partition and offset of errors, leader epochs, topic
//! IDs and cached watermarks.

use rdkafka::bindings as sys;
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::error::RDKafkaErrorCode;
use std::ffi::{CStr, CString, c_char, c_int, c_void};
use std::marker::PhantomData;
use std::ptr::{self, NonNull};
use std::time::{Duration, UNIX_EPOCH};

/// A non-null librdkafka object with its destructor.
struct Owned<T>(*mut T, unsafe extern "C" fn(*mut T));

impl<T> Owned<T> {
    /// # Safety
    /// `pointer` is null, or an object that the caller owns and that `destroy` releases.
    unsafe fn new(pointer: *mut T, destroy: unsafe extern "C" fn(*mut T)) -> Option<Self> {
        NonNull::new(pointer).map(|_| Self(pointer, destroy))
    }
}

impl<T> Drop for Owned<T> {
    fn drop(&mut self) {
        // SAFETY: this is the only owner, and `new` paired the object with its destructor.
        unsafe { self.1(self.0) }
    }
}

pub struct NativeConsumer {
    /// Declared first, since it must be released before the consumer.
    queue: Owned<sys::rd_kafka_queue_t>,
    pub consumer: BaseConsumer,
}

pub struct Event<'a>(Owned<sys::rd_kafka_event_t>, PhantomData<&'a NativeConsumer>);

pub struct Record<'a> {
    pub partition: i32,
    pub offset: i64,
    /// -1 if unknown.
    pub epoch: i32,
    pub timestamp: Option<i64>,
    pub key: Option<&'a [u8]>,
    pub value: Option<&'a [u8]>,
    pub headers: Vec<(&'a CStr, Option<&'a [u8]>)>,
}

pub enum EventData<'a> {
    Record(Record<'a>),
    /// Includes reaching the end of a partition. `at` is the partition and offset, unless the whole client is affected.
    Error {
        code: RDKafkaErrorCode,
        message: String,
        at: Option<(i32, i64)>,
    },
    ConnectionFailure(String),
    /// As JSON.
    Statistics(String),
    Other,
}

fn is_ok(code: sys::rd_kafka_resp_err_t) -> bool {
    code == sys::rd_kafka_resp_err_t::RD_KAFKA_RESP_ERR_NO_ERROR
}

fn millis(timeout: Duration) -> c_int {
    c_int::try_from(timeout.as_millis()).unwrap_or(c_int::MAX)
}

impl NativeConsumer {
    /// `None` if the consumer has no group.
    pub fn new(consumer: BaseConsumer) -> Option<Self> {
        let client = consumer.client().native_ptr();
        // SAFETY: the client is alive, and the call returns a new reference to its queue.
        let queue = unsafe { Owned::new(sys::rd_kafka_queue_get_consumer(client), sys::rd_kafka_queue_destroy) }?;
        Some(Self { queue, consumer })
    }

    pub fn poll(&self, timeout: Duration) -> Option<Event<'_>> {
        // SAFETY: the queue is alive, and passes on the ownership of the event.
        let event =
            unsafe { Owned::new(sys::rd_kafka_queue_poll(self.queue.0, millis(timeout)), sys::rd_kafka_event_destroy) };
        Some(Event(event?, PhantomData))
    }

    /// Sets the OAUTHBEARER token for future authentications. False if it or an extension is malformed.
    pub fn set_token(&self, token: &str, lifetime: Duration, extensions: &[(&str, &str)]) -> bool {
        let texts = [token].into_iter().chain(extensions.iter().flat_map(|(name, value)| [*name, *value]));
        let Ok(texts) = texts.map(CString::new).collect::<Result<Vec<_>, _>>() else { return false };
        let mut pairs: Vec<_> = texts[1..].iter().map(|text| text.as_ptr()).collect();
        let expiry = (UNIX_EPOCH.elapsed().unwrap_or_default() + lifetime).as_millis() as i64;
        let (client, mut error) = (self.consumer.client().native_ptr(), [0 as c_char; 128]);
        // SAFETY: the client is alive, and copies the terminated strings. Both arrays are passed with their lengths.
        is_ok(unsafe {
            sys::rd_kafka_oauthbearer_set_token(
                client,
                texts[0].as_ptr(),
                expiry,
                c"orochi".as_ptr(),
                pairs.as_mut_ptr(),
                pairs.len(),
                error.as_mut_ptr(),
                error.len(),
            )
        })
    }

    /// From the last fetch response.
    pub fn high_watermark(&self, topic: &CStr, partition: i32) -> Option<i64> {
        let (client, mut low, mut high) = (self.consumer.client().native_ptr(), -1, -1);
        // SAFETY: the client is alive, the name is terminated, and the outputs are locals.
        unsafe { sys::rd_kafka_get_watermark_offsets(client, topic.as_ptr(), partition, &raw mut low, &raw mut high) };
        (high >= 0).then_some(high)
    }

    /// Asks a broker for a topic's ID. `None` on any error, and before Kafka 2.8.
    pub fn topic_id(&self, topic: &CStr, broker: i32, timeout: Duration) -> Option<u128> {
        let (client, mut names) = (self.consumer.client().native_ptr(), [topic.as_ptr()]);
        let (mut error, mut count) = ([0 as c_char; 128], 0);
        // SAFETY: each object is created here and outlives the calls that use it. The request copies its arguments and
        // holds its own reference to the queue. The result belongs to `event`, and each pointer in it is checked.
        unsafe {
            let queue = Owned::new(sys::rd_kafka_queue_new(client), sys::rd_kafka_queue_destroy)?;
            let topics = sys::rd_kafka_TopicCollection_of_topic_names(names.as_mut_ptr(), names.len());
            let topics = Owned::new(topics, sys::rd_kafka_TopicCollection_destroy)?;
            let options = sys::rd_kafka_AdminOptions_new(client, sys::rd_kafka_admin_op_t::RD_KAFKA_ADMIN_OP_ANY);
            let options = Owned::new(options, sys::rd_kafka_AdminOptions_destroy)?;
            sys::rd_kafka_AdminOptions_set_request_timeout(options.0, millis(timeout), error.as_mut_ptr(), error.len());
            sys::rd_kafka_AdminOptions_set_broker(options.0, broker, error.as_mut_ptr(), error.len());
            sys::rd_kafka_DescribeTopics(client, topics.0, options.0, queue.0);
            let event =
                Owned::new(sys::rd_kafka_queue_poll(queue.0, millis(timeout * 2)), sys::rd_kafka_event_destroy)?;
            let result = sys::rd_kafka_event_DescribeTopics_result(event.0);
            if result.is_null()
                || RDKafkaErrorCode::from(sys::rd_kafka_event_error(event.0)) != RDKafkaErrorCode::NoError
            {
                return None;
            }
            let described = sys::rd_kafka_DescribeTopics_result_topics(result, &raw mut count);
            let id =
                (count > 0).then(|| sys::rd_kafka_TopicDescription_topic_id(*described)).filter(|id| !id.is_null())?;
            let high = u128::from(sys::rd_kafka_Uuid_most_significant_bits(id).cast_unsigned());
            let low = u128::from(sys::rd_kafka_Uuid_least_significant_bits(id).cast_unsigned());
            Some(high << 64 | low).filter(|id| *id != 0)
        }
    }
}

impl Event<'_> {
    /// A record is returned only once.
    pub fn data(&mut self) -> EventData<'_> {
        let event = self.0.0;
        // SAFETY: each accessor is called for its type of event. What they return belongs to the event, which the result
        // borrows, except for the partition, which is released here. Strings are terminated and buffers have their length.
        unsafe {
            let text = |text: *const c_char| match text.is_null() {
                true => String::new(),
                false => CStr::from_ptr(text).to_string_lossy().into_owned(),
            };
            let bytes = |start: *mut c_void, length| ptr::slice_from_raw_parts(start.cast::<u8>(), length).as_ref();
            match sys::rd_kafka_event_type(event) {
                sys::RD_KAFKA_EVENT_FETCH => {
                    let pointer = sys::rd_kafka_event_message_next(event);
                    let Some(message) = pointer.as_ref() else { return EventData::Other };
                    let (code, partition, offset) =
                        (RDKafkaErrorCode::from(message.err), message.partition, message.offset);
                    if code != RDKafkaErrorCode::NoError {
                        return EventData::Error { code, message: code.to_string(), at: Some((partition, offset)) };
                    }
                    let (mut list, mut headers) = (ptr::null_mut(), Vec::new());
                    if is_ok(sys::rd_kafka_message_headers(pointer, &raw mut list)) {
                        let (mut name, mut value, mut size) = (ptr::null(), ptr::null(), 0);
                        while is_ok(sys::rd_kafka_header_get_all(
                            list,
                            headers.len(),
                            &raw mut name,
                            &raw mut value,
                            &raw mut size,
                        )) {
                            headers.push((CStr::from_ptr(name), bytes(value.cast_mut(), size)));
                        }
                    }
                    EventData::Record(Record {
                        headers,
                        partition,
                        offset,
                        epoch: sys::rd_kafka_message_leader_epoch(pointer),
                        timestamp: Some(sys::rd_kafka_message_timestamp(pointer, ptr::null_mut()))
                            .filter(|at| *at != -1),
                        key: bytes(message.key, message.key_len),
                        value: bytes(message.payload, message.len),
                    })
                }
                sys::RD_KAFKA_EVENT_ERROR => {
                    let at =
                        Owned::new(sys::rd_kafka_event_topic_partition(event), sys::rd_kafka_topic_partition_destroy);
                    EventData::Error {
                        code: sys::rd_kafka_event_error(event).into(),
                        message: text(sys::rd_kafka_event_error_string(event)),
                        at: at.map(|at| ((*at.0).partition, (*at.0).offset)),
                    }
                }
                sys::RD_KAFKA_EVENT_LOG => {
                    let (mut facility, mut line, mut level) = (ptr::null(), ptr::null(), 0);
                    sys::rd_kafka_event_log(event, &raw mut facility, &raw mut line, &raw mut level);
                    if text(facility) == "FAIL" { EventData::ConnectionFailure(text(line)) } else { EventData::Other }
                }
                sys::RD_KAFKA_EVENT_STATS => EventData::Statistics(text(sys::rd_kafka_event_stats(event))),
                _ => EventData::Other,
            }
        }
    }
}
