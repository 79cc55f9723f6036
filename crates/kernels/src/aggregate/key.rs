//! Encodes a key column as machine words.

use super::OutOfMemory;
use super::interner::{Equality, Interner};
use super::wire::{Reader, put as put_value};
use crate::batch::{Bytes, Column, Kind, MAX_ROWS, Memory, Operand, Values};
use crate::join::OffsetCache;
use orochi_encoding::{Decimal, Selection};
use std::rc::{Rc, Weak};

/// Turns the values of a key column into words that are the same where the values are equal.
#[derive(Debug)]
pub struct Key {
    kind: Kind,
    /// Numbers of values that do not fit a word, or of which different ones are equal.
    interner: Option<Interner>,
    /// What is known of a dictionary's entries, [`UNKNOWN`] where no row has asked yet.
    known: Vec<u64>,
    dictionary: Option<Box<Dictionary>>,
    offsets: OffsetCache,
}

/// The interned entries of the latest dictionary. All batches of a join share those of its build side.
#[derive(Debug)]
struct Dictionary {
    /// Weak references keep the addresses from being reused, but not the values alive.
    identity: (Weak<Memory>, Weak<[u32]>),
    interned: Selection,
    words: [u64; MAX_ROWS],
}

impl Dictionary {
    /// The cache for the dictionary of `bytes`, emptied if it was for another one.
    fn of<'a>(cache: &'a mut Option<Box<Self>>, bytes: &Bytes) -> &'a mut Self {
        let (memory, starts) = (Rc::downgrade(&bytes.memory), Rc::downgrade(&bytes.starts));
        let cache = cache.get_or_insert_with(|| {
            Box::new(Self {
                identity: (Weak::new(), starts.clone()),
                interned: Selection::none(),
                words: [0; MAX_ROWS],
            })
        });
        if !cache.identity.0.ptr_eq(&memory) || !cache.identity.1.ptr_eq(&starts) {
            (cache.identity, cache.interned) = ((memory, starts), Selection::none());
        }
        cache
    }
}

const UNKNOWN: u64 = u64::MAX;
/// Entries of a dictionary that are all looked at first, if all rows are wanted.
const FEW_ENTRIES: usize = 64;
/// Stands for a value that has no number.
const ABSENT: u64 = u64::MAX - 1;

/// A value of a key column.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeyValue<'a> {
    Null,
    Word(i64),
    /// As it lies in memory, with its header if it has one.
    Bytes(&'a [u8]),
}

impl Key {
    /// Of a column whose values are equal in this way.
    pub fn new(kind: Kind, equality: Equality) -> Self {
        let interner = match kind {
            Kind::Truth | Kind::Word(_) => None,
            _ => Some(Interner::new(equality)),
        };
        Self { kind, interner, known: Vec::new(), dictionary: None, offsets: OffsetCache::default() }
    }

    /// Whether the words are the values.
    pub fn is_integer(&self) -> bool {
        matches!(self.kind, Kind::Word(_))
    }

    /// The word of each row that is not NULL. Values that were not there before get numbers.
    pub fn words(&mut self, column: &Column, rows: &Selection, out: &mut [u64; MAX_ROWS]) -> Result<(), OutOfMemory> {
        if let (Kind::Word(_), Some(Operand::Each(words))) = (self.kind, column.words())
            && rows.count() > words.len() / 4
        {
            // Those of rows that do not count may be anything.
            out.iter_mut().zip(words).for_each(|(to, from)| *to = *from as u64);
            return Ok(());
        }
        let Self { kind, interner, known, dictionary, offsets } = self;
        if let (Some(interner), Some(bytes), false) = (interner.as_mut(), column.bytes(), column.same) {
            let values = bytes.contents();
            let Some(codes) = bytes.codes.as_deref() else {
                return offsets.numbers(interner, bytes, rows, out);
            };
            let dictionary = Dictionary::of(dictionary, bytes);
            if dictionary.interned.count() < bytes.starts.len() {
                let new = bytes.used_entries(rows).and_not(&dictionary.interned);
                interner.numbers(&new, values, &mut dictionary.words)?;
                dictionary.interned = dictionary.interned.or(&new);
            }
            let words = &dictionary.words;
            if rows.count() > codes.len() / 2 {
                out.iter_mut().zip(codes).for_each(|(out, code)| *out = words[usize::from(*code) % MAX_ROWS]);
            } else {
                rows.iter().for_each(|row| out[row] = words[usize::from(codes[row]) % MAX_ROWS]);
            }
            return Ok(());
        }
        let number = |bytes: &[u8]| match interner {
            Some(interner) => interner.number(bytes).map(u64::from),
            None => Ok(0),
        };
        each(*kind, known, column, rows, number, |row, word| put(out, row, word))
    }

    /// The same of values that were there before; which rows have such.
    pub fn known_words(&mut self, column: &Column, rows: &Selection, out: &mut [u64; MAX_ROWS]) -> Selection {
        let Self { kind, interner: Some(interner), known, .. } = self else {
            // Only interning can fail.
            let _: Result<(), OutOfMemory> = self.words(column, rows, out);
            return *rows;
        };
        if let Some(bytes) =
            column.bytes().filter(|bytes| bytes.codes.is_none() && !column.same && !interner.is_opaque())
        {
            return interner.find_all(rows, bytes.contents(), out);
        }
        let mut found = *rows;
        let number = |bytes: &[u8]| Ok(interner.find(bytes).map_or(ABSENT, u64::from));
        let _: Result<(), OutOfMemory> = each(*kind, known, column, rows, number, |row, word| {
            if word == ABSENT {
                found.remove(row);
            }
            put(out, row, word);
        });
        found
    }

    /// Adds the values of rows to their hashes, which do not depend on the values that there were before.
    pub fn add_hashes(&mut self, column: &Column, rows: &Selection, out: &mut [u64; MAX_ROWS]) {
        if let (Kind::Word(_), Some(Operand::Each(words))) = (self.kind, column.words()) {
            return rows.iter().for_each(|row| out[row] = mix(out[row], words[row] as u64));
        }
        let Self { kind, interner, known, .. } = self;
        let hash = |bytes: &[u8]| Ok(interner.as_ref().map_or(0, |interner| interner.hash(bytes)));
        let _: Result<(), OutOfMemory> = each(*kind, known, column, rows, hash, |row, word| {
            if let Some(place) = out.get_mut(row) {
                *place = mix(*place, word);
            }
        });
    }

    /// The value that a word stands for.
    pub fn value(&self, word: u64) -> KeyValue<'_> {
        match &self.interner {
            None => KeyValue::Word(word as i64),
            Some(interner) => {
                let value = interner.value(word as u32);
                match self.kind {
                    Kind::Float4 => KeyValue::Word(value.first_chunk().map_or(0, |b| i32::from_le_bytes(*b).into())),
                    Kind::Float8 => KeyValue::Word(value.first_chunk().map_or(0, |b| i64::from_le_bytes(*b))),
                    _ => KeyValue::Bytes(value),
                }
            }
        }
    }

    /// A hash of a value that does not depend on the values that there were before.
    pub fn hash(&self, value: KeyValue<'_>) -> u64 {
        match (value, &self.interner) {
            (KeyValue::Null, _) => u64::MAX,
            (KeyValue::Word(word), Some(interner)) => interner.hash(&word.to_le_bytes()),
            (KeyValue::Word(word), None) => word as u64,
            (KeyValue::Bytes(value), interner) => interner.as_ref().map_or(0, |interner| interner.hash(value)),
        }
    }

    /// Says which values have numbers, in the order of these.
    pub fn describe(&self, out: &mut Vec<u8>) -> Result<(), OutOfMemory> {
        let values = self.interner.as_ref().map_or(0, Interner::len);
        out.try_reserve(self.memory() + 8 * values + 8)?;
        out.extend_from_slice(&(values as u64).to_le_bytes());
        if let Some(interner) = &self.interner {
            (0..values).for_each(|number| put_value(out, Some(interner.value(number as u32))));
        }
        Ok(())
    }

    /// Gives numbers to the values that another process described; which, in the order of its own. `None` if they cannot be read.
    pub fn take_values(&mut self, reader: &mut Reader<'_>) -> Result<Option<Vec<u32>>, OutOfMemory> {
        let Some(values) = reader.word() else { return Ok(None) };
        let mut numbers = Vec::new();
        numbers.try_reserve(values as usize)?;
        for _ in 0..values {
            let (Some(Some(value)), Some(interner)) = (reader.value(), &mut self.interner) else { return Ok(None) };
            numbers.push(interner.number(value)?);
        }
        Ok(Some(numbers))
    }

    /// Bytes held.
    pub fn memory(&self) -> usize {
        self.interner.as_ref().map_or(0, Interner::memory)
    }

    /// How many words there are so far, if they are counted from zero.
    pub fn words_used(&self) -> Option<usize> {
        match (&self.interner, self.kind) {
            (Some(interner), _) => Some(interner.len()),
            (None, Kind::Truth) => Some(2),
            (None, _) => None,
        }
    }
}

fn put(out: &mut [u64; MAX_ROWS], row: usize, word: u64) {
    if let Some(place) = out.get_mut(row) {
        *place = word;
    }
}

/// Hands out a word for each of the rows: its own, or what is said of its bytes, of which a dictionary's entries are asked once.
fn each<E>(
    kind: Kind,
    known: &mut Vec<u64>,
    column: &Column,
    rows: &Selection,
    mut of_bytes: impl FnMut(&[u8]) -> Result<u64, E>,
    mut put: impl FnMut(usize, u64),
) -> Result<(), E> {
    match &column.values {
        Values::Truth(_) => {
            let truth = column.true_rows();
            rows.iter().for_each(|row| put(row, u64::from(truth.contains(row))));
        }
        Values::Words(words) if matches!(kind, Kind::Float4 | Kind::Float8) => {
            let words: &[i64] = words;
            let len = if kind == Kind::Float4 { 4 } else { 8 };
            // Float keys, such as the results of `floor` and `date_part`, repeat.
            let mut recent = [(0, UNKNOWN); 256];
            for row in rows.iter() {
                let bits = words.get(column.place(row)).map_or(0, |word| *word as u64);
                let slot = &mut recent[(bits.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 56) as usize];
                if slot.0 != bits || slot.1 == UNKNOWN {
                    *slot = (bits, of_bytes(&bits.to_le_bytes()[..len])?);
                }
                put(row, slot.1);
            }
        }
        Values::Words(words) => {
            let words: &[i64] = words;
            for row in rows.iter() {
                put(row, words.get(column.place(row)).map_or(0, |word| *word as u64));
            }
        }
        Values::Decimals(decimals) => {
            // Rendering is slow, and numeric keys such as the results of `extract` repeat.
            let mut recent = [None; 128];
            for row in rows.iter() {
                let decimal = decimals.decimal(column.place(row));
                let word = match &mut recent[decimal.value as usize % 128] {
                    Some((seen, word)) if *seen == decimal => *word,
                    slot => {
                        let mut image = [0; Decimal::MAX_LEN];
                        let len = decimal.render(&mut image);
                        slot.insert((decimal, of_bytes(image.get(..len).unwrap_or_default())?)).1
                    }
                };
                put(row, word);
            }
        }
        Values::Bytes(bytes) if bytes.codes.is_some() && !column.same => {
            known.clear();
            known.resize(bytes.starts.len(), UNKNOWN);
            if let Some(codes) = bytes.codes.as_deref().filter(|codes| codes.len() == rows.count())
                && bytes.starts.len() <= FEW_ENTRIES
            {
                for entry in bytes.used_entries(rows).iter() {
                    known[entry] = of_bytes(bytes.value(entry))?;
                }
                let entry = |code: &u16| known.get(usize::from(*code)).copied().unwrap_or(ABSENT);
                codes.iter().enumerate().for_each(|(row, code)| put(row, entry(code)));
                return Ok(());
            }
            for row in rows.iter() {
                let entry = bytes.entry(row);
                let Some(known) = known.get_mut(entry) else { continue };
                if *known == UNKNOWN {
                    *known = of_bytes(bytes.value(entry))?;
                }
                put(row, *known);
            }
        }
        Values::Bytes(bytes) if column.same && !rows.is_empty() => {
            let word = of_bytes(bytes.value(bytes.entry(0)))?;
            rows.iter().for_each(|row| put(row, word));
        }
        Values::Bytes(bytes) => {
            for row in rows.iter() {
                put(row, of_bytes(bytes.value(bytes.entry(row)))?);
            }
        }
    }
    Ok(())
}

/// Adds a word to a hash.
#[inline]
pub fn mix(hash: u64, word: u64) -> u64 {
    let product = u128::from(hash ^ word ^ 0x2d35_8dcc_aa6c_78a5) * 0x8bb8_4b93_962e_acc9;
    (product as u64) ^ (product >> 64) as u64
}
