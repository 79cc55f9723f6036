//! The protocol between backends and the object store worker: each message has a header and optional data.

use super::blob::{BlobId, Block, Downloads};
use super::client::Object;
use super::fault::Fault;
use super::outage::Outage;
use super::self_test::Outcome;
use orochi_ipc::SizeLimits;
use serde::{Deserialize, Serialize};
use std::io;
use std::ops::Range;

/// The socket, from the data directory, which is the working directory of every process. What is in this folder is not part of base backups.
pub const SOCKET: &str = "pg_stat_tmp/orochi.objects";

/// A header may list 1,000 keys or the blocks of a prefetch. The data may be a block with a value of 1 GB.
pub const SIZE_LIMITS: SizeLimits = SizeLimits { header: 4 << 20, data: 2 << 30 };

/// The most keys in a [`Listing`].
pub const PAGE_KEYS: usize = 1_000;

/// All requests can be retried. Without a `bucket` they refer to the configured bucket and prefix.
#[derive(Debug, Serialize, Deserialize)]
pub enum Request {
    /// Bypasses the cache.
    Get {
        bucket: Option<String>,
        key: String,
        range: Option<Range<u64>>,
    },
    /// Reads a range of one version, and starts to download the ranges that this connection will request next.
    GetVersion {
        bucket: Option<String>,
        object: Object,
        range: Range<u64>,
        ahead: Vec<Range<u64>>,
    },
    Stat {
        bucket: Option<String>,
        key: String,
    },
    /// Reads a block through the cache. `window` is a run of adjacent blocks that contains it.
    Read {
        blob: BlobId,
        block: Block,
        window: Vec<Block>,
    },
    /// Is answered without waiting for the blocks.
    Prefetch {
        blob: BlobId,
        blocks: Vec<Block>,
    },
    /// Stores the bytes that follow.
    Put {
        bucket: Option<String>,
        key: String,
    },
    Delete {
        bucket: Option<String>,
        key: String,
    },
    List {
        bucket: Option<String>,
        prefix: String,
        from: ListFrom,
    },
    /// Whether the bucket can be listed.
    Probe,
    SelfTest,
    /// Is answered at once with what is known. `investigate` also starts testing the object store.
    Outage {
        investigate: bool,
    },
    /// A connection has one upload at a time, which is aborted when the backend disconnects.
    StartUpload {
        bucket: String,
        key: String,
    },
    /// Stores the bytes that follow. Parts are numbered from 1.
    UploadPart {
        upload: Upload,
        number: i32,
    },
    CompleteUpload {
        upload: Upload,
        parts: Vec<Part>,
    },
}

/// Where a page of a listing begins.
#[derive(Debug, Serialize, Deserialize)]
pub enum ListFrom {
    Start,
    After(String),
    Token(String),
}

/// A page of a listing.
#[derive(Debug, Serialize, Deserialize)]
pub struct Listing {
    pub objects: Vec<Object>,
    pub next: Option<ListFrom>,
    /// Otherwise [`ListFrom::After`] is meaningless, and only a complete listing finds all keys.
    pub is_sorted: bool,
}

/// A multipart upload.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Upload {
    pub bucket: String,
    pub key: String,
    pub id: String,
    /// Random, and stored with the object to identify the upload that has created it.
    pub marker: String,
}

/// The receipt for an uploaded part.
#[derive(Debug, Serialize, Deserialize)]
pub struct Part {
    pub etag: Option<String>,
    pub crc32: Option<String>,
    pub crc32c: Option<String>,
    pub sha256: Option<String>,
}

/// The reply to a [`Request`].
#[derive(Debug, Serialize, Deserialize)]
pub enum Answer {
    /// It is done; the bytes of an object follow if they were asked for.
    Done,
    Listing(Listing),
    Object(Object),
    /// The bytes that follow begin at `offset` of the blob.
    Blocks {
        offset: u64,
        downloads: Downloads,
    },
    Prefetching(Downloads),
    Tested {
        outcome: Outcome,
        disk_problem: Option<String>,
    },
    Outage(Option<Outage>),
    /// A heartbeat: another answer follows.
    Working,
    Failed(Fault),
    UploadStarted(Upload),
    PartUploaded(Part),
}

/// Serializes a header.
pub fn encode(message: &impl Serialize) -> io::Result<Vec<u8>> {
    postcard::to_vec(message).map_err(io::Error::other)
}

/// Deserializes a header.
pub fn parse<'a, T: Deserialize<'a>>(header: &'a [u8]) -> io::Result<T> {
    postcard::from_bytes(header).map_err(io::Error::other)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_survive() {
        let header = encode(&Request::Put { bucket: None, key: "a".into() }).unwrap_or_default();
        assert!(matches!(parse(&header), Ok(Request::Put { bucket: None, key }) if key == "a"));
        assert!(parse::<Request>(&[77]).is_err());
    }
}
