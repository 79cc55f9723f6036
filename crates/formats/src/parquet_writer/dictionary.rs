//! The values of a page, and the dictionary of a column chunk.

use crate::memory::{refused, try_reserve};
use hashbrown::{DefaultHashBuilder, HashTable};
use parquet::basic::Type;
use std::hash::{BuildHasher, Hasher};
use std::io;

const MAX_ENTRIES: usize = u16::MAX as usize;
const MAX_BYTES: usize = 1 << 20;
const LENGTH_BYTES: usize = size_of::<u32>();

/// Either words or strings.
#[derive(Default)]
pub struct Values {
    pub words: Vec<i64>,
    /// Each with its length in front, as in the plain encoding.
    strings: Vec<u8>,
    ends: Vec<usize>,
}

impl Values {
    #[inline]
    pub fn len(&self) -> usize {
        self.words.len() + self.ends.len()
    }

    pub fn memory(&self) -> usize {
        self.len() * size_of::<u64>() + self.strings.len()
    }

    #[inline]
    pub fn push_bytes(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.strings.try_reserve(LENGTH_BYTES + bytes.len()).map_err(|_| refused())?;
        self.strings.extend_from_slice(&(bytes.len() as u32).to_le_bytes());
        self.strings.extend_from_slice(bytes);
        self.ends.push(self.strings.len());
        Ok(())
    }

    #[inline]
    fn string(&self, index: usize) -> &[u8] {
        &self.strings[index.checked_sub(1).map_or(0, |previous| self.ends[previous]) + LENGTH_BYTES..self.ends[index]]
    }

    pub fn strings(&self) -> impl Iterator<Item = &[u8]> {
        (0..self.ends.len()).map(|index| self.string(index))
    }

    /// Keeps the memory for another page of this size.
    pub fn clear(&mut self) {
        fn reset<T>(buffer: &mut Vec<T>) {
            buffer.shrink_to(2 * buffer.len());
            buffer.clear();
        }
        reset(&mut self.words);
        reset(&mut self.strings);
        reset(&mut self.ends);
    }

    pub fn write_plain(&self, physical: Type, out: &mut Vec<u8>) -> io::Result<()> {
        try_reserve(out, self.memory())?;
        match physical {
            Type::BOOLEAN => out
                .extend(self.words.chunks(8).map(|bits| bits.iter().rev().fold(0, |byte, bit| byte << 1 | *bit as u8))),
            Type::INT32 | Type::FLOAT => out.extend(self.words.iter().flat_map(|word| (*word as i32).to_le_bytes())),
            Type::INT64 | Type::DOUBLE => out.extend(self.words.iter().flat_map(|word| word.to_le_bytes())),
            Type::BYTE_ARRAY => out.extend_from_slice(&self.strings),
            Type::FIXED_LEN_BYTE_ARRAY | Type::INT96 => self.strings().for_each(|bytes| out.extend_from_slice(bytes)),
        }
        Ok(())
    }
}

#[derive(Default)]
pub struct Dictionary {
    pub entries: Values,
    table: HashTable<u16>,
    hasher: DefaultHashBuilder,
    /// The values that have been looked up.
    uses: usize,
    is_closed: bool,
}

impl Dictionary {
    /// The indexes of a page's values. `None` for this and all later pages once values repeat too rarely.
    pub fn encode(&mut self, page: &Values) -> Option<Vec<u16>> {
        if self.is_closed || page.len() == 0 {
            return None;
        }
        let is_first = self.uses == 0;
        self.uses += page.len();
        let indexes = self.look_up(page, MAX_ENTRIES.min(self.uses * 3 / 4));
        self.is_closed = indexes.is_none();
        if self.is_closed && is_first {
            self.entries = Values::default();
        }
        indexes
    }

    fn look_up(&mut self, page: &Values, limit: usize) -> Option<Vec<u16>> {
        let Self { entries, table, hasher, .. } = self;
        let mut indexes = vec![0; page.len()];
        for (word, index) in page.words.iter().zip(&mut indexes) {
            let hash = hasher.hash_one(word);
            if let Some(found) = table.find(hash, |entry| entries.words[usize::from(*entry)] == *word) {
                *index = *found;
                continue;
            }
            *index = (entries.len() < limit).then_some(entries.len() as u16)?;
            entries.words.push(*word);
            table.insert_unique(hash, *index, |entry| hasher.hash_one(entries.words[usize::from(*entry)]));
        }
        let hash_of = |string: &[u8]| {
            let mut state = hasher.build_hasher();
            state.write(string);
            state.finish()
        };
        for (string, index) in page.strings().zip(&mut indexes) {
            let hash = hash_of(string);
            if let Some(found) = table.find(hash, |entry| entries.string(usize::from(*entry)) == string) {
                *index = *found;
                continue;
            }
            *index = (entries.len() < limit && entries.strings.len() + string.len() < MAX_BYTES)
                .then_some(entries.len() as u16)?;
            entries.push_bytes(string).ok()?;
            table.insert_unique(hash, *index, |entry| hash_of(entries.string(usize::from(*entry))));
        }
        Some(indexes)
    }
}
