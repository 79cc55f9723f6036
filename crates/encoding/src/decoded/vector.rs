//! In-memory vectors: up to 1,024 values of one column, usable without copying.

use super::selection::Selection;
use super::values::value_at;
use crate::bytes::{align_up, reserve};
use crate::codecs::decimal::{Decimal, MAX_RENDERED};
use crate::summaries::zone::is_set;
use crate::types::{Physical, stride};
use crate::{AlignedBuf, Result};

/// Which values of a vector are NULL.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Nulls<'a> {
    None,
    All,
    /// Bit `i % 8` of byte `i / 8` is set if value `i` is NULL; at least one is and at least one is not.
    Some(&'a [u8]),
}

/// Bytes of the NULL bitmap of a vector, none if all values are NULL or none is.
pub(crate) fn bitmap_len(rows: usize, null_count: usize) -> usize {
    if (1..rows).contains(&null_count) { align_up(rows.div_ceil(8), 8) } else { 0 }
}

/// Numerics as integers: each is one of these times `unit`, with `scale` decimal places.
#[derive(Debug, Default)]
pub(crate) struct Decimals {
    pub integers: Vec<i64>,
    pub scale: u8,
    pub unit: i64,
    /// The display scale of each, if they differ.
    pub shown: Vec<u8>,
}

/// The values of one column for the rows of one vector.
#[derive(Debug)]
pub struct Vector {
    pub(crate) physical: Physical,
    pub(crate) rows: usize,
    pub(crate) null_count: usize,
    pub(crate) nulls: Vec<u8>,
    pub(crate) data: AlignedBuf,
    /// Where the first value of a fixed length lies in the data.
    pub(crate) base: usize,
    /// Where values of variable length begin; several rows may share a value. Unused for fixed lengths and for NULLs.
    pub(crate) starts: Vec<u32>,
    /// Which of the entries each row has, if the values are those of a dictionary.
    pub(crate) codes: Vec<u16>,
    /// Where these entries begin.
    pub(crate) entries: Vec<u32>,
    /// Some value is one that PostgreSQL has compressed.
    pub(crate) compressed: bool,
    pub(crate) is_moderate: bool,
    /// The words that each row takes, if the vector was stored by digit position.
    pub(crate) row_words: Option<usize>,
    /// What numerics are made of, which [`Vector::finish`] does.
    pub(crate) decimals: Option<Box<Decimals>>,
}

impl Default for Vector {
    fn default() -> Self {
        Vector {
            physical: Physical::CString,
            rows: 0,
            null_count: 0,
            nulls: Vec::new(),
            data: AlignedBuf::new(),
            base: 0,
            starts: Vec::new(),
            codes: Vec::new(),
            entries: Vec::new(),
            compressed: false,
            is_moderate: false,
            row_words: None,
            decimals: None,
        }
    }
}

impl Vector {
    /// A vector of one row, with a value of variable length or NULL.
    pub fn of_value(physical: Physical, value: Option<&[u8]>) -> Result<Self> {
        let null_count = usize::from(value.is_none());
        let mut vector = Vector { physical, rows: 1, null_count, starts: vec![0], ..Vector::default() };
        if let Some(value) = value {
            vector.data.prepare(value.len())?.copy_from_slice(value);
        }
        Ok(vector)
    }

    /// Rows, NULLs included.
    #[inline]
    pub fn len(&self) -> usize {
        self.rows
    }

    /// How many values are NULL.
    #[cfg(test)]
    pub fn null_count(&self) -> usize {
        self.null_count
    }

    pub fn is_all_null(&self) -> bool {
        self.null_count == self.rows
    }

    /// Which values are NULL.
    #[inline]
    pub fn nulls(&self) -> Nulls<'_> {
        match self.null_count {
            0 => Nulls::None,
            all if all == self.rows => Nulls::All,
            _ => Nulls::Some(&self.nulls),
        }
    }

    /// Whether value `index` is NULL; so is one that does not exist.
    #[inline]
    pub fn is_null(&self, index: usize) -> bool {
        index >= self.rows
            || match self.nulls() {
                Nulls::None => false,
                Nulls::All => true,
                Nulls::Some(bitmap) => is_set(bitmap, index),
            }
    }

    /// Value `index`, or `None` if it is NULL or does not exist.
    ///
    /// A fixed-length value lies at a multiple of the greatest power of two, up to 8, that divides its stride; a
    /// variable-length one at a multiple of its alignment unless its header is short.
    #[inline]
    pub fn get(&self, index: usize) -> Option<&[u8]> {
        value_at(self.physical, self.tail(index)?)
    }

    /// The data from value `index` on; `None` if it is NULL or does not exist.
    #[inline]
    pub fn tail(&self, index: usize) -> Option<&[u8]> {
        if self.is_null(index) {
            return None;
        }
        let start = match self.physical {
            Physical::Fixed { len } => self.base + index * stride(len),
            _ if !self.codes.is_empty() => *self.entries.get(usize::from(*self.codes.get(index)?))? as usize,
            _ => *self.starts.get(index)? as usize,
        };
        self.data.as_slice().get(start..)
    }

    /// Value `index` of a fixed length of 1, 2, 4 or 8 as a word, with its sign; `None` if it is NULL, does not exist, or has another length.
    #[inline]
    pub fn word(&self, index: usize) -> Option<u64> {
        let tail = self.tail(index)?;
        // PostgreSQL compares words by value, and expects short ones to be extended so.
        match self.physical {
            Physical::Fixed { len: 8 } => tail.first_chunk().map(|bytes| u64::from_le_bytes(*bytes)),
            Physical::Fixed { len: 4 } => tail.first_chunk().map(|bytes| i32::from_le_bytes(*bytes) as u64),
            Physical::Fixed { len: 2 } => tail.first_chunk().map(|bytes| i16::from_le_bytes(*bytes) as u64),
            Physical::Fixed { len: 1 } => tail.first().map(|byte| *byte as i8 as u64),
            _ => None,
        }
    }

    /// All values of a fixed-length column with the bytes from one to the next. What stands for a NULL is unspecified. `None` for other
    /// columns and if all values are NULL.
    pub fn fixed(&self) -> Option<(&[u8], usize)> {
        match self.physical {
            Physical::Fixed { len } if self.null_count < self.rows => {
                Some((self.data.as_slice().get(self.base..)?, stride(len)))
            }
            _ => None,
        }
    }

    /// How the values lie in memory.
    pub fn physical(&self) -> Physical {
        self.physical
    }

    /// Where the first value of a fixed length lies in the data.
    pub fn base(&self) -> usize {
        self.base
    }

    /// The data in which values of variable length begin at [`Vector::starts`].
    pub fn data(&self) -> &[u8] {
        self.data.as_slice()
    }

    /// Where values of variable length begin in the data, for each row; that of a NULL is unspecified. Empty if all are NULL, or if there is a
    /// [dictionary](Vector::dictionary).
    pub fn starts(&self) -> &[u32] {
        &self.starts
    }

    /// Which entry of the vector's dictionary each row has, and where the entries begin in the data. Only for values of variable length.
    pub fn dictionary(&self) -> Option<(&[u16], &[u32])> {
        (!self.codes.is_empty()).then_some((&self.codes, &self.entries))
    }

    /// Whether PostgreSQL has compressed some value, whose bytes then say nothing of it. Stripes get plain values, but those of version 0.1.0 took them as a heap had them.
    pub fn has_compressed(&self) -> bool {
        self.compressed
    }

    /// True for ALP vectors without exceptions, whose values are finite and below 10^40.
    pub fn has_only_moderate_floats(&self) -> bool {
        self.is_moderate
    }

    /// Numerics as integers with so many decimal places: each is one of the integers times the unit.
    pub fn decimals(&self) -> Option<(&[i64], u8, i64)> {
        let decimals = self.decimals.as_ref().filter(|_| self.null_count < self.rows)?;
        Some((&decimals.integers, decimals.scale, decimals.unit))
    }

    /// The display scale of each of the [decimals](Self::decimals), if they differ.
    pub fn display_scales(&self) -> Option<&[u8]> {
        self.decimals.as_ref().map(|decimals| &decimals.shown[..]).filter(|shown| !shown.is_empty())
    }

    /// For numerics that were stored by digit position, the data as little-endian words, and the number of words per row.
    /// The three highest bytes of a row's first word are its headers, and its other words hold the digits. Such numerics do not all fit [`Decimal`]s of one scale.
    pub fn digit_words(&self) -> Option<(&[u64], usize)> {
        let row_words = self.row_words?;
        Some((bytemuck::try_cast_slice(self.data.as_slice()).ok()?, row_words))
    }

    /// Makes the values of some rows ready to be used. Until then [`Vector::get`] and its kin must not be asked for rows of a vector that was
    /// decoded for [`Vector::narrow`].
    pub fn finish(&mut self, rows: &Selection) -> Result<()> {
        match &mut self.decimals {
            Some(decimals) => decimals.render(rows, &mut self.data, &mut self.starts),
            None => Ok(()),
        }
    }

    /// Bytes that the vector holds on to.
    pub fn memory(&self) -> usize {
        let decimals =
            self.decimals.as_ref().map_or(0, |decimals| decimals.integers.capacity() * 8 + decimals.shown.capacity());
        let codes = self.codes.capacity() * 2 + self.entries.capacity() * 4;
        self.data.capacity() + self.starts.capacity() * 4 + codes + self.nulls.capacity() + decimals
    }
}

/// Bytes from one numeric to the next.
const STRIDE: usize = MAX_RENDERED.next_multiple_of(4);

impl Decimals {
    /// The numeric that an integer stands for in a row.
    #[inline(always)]
    pub(crate) fn decimal(&self, integer: i64, row: usize) -> Decimal {
        let decimal = Decimal { value: integer.wrapping_mul(self.unit), scale: self.scale };
        self.shown.get(row).map_or(decimal, |scale| decimal.with_scale_at_most(*scale))
    }

    /// Makes numerics of the integers of some rows. Where there are more rows than integers between the least and the greatest, each of these
    /// is made once.
    fn render(&self, rows: &Selection, data: &mut AlignedBuf, starts: &mut Vec<u32>) -> Result<()> {
        let (min, max) = self.integers.iter().fold((i64::MAX, i64::MIN), |(a, b), v| (a.min(*v), b.max(*v)));
        let range = max.wrapping_sub(min) as u64;
        // A selection of all rows says nothing about how many the vector has.
        let once = self.shown.is_empty() && range < rows.count().min(self.integers.len()) as u64;
        let out = data.prepare(STRIDE * if once { range as usize + 1 } else { self.integers.len() })?;
        let render = |value: i64, row: usize, place: &mut [u8]| {
            if let Some(place) = place.first_chunk_mut() {
                self.decimal(value, row).render(place);
            }
        };
        starts.clear();
        reserve(starts, self.integers.len())?;
        if once {
            for (place, above) in out.as_chunks_mut::<STRIDE>().0.iter_mut().zip(0..) {
                render(min.wrapping_add(above), 0, place);
            }
            starts.extend(self.integers.iter().map(|value| value.wrapping_sub(min) as u32 * STRIDE as u32));
            return Ok(());
        }
        starts.extend((0..self.integers.len()).map(|row| (row * STRIDE) as u32));
        for row in rows.iter() {
            let (Some(value), Some(place)) = (self.integers.get(row), out.get_mut(row * STRIDE..)) else { break };
            render(*value, row, place);
        }
        Ok(())
    }
}
