//! An LRU map from disjoint ranges of blobs to values.

use crate::blob::BlobId;
use lru::LruCache;
use std::collections::BTreeMap;
use std::ops::Range;

pub struct RangeCache<V> {
    /// The end of each range, by its start.
    ends: BTreeMap<(BlobId, u64), u64>,
    /// The value of each range and its size.
    values: LruCache<(BlobId, u64), (V, u64)>,
    size: u64,
    capacity: u64,
}

impl<V> RangeCache<V> {
    pub fn new(capacity: u64) -> Self {
        Self { ends: BTreeMap::new(), values: LruCache::unbounded(), size: 0, capacity }
    }

    fn last_before(&self, blob: BlobId, offset: u64) -> Option<Range<u64>> {
        self.ends.range((blob, 0)..(blob, offset)).next_back().map(|((_, start), end)| *start..*end)
    }

    /// The cached range that contains `wanted`, and its value.
    pub fn get(&mut self, blob: BlobId, wanted: Range<u64>) -> Option<(Range<u64>, &V)> {
        let range = self.last_before(blob, wanted.start + 1).filter(|range| range.end >= wanted.end)?;
        self.values.get(&(blob, range.start)).map(|(value, _)| (range, value))
    }

    /// Adds a non-empty range, and returns those that it displaces. It displaces itself if it exceeds the capacity.
    pub fn insert(&mut self, blob: BlobId, range: Range<u64>, value: V, size: u64) -> Vec<(BlobId, Range<u64>)> {
        let mut evicted = Vec::new();
        if size > self.capacity {
            return vec![(blob, range)];
        }
        evicted.extend(self.remove(blob, range.start).filter(|old| *old != range).map(|old| (blob, old)));
        while let Some(overlapping) = self.last_before(blob, range.end).filter(|other| other.end > range.start) {
            self.remove(blob, overlapping.start);
            evicted.push((blob, overlapping));
        }
        while self.size + size > self.capacity
            && let Some((&(blob, start), _)) = self.values.peek_lru()
        {
            evicted.extend(self.remove(blob, start).map(|range| (blob, range)));
        }
        self.ends.insert((blob, range.start), range.end);
        self.values.put((blob, range.start), (value, size));
        self.size += size;
        evicted
    }

    /// Removes the range that begins at `start`.
    pub fn remove(&mut self, blob: BlobId, start: u64) -> Option<Range<u64>> {
        self.size -= self.values.pop(&(blob, start))?.1;
        self.ends.remove(&(blob, start)).map(|end| start..end)
    }
}
