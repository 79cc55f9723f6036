//! Safe wrappers for what the `rdkafka` crate does not expose: the partition and offset of errors, leader epochs, topic
//! IDs, cached watermarks, and requests that must not block.

use rdkafka::bindings as sys;
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::error::RDKafkaErrorCode;
use rdkafka::topic_partition_list::TopicPartitionList;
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

/// A request to write a group's offsets. It must be dropped before its consumer.
pub struct PendingRequest(Owned<sys::rd_kafka_queue_t>);

pub struct Record<'a> {
    pub topic: &'a str,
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
    /// Includes reaching the end of a partition. `at` is the topic, partition and offset, unless the whole client is affected.
    Error {
        code: RDKafkaErrorCode,
        message: String,
        at: Option<(String, i32, i64)>,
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

/// The leader epoch that a broker has reported for the only partition of a list.
pub fn leader_epoch(list: &TopicPartitionList) -> Option<i32> {
    if list.count() != 1 {
        return None;
    }
    // SAFETY: the list is alive and has one element, which the call only reads.
    let epoch = unsafe { sys::rd_kafka_topic_partition_get_leader_epoch((*list.ptr()).elems) };
    (epoch >= 0).then_some(epoch)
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

    /// Moves the only partition of a list to its offset, once the leader has confirmed that its log has not been
    /// truncated below it since `epoch`. Prefetched messages are discarded. False if the partition is not being fetched.
    pub fn seek_with_epoch(&self, position: TopicPartitionList, epoch: i32, timeout: Duration) -> bool {
        if position.count() != 1 {
            return false;
        }
        // SAFETY: the client is alive. The list is owned here and has one element, in which the call leaves its result.
        unsafe {
            let element = (*position.ptr()).elems;
            sys::rd_kafka_topic_partition_set_leader_epoch(element, epoch);
            let error =
                sys::rd_kafka_seek_partitions(self.consumer.client().native_ptr(), position.ptr(), millis(timeout));
            Owned::new(error, sys::rd_kafka_error_destroy).is_none() && is_ok((*element).err)
        }
    }

    /// Starts to write a group's offsets.
    pub fn write_offsets(
        &self,
        group: &CStr,
        offsets: &TopicPartitionList,
        timeout: Duration,
    ) -> Option<PendingRequest> {
        let client = self.consumer.client().native_ptr();
        let mut error = [0 as c_char; 128];
        // SAFETY: each object is created here and outlives the calls that use it. The request copies its arguments and
        // holds its own reference to the queue.
        unsafe {
            let queue = Owned::new(sys::rd_kafka_queue_new(client), sys::rd_kafka_queue_destroy)?;
            let request = sys::rd_kafka_AlterConsumerGroupOffsets_new(group.as_ptr(), offsets.ptr());
            let mut request = Owned::new(request, sys::rd_kafka_AlterConsumerGroupOffsets_destroy)?;
            let options = sys::rd_kafka_AdminOptions_new(client, sys::rd_kafka_admin_op_t::RD_KAFKA_ADMIN_OP_ANY);
            let options = Owned::new(options, sys::rd_kafka_AdminOptions_destroy)?;
            sys::rd_kafka_AdminOptions_set_request_timeout(options.0, millis(timeout), error.as_mut_ptr(), error.len());
            sys::rd_kafka_AlterConsumerGroupOffsets(client, &raw mut request.0, 1, options.0, queue.0);
            Some(PendingRequest(queue))
        }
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

impl PendingRequest {
    /// `None` until the request has ended.
    pub fn poll(&self) -> Option<Result<(), RDKafkaErrorCode>> {
        // SAFETY: the queue is alive, and passes on the ownership of the event. The result belongs to the event, each
        // pointer in it is checked, and its arrays are read within their counts.
        let code = unsafe {
            let event = Owned::new(sys::rd_kafka_queue_poll(self.0.0, 0), sys::rd_kafka_event_destroy)?;
            let mut code = sys::rd_kafka_event_error(event.0);
            let result = sys::rd_kafka_event_AlterConsumerGroupOffsets_result(event.0);
            if is_ok(code) && !result.is_null() {
                let mut count = 0;
                let groups = sys::rd_kafka_AlterConsumerGroupOffsets_result_groups(result, &raw mut count);
                if count > 0
                    && let Some(list) = sys::rd_kafka_group_result_partitions(*groups).as_ref()
                {
                    let mut codes = (0..list.cnt as usize).map(|index| (*list.elems.add(index)).err);
                    code = codes.find(|code| !is_ok(*code)).unwrap_or(code);
                }
            }
            code
        };
        Some(if is_ok(code) { Ok(()) } else { Err(code.into()) })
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
                    let topic = match message.rkt.is_null() {
                        true => "",
                        false => CStr::from_ptr(sys::rd_kafka_topic_name(message.rkt)).to_str().unwrap_or_default(),
                    };
                    if code != RDKafkaErrorCode::NoError {
                        let at = Some((topic.into(), partition, offset));
                        return EventData::Error { code, message: code.to_string(), at };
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
                        topic,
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
                        at: at.map(|at| (text((*at.0).topic), (*at.0).partition, (*at.0).offset)),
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
