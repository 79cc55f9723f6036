//! The inner loops of group lookup. A key is a fixed number of words, the last of which holds its null flags.

use super::OutOfMemory;
use super::clustered::Clustered;
use super::hash_index::Hashed;
use super::index::{Direct, UNKNOWN};
use super::key::mix;
use crate::batch::MAX_ROWS;
use orochi_encoding::Selection;
use orochi_simd::{kernel, prefetch_element};

/// One word of the key, for each row of a batch.
type Words = [u64; MAX_ROWS];

/// The hash of a key. The null flags are the seed, which saves a multiplication.
#[inline(always)]
pub fn hash(mut words: impl DoubleEndedIterator<Item = u64>) -> u64 {
    let nulls = words.next_back().unwrap_or(0);
    words.fold(nulls.rotate_left(32), mix)
}

/// Whether a row has the key of a group.
#[inline(always)]
pub fn is_group(keys: &[u64], batch: &[Words], group: u32, row: usize) -> bool {
    let start = group as usize * batch.len();
    let key = keys.get(start..start + batch.len());
    key.is_some_and(|key| {
        key.iter().zip(batch).fold(0, |difference, (word, column)| difference | word ^ column[row]) == 0
    })
}

/// The rows whose group is [`UNKNOWN`].
pub fn unassigned(rows: &Selection, groups: &[u32; MAX_ROWS]) -> Selection {
    let mut rows = *rows;
    rows.keep(groups, |group| *group == UNKNOWN);
    rows
}

kernel! {
    pub fn update_each<F: Fn(&mut u32, u64, u64)>(out: &mut [u32; MAX_ROWS], words: &Words, nulls: &Words, update: F) {
        for ((out, word), nulls) in out.iter_mut().zip(words).zip(nulls) {
            update(out, *word, *nulls);
        }
    }
}

/// Assigns rows to existing groups, and returns the other rows.
pub fn find_direct(
    direct: &Direct,
    batch: &[Words],
    any_null: bool,
    rows: &Selection,
    groups: &mut [u32; MAX_ROWS],
) -> Selection {
    let [words, nulls] = batch else { return *rows };
    if any_null {
        rows.iter().for_each(|row| groups[row] = direct.get(words[row] as i64, nulls[row] != 0));
    } else {
        let group_of = direct.lookup();
        rows.iter().for_each(|row| groups[row] = group_of(words[row] as i64));
    }
    unassigned(rows, groups)
}

/// Rows that may start new groups.
pub struct Rows<'a> {
    keys: &'a mut Vec<u64>,
    count: &'a mut u32,
    batch: &'a [Words],
    rows: &'a Selection,
}

impl<'a> Rows<'a> {
    /// Reserves a key and a group number for each row.
    pub fn new(
        keys: &'a mut Vec<u64>,
        count: &'a mut u32,
        batch: &'a [Words],
        rows: &'a Selection,
    ) -> Result<Self, OutOfMemory> {
        count.checked_add(MAX_ROWS as u32).ok_or(OutOfMemory)?;
        super::reserve(keys, rows.count() * batch.len())?;
        Ok(Self { keys, count, batch, rows })
    }

    /// Returns false if the rows have to be assigned again, with an index.
    pub fn assign_clustered(
        &mut self,
        clustered: &mut Clustered,
        groups: &mut [u32; MAX_ROWS],
    ) -> Result<bool, OutOfMemory> {
        let is_assigned = clustered.assign(self.keys, &self.batch[0], self.rows, groups);
        *self.count = (self.keys.len() / self.batch.len()) as u32;
        is_assigned
    }

    pub fn assign_direct(&mut self, direct: &mut Direct, groups: &mut [u32; MAX_ROWS]) {
        let [words, nulls] = self.batch else { return };
        for row in self.rows.iter() {
            let (word, null) = (words[row] as i64, nulls[row] != 0);
            groups[row] = direct.get(word, null);
            if groups[row] == UNKNOWN {
                groups[row] = *self.count;
                direct.put(word, null, *self.count);
                self.keys.extend_from_slice(&[words[row], nulls[row]]);
                *self.count += 1;
            }
        }
    }

    /// The first passes have no data-dependent branches, so their cache misses overlap.
    #[inline(always)]
    fn assign_with_width(&mut self, width: usize, table: &mut Hashed, groups: &mut [u32; MAX_ROWS]) {
        let batch = &self.batch[..width];
        let mut hashes = [0; MAX_ROWS];
        for row in self.rows.iter() {
            hashes[row] = hash(batch.iter().map(|column| column[row]));
            table.prefetch(hashes[row]);
        }
        let (keys, last) = (self.keys.as_slice(), self.count.saturating_sub(1));
        for row in self.rows.iter() {
            groups[row] = table.candidate(hashes[row]).min(last);
            prefetch_element(keys, groups[row] as usize * width);
        }
        let misses = self.rows.filter(
            #[inline(always)]
            |row| !is_group(keys, batch, groups[row], row),
        );
        for row in misses.iter() {
            groups[row] =
                table.find_or_insert(hashes[row], *self.count, |group| is_group(self.keys, batch, group, row));
            if groups[row] == *self.count {
                for column in batch {
                    self.keys.push(column[row]);
                }
                *self.count += 1;
            }
        }
    }
}

kernel! {
    pub fn assign_hashed(rows: &mut Rows<'_>, table: &mut Hashed, groups: &mut [u32; MAX_ROWS]) {
        // A constant width unrolls the loops over a key.
        match rows.batch.len() {
            2 => rows.assign_with_width(2, table, groups),
            3 => rows.assign_with_width(3, table, groups),
            4 => rows.assign_with_width(4, table, groups),
            width => rows.assign_with_width(width, table, groups),
        }
    }
}
