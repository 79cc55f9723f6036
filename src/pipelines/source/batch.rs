//! The messages of one transaction, stored in a single buffer.

use super::Checkpoint;
use orochi_formats::{Layout, Malformed};
use std::ops::Range;
use std::rc::Rc;

const MAX_MESSAGES: usize = 50_000;
/// The last message may exceed this.
const MAX_BYTES: usize = 4 << 20;

/// Computes the mark of a checkpoint from the last message before it and that message's bytes.
pub(super) type Marker = Rc<dyn Fn(&Header, &[u8]) -> String>;

/// A file, object or partition.
pub struct Origin {
    /// The key of its checkpoint.
    pub name: String,
    pub partition: Option<i32>,
    pub layout: Layout,
    pub(super) marker: Marker,
}

#[derive(Clone, Copy)]
pub struct Message<'a> {
    pub origin: &'a Origin,
    /// In [`Batch::origins`].
    pub origin_index: usize,
    /// Kafka offset, byte offset or row number.
    pub position: i64,
    pub key: Option<&'a [u8]>,
    /// Unix time in milliseconds.
    pub timestamp: Option<i64>,
    pub payload: Payload<'a>,
    pub layout: &'a Layout,
    /// Kafka headers as a JSON object, or empty.
    pub headers: &'a [u8],
}

#[derive(Clone, Copy)]
pub enum Payload<'a> {
    Data(&'a [u8]),
    /// A Kafka message without a value.
    Tombstone,
    /// A dead letter. An oversized message is truncated.
    Rejected {
        bytes: &'a [u8],
        error: &'a Malformed,
    },
}

/// The metadata of a message.
#[derive(Default)]
pub(super) struct Header {
    pub origin: usize,
    /// From this message to the checkpoint after it.
    pub positions: Range<i64>,
    pub error: Option<Box<Malformed>>,
    pub timestamp: Option<i64>,
    /// Kafka only: the leader epoch, and the hash of the value as the broker stores it.
    pub epoch: i32,
    pub hash: u64,
    /// Kafka only: the layout of a message with its own schema, and where its headers are stored.
    pub layout: Option<Rc<Layout>>,
    pub headers: Range<u32>,
}

struct Entry {
    header: Header,
    key: Option<Range<u32>>,
    value: Option<Range<u32>>,
}

/// The messages of each origin are in order.
#[derive(Default)]
pub struct Batch {
    pub(super) origins: Vec<Rc<Origin>>,
    entries: Vec<Entry>,
    data: Vec<u8>,
}

impl Batch {
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    pub fn origins(&self) -> &[Rc<Origin>] {
        &self.origins
    }

    #[inline]
    pub fn message(&self, index: usize) -> Message<'_> {
        let Entry { header, key, value } = &self.entries[index];
        Message {
            origin: &self.origins[header.origin],
            origin_index: header.origin,
            position: header.positions.start,
            key: self.bytes(key),
            timestamp: header.timestamp,
            layout: header.layout.as_deref().unwrap_or(&self.origins[header.origin].layout),
            headers: &self.data[header.headers.start as usize..header.headers.end as usize],
            payload: match &header.error {
                Some(error) => Payload::Rejected { bytes: self.bytes(value).unwrap_or_default(), error },
                None => self.bytes(value).map_or(Payload::Tombstone, Payload::Data),
            },
        }
    }

    /// The checkpoint of a message's origin once the message is committed.
    pub fn checkpoint(&self, index: usize) -> Checkpoint {
        let Entry { header, value, .. } = &self.entries[index];
        let mark = (self.origins[header.origin].marker)(header, self.bytes(value).unwrap_or_default());
        Checkpoint { position: header.positions.end, mark: Some(mark) }
    }

    fn bytes(&self, range: &Option<Range<u32>>) -> Option<&[u8]> {
        range.as_ref().map(|range| &self.data[range.start as usize..range.end as usize])
    }

    pub(super) fn is_full(&self) -> bool {
        self.entries.len() >= MAX_MESSAGES || self.data.len() >= MAX_BYTES
    }

    #[inline]
    pub(super) fn store(&mut self, bytes: &[u8]) -> Range<u32> {
        self.data.extend_from_slice(bytes);
        (self.data.len() - bytes.len()) as u32..self.data.len() as u32
    }

    /// Key and value are within the message size limit, so offsets fit in 32 bits.
    #[inline]
    pub(super) fn push(&mut self, header: Header, key: Option<&[u8]>, value: Option<&[u8]>) {
        let (key, value) = (key.map(|key| self.store(key)), value.map(|value| self.store(value)));
        self.entries.push(Entry { header, key, value });
    }
}
