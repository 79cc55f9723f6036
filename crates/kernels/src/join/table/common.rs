//! The shared hash table of a parallel join.

use super::{Addressing, Cells, Index, KeyRanks, LINK_BLOCK, NONE, Table, UNCHAINED, addressing, chained_keys};
use crate::aggregate::{Equality, Key, OutOfMemory, Reader, mix};
use crate::batch::{Kind, MAX_ROWS};
use crate::join::shared_build::{AssemblyError, BlockLayout};
use crate::shared_block::Block;
use orochi_simd::prefetch_element;
use std::sync::atomic::{AtomicU32, Ordering};

/// Words that are cleared at a time.
const PIECE: usize = 1 << 18;

/// This process's rows among all.
#[derive(Debug)]
struct Share {
    first: usize,
    /// Of each key the numbers that its values have here, by those that they had.
    numbers: Vec<Vec<u32>>,
}

/// Where the rows of all lie, and how they are found.
#[derive(Debug)]
pub struct CommonTable {
    keys: Vec<Key>,
    bounds: (i64, i64),
    pub rows: usize,
    share: Option<Share>,
    next: usize,
    words: Vec<usize>,
    heads: usize,
    /// Each process computes its own copy from the shared keys.
    ranks: Option<KeyRanks>,
}

impl Table {
    /// Says how many rows there are, and what their keys are where these have numbers.
    pub fn describe(&self, out: &mut Vec<u8>) -> Result<(), OutOfMemory> {
        for word in [self.len() as i64, self.bounds.0, self.bounds.1] {
            out.extend_from_slice(&word.to_le_bytes());
        }
        self.keys.iter().try_for_each(|key| key.describe(out))
    }
}

impl CommonTable {
    pub fn new(keys: &[(Kind, Equality)]) -> Self {
        let keys: Vec<Key> = keys.iter().map(|(kind, equality)| Key::new(*kind, *equality)).collect();
        let words = vec![0; keys.len()];
        Self { keys, bounds: (i64::MAX, i64::MIN), rows: 0, share: None, next: 0, words, heads: 0, ranks: None }
    }

    /// Adds what [`Table::describe`] said; how many rows that are.
    pub fn add(&mut self, reader: &mut Reader<'_>, own: bool) -> Result<usize, AssemblyError> {
        let mut word = || reader.word().ok_or(AssemblyError::Broken);
        let (rows, mut low, mut high) = (word()? as usize, word()?, word()?);
        let mut numbers = Vec::with_capacity(self.keys.len());
        for key in &mut self.keys {
            numbers.push(key.take_values(reader)?.ok_or(AssemblyError::Broken)?);
        }
        if let Some(known) = numbers.first().filter(|known| !known.is_empty()) {
            // The bounds were those of the numbers there.
            (low, high) = known.iter().fold((i64::MAX, i64::MIN), |(l, h), n| (l.min((*n).into()), h.max((*n).into())));
        }
        self.bounds = (self.bounds.0.min(low), self.bounds.1.max(high));
        if own {
            self.share = Some(Share { first: self.rows, numbers });
        }
        self.rows += rows;
        if self.rows >= UNCHAINED as usize { Err(AssemblyError::Memory) } else { Ok(rows) }
    }

    /// The lowest key if the index is direct, and the number of buckets.
    fn places(&self) -> (Option<u64>, usize) {
        match addressing(self.keys.len(), self.bounds, self.rows) {
            (Addressing::Direct { low }, buckets) => (Some(low), buckets),
            (_, buckets) => (None, buckets),
        }
    }

    /// Must follow the copy phase. Other processes may be linking rows, which leaves those with null keys unchanged.
    pub fn rank_keys(&mut self, block: Block) -> Result<(), AssemblyError> {
        if let (Addressing::Ranked { .. }, _) = addressing(self.keys.len(), self.bounds, self.rows) {
            let (keys, next) = block
                .read(self.words[0], self.rows)
                .zip(block.words(self.next, self.rows))
                .ok_or(AssemblyError::Broken)?;
            let next = next.iter().map(|next| next.load(Ordering::Relaxed));
            self.ranks = Some(KeyRanks::new(chained_keys(keys, next), self.bounds)?);
        }
        Ok(())
    }

    pub fn arrange(&mut self, room: &mut BlockLayout) -> Result<(), OutOfMemory> {
        self.next = room.take::<u32>(self.rows)?;
        let (direct, places) = self.places();
        self.heads = room.take::<u32>(places)?;
        if direct.is_none() {
            for words in &mut self.words {
                *words = room.take::<u64>(self.rows)?;
            }
        }
        Ok(())
    }

    /// Copies words to where others compare theirs with them.
    pub fn copy(&self, table: &mut Table, block: Block) -> Result<(), AssemblyError> {
        let Some(Share { first, numbers }) = &self.share else { return Ok(()) };
        for ((words, numbers), at) in table.words.iter_mut().zip(numbers).zip(&self.words) {
            if !numbers.is_empty() {
                let number =
                    |word: &mut u64| *word = numbers.get(*word as usize).map_or(*word, |known| u64::from(*known));
                words.own().iter_mut().for_each(number);
            }
            let compared = self.places().0.is_none();
            if compared && !block.write(at + first * 8, words.iter().copied()) {
                return Err(AssemblyError::Broken);
            }
        }
        match block.write(self.next + first * 4, table.next.iter().copied()) {
            true => Ok(()),
            false => Err(AssemblyError::Broken),
        }
    }

    /// Clears a piece of the heads or, behind them, of the marks.
    pub fn clear(&self, piece: usize, marks: Option<(usize, usize)>, block: Block) -> Option<bool> {
        let (start, heads) = (piece.checked_mul(PIECE)?, self.places().1);
        if start < heads {
            let count = PIECE.min(heads - start);
            return block.write(self.heads + start * 4, std::iter::repeat_n(NONE, count)).then_some(true);
        }
        match marks {
            Some((at, words)) if piece == heads.div_ceil(PIECE) => {
                block.write(at, std::iter::repeat_n(0u64, words)).then_some(true)
            }
            _ => Some(false),
        }
    }

    /// Chains this process's rows while others do the same.
    pub fn link(&self, table: &Table, block: Block, pause: impl Fn()) -> Option<bool> {
        let Some(Share { first, .. }) = &self.share else { return Some(true) };
        let (direct, places) = self.places();
        let heads = block.words(self.heads, places)?;
        let next = block.words(self.next, self.rows)?;
        let is_hashed = direct.is_none() && self.ranks.is_none() && !self.keys.is_empty();
        let compared = self.words.iter().filter(|_| is_hashed).map(|at| block.read(*at, self.rows));
        let compared: Vec<&[u64]> = compared.collect::<Option<_>>()?;
        let keys: Vec<&[u64]> = table.words.iter().map(|words| &words[..]).collect();
        let bucket = |row: usize| match (direct, &self.ranks) {
            (Some(low), _) => keys[0][row].wrapping_sub(low) as usize,
            (_, Some(ranks)) => ranks.rank(keys[0][row]) as usize,
            _ => keys.iter().fold(0, |hash, key| mix(hash, key[row])) as usize & (places - 1),
        };
        let (mut unique, mut buckets) = (true, [0; LINK_BLOCK]);
        for start in (0..table.len()).step_by(LINK_BLOCK).rev() {
            pause();
            let rows = start..table.len().min(start + LINK_BLOCK);
            for row in rows.clone() {
                buckets[row % LINK_BLOCK] = bucket(row);
                prefetch_element(heads, buckets[row % LINK_BLOCK]);
            }
            for row in rows.rev().filter(|row| table.next[*row] != UNCHAINED) {
                let (head, row) = (heads.get(buckets[row % LINK_BLOCK])?, first + row);
                let known = chain(head, next, row, |head| unique = unique && is_new(&compared, next, row, head))?;
                unique = unique && (is_hashed || known == NONE);
            }
        }
        Some(unique)
    }

    /// What all processes search when all rows are chained.
    pub fn open(self, unique: bool, block: Block) -> Option<Table> {
        let (direct, places) = self.places();
        let heads = block.read::<u32>(self.heads, places)?.into();
        let words = match direct {
            Some(_) => self.words.iter().map(|_| Cells::default()).collect(),
            None => {
                let words = |at: &usize| block.read::<u64>(*at, self.rows).map(Cells::from);
                self.words.iter().map(words).collect::<Option<_>>()?
            }
        };
        Some(Table {
            scratch: vec![[0; MAX_ROWS]; self.keys.len()],
            keys: self.keys,
            null_safe: 0,
            words,
            next: block.read::<u32>(self.next, self.rows)?.into(),
            index: match (direct, self.ranks) {
                (Some(low), _) => Index::Direct { low, heads },
                (_, Some(ranks)) => Index::Ranked { ranks, heads },
                _ => Index::Hashed { heads },
            },
            bounds: self.bounds,
            unique,
        })
    }
}

/// Puts a row before those that a chain has; which was the first. `look` sees each one that was, before the row becomes visible.
#[inline]
fn chain(head: &AtomicU32, next: &[AtomicU32], row: usize, mut look: impl FnMut(u32)) -> Option<u32> {
    let mut known = head.load(Ordering::Acquire);
    loop {
        look(known);
        next.get(row)?.store(known, Ordering::Relaxed);
        match head.compare_exchange_weak(known, row as u32, Ordering::AcqRel, Ordering::Acquire) {
            Ok(_) => return Some(known),
            Err(now) => known = now,
        }
    }
}

/// Whether no row of a chain has the words of one that is to join it. Without words, nothing is compared.
#[inline]
fn is_new(words: &[&[u64]], next: &[AtomicU32], row: usize, mut known: u32) -> bool {
    while !words.is_empty() && known != NONE {
        if words.iter().all(|words| words.get(known as usize) == words.get(row)) {
            return false;
        }
        known = next.get(known as usize).map_or(NONE, |next| next.load(Ordering::Relaxed));
    }
    true
}
