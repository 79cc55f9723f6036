//! Messages on their way from a source to the target.

use super::format::Layout;
use std::collections::HashMap;
use std::fs::Metadata;
use std::os::unix::fs::MetadataExt;
use std::rc::Rc;
use std::time::UNIX_EPOCH;
use xxhash_rust::xxh3::xxh3_64;

/// Where messages come from: a file, a partition of a topic, an object.
#[derive(Debug)]
pub struct Place {
    /// Its name in checkpoints.
    pub name: String,
    pub layout: Layout,
    /// How it is known again.
    pub proof: Proof,
}

impl Place {
    /// Its checkpoint where nothing has been read.
    pub fn start(&self, position: i64) -> (String, Checkpoint) {
        let mark = if let Proof::Version(version) = &self.proof { Some(version.clone()) } else { None };
        (self.name.clone(), Checkpoint { position, mark })
    }
}

/// What a file keeps when it is renamed. Its number alone is given to the next file when it is deleted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct FileId {
    inode: u64,
    /// Nanoseconds since 1970.
    created: u128,
}

impl FileId {
    /// `None` if the file system does not tell when files were created.
    pub fn of(about: &Metadata) -> Option<Self> {
        Some(Self { inode: about.ino(), created: about.created().ok()?.duration_since(UNIX_EPOCH).ok()?.as_nanos() })
    }

    fn parse(text: &str) -> Option<Self> {
        let (inode, created) = text.split_once('@')?;
        Some(Self { inode: inode.parse().ok()?, created: created.parse().ok()? })
    }
}

impl std::fmt::Display for FileId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}@{}", self.inode, self.created)
    }
}

/// How a place is known again when the pipeline comes back to it.
#[derive(Debug)]
pub enum Proof {
    /// By the last message that was read.
    Message,
    /// By its first bytes, and by the last message that was read; under another name by its identity.
    Content(Vec<u8>, Option<FileId>),
    /// By a text that changes when it does.
    Version(String),
}

/// A message, and where the next one begins.
#[derive(Debug)]
pub struct Record {
    pub place: Rc<Place>,
    pub start: i64,
    pub end: i64,
    /// `None` if the message has no value.
    pub bytes: Option<Vec<u8>>,
}

/// How many of the first bytes of a file are looked at to know it again.
pub const HEAD: usize = 4096;

/// The content of a file before a position, as far as it is remembered.
#[derive(Debug, PartialEq, Eq)]
pub struct Mark {
    pub head: usize,
    pub head_hash: u64,
    pub tail: usize,
    pub tail_hash: u64,
    pub file: Option<FileId>,
}

impl Mark {
    /// Of a file whose first bytes are `head`, before `position`, where `tail` ends.
    pub fn new(head: &[u8], position: i64, tail: &[u8], file: Option<FileId>) -> Self {
        let head = &head[..head.len().min(usize::try_from(position).unwrap_or(0)).min(HEAD)];
        Self { head: head.len(), head_hash: xxh3_64(head), tail: tail.len(), tail_hash: xxh3_64(tail), file }
    }

    /// Reads what `to_string` writes.
    pub fn parse(text: &str) -> Option<Self> {
        let mut parts = text.split(':');
        let mark = Self {
            head: parts.next()?.parse().ok()?,
            head_hash: u64::from_str_radix(parts.next()?, 16).ok()?,
            tail: parts.next()?.parse().ok()?,
            tail_hash: u64::from_str_radix(parts.next()?, 16).ok()?,
            file: parts.next().and_then(FileId::parse),
        };
        parts.next().is_none().then_some(mark)
    }
}

impl std::fmt::Display for Mark {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}:{:016x}:{}:{:016x}", self.head, self.head_hash, self.tail, self.tail_hash)?;
        self.file.map_or(Ok(()), |file| write!(f, ":{file}"))
    }
}

/// What is remembered of a message.
pub fn message_mark(bytes: Option<&[u8]>) -> String {
    format!("{:016x}", xxh3_64(bytes.unwrap_or_default()))
}

impl Record {
    /// By what its place is known again if this is the last message that was read.
    pub fn mark(&self) -> Option<String> {
        match &self.place.proof {
            Proof::Message => Some(message_mark(self.bytes.as_deref())),
            Proof::Version(version) => Some(version.clone()),
            Proof::Content(head, file) => {
                Some(Mark::new(head, self.end, self.bytes.as_deref().unwrap_or_default(), *file).to_string())
            }
        }
    }
}

/// How far a pipeline is in a place.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Checkpoint {
    pub position: i64,
    pub mark: Option<String>,
}

/// What has been committed, by the names of places.
pub type Checkpoints = HashMap<String, Checkpoint>;

/// Why there are no messages though there should be.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Trouble {
    pub what: String,
    /// It may pass by itself.
    pub waiting: bool,
}

impl Trouble {
    /// Somebody has to do something.
    pub fn failing(what: impl Into<String>) -> Self {
        Self { what: what.into(), waiting: false }
    }

    /// It may pass by itself.
    pub fn waiting(what: impl Into<String>) -> Self {
        Self { what: what.into(), waiting: true }
    }
}

#[cfg(test)]
mod unit {
    use super::*;

    #[test]
    fn marks_can_be_read() {
        for file in [None, Some(FileId { inode: 7, created: 9 })] {
            let mark = Mark::new(b"abcdef", 3, b"bc", file);
            assert_eq!((mark.head, mark.tail), (3, 2));
            assert_eq!(Mark::parse(&mark.to_string()), Some(mark));
        }
        assert_eq!(Mark::parse("1:2:3"), None);
    }
}
