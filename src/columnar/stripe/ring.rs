//! A ring buffer of keyed entries in a fixed array of words. New entries overwrite the oldest.
//!
//! The first word counts all words ever allocated. It is followed by buckets of entry positions, then by the entries:
//! key, length, bytes.

pub type Key = [u64; 4];

const HEAD: usize = size_of::<Key>() / 8 + 1;
const BUCKET: usize = 4;
/// Words per bucket slot, about the size of the smallest entries.
const WORDS_PER_PLACE: usize = 128;

/// Where the entries begin. The first bucket holds the counter.
fn arena_start(words: usize) -> usize {
    (words / WORDS_PER_PLACE / BUCKET + 2) * BUCKET
}

fn bucket(words: usize, hash: usize) -> std::ops::Range<usize> {
    let first = (1 + hash % (arena_start(words) / BUCKET - 1)) * BUCKET;
    first..first + BUCKET
}

/// The maximum entry size. A few larger entries would evict all others.
pub fn max_len(words: usize) -> usize {
    (words * 8 / 4).min(1 << 20)
}

/// Initializes an empty ring.
pub fn clear(ring: &mut [u64]) {
    let start = arena_start(ring.len());
    ring[..start].fill(0);
    // The zeroed buckets now refer to overwritten positions.
    ring[0] = ring.len() as u64;
}

/// The bytes of an entry.
#[inline]
pub fn get<'a>(ring: &'a [u64], hash: usize, key: &Key) -> Option<&'a [u8]> {
    let (taken, arena) = (ring[0], &ring[arena_start(ring.len())..]);
    let len = arena.len() as u64;
    let there = ring[bucket(ring.len(), hash)].iter().filter(|start| taken - **start <= len);
    let entry = there.map(|start| &arena[(start % len) as usize..]).find(|entry| entry.starts_with(key))?;
    bytemuck::cast_slice(entry.get(HEAD..)?).get(..entry[HEAD - 1] as usize)
}

/// Adds an entry of no more than [`max_len`] bytes, unless there is one with the key.
pub fn put(ring: &mut [u64], hash: usize, key: &Key, len: usize, fill: impl FnOnce(&mut [u8])) {
    if get(ring, hash, key).is_some() {
        return;
    }
    let (bucket, words) = (bucket(ring.len(), hash), HEAD + len.div_ceil(8));
    let (index, arena) = ring.split_at_mut(arena_start(ring.len()));
    let (taken, all) = (index[0], arena.len() as u64);
    let start = if taken % all + words as u64 <= all { taken } else { taken.next_multiple_of(all) };
    index[0] = start + words as u64;
    let (head, bytes) = arena[(start % all) as usize..][..words].split_at_mut(HEAD);
    head[..HEAD - 1].copy_from_slice(key);
    head[HEAD - 1] = len as u64;
    fill(&mut bytemuck::cast_slice_mut(bytes)[..len]);
    if let Some(oldest) = index[bucket].iter_mut().min() {
        *oldest = start;
    }
}

#[cfg(test)]
mod unit {
    use super::*;

    #[test]
    fn entries_are_whole_or_gone() {
        let mut ring = vec![u64::MAX; 8192];
        clear(&mut ring);
        let len = |number: usize| number * 7919 % max_len(8192);
        for number in 0..500 {
            assert_eq!(get(&ring, number, &[number as u64; 4]), None);
            put(&mut ring, number, &[number as u64; 4], len(number), |bytes| bytes.fill(number as u8));
            for earlier in 0..=number {
                let found = get(&ring, earlier, &[earlier as u64; 4]);
                assert!(found.is_none_or(|bytes| bytes == vec![earlier as u8; len(earlier)]));
                assert!(found.is_some() || earlier + 2 <= number, "{earlier} of {number}");
            }
        }
    }
}
