//! Selects an encoding for a vector and encodes it.

use super::backoff::EncodingHistory;
use super::compress::{Method, VectorCompressor};
use super::decimal::{Decimal, MIXED_SCALES, POWERS};
use super::dictionary::Dictionary;
use super::floats::FloatEncoder;
use super::fsst::FsstEncoder;
use super::integers::{self, IntegerScratch};
use super::numbers::{each, load_integers};
use super::{digits, wide};
use crate::bytes::{align_up, reserve, with_capacity};
use crate::decoded::values::{padding, skip_padding};
use crate::summaries::sketch::Sketch;
use crate::summaries::zone::{Zone, is_set, scaled_zone, zone_of};
use crate::types::{ColumnType, Order, Physical, stride};
use crate::{Encoding, Result};

/// Values of this average size are compressed only if that saves an eighth.
const WIDE_VALUE_BYTES: usize = 128;
/// Uncompressed values of this average size get their own checksums, which add 3% at most.
const INDEXED_VALUE_BYTES: usize = 256;

/// Values of a vector that is about to be closed.
#[derive(Clone, Copy)]
pub(crate) struct Source<'a> {
    pub column: ColumnType,
    pub rows: usize,
    pub null_count: usize,
    /// Values as they lie in memory, NULLs of a fixed length as zeros.
    pub data: &'a [u8],
    /// Ends of the values of variable length; a NULL ends where its predecessor does.
    pub ends: &'a [u32],
    /// NULL bitmap, empty without NULLs.
    pub nulls: &'a [u8],
}

impl<'a> Source<'a> {
    pub fn is_null(&self, row: usize) -> bool {
        !self.nulls.is_empty() && is_set(self.nulls, row)
    }

    /// All values but NULLs.
    pub fn values(&self) -> impl Iterator<Item = &'a [u8]> {
        self.all().flatten()
    }

    /// The values of all rows, `None` for a NULL.
    #[inline]
    pub fn all(&self) -> Rows<'a> {
        Rows { source: *self, row: 0, end: 0 }
    }

    /// A value, `None` if it is NULL.
    pub fn value(&self, row: usize) -> Option<&'a [u8]> {
        if self.is_null(row) {
            return None;
        }
        let before = || row.checked_sub(1).and_then(|before| self.ends.get(before)).map_or(0, |end| *end as usize);
        let range = match self.column.physical {
            Physical::Fixed { len } => row * stride(len)..row * stride(len) + usize::from(len),
            Physical::CString => before()..*self.ends.get(row)? as usize,
            Physical::Varlena { align } => skip_padding(self.data, before(), align)..*self.ends.get(row)? as usize,
        };
        self.data.get(range)
    }
}

/// Goes through the values of a vector.
pub(crate) struct Rows<'a> {
    source: Source<'a>,
    row: usize,
    /// Where the value before ends, of a variable length.
    end: usize,
}

impl<'a> Iterator for Rows<'a> {
    type Item = Option<&'a [u8]>;

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        let Rows { source, row, end } = self;
        if *row >= source.rows {
            return None;
        }
        let range = match source.column.physical {
            Physical::Fixed { len } => *row * stride(len)..*row * stride(len) + usize::from(len),
            Physical::CString => *end..*source.ends.get(*row)? as usize,
            Physical::Varlena { align } => skip_padding(source.data, *end, align)..*source.ends.get(*row)? as usize,
        };
        let is_null = source.is_null(*row);
        *row += 1;
        if is_null {
            return Some(None);
        }
        *end = range.end;
        Some(source.data.get(range))
    }
}

/// Buffers for writing vectors, shared by all columns.
pub(crate) struct VectorEncoder {
    compressor: VectorCompressor,
    integers: Vec<i64>,
    scratch: IntegerScratch,
    floats: FloatEncoder,
    dictionary: Dictionary,
    fsst: FsstEncoder,
    /// The vector before compression.
    payload: Vec<u8>,
    /// Allows the encodings of version 0.6.0, and prefers those from which single values can be read.
    pub is_seekable: bool,
    budget: SeekBudget,
}

/// Limits the space that seekable strings add to a stripe.
#[derive(Default)]
struct SeekBudget {
    /// The bytes that all vectors so far would take without them.
    baseline: usize,
    spent: usize,
}

impl SeekBudget {
    /// What a vector may take instead of `len` bytes: a quarter more, as long as the stripe grows by under 4%.
    fn allowed(&self, len: usize) -> usize {
        len + (self.baseline / 25).saturating_sub(self.spent).min(len / 4)
    }
}

impl VectorEncoder {
    pub fn new(compressor: VectorCompressor) -> Self {
        VectorEncoder {
            compressor,
            integers: Vec::new(),
            scratch: IntegerScratch::default(),
            floats: FloatEncoder::default(),
            dictionary: Dictionary::default(),
            fsst: FsstEncoder::default(),
            payload: Vec::new(),
            is_seekable: false,
            budget: SeekBudget::default(),
        }
    }

    /// Bytes held.
    pub fn memory(&self) -> usize {
        let lists = self.integers.capacity() * 8 + self.floats.memory();
        let parts = self.scratch.memory() + self.dictionary.memory() + self.fsst.memory() + self.compressor.memory();
        lists + parts + self.payload.capacity()
    }

    /// Gives buffers back that have more than `limit` bytes.
    pub fn trim(&mut self, limit: usize) {
        if self.payload.capacity() > limit {
            self.payload = Vec::new();
        }
        self.fsst.trim(limit);
        self.compressor.trim(limit);
    }

    /// The vector as it is to be stored. Its values go into the sketch.
    pub fn encode(
        &mut self,
        source: &Source<'_>,
        habits: &mut EncodingHistory,
        distinct: Option<&mut Sketch>,
    ) -> Result<Encoded<'_>> {
        self.payload.clear();
        if source.null_count == source.rows {
            return Ok(Encoded::uncompressed(Encoding::Plain, None, &[]));
        }
        let head = align_up(source.nulls.len(), 8);
        reserve(&mut self.payload, head)?;
        self.payload.extend_from_slice(source.nulls);
        self.payload.resize(head, 0);
        let (encoding, zone) = self.append_values(source, habits)?;
        if let Some(sketch) = distinct {
            self.add_distinct(source, encoding, sketch);
        }
        let value_bytes = self.payload.len() / (source.rows - source.null_count);
        // Packed numbers and embeddings gain little, and every scan would pay for it. So would each lookup in a dictionary.
        let gains_little = encoding.is_packed()
            || value_bytes >= WIDE_VALUE_BYTES
            || (self.is_seekable && encoding == Encoding::Dictionary);
        let len = self.payload.len();
        let mut saving = if gains_little { len.div_ceil(8) } else { 0 };
        if !encoding.is_plain() {
            // Setting up ZSTD's tables takes longer than decoding a small vector. It must save a bit per row, or half.
            saving = saving.max((source.rows / 8).min(len / 2));
        }
        if encoding == Encoding::Digits {
            // Their many lists already take twice as long to decode as other numbers, and rarely have patterns left.
            saving = len / 2;
        }
        let limit = if habits.compression.tries() { len - saving } else { 0 };
        let (method, stored) = self.compressor.compress(&self.payload, limit)?;
        let stored_len = stored.len();
        self.budget.baseline += stored_len;
        if limit > 0 {
            habits.compression.note(method != Method::None);
        }

        if encoding == Encoding::Plain && matches!(source.column.physical, Physical::Varlena { .. }) {
            let may_index = self.is_seekable && method == Method::None && value_bytes >= INDEXED_VALUE_BYTES;
            // Without compression, lookups count for more than size.
            let prefers_index = may_index && self.compressor.is_off();
            if !prefers_index && self.try_symbols(source, head, stored_len, habits)? {
                self.budget.spent += self.fsst.payload.len().saturating_sub(stored_len);
                let encoding = if self.is_seekable { Encoding::SeekableFsst } else { Encoding::Fsst };
                return Ok(Encoded::uncompressed(encoding, zone, &self.fsst.payload));
            }
            if may_index {
                wide::append_index(source, &mut self.payload)?;
                return Ok(Encoded::uncompressed(Encoding::Wide, zone, &self.payload));
            }
        }
        let stored = if method == Method::None { &self.payload } else { self.compressor.output(stored_len) };
        Ok(Encoded { encoding, zone, raw: self.payload.len(), method, stored })
    }

    /// Encodes strings with FSST; false if it is no better than the plain vector, which takes `stored_len` bytes.
    fn try_symbols(
        &mut self,
        source: &Source<'_>,
        head: usize,
        stored_len: usize,
        habits: &mut EncodingHistory,
    ) -> Result<bool> {
        let is_first = !std::mem::replace(&mut habits.has_had_strings, true);
        // ZSTD is rarely larger, so symbols pay only in lookups, and their training not for a stripe of one vector.
        if self.compressor.counts() && (!self.is_seekable || is_first) {
            return Ok(false);
        }
        // To expand codes takes about as long as to decompress LZ4, and plain values are there at once.
        let allowed = if self.is_seekable { self.budget.allowed(stored_len) } else { stored_len * 15 / 16 };
        let limit = allowed.min(self.payload.len() * 7 / 8);
        let head = self.payload.get(..head).unwrap_or_default();
        self.fsst.is_seekable = self.is_seekable;
        habits.symbols.attempt(|| self.fsst.encode(source, head, limit, &mut habits.lessons, &mut self.scratch))
    }

    /// Appends the values in the form that suits them, and finds their zone.
    fn append_values(&mut self, source: &Source<'_>, habits: &mut EncodingHistory) -> Result<(Encoding, Option<Zone>)> {
        let encoding = match (source.column.physical, source.column.order) {
            (Physical::Fixed { len: 8 }, Order::Float8) => {
                Some(self.floats.encode(source, f64::from_le_bytes, &mut self.payload)?)
            }
            (Physical::Fixed { len: 4 }, Order::Float4) => {
                Some(self.floats.encode(source, f32::from_le_bytes, &mut self.payload)?)
            }
            (Physical::Fixed { len: 1 | 2 | 4 | 8 }, _) => {
                load_integers(source, &mut self.integers)?;
                integers::encode(&self.integers, &mut self.scratch, &mut self.payload)?;
                Some(Encoding::Integers)
            }
            (_, Order::Decimal) => match self.append_decimals(source)? {
                Some(zone) => return Ok((Encoding::Decimal, Some(zone))),
                None if habits.allows_mixed_scales || self.is_seekable => match self.append_mixed_decimals(source)? {
                    Some(zone) => return Ok((Encoding::Decimal, Some(zone))),
                    None => None,
                },
                None => None,
            },
            _ => None,
        };
        let fixed = matches!(source.column.physical, Physical::Fixed { len: 1 | 2 | 4 | 8 });
        if encoding.is_none() && !fixed && habits.dictionary.attempt(|| self.append_dictionary(source))? {
            // Every value is one of those in the dictionary.
            let zone = zone_of(source, self.dictionary.firsts().iter().map(|row| *row as usize));
            return Ok((Encoding::Dictionary, zone));
        }
        if source.column.order == Order::Decimal
            && self.is_seekable
            && digits::encode(source, &mut self.integers, &mut self.scratch, &mut self.payload)?
        {
            return Ok((Encoding::Digits, zone_of(source, 0..source.rows)));
        }
        if encoding.is_none() {
            reserve(&mut self.payload, source.data.len())?;
            self.payload.extend_from_slice(source.data);
        }
        Ok((encoding.unwrap_or(Encoding::Plain), zone_of(source, 0..source.rows)))
    }

    /// Adds the values that were appended to a sketch, in the cheapest of their forms.
    fn add_distinct(&self, source: &Source<'_>, encoding: Encoding, sketch: &mut Sketch) {
        let add = |value| sketch.add(&source.column, value);
        match encoding {
            _ if source.column.order == Order::Float8 => sketch.add_floats(each(source, f64::from_le_bytes)),
            _ if source.column.order == Order::Float4 => {
                sketch.add_floats(each(source, |bytes| f32::from_le_bytes(bytes).into()))
            }
            Encoding::Integers => sketch.add_integers(&self.integers),
            Encoding::Decimal => {
                if let [scale, unit, ..] = self.payload.get(align_up(source.nulls.len(), 8)..).unwrap_or_default() {
                    sketch.add_decimals(&self.integers, *unit, *scale & !MIXED_SCALES);
                }
            }
            Encoding::Dictionary => {
                self.dictionary.firsts().iter().filter_map(|row| source.value(*row as usize)).for_each(add);
            }
            _ => source.values().for_each(add),
        }
    }

    /// Appends numerics as integers and returns their zone; `None`, and nothing appended, if they differ in their decimal places or do not
    /// fit.
    fn append_decimals(&mut self, source: &Source<'_>) -> Result<Option<Zone>> {
        self.integers.clear();
        reserve(&mut self.integers, source.rows)?;
        let Some(first) = source.values().next().and_then(Decimal::parse) else {
            return Ok(None);
        };
        let mut last = first.value;
        let mut unit = first.scale;
        for value in source.all() {
            if let Some(bytes) = value {
                match Decimal::parse(bytes) {
                    Some(decimal) if decimal.scale == first.scale => last = decimal.value,
                    _ => return Ok(None),
                }
                while unit > 0 && !last.unsigned_abs().is_multiple_of(POWERS[usize::from(unit)]) {
                    unit -= 1;
                }
            }
            self.integers.push(last);
        }
        let divisor = POWERS[usize::from(unit)] as i64;
        if unit > 0 {
            self.integers.iter_mut().for_each(|value| *value /= divisor);
        }
        self.payload.extend([first.scale, unit]);
        integers::encode(&self.integers, &mut self.scratch, &mut self.payload)?;
        let ends = self.integers.iter().min().into_iter().chain(self.integers.iter().max());
        Ok(ends.map(|end| scaled_zone(*end, divisor, first.scale)).reduce(Zone::union))
    }

    /// The same for numerics that fit at their largest scale. JSON usually omits trailing zeros, as in 1.5 and 1.25.
    fn append_mixed_decimals(&mut self, source: &Source<'_>) -> Result<Option<Zone>> {
        let Some(mut last) = source.values().next().and_then(Decimal::parse) else { return Ok(None) };
        let mut scales = with_capacity(source.rows)?;
        self.integers.clear();
        for value in source.all() {
            let Some(decimal) = value.map_or(Some(last), Decimal::parse) else { return Ok(None) };
            self.integers.push(decimal.value);
            scales.push(i64::from(decimal.scale));
            last = decimal;
        }
        let scale = scales.iter().copied().fold(0, i64::max) as u8;
        for (integer, own) in self.integers.iter_mut().zip(&scales) {
            match integer.checked_mul(POWERS[usize::from(scale) - *own as usize] as i64) {
                Some(value) if (Decimal { value, scale }).is_small() => *integer = value,
                _ => return Ok(None),
            }
        }
        self.payload.extend([scale | MIXED_SCALES, 0]);
        integers::encode(&self.integers, &mut self.scratch, &mut self.payload)?;
        integers::encode(&scales, &mut self.scratch, &mut self.payload)?;
        let ends = self.integers.iter().min().into_iter().chain(self.integers.iter().max());
        Ok(ends.map(|end| scaled_zone(*end, 1, scale)).reduce(Zone::union))
    }

    /// Appends distinct values and codes; false, and nothing appended, if that would not be shorter.
    fn append_dictionary(&mut self, source: &Source<'_>) -> Result<bool> {
        let values = source.rows - source.null_count;
        if !self.dictionary.build(source.rows, values / 2, |row| source.value(row))? {
            return Ok(false);
        }
        let entries = self.dictionary.firsts().iter().filter_map(|row| source.value(*row as usize));
        let entries_len: usize = entries.clone().map(|value| value.len() + 4).sum();
        if entries_len + self.dictionary.codes_len() >= source.data.len() {
            return Ok(false);
        }
        reserve(&mut self.payload, entries_len + 8)?;
        self.dictionary.encode(&mut self.payload)?;
        let start = self.payload.len();
        let entries = self.dictionary.firsts().iter().filter_map(|row| source.value(*row as usize));
        for value in entries {
            let len = self.payload.len() - start;
            let padding = padding(source.column.physical, value, len);
            reserve(&mut self.payload, padding + value.len())?;
            self.payload.resize(start + len + padding, 0);
            self.payload.extend_from_slice(value);
        }
        Ok(true)
    }
}

/// A vector as it is to be stored.
pub(crate) struct Encoded<'a> {
    pub encoding: Encoding,
    /// Bounds of the values. `None` without an order or without a value.
    pub zone: Option<Zone>,
    /// Bytes before compression.
    pub raw: usize,
    pub method: Method,
    pub stored: &'a [u8],
}

impl<'a> Encoded<'a> {
    fn uncompressed(encoding: Encoding, zone: Option<Zone>, stored: &'a [u8]) -> Self {
        Self { encoding, zone, raw: stored.len(), method: Method::None, stored }
    }
}
