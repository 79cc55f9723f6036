//! Reads and searches the entries of a byte column.

use super::{MAX_ROWS, same_bytes};
use memchr::memmem::Finder;
use orochi_encoding::{Physical, Selection};

/// Values without their headers.
#[derive(Clone, Copy)]
pub struct Contents<'a> {
    pub(super) data: &'a [u8],
    pub(super) starts: &'a [u32],
    pub(super) physical: Physical,
}

impl<'a> Contents<'a> {
    /// Classifies entries by their first byte. Returns those that have a one-byte header and this content length, and those whose length is unknown.
    pub fn of_length(&self, entries: &Selection, len: usize) -> (Selection, Selection) {
        if !matches!(self.physical, Physical::Varlena { .. }) {
            return (Selection::none(), *entries);
        }
        let mut headers = [0u8; MAX_ROWS];
        entries.iter().for_each(|entry| headers[entry] = self.data.get(self.start(entry)).copied().unwrap_or(0));
        let (mut matching, mut unknown) = (*entries, *entries);
        match u8::try_from((len + 1) << 1 | 1) {
            Ok(short_header) => matching.keep(&headers, |header| *header == short_header),
            Err(_) => matching = Selection::none(),
        }
        unknown.keep(&headers, |header| header & 1 == 0);
        (matching, unknown)
    }

    /// The entries whose content equals a constant.
    pub fn equal_to(&self, entries: &Selection, constant: &[u8]) -> Selection {
        let (matching, unknown) = self.of_length(entries, constant.len());
        let is_equal = |entry| same_bytes(self.get(entry), constant);
        unknown.filter(is_equal).or(&if constant.is_empty() { matching } else { matching.filter(is_equal) })
    }

    /// A superset of the entries that contain a substring. Short entries that are stored in order are searched as one string.
    pub fn may_contain(&self, entries: &Selection, substring: &Finder<'_>) -> Selection {
        const MAX_BYTES_PER_ENTRY: usize = 192;
        let (Some(first), Some(last)) = (entries.at_or_after(0), entries.before(MAX_ROWS)) else { return *entries };
        let end = |entry| self.start(entry) + self.value(entry).len();
        let Some(data) = self.data.get(..end(last)) else { return *entries };
        let is_dense = data.len().abs_diff(self.start(first)) <= entries.count() * MAX_BYTES_PER_ENTRY;
        if !is_dense || !entries.iter().map(|entry| self.start(entry)).is_sorted() {
            return *entries;
        }
        let find = |start: usize| substring.find(&data[start..]).map_or(usize::MAX, |offset| start + offset);
        let mut next_match = find(self.start(first));
        entries.filter(|entry| {
            if next_match < self.start(entry) {
                next_match = find(self.start(entry));
            }
            next_match < end(entry)
        })
    }

    #[inline(always)]
    pub(crate) fn data(&self) -> &'a [u8] {
        self.data
    }

    #[inline(always)]
    pub(crate) fn start(&self, entry: usize) -> usize {
        self.starts.get(entry).map_or(usize::MAX, |start| *start as usize)
    }

    /// Starts loading a later entry. Cached vectors are rarely in the CPU cache.
    #[inline(always)]
    pub fn prefetch_after(&self, entry: usize) {
        orochi_simd::prefetch_element(self.data, self.start(entry + 24));
    }

    /// An entry with its header.
    #[inline(always)]
    pub fn value(&self, entry: usize) -> &'a [u8] {
        let tail = self.starts.get(entry).and_then(|start| self.data.get(*start as usize..));
        tail.and_then(|tail| orochi_encoding::value_at(self.physical, tail)).unwrap_or_default()
    }

    /// That of an entry, as [`super::Bytes::entry`] counts them.
    #[inline(always)]
    pub fn get(&self, entry: usize) -> &'a [u8] {
        let tail = self.data.get(self.start(entry)..).unwrap_or_default();
        match self.physical {
            // The header says how much of what follows belongs to the value.
            Physical::Varlena { .. } => orochi_encoding::varlena_content(tail),
            _ => orochi_encoding::value_at(self.physical, tail),
        }
        .unwrap_or_default()
    }
}
