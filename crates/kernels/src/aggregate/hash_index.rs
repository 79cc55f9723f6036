//! Finds groups by their hashes, with linear probing over buckets of one cache line.
//!
//! One SIMD comparison searches a bucket, and few buckets overflow, so most lookups have one cache miss and no mispredicted branch.

use super::OutOfMemory;
use super::index::UNKNOWN;
use orochi_simd::{equal_lanes, prefetch_element};

const SLOTS: usize = 8;
/// The most groups per bucket on average. About 3% of them then overflow.
const MAX_LOAD: usize = 5;
const FREE: u32 = 0;

/// Slots fill from the first.
#[derive(Debug, Clone, Copy)]
#[repr(C, align(64))]
struct Bucket {
    tags: [u32; SLOTS],
    groups: [u32; SLOTS],
}

impl Bucket {
    const EMPTY: Self = Self { tags: [FREE; SLOTS], groups: [UNKNOWN; SLOTS] };

    #[inline(always)]
    fn len(&self) -> usize {
        (equal_lanes(&self.tags, FREE) | 1 << SLOTS).trailing_zeros() as usize
    }
}

/// The tag also selects the bucket, so the table grows without reading keys.
#[inline(always)]
fn tag_of(hash: u64) -> u32 {
    (hash >> 32) as u32 | 1 << 31
}

#[derive(Debug, Default)]
pub struct Hashed {
    buckets: Vec<Bucket>,
}

impl Hashed {
    /// Bytes held.
    pub fn memory(&self) -> usize {
        self.buckets.capacity() * size_of::<Bucket>()
    }

    /// Whether the table has to grow for so many groups.
    #[inline]
    pub fn is_short_for(&self, groups: usize) -> bool {
        self.buckets.len() * MAX_LOAD < groups
    }

    /// Whether lookups are likely to miss the CPU cache.
    #[inline]
    pub fn is_large(&self) -> bool {
        self.buckets.len() > 1 << 10
    }

    /// Makes room for so many groups.
    #[inline]
    pub fn reserve(&mut self, groups: usize) -> Result<(), OutOfMemory> {
        if self.is_short_for(groups) { self.grow(groups) } else { Ok(()) }
    }

    fn grow(&mut self, groups: usize) -> Result<(), OutOfMemory> {
        let count = groups.div_ceil(MAX_LOAD).checked_next_power_of_two().ok_or(OutOfMemory)?;
        // Separate lengths, because a SIMD load stalls on a bucket that was just written.
        let (mut buckets, mut lengths) = (Vec::new(), Vec::new());
        super::grow(&mut buckets, count, Bucket::EMPTY)?;
        super::grow(&mut lengths, count, 0u8)?;
        // Compacting first avoids an unpredictable branch per bucket.
        let (mut tags, mut numbers) = ([0; 32 * SLOTS], [0; 32 * SLOTS]);
        for chunk in self.buckets.chunks(32) {
            let mut used = 0;
            for bucket in chunk {
                tags[used..][..SLOTS].copy_from_slice(&bucket.tags);
                numbers[used..][..SLOTS].copy_from_slice(&bucket.groups);
                used += bucket.len();
            }
            for (tag, group) in tags[..used].iter().zip(&numbers) {
                let mut index = *tag as usize & (count - 1);
                while usize::from(lengths[index]) >= SLOTS {
                    index = (index + 1) & (count - 1);
                }
                let slot = usize::from(lengths[index]);
                (buckets[index].tags[slot], buckets[index].groups[slot]) = (*tag, *group);
                lengths[index] += 1;
            }
        }
        self.buckets = buckets;
        Ok(())
    }

    #[inline(always)]
    fn wrap(&self, index: usize) -> usize {
        index & self.buckets.len().wrapping_sub(1)
    }

    #[inline(always)]
    pub fn prefetch(&self, hash: u64) {
        prefetch_element(&self.buckets, self.wrap(tag_of(hash) as usize));
    }

    /// A branch-free guess at the group with this hash. Without a match it is the last slot, which is usually [`UNKNOWN`].
    #[inline(always)]
    pub fn candidate(&self, hash: u64) -> u32 {
        let Some(bucket) = self.buckets.get(self.wrap(tag_of(hash) as usize)) else { return UNKNOWN };
        bucket.groups[(equal_lanes(&bucket.tags, tag_of(hash)) | 1 << (SLOTS - 1)).trailing_zeros() as usize]
    }

    /// The equal group, or else the bucket in which it would be inserted.
    #[inline(always)]
    fn search(&self, hash: u64, equal: impl Fn(u32) -> bool) -> Result<u32, usize> {
        let mut index = self.wrap(tag_of(hash) as usize);
        loop {
            let bucket = self.buckets.get(index).ok_or(index)?;
            let mut matches = equal_lanes(&bucket.tags, tag_of(hash));
            while matches != 0 {
                let group = bucket.groups[matches.trailing_zeros() as usize % SLOTS];
                if equal(group) {
                    return Ok(group);
                }
                matches &= matches - 1;
            }
            if bucket.tags[SLOTS - 1] == FREE {
                return Err(index);
            }
            index = self.wrap(index + 1);
        }
    }

    #[inline(always)]
    pub fn find(&self, hash: u64, equal: impl Fn(u32) -> bool) -> Option<u32> {
        self.search(hash, equal).ok()
    }

    /// Returns the equal group, or else inserts and returns `new`. The table must have room for it.
    #[inline(always)]
    pub fn find_or_insert(&mut self, hash: u64, new: u32, equal: impl Fn(u32) -> bool) -> u32 {
        match self.search(hash, equal) {
            Ok(group) => group,
            Err(index) => {
                let bucket = &mut self.buckets[index];
                let slot = bucket.len();
                (bucket.tags[slot], bucket.groups[slot]) = (tag_of(hash), new);
                new
            }
        }
    }

    /// Adds a group. The table must have room for it.
    #[inline]
    pub fn insert(&mut self, hash: u64, group: u32) {
        self.find_or_insert(hash, group, |_| false);
    }
}

#[cfg(test)]
mod unit {
    use super::*;
    use crate::aggregate::mix;

    #[test]
    fn full_buckets_overflow_around_the_end() {
        let mut table = Hashed::default();
        for group in 0..300 {
            table.reserve(group as usize + 1).unwrap();
            assert_eq!(table.find_or_insert(u64::MAX, group, |other| other == group), group);
        }
        assert!((0..300).all(|group| table.find(u64::MAX, |other| other == group) == Some(group)));
        assert_eq!(table.find(0, |_| true), None);
    }

    #[test]
    fn hashes_find_their_groups() {
        let mut table = Hashed::default();
        // Every third has the hash of the one before it.
        let hash = |group: u32| mix(0, u64::from(group - u32::from(group % 3 == 2)));
        for group in 0..10_000 {
            table.reserve(group as usize + 1).expect("memory");
            assert_eq!(table.find(hash(group), |other| other == group), None);
            table.insert(hash(group), group);
        }
        assert!((0..10_000).all(|group| table.find(hash(group), |other| other == group) == Some(group)));
        assert_eq!(table.find(mix(0, 10_001), |_| true), None);
        let known = (0..10_000).filter(|group| table.candidate(hash(*group)) == *group).count();
        assert!(known > 6_000, "{known}");
    }

    #[test]
    fn an_empty_table_has_nothing() {
        assert_eq!((Hashed::default().find(7, |_| true), Hashed::default().candidate(7)), (None, UNKNOWN));
    }
}
