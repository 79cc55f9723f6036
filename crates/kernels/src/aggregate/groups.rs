//! Maps the rows of a batch to groups.

use super::OutOfMemory;
use super::Value;
use super::changes::Changes;
use super::clustered::Clustered;
use super::hash_index::Hashed;
use super::index::{Direct, UNKNOWN};
use super::interner::Equality;
use super::key::{Key, KeyValue, mix};
use super::lookup::{self, Rows, hash, is_group};
use super::members::Run;
use super::variants::Variants;
use crate::batch::{Column, Kind, MAX_ROWS, Values};
use orochi_encoding::Selection;
use orochi_simd::Level;
use std::ops::Range;

/// The groups found so far: their numbers by their keys.
#[derive(Debug)]
pub struct Groups {
    keys: Vec<Key>,
    /// By key.
    variants: Vec<Option<Variants>>,
    /// The words of each group: those of its keys, then one whose bits say which of them are NULL.
    words: Vec<u64>,
    index: Index,
    /// Stands in for the index, which stays empty meanwhile.
    clustered: Option<Clustered>,
    count: u32,
    scratch: Vec<[u64; MAX_ROWS]>,
    /// Some bits of the last column of these are set.
    any_null: bool,
    has_null_group: bool,
    /// Where all keys have few different values.
    dense: Dense,
    /// So many processes divide the rows: the words between those of one may be another's.
    processes: usize,
    /// The runs of the last batch.
    runs: Vec<(Selection, u32)>,
    /// The same as ranges of rows, also if there are many.
    ranges: Vec<Run>,
    /// The group behind that of the last row that was asked about.
    next: u32,
}

#[derive(Debug)]
enum Index {
    Hashed(Hashed),
    /// There is one key.
    Direct(Direct),
}

/// Groups by the words of their keys, these taken for the digits of a number.
#[derive(Debug, Default)]
struct Dense {
    /// For each key, its first word and its number of digits. The last digit stands for NULL.
    ranges: Vec<(i64, usize)>,
    /// The least and the greatest word of each key so far.
    bounds: Vec<(i64, i64)>,
    is_exceeded: bool,
    /// [`UNKNOWN`] where no row has asked yet.
    groups: Vec<u32>,
}

/// Most runs that a batch is divided into.
const MAX_RUNS: usize = 16;

/// Most numbers that [`Dense`] has.
const MAX_DENSE: usize = 1 << 15;

impl Dense {
    /// Extends the array to the words of some rows; false if it would be too large.
    fn prepare(&mut self, keys: &[Key], batch: &[[u64; MAX_ROWS]], rows: &Selection, any_null: bool) -> bool {
        self.is_exceeded = self.is_exceeded || self.extend(keys, batch, rows, any_null).is_none();
        !self.is_exceeded
    }

    fn extend(&mut self, keys: &[Key], batch: &[[u64; MAX_ROWS]], rows: &Selection, any_null: bool) -> Option<()> {
        self.ranges.resize(keys.len(), (0, 1));
        self.bounds.resize(keys.len(), (i64::MAX, i64::MIN));
        let mut is_changed = self.groups.is_empty();
        for (number, (key, words)) in keys.iter().zip(batch).enumerate() {
            let found = match key.words_used() {
                Some(used) => Some((0, used.max(1) as i64 - 1)),
                None if !any_null && rows.count() == MAX_ROWS => {
                    Some(crate::batch::bounds(bytemuck::cast_slice(words)))
                }
                None => bounds(rows.iter().map(|row| (words[row], batch[keys.len()][row] >> number & 1))),
            };
            let (Some(found), known, (first, size)) = (found, self.bounds[number], self.ranges[number]) else {
                continue;
            };
            let (low, high) = (known.0.min(found.0), known.1.max(found.1));
            self.bounds[number] = (low, high);
            if low < first || high.abs_diff(first) >= size as u64 - 1 {
                // Rounded up, because each change empties the array.
                let needed = usize::from(u16::try_from(high.abs_diff(low)).ok()?) + 2;
                let size = if needed <= 16 { needed } else { needed.next_power_of_two() };
                let margin = if key.is_integer() { (size - needed) / 2 } else { 0 };
                (self.ranges[number], is_changed) = ((low.saturating_sub(margin as i64), size), true);
            }
        }
        if is_changed {
            self.groups = Vec::new();
            let all = self
                .ranges
                .iter()
                .try_fold(1usize, |all, (_, size)| all.checked_mul(*size))
                .filter(|all| *all <= MAX_DENSE)?;
            super::grow(&mut self.groups, all, UNKNOWN).ok()?;
        }
        Some(())
    }
}

impl Groups {
    /// Groups by columns of these kinds; a single group if there are none.
    pub fn new(keys: impl IntoIterator<Item = (Kind, Equality)>) -> Self {
        let keys = Vec::from_iter(keys);
        let variants =
            keys.iter().map(|(kind, equality)| Variants::new(*kind, *equality).filter(|_| keys.len() > 1)).collect();
        let keys: Vec<Key> = keys.into_iter().map(|(kind, equality)| Key::new(kind, equality)).collect();
        let scratch = vec![[0; MAX_ROWS]; if keys.is_empty() { 0 } else { keys.len() + 1 }];
        let count = u32::from(keys.is_empty());
        let index = match keys.as_slice() {
            [_] => Index::Direct(Direct::default()),
            _ => Index::Hashed(Hashed::default()),
        };
        Self {
            clustered: matches!(keys.as_slice(), [key] if key.is_integer()).then(Clustered::default),
            keys,
            variants,
            words: Vec::new(),
            index,
            count,
            scratch,
            dense: Dense::default(),
            processes: 1,
            runs: Vec::new(),
            ranges: Vec::new(),
            next: 0,
            any_null: false,
            has_null_group: false,
        }
    }

    /// The same for one of so many processes that divide the rows.
    pub fn one_of(self, processes: usize) -> Self {
        Self { processes, ..self }
    }

    /// Whether lookups hash their keys, and so miss the CPU cache in a large table.
    pub fn is_hashed(&self) -> bool {
        matches!(self.index, Index::Hashed(_)) || !self.keys.iter().all(Key::is_integer)
    }

    /// How many groups there are.
    pub fn len(&self) -> usize {
        self.count as usize
    }

    /// Bytes held.
    pub fn memory(&self) -> usize {
        let keys: usize =
            self.keys.iter().map(Key::memory).chain(self.variants.iter().flatten().map(Variants::memory)).sum();
        let index = match &self.index {
            Index::Hashed(hashed) => hashed.memory(),
            Index::Direct(direct) => direct.memory(),
        };
        keys + self.words.capacity() * 8 + index + self.clustered.as_ref().map_or(0, Clustered::memory)
    }

    /// Value of key column `key` in a group.
    #[inline]
    pub fn key(&self, group: usize, key: usize) -> KeyValue<'_> {
        let width = self.scratch.len();
        let Some(words) = self.words.get(group * width..(group + 1) * width) else { return KeyValue::Null };
        let (nulls, column) = (words.last().copied().unwrap_or(0), self.keys.get(key));
        match (column, words.get(key)) {
            (Some(column), Some(word)) if nulls >> key & 1 == 0 => self.variants[key]
                .as_ref()
                .and_then(|variants| variants.get(group))
                .unwrap_or_else(|| column.value(*word)),
            _ => KeyValue::Null,
        }
    }

    /// The values of a key of groups, if they are integers.
    pub fn words(&self, key: usize, groups: Range<usize>) -> Option<Column> {
        self.keys.get(key).filter(|key| key.is_integer())?;
        let width = self.scratch.len();
        let known = self.words.get(groups.start * width..groups.end * width)?;
        let words: Vec<i64> = known.chunks_exact(width).map(|known| known[key] as i64).collect();
        let nulls = match self.has_null_group {
            true => Selection::first(groups.len()).filter(|row| known[row * width + width - 1] >> key & 1 == 1),
            false => Selection::none(),
        };
        Some(Column { values: Values::Words(words.into()), nulls, same: false })
    }

    /// Dictionary-encodes an interned key of some groups, if its values repeat often. Returns a group for each entry, and each group's code.
    pub fn dictionary(&self, key: usize, groups: Range<usize>) -> Option<(Vec<usize>, Vec<u16>)> {
        self.keys
            .get(key)?
            .words_used()
            .filter(|used| *used <= MAX_ROWS && used * 8 <= self.len() && !self.has_null_group)?;
        self.variants[key].as_ref().is_none_or(Variants::is_empty).then_some(())?;
        let (mut entries, mut known) = (Vec::new(), [u16::MAX; MAX_ROWS]);
        let codes = groups
            .map(|group| {
                let code = &mut known[self.words[group * self.scratch.len() + key] as usize];
                if *code == u16::MAX {
                    *code = entries.len() as u16;
                    entries.push(group);
                }
                *code
            })
            .collect();
        Some((entries, codes))
    }

    /// A hash of a group's keys that does not depend on the groups there were before.
    pub fn key_hash(&self, group: usize) -> u64 {
        self.keys.iter().enumerate().fold(0, |hash, (number, key)| mix(hash, key.hash(self.key(group, number))))
    }

    /// The groups of the last batch with their rows, if they are few or form long runs: all rows of the batch are in one of them. Otherwise nothing.
    pub fn runs(&self) -> &[(Selection, u32)] {
        &self.runs
    }

    /// The runs of the last batch, however short, if most rows are in the group of the previous row. Otherwise nothing.
    pub fn ranges(&self) -> &[Run] {
        &self.ranges
    }

    /// Says for each of the rows which group it belongs to. Groups get their numbers in the order of their first rows.
    pub fn assign(
        &mut self,
        columns: &[&Column],
        rows: &Selection,
        groups: &mut [u32; MAX_ROWS],
    ) -> Result<(), OutOfMemory> {
        self.runs.clear();
        self.ranges.clear();
        let known = self.count;
        if let Some(first) = rows.at_or_after(0).filter(|_| columns.iter().all(|column| column.same)) {
            let mut row = Selection::none();
            row.insert(first);
            self.assign_each(columns, &row, groups)?;
            let group = groups[first];
            groups.fill(group);
            self.runs.push((Selection::first(MAX_ROWS), group));
        } else {
            self.assign_each(columns, rows, groups)?;
            self.split_by_group(rows, groups);
        }
        if self.count > known { self.record_variants(columns, rows, groups, known) } else { Ok(()) }
    }

    /// For the groups from `first_new` on.
    fn record_variants(
        &mut self,
        columns: &[&Column],
        rows: &Selection,
        groups: &[u32; MAX_ROWS],
        first_new: u32,
    ) -> Result<(), OutOfMemory> {
        for (key, (variants, column)) in self.variants.iter_mut().zip(columns).enumerate() {
            let Some(variants) = variants.as_mut().and_then(|variants| variants.can_differ(column).then_some(variants))
            else {
                continue;
            };
            let mut next = first_new as usize;
            for row in rows.iter() {
                if groups[row] as usize == next {
                    variants.record(
                        next,
                        Value::of(column, row),
                        self.keys[key].value(self.words[next * self.scratch.len() + key]),
                    )?;
                    next += 1;
                }
            }
        }
        Ok(())
    }

    /// With very few groups, one masked SIMD pass per group is faster than a scatter per row.
    fn split_by_group(&mut self, rows: &Selection, groups: &[u32; MAX_ROWS]) {
        let limit = match orochi_simd::level() {
            Level::Avx512 => 8,
            Level::Avx2 => 4,
            Level::Baseline => 1,
        };
        if self.count <= limit && self.runs.is_empty() && self.ranges.is_empty() && rows.count() >= MAX_ROWS / 2 {
            for group in 0..self.count {
                let mut members = *rows;
                members.keep(groups, |found| *found == group);
                self.runs.push((members, group));
            }
        }
    }

    fn assign_each(
        &mut self,
        columns: &[&Column],
        rows: &Selection,
        groups: &mut [u32; MAX_ROWS],
    ) -> Result<(), OutOfMemory> {
        let Some(nulls) = self.scratch.last_mut() else {
            groups.fill(0);
            return Ok(());
        };
        if std::mem::take(&mut self.any_null) {
            nulls.fill(0);
        }
        let (mut changes, mut found) = (Changes::none(), 0u64);
        for (key, column) in columns.iter().enumerate().take(self.keys.len()) {
            if !changes.add(column) {
                self.find_words(key, column, rows)?;
                changes.add_words(&self.scratch[key]);
                found |= 1 << key;
            }
        }
        let heads = changes.heads(rows);
        for (key, column) in columns.iter().enumerate().filter(|(key, _)| found >> key & 1 == 0) {
            self.find_words(key, column, heads.as_ref().unwrap_or(rows))?;
        }
        let Some(heads) = heads else { return self.assign_words(rows, groups) };
        self.assign_words(&heads, groups)?;
        let few = heads.count() <= MAX_RUNS;
        let mut starts = heads.iter();
        let mut next = starts.next().map(|row| (row, groups[row]));
        while let Some((first, group)) = next {
            next = starts.next().map(|row| (row, groups[row]));
            let end = next.map_or(MAX_ROWS, |(row, _)| row);
            match &mut groups[first..end] {
                // Two overlapping stores instead of a loop.
                run if (4..=8).contains(&run.len()) => {
                    run[..4].fill(group);
                    run[end - first - 4..][..4].fill(group);
                }
                run => run.fill(group),
            }
            if few {
                self.runs.push((Selection::first(end).and_not(&Selection::first(first)), group));
            }
            self.ranges.push(Run { start: first as u16, end: end as u16, group });
        }
        Ok(())
    }

    /// Puts the words of a key column into the scratch space, for some rows.
    fn find_words(&mut self, key: usize, column: &Column, rows: &Selection) -> Result<(), OutOfMemory> {
        let Some((nulls, words)) = self.scratch.split_last_mut() else { return Ok(()) };
        let (Some(words), Some(known)) = (words.get_mut(key), self.keys.get_mut(key)) else { return Ok(()) };
        let null = column.null_rows().and(rows);
        known.words(column, &rows.and_not(&null), words)?;
        self.any_null |= !null.is_empty();
        self.has_null_group |= self.any_null;
        for row in null.iter() {
            words[row] = 0;
            nulls[row] |= 1 << key;
        }
        Ok(())
    }

    /// The same for rows whose words are in the scratch space.
    fn assign_words(&mut self, rows: &Selection, groups: &mut [u32; MAX_ROWS]) -> Result<(), OutOfMemory> {
        if let Some(clustered) = &mut self.clustered {
            if !self.any_null
                && Rows::new(&mut self.words, &mut self.count, &self.scratch, rows)?
                    .assign_clustered(clustered, groups)?
            {
                return Ok(());
            }
            self.clustered = None;
            if let Some(&key) = self.words.first() {
                self.index = match self.direct(key as i64, key as i64)? {
                    Some(direct) => Index::Direct(direct),
                    None => Index::Hashed(self.hashed(self.len())?),
                };
            }
        }
        if self.keys.len() > 1 && self.dense.prepare(&self.keys, &self.scratch, rows, self.any_null) {
            return self.assign_dense(rows, groups);
        }
        self.assign_by_index(rows, groups)
    }

    /// The same for keys of few different values.
    fn assign_dense(&mut self, rows: &Selection, groups: &mut [u32; MAX_ROWS]) -> Result<(), OutOfMemory> {
        let Some((nulls, words)) = self.scratch.split_last() else { return Ok(()) };
        let mut numbers = [0u32; MAX_ROWS];
        let any_null = self.any_null;
        for (key, (column, (first, size))) in words.iter().zip(&self.dense.ranges).enumerate() {
            let (first, size, null) = (*first as u32, *size as u32, *size as u32 - 1);
            let add = move |number: &mut u32, word: u64, nulls: u64| {
                // Rows that do not count have words of other batches.
                let word =
                    if any_null && nulls >> key & 1 == 1 { null } else { (word as u32).wrapping_sub(first).min(null) };
                *number = number.wrapping_mul(size) + word;
            };
            if rows.count() <= MAX_ROWS / 16 {
                rows.iter().for_each(|row| add(&mut numbers[row], column[row], nulls[row]));
            } else {
                lookup::update_each(&mut numbers, column, nulls, add);
            }
        }
        let dense = self.dense.groups.as_slice();
        rows.iter().for_each(|row| groups[row] = dense.get(numbers[row] as usize).copied().unwrap_or(UNKNOWN));
        let unknown = lookup::unassigned(rows, groups);
        if unknown.is_empty() {
            return Ok(());
        }
        self.assign_by_index(&unknown, groups)?;
        for row in unknown.iter() {
            if let Some(known) = self.dense.groups.get_mut(numbers[row] as usize) {
                *known = groups[row];
            }
        }
        Ok(())
    }

    /// The same by the index.
    fn assign_by_index(&mut self, rows: &Selection, groups: &mut [u32; MAX_ROWS]) -> Result<(), OutOfMemory> {
        let rows = &self.follow(rows, groups);
        let Some(last) = rows.before(MAX_ROWS) else { return Ok(()) };
        let rest = match &self.index {
            Index::Direct(direct) => lookup::find_direct(direct, &self.scratch, self.any_null, rows, groups),
            Index::Hashed(_) => *rows,
        };
        if !rest.is_empty() {
            self.prepare_index(&rest)?;
            let mut rows = Rows::new(&mut self.words, &mut self.count, &self.scratch, &rest)?;
            match &mut self.index {
                Index::Direct(direct) => rows.assign_direct(direct, groups),
                Index::Hashed(hashed) => lookup::assign_hashed(&mut rows, hashed, groups),
            }
        }
        self.next = groups[last] + 1;
        Ok(())
    }

    /// The same for the first rows, as long as groups come in the order in which they came before, as those of time do for one device after the other.
    /// The rows that are left.
    fn follow(&mut self, rows: &Selection, groups: &mut [u32; MAX_ROWS]) -> Selection {
        let (mut next, words) = (self.next, self.words.as_slice());
        // A batch usually begins within the last group of the previous one.
        if next > 0 && rows.at_or_after(0).is_some_and(|row| is_group(words, &self.scratch, next - 1, row)) {
            next -= 1;
        }
        let mut rest = Selection::none();
        for row in rows.iter() {
            let is_next = match self.scratch.as_slice() {
                single @ [_, _] => is_group(words, single, next, row),
                batch => is_group(words, batch, next, row),
            };
            if !is_next {
                rest = rows.and_not(&Selection::first(row));
                break;
            }
            groups[row] = next;
            next += 1;
        }
        self.next = next;
        rest
    }

    /// Makes room for the rows' words, if need be in an index of the other sort.
    fn prepare_index(&mut self, rows: &Selection) -> Result<(), OutOfMemory> {
        let all = self.count as usize + rows.count();
        if let Index::Hashed(hashed) = &self.index
            && !hashed.is_short_for(all)
        {
            return Ok(());
        }
        let batch = match self.scratch.as_slice() {
            [words, nulls] => bounds(rows.iter().map(|row| (words[row], nulls[row]))),
            _ => None,
        };
        match (&mut self.index, batch) {
            (Index::Direct(_), None) => Ok(()),
            (Index::Direct(direct), Some((low, high))) => {
                if !direct.cover(low, high, self.count as usize * self.processes)? {
                    self.index = Index::Hashed(self.hashed(all)?);
                }
                Ok(())
            }
            (Index::Hashed(_), batch) => {
                if let Some((low, high)) = batch
                    && let Some(direct) = self.direct(low, high)?
                {
                    self.index = Index::Direct(direct);
                    return Ok(());
                }
                let Index::Hashed(hashed) = &mut self.index else { return Ok(()) };
                hashed.reserve(all)
            }
        }
    }

    /// All groups by the hashes of their words, with room for so many.
    fn hashed(&self, room: usize) -> Result<Hashed, OutOfMemory> {
        let mut hashed = Hashed::default();
        hashed.reserve(room)?;
        for (group, words) in self.words.chunks_exact(self.scratch.len()).enumerate() {
            hashed.insert(hash(words.iter().copied()), group as u32);
        }
        Ok(hashed)
    }

    /// All groups by their only words, with room for those between two; `None` if they do not lie close together.
    fn direct(&self, low: i64, high: i64) -> Result<Option<Direct>, OutOfMemory> {
        let pairs = || self.words.as_chunks().0.iter().map(|[word, null]| (*word, *null));
        let (low, high) = bounds(pairs()).map_or((low, high), |(l, h)| (low.min(l), high.max(h)));
        let mut direct = Direct::default();
        if !direct.cover(low, high, self.count as usize * self.processes)? {
            return Ok(None);
        }
        for (group, (word, null)) in pairs().enumerate() {
            direct.put(word as i64, null != 0, group as u32);
        }
        Ok(Some(direct))
    }
}

/// The least and the greatest word of those that are not NULL.
fn bounds(words: impl Iterator<Item = (u64, u64)>) -> Option<(i64, i64)> {
    let words = words.filter(|(_, null)| *null == 0).map(|(word, _)| word as i64);
    let bounds = words.fold((i64::MAX, i64::MIN), |(low, high), word| (low.min(word), high.max(word)));
    (bounds.0 <= bounds.1).then_some(bounds)
}

#[cfg(test)]
mod unit {
    use super::*;

    fn words(values: &[i64], nulls: &[usize]) -> Column {
        let mut set = Selection::none();
        nulls.iter().for_each(|row| set.insert(*row));
        Column { values: Values::Words(values.to_vec().into()), nulls: set, same: false }
    }

    #[test]
    fn groups_are_numbered_in_order() {
        let mut groups = Groups::new([(Kind::Word(8), Equality::Whole), (Kind::Float8, Equality::Float8)]);
        let floats = [0.0, -0.0, 1.0, 0.0, 1.0].map(|value: f64| value.to_bits() as i64);
        let (a, b) = (words(&[1, 1, 1, 2, 9], &[4]), words(&floats, &[]));
        let mut out = [7; MAX_ROWS];
        groups.assign(&[&a, &b], &Selection::first(5), &mut out).expect("memory");
        assert_eq!(out[..6], [0, 0, 1, 2, 3, 7]);
        assert_eq!(groups.len(), 4);
        assert_eq!((groups.key(3, 0), groups.key(2, 0)), (KeyValue::Null, KeyValue::Word(2)));
        assert_eq!(groups.key(1, 1), KeyValue::Word(floats[2]));
        groups.assign(&[&a, &b], &Selection::first(5), &mut out).expect("memory");
        assert_eq!((groups.len(), out[4]), (4, 3));
    }

    #[test]
    fn runs_are_found_and_divide_the_batch() {
        let mut groups = Groups::new([(Kind::Word(8), Equality::Whole)]);
        let mut out = [7; MAX_ROWS];
        let column = words(&(0..1024).map(|row| row / 100).collect::<Vec<i64>>(), &[]);
        let mut rows = Selection::first(1000);
        rows.remove(0);
        rows.remove(150);
        groups.assign(&[&column], &rows, &mut out).expect("memory");
        assert!(rows.iter().all(|row| out[row] as usize == row / 100));
        assert_eq!((groups.len(), groups.runs().len()), (10, 10));
        let all = groups.runs().iter().fold(Selection::none(), |all, (run, _)| all.or(run));
        assert!(rows.and_not(&all).is_empty());
        let column = words(&(0..1024).map(|row| row / 5).collect::<Vec<i64>>(), &[]);
        groups.assign(&[&column], &Selection::first(1024), &mut out).expect("memory");
        assert!(groups.runs().is_empty() && out[1023] == groups.len() as u32 - 1);
    }

    #[test]
    fn groups_keep_their_own_zero() {
        let mut groups = Groups::new([(Kind::Word(8), Equality::Whole), (Kind::Float8, Equality::Float8)]);
        let columns = [&words(&[1, 1, 2, 2, 3], &[]), &words(&[0, i64::MIN, i64::MIN, 0, 0], &[4])];
        groups.assign(&columns, &Selection::first(5), &mut [0; MAX_ROWS]).unwrap();
        assert_eq!(
            [0, 1, 2].map(|group| groups.key(group, 1)),
            [KeyValue::Word(0), KeyValue::Word(i64::MIN), KeyValue::Null]
        );
    }

    #[test]
    fn without_keys_there_is_one_group() {
        let mut groups = Groups::new([]);
        let mut out = [7; MAX_ROWS];
        groups.assign(&[], &Selection::first(2), &mut out).expect("memory");
        assert_eq!((groups.len(), out[1]), (1, 0));
    }

    #[test]
    fn nulls_are_one_group() {
        let mut groups = Groups::new([(Kind::Word(4), Equality::Whole)]);
        let mut out = [7; MAX_ROWS];
        groups.assign(&[&words(&[5, 6, 0, 0], &[0, 1])], &Selection::first(4), &mut out).expect("memory");
        assert_eq!((groups.len(), &out[..4]), (2, &[0, 0, 1, 1][..]));
        let all = Column { same: true, ..words(&[3], &[0]) };
        groups.assign(&[&all], &Selection::first(4), &mut out).expect("memory");
        assert_eq!((groups.len(), out[3]), (2, 0));
    }

    /// A key by the row's number.
    type Shape = fn(u64) -> i64;

    #[test]
    fn clustered_keys_need_no_index() {
        let shapes: [(Shape, bool); 6] = [
            (|n| n as i64 / 3 * 5 - 9000, true),
            (|n| i64::MAX - n as i64 / 7, true),
            (|n| i64::MIN + n as i64, true),
            // Swapped chunks, which split the groups at their boundaries.
            (|n| (n ^ 2048) as i64 / 3, true),
            (|n| n as i64 % 30_500, false),
            (|n| if n < 30_500 { n as i64 * 99 } else { mix(7, n % 9) as i64 }, false),
        ];
        for (key, stays_clustered) in shapes {
            let mut groups = Groups::new([(Kind::Word(8), Equality::Whole)]);
            let (mut expected, mut out) = (std::collections::HashMap::new(), [0; MAX_ROWS]);
            for batch in 0..60 {
                let keys: Vec<i64> = (0..1000).map(|row| key(batch * 1000 + row)).collect();
                let rows = Selection::first(1000).filter(|row| row % 97 != 0);
                groups.assign(&[&words(&keys, &[])], &rows, &mut out).expect("memory");
                for row in rows.iter() {
                    let next = expected.len() as u32;
                    assert_eq!(out[row], *expected.entry(keys[row]).or_insert(next));
                }
            }
            assert_eq!((groups.len(), groups.clustered.is_some()), (expected.len(), stays_clustered));
        }
    }

    /// Numbers of the groups of many words, whatever sort of index finds them, are those that a map gives.
    #[test]
    fn every_index_finds_the_groups() {
        let shapes: [(&str, Shape); 6] = [
            ("rising", |n| n as i64 / 3),
            ("falling", |n| -(n as i64) * 4),
            ("few", |n| (mix(7, n) % 50_000) as i64),
            ("far", |n| mix(7, n) as i64),
            ("close, then far", |n| if n < 50_000 { n as i64 } else { (mix(7, n) % 70_000) as i64 * 1_000_003 }),
            ("ends", |n| if n % 2 == 0 { i64::MAX - (n as i64 & 7) } else { i64::MIN + (n as i64 & 7) }),
        ];
        for (name, value) in shapes {
            let mut groups = Groups::new([(Kind::Word(8), Equality::Whole)]);
            let mut both = Groups::new([(Kind::Word(8), Equality::Whole), (Kind::Word(4), Equality::Whole)]);
            let mut expected = std::collections::HashMap::new();
            for batch in 0..100u64 {
                let values: Vec<i64> = (0..1000).map(|row| value(batch * 1000 + row)).collect();
                let column = words(&values, &[17, 500]);
                let (mut one, mut two) = ([0; MAX_ROWS], [0; MAX_ROWS]);
                groups.assign(&[&column], &Selection::first(1000), &mut one).expect("memory");
                let half = Column { same: true, ..words(&[-9], &[]) };
                both.assign(&[&column, &half], &Selection::first(1000), &mut two).expect("memory");
                for row in 0..1000 {
                    let next = expected.len() as u32;
                    let key = (![17, 500].contains(&row)).then(|| values[row]);
                    let group = *expected.entry(key).or_insert(next);
                    assert_eq!((one[row], two[row]), (group, group), "{name}, row {row} of batch {batch}");
                }
            }
            assert_eq!((groups.len(), both.len()), (expected.len(), expected.len()));
            for (key, group) in expected {
                let value = key.map_or(KeyValue::Null, KeyValue::Word);
                assert_eq!((groups.key(group as usize, 0), both.key(group as usize, 0)), (value, value));
            }
        }
    }
}
