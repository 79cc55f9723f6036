//! Immutable byte streams in the bucket, which hold the vectors of cold stripes.
//!
//! A blob is split into objects of [`PART`] bytes. It is read in blocks whose checksums the reader knows, so the caches can verify
//! whatever they store.

use serde::{Deserialize, Serialize};
use std::ops::Range;
use xxhash_rust::xxh3::xxh3_64;

/// The keys of all blobs begin with this.
pub const PREFIX: &str = "orochi/chunks/";
/// The keys of the lists that say which blobs a database needs.
pub const HOLDER_PREFIX: &str = "orochi/holders/";
/// Size of an object. One is held in memory during an upload.
pub const PART: u64 = 16 << 20;

/// Never reused: each move draws a random group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct BlobId {
    pub group: u64,
    pub number: u32,
}

impl BlobId {
    /// The key of one of its objects.
    pub fn key(self, part: u64) -> String {
        format!("{}{:08x}.{part:04x}", group_prefix(self.group), self.number)
    }
}

/// The keys of a group's objects begin with this.
pub fn group_prefix(group: u64) -> String {
    format!("{PREFIX}{}/", group_name(group))
}

/// A group as it appears in keys.
pub fn group_name(group: u64) -> String {
    format!("{group:016x}")
}

/// The number of the blob that an object belongs to, from its key without the group's prefix.
pub fn number(rest: &str) -> Option<u32> {
    rest.split_once('.').and_then(|(number, _)| u32::from_str_radix(number, 16).ok())
}

/// Splits a range of a blob at the boundaries of its objects.
pub fn parts(Range { start, end }: Range<u64>) -> impl Iterator<Item = Range<u64>> {
    (start / PART..end.div_ceil(PART)).map(move |part| (part * PART).max(start)..((part + 1) * PART).min(end))
}

/// A range of a blob, with the XXH3 checksum that its stripe stores.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Block {
    pub offset: u64,
    pub len: u32,
    pub checksum: u64,
}

impl Block {
    #[inline]
    pub fn range(&self) -> Range<u64> {
        self.offset..self.offset + u64::from(self.len)
    }

    /// The block within `bytes`, which begin at offset `start` of the blob.
    #[inline]
    pub fn slice<'a>(&self, start: u64, bytes: &'a [u8]) -> Option<&'a [u8]> {
        bytes.get(self.offset.checked_sub(start)? as usize..)?.get(..self.len as usize)
    }

    pub fn is_intact(&self, start: u64, bytes: &[u8]) -> bool {
        self.slice(start, bytes).is_some_and(|found| xxh3_64(found) == self.checksum)
    }
}

/// The range that adjacent blocks cover.
pub fn span(blocks: &[Block]) -> Range<u64> {
    blocks.first().zip(blocks.last()).map_or(0..0, |(first, last)| first.offset..last.range().end)
}

/// Downloads that a read or a prefetch has started, without retries.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub struct Downloads {
    pub requests: u64,
    pub bytes: u64,
    pub blocks: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_name_stripes() {
        let key = BlobId { group: 0xab, number: 17 }.key(2);
        assert_eq!(key, "orochi/chunks/00000000000000ab/00000011.0002");
        assert_eq!(key.strip_prefix(&group_prefix(0xab)).and_then(number), Some(17));
        assert_eq!(parts(7..2 * PART + 5).collect::<Vec<_>>(), [7..PART, PART..2 * PART, 2 * PART..2 * PART + 5]);
        assert_eq!(parts(0..0).count(), 0);
    }
}
