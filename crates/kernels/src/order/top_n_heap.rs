//! Top-N selection.

use super::key::Key;
use std::cmp::Ordering;

/// A row that is kept.
#[derive(Debug)]
pub struct Entry<T> {
    pub keys: Box<[Key]>,
    pub row: T,
}

/// Up to `limit` rows, the last of which in their order comes first: a heap.
///
/// Rows are compared by a function, since only the server knows the order of some values.
#[derive(Debug)]
pub struct TopNHeap<T> {
    entries: Vec<Entry<T>>,
    limit: usize,
}

impl<T> TopNHeap<T> {
    /// Without rows.
    pub fn new(limit: usize) -> Self {
        Self { entries: Vec::new(), limit: limit.max(1) }
    }

    /// All rows that are kept, in no particular order.
    pub fn entries(&mut self) -> &mut [Entry<T>] {
        &mut self.entries
    }

    /// How many there are.
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    /// The last of the rows, once there are as many as are asked for: only those before it get in.
    pub fn last(&self) -> Option<&Entry<T>> {
        self.entries.first().filter(|_| self.entries.len() >= self.limit)
    }

    /// Adds a row, in the place of the last one if there are as many as are asked for; that one is given back.
    pub fn add(
        &mut self,
        entry: Entry<T>,
        mut order: impl FnMut(&Entry<T>, &Entry<T>) -> Ordering,
    ) -> Option<Entry<T>> {
        if self.entries.len() < self.limit {
            self.entries.push(entry);
            self.rise(&mut order);
            return None;
        }
        let last = self.entries.first_mut().map(|last| std::mem::replace(last, entry));
        self.sink(&mut order);
        last
    }

    /// Moves the row at the end up to its place.
    fn rise(&mut self, order: &mut impl FnMut(&Entry<T>, &Entry<T>) -> Ordering) {
        let mut place = self.entries.len().saturating_sub(1);
        while place > 0 {
            let parent = (place - 1) / 2;
            if !self.is_before(parent, place, order) {
                break;
            }
            self.entries.swap(parent, place);
            place = parent;
        }
    }

    /// Moves the first row down to its place.
    fn sink(&mut self, order: &mut impl FnMut(&Entry<T>, &Entry<T>) -> Ordering) {
        let mut place = 0;
        loop {
            let (left, right) = (2 * place + 1, 2 * place + 2);
            let child = if self.is_before(left, right, order) { right } else { left };
            if !self.is_before(place, child, order) {
                return;
            }
            self.entries.swap(place, child);
            place = child;
        }
    }

    /// Whether there are both rows and the first comes before the second.
    fn is_before(&self, a: usize, b: usize, order: &mut impl FnMut(&Entry<T>, &Entry<T>) -> Ordering) -> bool {
        match (self.entries.get(a), self.entries.get(b)) {
            (Some(a), Some(b)) => order(a, b).is_lt(),
            _ => false,
        }
    }

    /// All rows.
    pub fn into_entries(self) -> Vec<Entry<T>> {
        self.entries
    }

    /// All rows in their order.
    pub fn into_sorted(mut self, mut order: impl FnMut(&Entry<T>, &Entry<T>) -> Ordering) -> Vec<Entry<T>> {
        let mut sorted = Vec::with_capacity(self.entries.len());
        while !self.entries.is_empty() {
            sorted.push(self.entries.swap_remove(0));
            self.sink(&mut order);
        }
        sorted.reverse();
        sorted
    }
}

#[cfg(test)]
mod unit {
    use super::*;

    fn first(limit: usize, rows: impl IntoIterator<Item = u32>) -> Vec<u32> {
        let order = |a: &Entry<u32>, b: &Entry<u32>| a.row.cmp(&b.row);
        let mut best = TopNHeap::new(limit);
        for row in rows {
            if best.last().is_none_or(|last| row < last.row) {
                best.add(Entry { keys: Box::default(), row }, order);
            }
        }
        best.into_sorted(order).iter().map(|entry| entry.row).collect()
    }

    #[test]
    fn the_first_rows_stay_in_order() {
        let mixed = |count: u32| (0..count).map(move |n| n * 7919 % count);
        for limit in 1..40 {
            assert_eq!(first(limit, mixed(1000)), (0..limit as u32).collect::<Vec<_>>());
            assert_eq!(first(limit, (0..100).rev()), (0..limit as u32).collect::<Vec<_>>());
        }
        assert_eq!(first(5, mixed(3)), [0, 1, 2]);
        assert_eq!(first(3, [4, 4, 4, 2, 4, 2]), [2, 2, 4]);
        assert!(first(3, []).is_empty());
    }
}
