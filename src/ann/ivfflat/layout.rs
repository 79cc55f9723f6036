//! The format of list pages. Free of PostgreSQL.
//!
//! An entry has a key (the TID and the INCLUDE values) and an encoded vector. Version 2 stores all keys of a page before its vectors,
//! so that filters and VACUUM read few cache lines. Version 1 interleaves them.

use crate::ann::indexed::Tid;
use crate::pg::index::index_pages::CONTENT;
use std::ops::Range;

/// The end of a chain of pages.
pub const NO_PAGE: u32 = u32::MAX;
pub const TID_BYTES: usize = 8;

/// Offsets in the page header: the next page of the list, the number of entries, and the list's number.
const NEXT: usize = 0;
const LEN: usize = 4;
const LIST: usize = 8;
const HEADER: usize = 16;

#[inline]
fn word(bytes: &[u8], at: usize) -> u32 {
    bytemuck::pod_read_unaligned(&bytes[at..at + 4])
}

fn set_word(bytes: &mut [u8], at: usize, word: u32) {
    bytes[at..at + 4].copy_from_slice(&word.to_ne_bytes());
}

#[inline]
pub fn tid(key: &[u8]) -> Tid {
    Tid { block: word(key, 0), offset: word(key, 4) as u16 }
}

pub fn set_tid(key: &mut [u8], tid: Tid) {
    set_word(key, 0, tid.block);
    set_word(key, 4, tid.offset.into());
}

pub fn next_page(page: &[u8]) -> u32 {
    word(page, NEXT)
}

/// The header of an empty page.
pub fn header(list: u32, next: u32) -> [u8; HEADER] {
    let mut header = [0; HEADER];
    set_word(&mut header, NEXT, next);
    set_word(&mut header, LIST, list);
    header
}

/// Where a page stores the keys, or the vectors.
#[derive(Debug, Clone, Copy)]
struct Array {
    start: usize,
    stride: usize,
    bytes: usize,
}

impl Array {
    #[inline]
    fn range(self, slot: usize) -> Range<usize> {
        let start = self.start + slot * self.stride;
        start..start + self.bytes
    }
}

#[derive(Debug, Clone, Copy)]
pub struct Layout {
    keys: Array,
    vectors: Array,
    /// Entries per page.
    pub capacity: usize,
}

impl Layout {
    pub fn version_1(vector_bytes: usize) -> Self {
        let stride = TID_BYTES + vector_bytes.next_multiple_of(8);
        Self {
            keys: Array { start: HEADER, stride, bytes: TID_BYTES },
            vectors: Array { start: HEADER + TID_BYTES, stride, bytes: vector_bytes },
            capacity: (CONTENT - HEADER) / stride,
        }
    }

    pub fn version_2(vector_bytes: usize, include_bytes: usize) -> Self {
        let key_bytes = TID_BYTES + include_bytes;
        let capacity = (CONTENT - HEADER) / (key_bytes + vector_bytes);
        Self {
            keys: Array { start: HEADER, stride: key_bytes, bytes: key_bytes },
            vectors: Array { start: HEADER + capacity * key_bytes, stride: vector_bytes, bytes: vector_bytes },
            capacity,
        }
    }

    pub fn key_bytes(&self) -> usize {
        self.keys.bytes
    }

    /// Size of an entry in memory, where the vector follows the key.
    pub fn entry_bytes(&self) -> usize {
        self.keys.bytes + self.vectors.bytes
    }

    /// The slots in use.
    #[inline]
    pub fn slots(&self, page: &[u8]) -> Range<usize> {
        0..(word(page, LEN) as usize).min(self.capacity)
    }

    #[inline]
    pub fn key<'a>(&self, page: &'a [u8], slot: usize) -> &'a [u8] {
        &page[self.keys.range(slot)]
    }

    #[inline]
    pub fn vector<'a>(&self, page: &'a [u8], slot: usize) -> &'a [u8] {
        &page[self.vectors.range(slot)]
    }

    /// The bytes of a page that a filter reads, in version 2.
    pub fn header_and_keys(&self) -> Range<usize> {
        0..self.vectors.start
    }

    #[inline]
    pub fn vector_range(&self, slot: usize) -> Range<usize> {
        self.vectors.range(slot)
    }

    /// The slot for the next entry, unless the page is full.
    pub fn free_slot(&self, page: &[u8]) -> Option<usize> {
        Some(self.slots(page).end).filter(|slot| *slot < self.capacity)
    }

    /// Passes to `write` the offsets and bytes that put an entry into the free slot.
    pub fn write_entry(&self, slot: usize, entry: &[u8], mut write: impl FnMut(usize, &[u8])) {
        let (key, vector) = entry.split_at(self.keys.bytes);
        write(LEN, &(slot as u32 + 1).to_ne_bytes());
        write(self.keys.range(slot).start, key);
        write(self.vectors.range(slot).start, vector);
    }

    /// Appends entries until the page is full or none are left.
    pub fn fill<'a>(&self, page: &mut [u8], entries: impl Iterator<Item = &'a [u8]>) {
        for (slot, entry) in (self.slots(page).end..self.capacity).zip(entries) {
            self.write_entry(slot, entry, |at, bytes| page[at..][..bytes.len()].copy_from_slice(bytes));
        }
    }

    /// Removes an entry by moving the last one into its slot.
    pub fn remove(&self, page: &mut [u8], slot: usize) {
        let last = self.slots(page).end - 1;
        for array in [self.keys, self.vectors] {
            page.copy_within(array.range(last), array.range(slot).start);
        }
        set_word(page, LEN, last as u32);
    }
}
