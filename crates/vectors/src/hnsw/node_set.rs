//! Sets of nodes as bitmaps. Dropped bitmaps are reused, so a search does not pay for the size of the index.

use super::graph::Id;
use std::cell::RefCell;

/// Number of bitmaps that a process keeps for reuse.
const POOL_SIZE: usize = 2;

thread_local! {
    /// Bitmaps in which no bit is set.
    static POOL: RefCell<Vec<Vec<u64>>> = const { RefCell::new(Vec::new()) };
}

pub struct NodeSet {
    words: Vec<u64>,
    /// Positions of the words that are not zero.
    used: Vec<u32>,
}

impl NodeSet {
    pub fn new() -> Self {
        Self { words: POOL.with_borrow_mut(Vec::pop).unwrap_or_default(), used: Vec::with_capacity(256) }
    }

    /// False if the node was already in the set.
    #[inline]
    pub fn insert(&mut self, id: Id) -> bool {
        let (position, bit) = (id as usize / 64, 1 << (id % 64));
        if position >= self.words.len() {
            self.words.resize(position + 1, 0);
        }
        let before = self.words[position];
        self.words[position] = before | bit;
        if before == 0 {
            self.used.push(position as u32);
        }
        before & bit == 0
    }

    /// Adds nodes, and removes from `ids` those that were already in the set.
    #[inline]
    pub fn insert_all(&mut self, ids: &mut Vec<Id>) {
        let Some(last) = ids.iter().max().map(|id| *id as usize / 64) else { return };
        if last >= self.words.len() {
            self.words.resize(last + 1, 0);
        }
        let (mut kept, mut count) = (0, self.used.len());
        self.used.resize(count + ids.len(), 0);
        let (words, used, list) = (self.words.as_mut_slice(), self.used.as_mut_slice(), ids.as_mut_slice());
        // Both lists advance without a branch, which would be unpredictable.
        for index in 0..list.len() {
            let id = list[index];
            let (before, bit) = (words[id as usize / 64], 1 << (id % 64));
            (words[id as usize / 64], used[count], list[kept]) = (before | bit, id / 64, id);
            count += usize::from(before == 0);
            kept += usize::from(before & bit == 0);
        }
        self.used.truncate(count);
        ids.truncate(kept);
    }

    #[inline]
    pub fn contains(&self, id: Id) -> bool {
        self.words.get(id as usize / 64).is_some_and(|word| word >> (id % 64) & 1 == 1)
    }

    pub fn clear(&mut self) {
        self.used.drain(..).for_each(|position| self.words[position as usize] = 0);
    }

    pub fn is_empty(&self) -> bool {
        self.used.is_empty()
    }

    /// The members in ascending order.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = Id> {
        let words = self.words.iter().enumerate().filter(|(_, word)| **word != 0);
        words.flat_map(|(position, word)| {
            (0..64).filter(move |bit| word >> bit & 1 == 1).map(move |bit| position as Id * 64 + bit)
        })
    }
}

impl Drop for NodeSet {
    fn drop(&mut self) {
        self.clear();
        // The pool is gone while the process exits.
        let _ = POOL.try_with(|pool| {
            let mut pool = pool.borrow_mut();
            pool.push(std::mem::take(&mut self.words));
            pool.truncate(POOL_SIZE);
        });
    }
}
