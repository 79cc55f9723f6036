//! Group lookup for an integer key whose rows arrive together, such as the lines of each order.
//!
//! Nearly every run of equal keys starts a new group, so one bit per key replaces the index. The rare key that returns, as at the
//! chunk boundaries of a parallel load, is searched among the groups. If that becomes costly, the caller builds an index.

use super::OutOfMemory;
use super::index::UNKNOWN;
use crate::batch::MAX_ROWS;
use orochi_encoding::Selection;
use std::collections::VecDeque;

/// Limits the bitmap to 32 bytes per group.
const WORDS_PER_GROUP: usize = 4;
const ZONE_GROUPS: usize = 128;
/// The comparisons that searches may take in total, per group.
const SEARCH_STEPS: usize = 16;

#[derive(Debug, Default)]
pub struct Clustered {
    seen: VecDeque<u64>,
    /// The first key of the bitmap, divided by 64.
    first_word: i64,
    /// The key range of each complete block of [`ZONE_GROUPS`] groups.
    zones: Vec<(i64, i64)>,
    search_steps: usize,
}

impl Clustered {
    pub fn memory(&self) -> usize {
        self.seen.capacity() * 8 + self.zones.capacity() * 16
    }

    /// Assigns rows with non-null keys to groups. `groups` holds two words for each, key and null flag, and has capacity for all rows.
    /// Returns false if the keys are not clustered. The groups added until then remain valid.
    pub fn assign(
        &mut self,
        groups: &mut Vec<u64>,
        keys: &[u64; MAX_ROWS],
        rows: &Selection,
        out: &mut [u32; MAX_ROWS],
    ) -> Result<bool, OutOfMemory> {
        let Some(first) = rows.at_or_after(0) else { return Ok(true) };
        let (mut runs, mut last, mut previous) = ([0; MAX_ROWS], 0, keys[first]);
        rows.iter().for_each(|row| {
            last += usize::from(std::mem::replace(&mut previous, keys[row]) != keys[row]);
            (runs[last % MAX_ROWS], out[row]) = (keys[row] as i64, last as u32);
        });
        let runs = &runs[..=last];
        if !self.cover(range(runs.iter().copied()), groups.len() / 2 + runs.len())? {
            return Ok(false);
        }
        let mut run_groups = [UNKNOWN; MAX_ROWS];
        for (key, group) in runs.iter().zip(&mut run_groups) {
            let (word, bit) = (&mut self.seen[((key >> 6) - self.first_word) as usize], 1 << (key & 63));
            if *word & bit == 0 {
                (*word, *group) = (*word | bit, (groups.len() / 2) as u32);
                groups.extend_from_slice(&[*key as u64, 0]);
            } else if let Some(found) = self.search(groups.as_chunks().0, *key)? {
                *group = found as u32;
            } else {
                return Ok(false);
            }
        }
        rows.iter().for_each(|row| out[row] = run_groups[out[row] as usize % MAX_ROWS]);
        Ok(true)
    }

    /// Extends the bitmap to a range of keys, unless it would be too large for this many groups.
    fn cover(&mut self, (low, high): (i64, i64), groups: usize) -> Result<bool, OutOfMemory> {
        if self.seen.is_empty() {
            self.first_word = low >> 6;
        }
        let first = self.first_word.min(low >> 6);
        let len = ((self.first_word + self.seen.len() as i64).max((high >> 6) + 1) - first) as usize;
        if len > groups * WORDS_PER_GROUP {
            return Ok(false);
        }
        self.seen.try_reserve(len - self.seen.len())?;
        (first..self.first_word).for_each(|_| self.seen.push_front(0));
        self.seen.resize(len, 0);
        self.first_word = first;
        Ok(true)
    }

    /// Searches from the newest group backwards. Returns `None` once the searches have taken too many steps.
    fn search(&mut self, groups: &[[u64; 2]], key: i64) -> Result<Option<usize>, OutOfMemory> {
        let complete = &groups.as_chunks::<ZONE_GROUPS>().0[self.zones.len()..];
        self.zones.try_reserve(complete.len())?;
        self.zones.extend(complete.iter().map(|block| range(block.iter().map(|[key, _]| *key as i64))));
        let found = groups.chunks(ZONE_GROUPS).enumerate().rev().find_map(|(zone, block)| {
            self.search_steps += 1;
            self.zones.get(zone).is_none_or(|(low, high)| (*low..=*high).contains(&key)).then_some(())?;
            let index = block.iter().rposition(|[other, _]| *other as i64 == key);
            self.search_steps += block.len() - index.unwrap_or(0);
            Some(zone * ZONE_GROUPS + index?)
        });
        Ok(found.filter(|_| self.search_steps <= groups.len() * SEARCH_STEPS))
    }
}

fn range(keys: impl Iterator<Item = i64>) -> (i64, i64) {
    keys.fold((i64::MAX, i64::MIN), |(low, high), key| (low.min(key), high.max(key)))
}
