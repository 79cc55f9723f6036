//! The mark of a file's checkpoint: what was read, so that it can be recognized under any name.
//!
//! The format is `head length:hash:tail length:hash`, followed by optional parts in any order.

use super::local;
use crate::pipelines::source::Checkpoint;
use orochi_formats::blob::Content;
use std::fmt;
use std::fs::Metadata;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::time::UNIX_EPOCH;
use xxhash_rust::xxh3::xxh3_64;

/// How much is hashed at the start of a file and before the checkpoint.
pub const SAMPLE_BYTES: usize = 4096;

/// Survives a rename. The inode number alone would not do, since it is reused after a deletion.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct FileId {
    inode: u64,
    /// Unix time in nanoseconds.
    created: u128,
}

impl FileId {
    /// `None` if the file system has no birth times.
    pub fn of(metadata: &Metadata) -> Option<Self> {
        Some(Self {
            inode: metadata.ino(),
            created: metadata.created().ok()?.duration_since(UNIX_EPOCH).ok()?.as_nanos(),
        })
    }
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub struct Sample {
    pub length: usize,
    hash: u64,
}

impl Sample {
    pub fn of(bytes: &[u8]) -> Self {
        Self { length: bytes.len(), hash: xxh3_64(bytes) }
    }
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Mark {
    /// Empty if no message was read.
    pub head: Sample,
    pub tail: Sample,
    pub file: Option<FileId>,
    /// The stored size when it was read.
    pub size: Option<u64>,
    /// Recognizes an unchanged file without decompressing it. See [`local::fingerprint`].
    pub fingerprint: Option<u64>,
    /// Positions count rows, so the samples are of the stored bytes up to `size`.
    pub counts_rows: bool,
    /// The file with this fingerprint has no further messages.
    pub is_finished: bool,
    /// It was seen to grow, and not seen to be closed.
    pub is_growing: bool,
    /// It was rotated to a name that `path` does not match.
    pub is_outside: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Comparison {
    /// The file starts with what was read.
    Continues,
    Finished,
    Differs,
}

impl Mark {
    /// The default if there is no checkpoint or it has no mark.
    pub fn of(checkpoint: Option<&Checkpoint>) -> Self {
        checkpoint.and_then(Checkpoint::state).and_then(Self::parse).unwrap_or_default()
    }

    pub fn has_content(&self) -> bool {
        self.head.length > 0
    }

    pub fn at(&self, position: i64) -> Checkpoint {
        Checkpoint { position, mark: Some(self.to_string()) }
    }

    pub fn compare(&self, content: &Content, position: i64) -> io::Result<Comparison> {
        if self.fingerprint.is_some() && self.fingerprint == Some(local::fingerprint(&*content.blob)?) {
            return Ok(if self.is_finished { Comparison::Finished } else { Comparison::Continues });
        }
        if !self.has_content() {
            return Ok(Comparison::Continues);
        }
        let read = |offset, length| match self.counts_rows {
            true => content.blob.read_range(offset, length),
            false => content.read_range(offset, length),
        };
        let end = self.size.filter(|_| self.counts_rows).unwrap_or(position as u64);
        // Even without a tail, the file must reach the position.
        let length = self.tail.length.max(1);
        let is_same = Sample::of(&read(0, self.head.length)?) == self.head && {
            let tail = read(end.saturating_sub(length as u64), length)?;
            if self.tail.length == 0 { !tail.is_empty() } else { Sample::of(&tail) == self.tail }
        };
        Ok(if is_same { Comparison::Continues } else { Comparison::Differs })
    }

    fn parse(text: &str) -> Option<Self> {
        let mut parts = text.split(':');
        let mut sample =
            || Some(Sample { length: parts.next()?.parse().ok()?, hash: u64::from_str_radix(parts.next()?, 16).ok()? });
        let mut mark = Self { head: sample()?, tail: sample()?, ..Self::default() };
        for part in parts {
            match part.split_once(['=', '@']).unwrap_or((part, "")) {
                ("size", size) => mark.size = size.parse().ok(),
                ("fingerprint", hash) => mark.fingerprint = u64::from_str_radix(hash, 16).ok(),
                ("rows", _) => mark.counts_rows = true,
                ("finished", _) => mark.is_finished = true,
                ("growing", _) => mark.is_growing = true,
                ("outside", _) => mark.is_outside = true,
                (inode, created) => {
                    mark.file = Some(FileId { inode: inode.parse().ok()?, created: created.parse().ok()? })
                }
            }
        }
        Some(mark)
    }
}

impl fmt::Display for Mark {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{:016x}:{}:{:016x}", self.head.length, self.head.hash, self.tail.length, self.tail.hash)?;
        self.file.map_or(Ok(()), |file| write!(f, ":{}@{}", file.inode, file.created))?;
        self.size.map_or(Ok(()), |size| write!(f, ":size={size}"))?;
        self.fingerprint.map_or(Ok(()), |hash| write!(f, ":fingerprint={hash:016x}"))?;
        let flags = [
            (self.counts_rows, ":rows"),
            (self.is_finished, ":finished"),
            (self.is_growing, ":growing"),
            (self.is_outside, ":outside"),
        ];
        flags.iter().filter(|(is_set, _)| *is_set).try_for_each(|(_, flag)| f.write_str(flag))
    }
}

#[cfg(test)]
mod unit {
    use super::*;

    #[test]
    fn marks_round_trip() {
        for suffix in ["", ":7@9", ":7@9:size=5:fingerprint=00000000000000ab:rows:finished:growing:outside"] {
            let text = format!("3:00000000000000ff:2:0000000000000001{suffix}");
            assert_eq!(Mark::parse(&text).map(|mark| mark.to_string()), Some(text));
        }
        assert_eq!(Mark::parse("1:2:3"), None);
    }
}
