//! Interns variable-length values as integer IDs.

use super::OutOfMemory;
use super::hash_index::Hashed;
use super::key::mix;
use super::opaque::{Image, ImageCache, Opaque};
use super::short_string::{self, ShortString};
use super::value::interval_span;
use crate::batch::{Contents, MAX_ROWS, content, same_bytes, unpadded};
use orochi_encoding::{Physical, Selection, canonical_numeric};
use orochi_simd::prefetch_element;
use std::cell::{Cell, RefCell};
use xxhash_rust::xxh3::xxh3_64;

/// When two values are the same group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Equality {
    /// All bytes are the same, of values without a header.
    Whole,
    /// The content behind the header is the same.
    Content,
    /// The content is the same but for blanks at its end.
    Padded,
    /// The number is the same, whatever its scale.
    Numeric,
    /// The `real` in four bytes is the same: zero is one, and so is NaN.
    Float4,
    /// As for `real`, in eight bytes.
    Float8,
    /// Intervals of the same length, such as `1 day` and `24 hours`.
    Interval,
    Opaque(Opaque),
}

const VARLENA: Physical = Physical::Varlena { align: 4 };
/// After a batch in which most values were long or new, this many go without [`Interner::find_short`].
const PAUSE_BATCHES: u8 = 7;

impl Equality {
    /// What is the same in equal values. It differs in others, except for intervals and opaque types.
    fn identity<'a>(&self, value: &'a [u8]) -> (u64, &'a [u8]) {
        match self {
            Equality::Whole => (0, value),
            Equality::Interval => (interval_span(value) as u64, &[]),
            Equality::Opaque(opaque) => ((opaque.hash)(opaque, value).into(), &[]),
            Equality::Content => (0, content(VARLENA, value)),
            Equality::Padded => (0, unpadded(content(VARLENA, value))),
            Equality::Numeric => canonical_numeric(value).map_or((u64::MAX, value), |(kind, weight, digits)| {
                (u64::from(kind) << 16 | u64::from(weight as u16), digits)
            }),
            Equality::Float4 => {
                let float = value.first_chunk().map_or(0.0, |bytes| f32::from_le_bytes(*bytes));
                (identity_of(f64::from(float)), &[])
            }
            Equality::Float8 => (identity_of(value.first_chunk().map_or(0.0, |bytes| f64::from_le_bytes(*bytes))), &[]),
        }
    }

    #[inline(always)]
    fn hash(&self, value: &[u8]) -> u64 {
        match self {
            Equality::Whole => hash_bytes(value),
            Equality::Content => hash_bytes(content(VARLENA, value)),
            Equality::Float8 => {
                mix(0, mix(0, identity_of(value.first_chunk().map_or(0.0, |bytes| f64::from_le_bytes(*bytes)))))
            }
            _ => {
                let (number, bytes) = self.identity(value);
                mix(hash_bytes(bytes), number)
            }
        }
    }

    #[inline(always)]
    fn equal(&self, a: &[u8], b: &[u8]) -> bool {
        same_bytes(a, b) || self.equal_despite_bytes(a, b)
    }

    #[cold]
    #[inline(never)]
    fn equal_despite_bytes(&self, a: &[u8], b: &[u8]) -> bool {
        match self {
            Equality::Interval => interval_span(a) == interval_span(b),
            Equality::Opaque(opaque) => (opaque.equal)(opaque, a, b),
            _ => self.identity(a) == self.identity(b),
        }
    }
}

/// Most keys are short, and are hashed inline.
#[inline(always)]
fn hash_bytes(bytes: &[u8]) -> u64 {
    match ShortString::of_content(bytes) {
        Some(short) => short.hash(),
        None => xxh3_64(bytes),
    }
}

fn identity_of(float: f64) -> u64 {
    match float {
        0.0 => 0,
        float if float.is_nan() => f64::NAN.to_bits(),
        float => float.to_bits(),
    }
}

/// Numbers for values. The first of several equal ones is kept.
#[derive(Debug)]
pub struct Interner {
    equality: Equality,
    /// Followed by padding, so that the last one can be read as a [`ShortString`].
    values: Vec<u8>,
    ends: Vec<usize>,
    table: Hashed,
    /// Only for [`Equality::Opaque`].
    cache: Option<Box<RefCell<ImageCache>>>,
    paused_batches: Cell<u8>,
}

impl Interner {
    /// Without values.
    pub fn new(equality: Equality) -> Self {
        let cache = matches!(equality, Equality::Opaque(_)).then(|| Box::new(RefCell::new(ImageCache::new())));
        Self {
            equality,
            values: Vec::new(),
            ends: Vec::new(),
            table: Hashed::default(),
            cache,
            paused_batches: Cell::new(0),
        }
    }

    /// How many values there are.
    pub fn len(&self) -> usize {
        self.ends.len()
    }

    /// Bytes held.
    pub fn memory(&self) -> usize {
        self.interned_bytes() + self.cache.as_ref().map_or(0, |cache| cache.borrow().memory())
    }

    fn interned_bytes(&self) -> usize {
        self.values.capacity() + self.ends.capacity() * 8 + self.table.memory()
    }

    /// Whether values are passed to callbacks.
    pub fn is_opaque(&self) -> bool {
        self.cache.is_some()
    }

    #[inline(never)]
    fn cached(&self, cache: &RefCell<ImageCache>, value: &[u8]) -> Option<Image> {
        let mut cache = cache.borrow_mut();
        let image = cache.entry(value, self.interned_bytes(), || self.equality.hash(value))?;
        image.number = image.number.or_else(|| self.find_hashed(image.hash, value));
        Some(*image)
    }

    #[inline(always)]
    fn look_up(&self, value: &[u8]) -> Image {
        if let Some(image) = self.cache.as_ref().and_then(|cache| self.cached(cache, value)) {
            return image;
        }
        let hash = self.equality.hash(value);
        Image { hash, number: self.find_hashed(hash, value) }
    }

    /// The value of a number.
    pub fn value(&self, number: u32) -> &[u8] {
        value_of(&self.values, &self.ends, number)
    }

    /// A hash that equal values have in common.
    pub fn hash(&self, value: &[u8]) -> u64 {
        if self.is_opaque() { self.look_up(value).hash } else { self.equality.hash(value) }
    }

    /// The number of a value, if it has one.
    pub fn find(&self, value: &[u8]) -> Option<u32> {
        self.look_up(value).number
    }

    #[inline(always)]
    fn find_hashed(&self, hash: u64, value: &[u8]) -> Option<u32> {
        self.table.find(
            hash,
            #[inline(always)]
            |known| self.equality.equal(self.value(known), value),
        )
    }

    /// The number of a value, which may be a new one.
    pub fn number(&mut self, value: &[u8]) -> Result<u32, OutOfMemory> {
        let Image { hash, number } = self.look_up(value);
        number.map_or_else(|| self.insert(hash, value), Ok)
    }

    /// Interns the values of several rows.
    pub fn numbers(
        &mut self,
        rows: &Selection,
        values: Contents<'_>,
        out: &mut [u64; MAX_ROWS],
    ) -> Result<(), OutOfMemory> {
        let (mut rows, value) = (*rows, |row| values.value(row));
        if self.is_opaque() {
            return rows.iter().try_for_each(|row| self.number(value(row)).map(|number| out[row] = number.into()));
        }
        // Sparse text columns are mostly empty strings, which consist of a one-byte header.
        let first_empty = rows.iter().take(4).find(|row| self.equality == Equality::Content && value(*row).len() == 1);
        if let Some(first) = first_empty {
            let (empty, number) = (values.of_length(&rows, 0).0, self.number(value(first))?);
            empty.iter().for_each(|row| out[row] = number.into());
            rows = rows.and_not(&empty);
        }
        rows = rows.and_not(&self.find_short(&rows, values, out));
        self.numbers_of(&rows, |row| values.value(row), |row| values.prefetch_after(row), out)
    }

    /// Interns a value for each row, in row order. The equality must not be opaque. `before` may prefetch later values.
    #[inline(always)]
    pub fn numbers_of<'a>(
        &mut self,
        rows: &Selection,
        value: impl Fn(usize) -> &'a [u8],
        before: impl Fn(usize),
        out: &mut [u64; MAX_ROWS],
    ) -> Result<(), OutOfMemory> {
        self.hash_and_prefetch(rows, &value, before, out);
        for row in rows.iter() {
            out[row] = self.number_hashed(out[row], value(row))?.into();
        }
        Ok(())
    }

    /// Looks up the values of several rows, and returns the rows that have a number.
    pub fn find_all(&self, rows: &Selection, values: Contents<'_>, out: &mut [u64; MAX_ROWS]) -> Selection {
        let short = self.find_short(rows, values, out);
        let others = rows.and_not(&short);
        self.hash_and_prefetch(&others, |row| values.value(row), |row| values.prefetch_after(row), out);
        let found = others.filter(|row| {
            self.find_hashed(out[row], values.value(row)).inspect(|number| out[row] = (*number).into()).is_some()
        });
        found.or(&short)
    }

    /// Finds most short strings that have a number, and returns their rows. No pass branches on the data.
    fn find_short(&self, rows: &Selection, values: Contents<'_>, out: &mut [u64; MAX_ROWS]) -> Selection {
        let Some(last) = self.ends.len().checked_sub(1).filter(|_| self.equality == Equality::Content) else {
            return Selection::none();
        };
        if self.paused_batches.replace(self.paused_batches.get().saturating_sub(1)) > 0 {
            return Selection::none();
        }
        let (data, known, ends) = (values.data(), self.values.as_slice(), self.ends.as_slice());
        let string = |row: usize| ShortString::read(data, values.start(row));
        rows.iter().for_each(|row| {
            values.prefetch_after(row);
            out[row] = string(row).hash();
            self.table.prefetch(out[row]);
        });
        rows.iter().for_each(|row| out[row] = u64::from(self.table.candidate(out[row])).min(last as u64));
        let found = rows.filter(
            #[inline(always)]
            |row| {
                let start = ends.get((out[row] as usize).wrapping_sub(1)).copied().unwrap_or(0);
                string(row).equals(ShortString::read(known, start))
            },
        );
        if found.count() < rows.count() / 2 {
            self.paused_batches.set(PAUSE_BATCHES);
        }
        found
    }

    /// Prefetches each step of the lookup for all rows, so that their cache misses overlap.
    fn hash_and_prefetch<'a>(
        &self,
        rows: &Selection,
        value: impl Fn(usize) -> &'a [u8],
        before: impl Fn(usize),
        hashes: &mut [u64; MAX_ROWS],
    ) {
        for row in rows.iter() {
            before(row);
            hashes[row] = self.equality.hash(value(row));
            self.table.prefetch(hashes[row]);
        }
        if self.table.is_large() {
            let mut previous = [0; MAX_ROWS];
            for row in rows.iter() {
                previous[row] = self.table.candidate(hashes[row]).wrapping_sub(1).min(self.ends.len() as u32 - 1);
                prefetch_element(&self.ends, previous[row] as usize);
            }
            for start in rows.iter().map(|row| self.ends[previous[row] as usize]) {
                prefetch_element(&self.values, start);
                prefetch_element(&self.values, start + 56);
            }
        }
    }

    #[inline(always)]
    fn number_hashed(&mut self, hash: u64, value: &[u8]) -> Result<u32, OutOfMemory> {
        self.find_hashed(hash, value).map_or_else(|| self.insert(hash, value), Ok)
    }

    fn insert(&mut self, hash: u64, value: &[u8]) -> Result<u32, OutOfMemory> {
        let count = u32::try_from(self.ends.len() + 1).map_err(|_| OutOfMemory)?;
        self.values.try_reserve(value.len() + short_string::WINDOW)?;
        self.ends.try_reserve(1)?;
        self.table.reserve(count as usize)?;
        self.values.truncate(self.ends.last().copied().unwrap_or(0));
        self.values.extend_from_slice(value);
        self.ends.push(self.values.len());
        self.values.extend_from_slice(&[0; short_string::WINDOW]);
        self.table.insert(hash, count - 1);
        Ok(count - 1)
    }
}

#[inline(always)]
fn value_of<'a>(values: &'a [u8], ends: &[usize], number: u32) -> &'a [u8] {
    let number = number as usize;
    let start = number.checked_sub(1).map_or(Some(0), |before| ends.get(before).copied());
    let range = start.zip(ends.get(number).copied());
    range.and_then(|(start, end)| values.get(start..end)).unwrap_or_default()
}

#[cfg(test)]
mod unit {
    use super::*;

    fn text(content: &str) -> Vec<u8> {
        [&[(content.len() as u8 + 1) << 1 | 1][..], content.as_bytes()].concat()
    }

    #[test]
    fn equal_values_have_one_number() {
        let mut texts = Interner::new(Equality::Content);
        let long = [&(7u32 << 2).to_le_bytes()[..], b"abc"].concat();
        assert_eq!(texts.number(&text("abc")), Ok(0));
        assert_eq!(texts.number(&text("abd")), Ok(1));
        assert_eq!(texts.number(&long), Ok(0));
        assert_eq!(texts.number(&text("abc ")), Ok(2));
        assert_eq!((texts.value(0), texts.value(2)), (&text("abc")[..], &text("abc ")[..]));
        let mut padded = Interner::new(Equality::Padded);
        assert_eq!(
            (padded.number(&text("a  ")), padded.number(&text("a")), padded.number(&text(" a"))),
            (Ok(0), Ok(0), Ok(1))
        );
        let mut floats = Interner::new(Equality::Float8);
        let numbers = [0.0, -0.0, f64::NAN, -f64::NAN, 1.0].map(|float: f64| floats.number(&float.to_le_bytes()));
        assert_eq!(numbers, [Ok(0), Ok(0), Ok(1), Ok(1), Ok(2)]);
    }

    #[test]
    fn batches_get_the_numbers_of_single_values() {
        use crate::batch::{Bytes, Memory};
        let (mut batched, mut single) = (Interner::new(Equality::Content), Interner::new(Equality::Content));
        for batch in 0..40 {
            let content = |row: u64| format!("{:1$}", mix(batch, row) % 300, (mix(row, batch) % 20) as usize);
            let mut values = Vec::from_iter((0..1000).map(|row| text(&content(row))));
            values[500] = [&(8u32 << 2).to_le_bytes()[..], b"   7"].concat();
            let starts = values.iter().scan(0, |end, value| Some(std::mem::replace(end, *end + value.len() as u32)));
            let memory = Memory::Common(values.concat().leak()).into();
            let bytes = Bytes { memory, physical: VARLENA, starts: starts.collect(), codes: None };
            let (rows, mut out) = (Selection::first(1000).filter(|row| row % 7 != 0), [0; MAX_ROWS]);

            let found = batched.find_all(&rows, bytes.contents(), &mut out);
            for row in rows.iter() {
                assert_eq!(found.contains(row).then_some(out[row] as u32), single.find(&values[row]));
            }
            batched.numbers(&rows, bytes.contents(), &mut out).unwrap();
            for row in rows.iter() {
                assert_eq!(Ok(out[row] as u32), single.number(&values[row]));
            }
        }
    }

    #[test]
    fn many_values_are_found_again() {
        let mut numbers = Interner::new(Equality::Whole);
        for turn in 0..2 {
            for value in 0..100_000u64 {
                assert_eq!(numbers.number(&value.to_le_bytes()), Ok(value as u32), "turn {turn}");
            }
        }
        assert!(numbers.memory() > 800_000);
    }
}
