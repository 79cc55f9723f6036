//! Group lookup in a direct-mapped array, for a single key with a dense range.

use super::OutOfMemory;

/// No group.
pub const UNKNOWN: u32 = u32::MAX;
/// Words lie close together if there are no more of them between the least and the greatest than this for each group.
const MAX_SLOTS_PER_GROUP: u64 = 8;
/// So many places cost nothing.
const MIN_SLOT_LIMIT: u64 = 1 << 14;

/// Groups by the word of the only key, less the least one.
#[derive(Debug)]
pub struct Direct {
    low: i64,
    groups: Vec<u32>,
    /// The group of NULL.
    null: u32,
}

impl Default for Direct {
    fn default() -> Self {
        Self { low: 0, groups: Vec::new(), null: UNKNOWN }
    }
}

impl Direct {
    /// Bytes held.
    pub fn memory(&self) -> usize {
        self.groups.capacity() * 4
    }

    /// Makes room for the words from the least to the greatest; false if they lie too far apart for so many groups.
    pub fn cover(&mut self, low: i64, high: i64, groups: usize) -> Result<bool, OutOfMemory> {
        let len = self.groups.len();
        if len == 0 {
            self.low = low;
        }
        let before = self.low.abs_diff(low.min(self.low));
        let behind = if high < self.low { 0 } else { high.abs_diff(self.low).saturating_add(1) };
        let most = (groups as u64).saturating_mul(MAX_SLOTS_PER_GROUP).max(MIN_SLOT_LIMIT);
        let all = before.saturating_add(behind.max(len as u64));
        if all > most {
            return Ok(false);
        }
        if before > 0 {
            // Words that fall would move the others each time.
            let spare = (len as u64 / 2).min(most - all).min(low.abs_diff(i64::MIN));
            let more = (before + spare) as usize;
            self.groups.try_reserve(more)?;
            self.groups.resize(len + more, UNKNOWN);
            self.groups.rotate_right(more);
            self.low = low - spare as i64;
        }
        let wanted = high.abs_diff(self.low) as usize + 1;
        if wanted > self.groups.len() {
            self.groups.try_reserve(wanted - self.groups.len())?;
            self.groups.resize(wanted, UNKNOWN);
        }
        Ok(true)
    }

    /// The group at a word, or of NULL.
    #[inline]
    pub fn get(&self, word: i64, null: bool) -> u32 {
        if null {
            return self.null;
        }
        self.lookup()(word)
    }

    /// [`Self::get`] for words that are not NULL, without reloading the fields in a loop.
    #[inline(always)]
    pub fn lookup(&self) -> impl Fn(i64) -> u32 {
        let (groups, low) = (self.groups.as_slice(), self.low);
        move |word| groups.get(word.wrapping_sub(low) as usize).copied().unwrap_or(UNKNOWN)
    }

    /// Notes the group of a word that is covered, or of NULL.
    pub fn put(&mut self, word: i64, null: bool, group: u32) {
        if null {
            self.null = group;
        } else if let Some(place) = self.groups.get_mut(word.wrapping_sub(self.low) as usize) {
            *place = group;
        }
    }
}

#[cfg(test)]
mod unit {
    use super::*;

    #[test]
    fn words_find_their_groups() {
        let mut table = Direct::default();
        for (n, word) in [5, 900, -700, 15_000, -701, 5].into_iter().enumerate() {
            assert!(table.cover(word, word, 0).expect("memory"), "{word}");
            if word != 5 || n == 0 {
                assert_eq!(table.get(word, false), UNKNOWN);
                table.put(word, false, n as u32);
            }
        }
        assert_eq!([5, 900, -700, 15_000, -701, 6].map(|word| table.get(word, false)), [0, 1, 2, 3, 4, UNKNOWN]);
        assert!(!table.cover(20_000, 20_000, 0).expect("memory"));
        assert!(table.cover(20_000, 20_000, 4_000).expect("memory"));
        assert!(!table.cover(i64::MIN, i64::MAX, 4_000).expect("memory"));
        assert_eq!(
            (table.get(-701, false), table.get(i64::MIN, false), table.get(i64::MAX, false)),
            (4, UNKNOWN, UNKNOWN)
        );
    }

    #[test]
    fn the_last_words_are_words() {
        for word in [i64::MIN, i64::MAX] {
            let mut table = Direct::default();
            assert!(table.cover(word, word, 0).expect("memory"));
            table.put(word, false, 3);
            let other = if word < 0 { word + 9 } else { word - 9 };
            assert!(table.cover(other.min(word), other.max(word), 0).expect("memory"));
            assert_eq!((table.get(word, false), table.get(other, false)), (3, UNKNOWN));
        }
    }
}
