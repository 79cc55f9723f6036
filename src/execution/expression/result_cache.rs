//! Caches the results of a function by its arguments, across batches.
//!
//! The value of `random()` arrives as an argument, batches evaluate no other volatile function, and a stable one returns the same result throughout a statement.
//! Keys are compared by their bytes, so `1.0` and `1.00` have separate entries. Variable-length results come back dictionary-encoded.

use super::Stop;
use super::call::Compute;
use super::datums::{VARLENA, by_value, owned_bytes, too_large, with_image};
use crate::execution::memory;
use crate::pg::error::OrochiError;
use crate::pg::types::zone_rules::ZoneRules;
use hashbrown::HashMap;
use orochi_encoding::{Physical, Selection};
use orochi_kernels::aggregate::{Equality, Interner};
use orochi_kernels::batch::{Bytes, Column, Decimals, Kind, MAX_ROWS, Operand, Values};
use std::rc::Rc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

const RECENT: usize = 1024;
const MAX_ENTRIES: usize = 200_000;
/// A longer argument or result pauses the cache.
const MAX_VALUE_BYTES: usize = 1024;
/// Bounds of the memory of all caches in a process. Between them, it is the limit of one node.
const MIN_BUDGET: usize = 1 << 20;
const MAX_BUDGET: usize = 32 << 20;
/// After this many lookups, one in [`MAX_LOOKUPS_PER_HIT`] must have hit. Otherwise there are more distinct values than fit.
const TRIAL_LOOKUPS: usize = 8192;
const MAX_LOOKUPS_PER_HIT: usize = 50;
/// In batches. Each further pause is four times as long.
const FIRST_PAUSE: usize = 128;
/// Fewer rows do not pay for building a table, which every rescan repeats.
const WARM_UP_ROWS: usize = 32;

static TOTAL_BYTES: AtomicUsize = AtomicUsize::new(0);

pub struct ResultCache {
    /// The arguments that can change between restarts.
    key_arguments: Vec<usize>,
    table: Option<Box<Table>>,
    rows_seen: usize,
    paused_batches: usize,
    next_pause: usize,
}

struct Table {
    statement: (i64, ZoneRules),
    /// Entry numbers, if the key is one word.
    word_keys: HashMap<i64, u32>,
    /// The most recent of them, by the key's low bits.
    recent: Box<[(i64, u32); RECENT]>,
    /// For a condition, the recent keys for which it is false, and those for which it is true.
    decided: Option<Box<[[i64; RECENT]; 2]>>,
    null_key: Option<u32>,
    other_keys: Interner,
    /// By entry: the result if it is passed by value, or else its number in `images`.
    results: Vec<i64>,
    is_null: Vec<bool>,
    has_nulls: bool,
    images: Interner,
    /// All images while they are few. Consumers recognize it from batch to batch.
    dictionary: Option<Bytes>,
    lookups: usize,
    /// Its share of [`TOTAL_BYTES`].
    bytes: usize,
}

impl Drop for Table {
    fn drop(&mut self) {
        TOTAL_BYTES.fetch_sub(self.bytes, Relaxed);
    }
}

impl ResultCache {
    pub fn new(key_arguments: Vec<usize>) -> Self {
        Self { key_arguments, table: None, rows_seen: 0, paused_batches: 0, next_pause: FIRST_PAUSE }
    }

    pub fn clear(&mut self) {
        (self.table, self.rows_seen) = (None, 0);
    }

    /// The results for `rows`. `compute` gets the first row of each new key.
    pub fn evaluate(
        &mut self,
        columns: &[Rc<Column>],
        kind: Kind,
        rows: &Selection,
        len: usize,
        compute: Compute<'_>,
    ) -> Result<Rc<Column>, Stop> {
        self.rows_seen += rows.count();
        if self.paused_batches > 0 || self.rows_seen < WARM_UP_ROWS {
            self.paused_batches = self.paused_batches.saturating_sub(1);
            return compute(rows);
        }
        let statement = (crate::pg::server::statement_start(), ZoneRules::session());
        // Settings can change between the fetches of a cursor. An early return drops the table, whose new keys have no results yet.
        let mut table =
            self.table.take().filter(|table| table.statement == statement).unwrap_or_else(|| Table::new(statement));
        let keys: Vec<&Column> = self.key_arguments.iter().map(|index| &*columns[*index]).collect();
        let words = plain_words(&keys, rows).filter(|_| kind == Kind::Truth && table.results.len() < RECENT);
        if let Some(truth) = words.and_then(|words| table.decide(words, rows)) {
            table.lookups += rows.count();
            self.table = Some(table);
            return Ok(Rc::new(Column::truth(truth, Selection::first(len).and_not(rows))));
        }
        let mut entries = vec![0; len];
        let is_complete = match table.look_up(&keys, rows, &mut entries) {
            Some(missing) => missing.is_empty() || table.store(&*compute(&missing)?, &missing).is_some(),
            None => false,
        };
        if !is_complete {
            self.pause();
            return compute(rows);
        }
        let column = table.column(kind, rows, &entries)?;
        if let (Some(words), Values::Truth(truth)) = (words, &column.values) {
            let decided = table.decided.get_or_insert_with(|| Box::new([std::array::from_fn(absent_key); 2]));
            for row in rows.and_not(&column.nulls).iter() {
                decided[usize::from(truth.contains(row))][words[row] as usize % RECENT] = words[row];
            }
        }
        table.lookups += rows.count();
        let (hits, is_full) = (table.lookups - table.results.len(), table.is_full());
        if (is_full && hits * 2 < table.lookups)
            || (table.lookups >= TRIAL_LOOKUPS && hits * MAX_LOOKUPS_PER_HIT < table.lookups)
        {
            self.pause();
        } else if !is_full {
            self.table = Some(table);
        }
        Ok(Rc::new(column))
    }

    fn pause(&mut self) {
        (self.paused_batches, self.next_pause) = (self.next_pause, self.next_pause.saturating_mul(4));
    }
}

impl Table {
    fn new(statement: (i64, ZoneRules)) -> Box<Self> {
        Box::new(Self {
            statement,
            word_keys: HashMap::new(),
            recent: Box::new(std::array::from_fn(|slot| (absent_key(slot), 0))),
            decided: None,
            null_key: None,
            other_keys: Interner::new(Equality::Whole),
            results: Vec::new(),
            is_null: Vec::new(),
            has_nulls: false,
            images: Interner::new(Equality::Whole),
            dictionary: None,
            lookups: 0,
            bytes: 0,
        })
    }

    /// The rows for which a condition is true, if all their keys are decided.
    fn decide(&self, words: &[i64], rows: &Selection) -> Option<Selection> {
        let [failing, passing] = self.decided.as_deref()?;
        let among = |keys: &[i64; RECENT], mut rows: Selection| {
            let is_known = |word: &i64| keys[*word as usize % RECENT] == *word;
            if rows.count() < MAX_ROWS / 8 {
                return rows.filter(|row| is_known(&words[row]));
            }
            rows.keep(words, is_known);
            rows
        };
        let truth = among(passing, *rows);
        (truth.or(&among(failing, rows.and_not(&truth))) == *rows).then_some(truth)
    }

    /// Updates the memory accounting. A table that has not grown is not evicted by others that have.
    fn is_full(&mut self) -> bool {
        let bytes = self.word_keys.allocation_size()
            + self.other_keys.memory()
            + 2 * self.images.memory()
            + 9 * self.results.capacity();
        let growth = bytes.saturating_sub(self.bytes);
        self.bytes += growth;
        let total = TOTAL_BYTES.fetch_add(growth, Relaxed) + growth;
        self.results.len() > MAX_ENTRIES
            || (growth > 0 && total > memory::expected_limit().clamp(MIN_BUDGET, MAX_BUDGET))
    }

    /// Sets each row's entry, and returns the rows that added one. `None` if a key is too long or an allocation fails.
    fn look_up(&mut self, keys: &[&Column], rows: &Selection, entries: &mut [u32]) -> Option<Selection> {
        let (mut missing, mut next) = (Selection::none(), self.results.len() as u32);
        let words = if let [key] = keys { key.words().map(|words| (words, key.null_rows())) } else { None };
        let mut rows = *rows;
        if let Some((Operand::Each(words), nulls)) = &words {
            let is_missing = |row: usize| {
                let key;
                (key, entries[row]) = self.recent[words[row] as usize % RECENT];
                key != words[row]
            };
            rows = rows.filter(is_missing).or(&rows.and(nulls));
        }
        let mut numbers = [0; MAX_ROWS];
        match words {
            Some(_) => self.word_keys.try_reserve(rows.count()).ok()?,
            None => self.intern_keys(keys, &rows, &mut numbers)?,
        }
        for row in rows.iter() {
            entries[row] = match &words {
                Some((_, nulls)) if nulls.contains(row) => *self.null_key.get_or_insert(next),
                Some((words, _)) => {
                    let entry = *self.word_keys.entry(words.get(row)).or_insert(next);
                    self.recent[words.get(row) as usize % RECENT] = (words.get(row), entry);
                    entry
                }
                None => numbers[row] as u32,
            };
            if entries[row] == next {
                missing.insert(row);
                next += 1;
            }
        }
        Some(missing)
    }

    /// Interns the keys of a batch together, so that the cache misses of their lookups overlap.
    fn intern_keys(&mut self, keys: &[&Column], rows: &Selection, numbers: &mut [u64; MAX_ROWS]) -> Option<()> {
        let (mut buffer, mut ranges) = (Vec::new(), [(0, 0); MAX_ROWS]);
        for row in rows.iter() {
            let start = buffer.len();
            encode_key(keys, row, &mut buffer)?;
            ranges[row] = (start as u32, buffer.len() as u32);
        }
        let key = |row: usize| &buffer[ranges[row].0 as usize..ranges[row].1 as usize];
        self.other_keys.numbers_of(rows, key, |_| (), numbers).ok()
    }

    fn store(&mut self, column: &Column, rows: &Selection) -> Option<()> {
        self.results.try_reserve(rows.count()).ok()?;
        self.is_null.try_reserve(rows.count()).ok()?;
        for row in rows.iter() {
            self.has_nulls |= column.is_null(row);
            self.is_null.push(column.is_null(row));
            self.results.push(match &column.values {
                _ if column.is_null(row) => 0,
                Values::Words(words) => words[row],
                Values::Truth(truth) => truth.contains(row).into(),
                _ => with_image(column, row, |image| self.images.number(short(image)?).ok())?.into(),
            });
        }
        Some(())
    }

    fn column(&mut self, kind: Kind, rows: &Selection, entries: &[u32]) -> Result<Column, OrochiError> {
        let present = if self.has_nulls { rows.filter(|row| !self.is_null[entries[row] as usize]) } else { *rows };
        if kind == Kind::Truth {
            let truth = present.filter(|row| self.results[entries[row] as usize] != 0);
            return Ok(Column::truth(truth, Selection::first(entries.len()).and_not(&present)));
        }
        let results = orochi_kernels::batch::taken(&self.results, entries);
        let values = match kind {
            Kind::Bytes(physical) => Values::Bytes(self.bytes(physical, &results)?),
            Kind::Numeric => {
                let bytes = self.bytes(VARLENA, &results)?;
                Decimals::parse(&bytes, &present).map_or(Values::Bytes(bytes), Values::Decimals)
            }
            _ => by_value(kind, results),
        };
        Ok(Column { values, nulls: Selection::first(entries.len()).and_not(&present), same: false })
    }

    fn bytes(&mut self, physical: Physical, numbers: &[i64]) -> Result<Bytes, OrochiError> {
        let count = self.images.len().max(1);
        if count > MAX_ROWS {
            // Neighbors share an entry, which keeps the dictionaries of clustered data small.
            let (mut distinct, mut codes) = (Vec::new(), Vec::with_capacity(numbers.len()));
            for run in numbers.chunk_by(i64::eq) {
                codes.resize(codes.len() + run.len(), distinct.len() as u16);
                distinct.push(run[0] as u32);
            }
            return Ok(Bytes { codes: Some(codes.into()), ..self.copy_images(physical, distinct)? });
        }
        let dictionary = match self.dictionary.take() {
            Some(dictionary) if dictionary.starts.len() == count && !dictionary.memory.as_slice().is_empty() => {
                dictionary
            }
            _ => self.copy_images(physical, (0..count as u32).collect())?,
        };
        let codes = Some(numbers.iter().map(|number| *number as u16).collect());
        Ok(Bytes { codes, ..self.dictionary.insert(dictionary).clone() })
    }

    fn copy_images(&self, physical: Physical, numbers: Vec<u32>) -> Result<Bytes, OrochiError> {
        let (mut data, mut starts) = (Vec::new(), vec![0; numbers.len()]);
        for (start, number) in starts.iter_mut().zip(numbers).filter(|_| self.images.len() > 0) {
            *start = super::datums::append_aligned(&mut data, self.images.value(number)).ok_or_else(too_large)?;
        }
        owned_bytes(&data, &starts, physical)
    }
}

/// The initial key of a slot, which does not belong there and so never matches.
fn absent_key(slot: usize) -> i64 {
    slot as i64 + 1
}

/// The keys, if each is one word and not null.
fn plain_words<'a>(keys: &[&'a Column], rows: &Selection) -> Option<&'a [i64]> {
    let [key] = keys else { return None };
    let Operand::Each(words) = key.words()? else { return None };
    key.null_rows().and(rows).is_empty().then_some(words)
}

fn short(value: &[u8]) -> Option<&[u8]> {
    (value.len() <= MAX_VALUE_BYTES).then_some(value)
}

/// Appends a row's arguments. Each starts with a tag, and has a fixed length or a varlena header.
#[inline(always)]
fn encode_key(keys: &[&Column], row: usize, buffer: &mut Vec<u8>) -> Option<()> {
    for key in keys {
        buffer.try_reserve(1 + MAX_VALUE_BYTES).ok()?;
        let place = key.place(row);
        match &key.values {
            _ if key.is_null(row) => buffer.push(0),
            Values::Truth(truth) => buffer.push(1 + u8::from(truth.contains(place))),
            Values::Words(words) => {
                buffer.push(1);
                buffer.extend_from_slice(&words[place].to_le_bytes());
            }
            Values::Bytes(bytes) => {
                buffer.push(1);
                buffer.extend_from_slice(short(bytes.value(bytes.entry(place)))?);
            }
            Values::Decimals(decimals) => {
                let decimal = decimals.decimal(place);
                buffer.push(2 + decimal.scale);
                buffer.extend_from_slice(&decimal.value.to_le_bytes());
            }
        }
    }
    Some(())
}
