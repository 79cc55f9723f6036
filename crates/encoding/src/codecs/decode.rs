//! Decodes stored vectors.

use super::alp::{self, Float};
use super::compress::{Method, decompress};
use super::decimal::{MAX_SCALE, MIXED_SCALES, POWERS};
use super::digits::DigitsDecoder;
use super::fsst_decode::FsstDecoder;
use super::integers::{self, IntegerScratch};
use super::{alp_rd, dictionary, wide};
use crate::bytes::{Cursor, checksum, reserve};
use crate::decoded::values::{is_compressed, next_value};
use crate::decoded::vector::{Vector, bitmap_len};
use crate::stripe::directory::VectorEntry;
use crate::summaries::zone::is_set;
use crate::types::{ColumnType, Physical, stride};
use crate::{AlignedBuf, Encoding, EncodingError, Result};
use orochi_simd::kernel;

const WHAT: &str = "vector";

/// Integers that are copied at a time: for 2 KiB and more C libraries use an instruction that takes some processors four times as long.
const COPY_BLOCK: usize = 128;

/// Buffers that decoding needs and a vector does not keep.
#[derive(Debug, Default)]
pub struct Decoder {
    payload: AlignedBuf,
    integers: Vec<i64>,
    scratch: IntegerScratch,
    codes: Vec<u16>,
    digits: DigitsDecoder,
    /// Made when the first text with symbols comes.
    fsst: Option<Box<FsstDecoder>>,
}

/// What is being decoded.
struct Job<'a> {
    physical: Physical,
    rows: usize,
    payload: &'a [u8],
    /// Most bytes that values may take.
    max: usize,
}

impl Decoder {
    /// Bytes held.
    pub fn memory(&self) -> usize {
        let lists = self.integers.capacity() * 8 + self.codes.capacity() * 2;
        let fsst = self.fsst.as_ref().map_or(0, |fsst| fsst.memory());
        self.payload.capacity() + lists + self.scratch.memory() + self.digits.memory() + fsst
    }

    /// Decodes the stored bytes of a vector; `recycled` lends its memory. [`Vector::finish`] makes its values ready.
    ///
    /// Verifies the checksum, and that every value lies within the bytes and has a header or NUL byte to match, so that values
    /// may be used as they are. At most `max_raw` bytes are decompressed; [`MAX_VECTOR_BYTES`](crate::MAX_VECTOR_BYTES) suits
    /// whoever knows no better limit.
    pub fn decode(
        &mut self,
        column: &ColumnType,
        entry: &VectorEntry,
        bytes: &[u8],
        max_raw: usize,
        mut recycled: Vector,
    ) -> Result<Vector> {
        self.decode_into(column, entry, bytes, max_raw, &mut recycled)?;
        Ok(recycled)
    }

    /// [`Self::decode`] without moving the vector. After an error, it must not be read.
    pub fn decode_into(
        &mut self,
        column: &ColumnType,
        entry: &VectorEntry,
        bytes: &[u8],
        max_raw: usize,
        vector: &mut Vector,
    ) -> Result<()> {
        verify(entry, bytes, max_raw)?;
        reset(vector, column, entry);
        let mut payload = std::mem::take(&mut self.payload);
        let result = self.fill(vector, entry, bytes, max_raw, &mut payload);
        self.payload = payload;
        result
    }

    fn fill(
        &mut self,
        vector: &mut Vector,
        entry: &VectorEntry,
        bytes: &[u8],
        max: usize,
        buffer: &mut AlignedBuf,
    ) -> Result<()> {
        let raw_len = entry.raw_len as usize;
        if vector.null_count == vector.rows {
            return if raw_len == 0 {
                Ok(())
            } else {
                Err(EncodingError::inconsistent(WHAT, "all-null vector has a payload"))
            };
        }
        let bitmap = bitmap_len(vector.rows, vector.null_count);
        if entry.encoding.is_plain() {
            decompress(entry.compression, bytes, vector.data.prepare(raw_len)?)?;
            return plain(vector, entry.encoding);
        }
        let payload = if entry.compression == Method::None {
            bytes
        } else {
            decompress(entry.compression, bytes, buffer.prepare(raw_len)?)?;
            buffer.as_slice()
        };
        take_nulls(&mut vector.nulls, payload, bitmap, vector.rows, vector.null_count)?;
        let payload = payload.get(bitmap..).unwrap_or_default();
        let job = Job { physical: vector.physical, rows: vector.rows, payload, max };
        match entry.encoding {
            Encoding::Plain | Encoding::Wide => Ok(()),
            Encoding::Integers => self.integers(&job, vector),
            Encoding::Alp => self.alp(&job, vector),
            Encoding::AlpRd => self.alp_rd(&job, vector),
            Encoding::Dictionary => self.dictionary(&job, vector),
            Encoding::Decimal => self.decimal(&job, vector),
            Encoding::Digits => self.digits(&job, vector),
            Encoding::Fsst => self.fsst(&job, false, vector),
            Encoding::SeekableFsst => self.fsst(&job, true, vector),
        }
    }

    /// A buffer with a place for each row, all of which are to be filled.
    fn places<T: Clone + Default>(list: &mut Vec<T>, rows: usize) -> Result<()> {
        reserve(list, rows.saturating_sub(list.len()))?;
        list.resize(rows, T::default());
        Ok(())
    }

    fn integers(&mut self, job: &Job<'_>, vector: &mut Vector) -> Result<()> {
        let mut cursor = Cursor::new(job.payload, WHAT);
        if job.physical == (Physical::Fixed { len: 8 }) {
            let values = bytemuck::try_cast_slice_mut(vector.data.prepare(job.rows * 8)?).map_err(|_| misplaced())?;
            integers::decode(&mut cursor, values, &mut self.scratch)?;
            values.iter_mut().for_each(|value| *value = value.to_le());
            return cursor.finish();
        }
        Self::places(&mut self.integers, job.rows)?;
        integers::decode(&mut cursor, &mut self.integers, &mut self.scratch)?;
        cursor.finish()?;
        match job.physical {
            Physical::Fixed { len: 4 } => narrow(&self.integers, vector, |value| (value as i32).to_le_bytes()),
            Physical::Fixed { len: 2 } => narrow(&self.integers, vector, |value| (value as i16).to_le_bytes()),
            Physical::Fixed { len: 1 } => narrow(&self.integers, vector, |value| [value as u8]),
            _ => Err(misplaced()),
        }
    }

    fn alp(&mut self, job: &Job<'_>, vector: &mut Vector) -> Result<()> {
        match job.physical {
            Physical::Fixed { len: 8 } => self.alp_of::<f64, 8>(job, vector, f64::to_le_bytes),
            Physical::Fixed { len: 4 } => self.alp_of::<f32, 4>(job, vector, f32::to_le_bytes),
            _ => Err(misplaced()),
        }
    }

    fn alp_of<F: Float, const LEN: usize>(
        &mut self,
        job: &Job<'_>,
        vector: &mut Vector,
        bytes_of: impl Fn(F) -> [u8; LEN],
    ) -> Result<()> {
        let mut cursor = Cursor::new(job.payload, WHAT);
        Self::places(&mut self.integers, job.rows)?;
        let (out, _) = vector.data.prepare(job.rows * LEN)?.as_chunks_mut::<LEN>();
        vector.is_moderate = alp::decode(&mut cursor, &mut self.integers, &mut self.scratch, out, bytes_of)? == 0;
        cursor.finish()
    }

    fn alp_rd(&mut self, job: &Job<'_>, vector: &mut Vector) -> Result<()> {
        if job.physical != (Physical::Fixed { len: 8 }) {
            return Err(misplaced());
        }
        let mut cursor = Cursor::new(job.payload, WHAT);
        Self::places(&mut self.integers, job.rows)?;
        alp_rd::decode(&mut cursor, &mut self.integers, &mut self.codes)?;
        cursor.finish()?;
        narrow(&self.integers, vector, |value| value.to_le_bytes())
    }

    fn dictionary(&mut self, job: &Job<'_>, vector: &mut Vector) -> Result<()> {
        let mut cursor = Cursor::new(job.payload, WHAT);
        if let Physical::Fixed { len } = job.physical {
            Self::places(&mut self.codes, job.rows)?;
            let count = dictionary::decode(&mut cursor, &mut self.codes)?;
            return fixed_entries(&self.codes, cursor.rest(), len, count, vector);
        }
        Self::places(&mut vector.codes, job.rows)?;
        let count = dictionary::decode(&mut cursor, &mut vector.codes)?;
        let entries = cursor.rest();
        vector.data.prepare(entries.len())?.copy_from_slice(entries);
        reserve(&mut vector.entries, count)?;
        let mut end = 0;
        for _ in 0..count {
            let range = next_value(job.physical, entries, end).ok_or_else(ill_formed)?;
            vector.entries.push(range.start as u32);
            vector.compressed |= is_compressed(job.physical, entries, range.start);
            end = range.end;
        }
        if end != entries.len() {
            return Err(EncodingError::inconsistent(WHAT, "trailing bytes after the last value"));
        }
        Ok(())
    }

    fn decimal(&mut self, job: &Job<'_>, vector: &mut Vector) -> Result<()> {
        if !matches!(job.physical, Physical::Varlena { .. }) {
            return Err(misplaced());
        }
        let mut cursor = Cursor::new(job.payload, WHAT);
        let (scale, unit) = (cursor.u8()?, cursor.u8()?);
        let (is_mixed, scale) = (scale & MIXED_SCALES != 0, scale & !MIXED_SCALES);
        if scale > MAX_SCALE || unit > MAX_SCALE {
            return Err(EncodingError::inconsistent(WHAT, "decimal scale is out of range"));
        }
        let decimals = vector.decimals.get_or_insert_default();
        (decimals.scale, decimals.unit) = (scale, POWERS[usize::from(unit)] as i64);
        Self::places(&mut decimals.integers, job.rows)?;
        integers::decode(&mut cursor, &mut decimals.integers, &mut self.scratch)?;
        decimals.shown.clear();
        if is_mixed {
            Self::places(&mut self.integers, job.rows)?;
            Self::places(&mut decimals.shown, job.rows)?;
            integers::decode(&mut cursor, &mut self.integers, &mut self.scratch)?;
            convert(&self.integers, &mut decimals.shown[..], |own| scale.min(own as u8));
        }
        cursor.finish()
    }

    fn digits(&mut self, job: &Job<'_>, vector: &mut Vector) -> Result<()> {
        if !matches!(job.physical, Physical::Varlena { .. }) {
            return Err(misplaced());
        }
        self.digits.decode(Cursor::new(job.payload, WHAT), &mut self.scratch, vector)
    }

    fn fsst(&mut self, job: &Job<'_>, has_checkpoints: bool, vector: &mut Vector) -> Result<()> {
        let Physical::Varlena { align } = job.physical else { return Err(misplaced()) };
        self.fsst.get_or_insert_default().decode(
            job.payload,
            has_checkpoints,
            align,
            job.max,
            &mut self.scratch,
            vector,
        )
    }
}

pub(crate) fn verify(entry: &VectorEntry, bytes: &[u8], max_raw: usize) -> Result<()> {
    if bytes.len() != entry.stored_len as usize {
        return Err(EncodingError::truncated(WHAT, entry.stored_len as usize, bytes.len()));
    }
    if checksum(bytes) != entry.checksum {
        return Err(EncodingError::Checksum { what: WHAT });
    }
    if entry.raw_len as usize > max_raw {
        return Err(EncodingError::TooLarge { what: WHAT, len: entry.raw_len.into(), limit: max_raw as u64 });
    }
    Ok(())
}

fn reset(vector: &mut Vector, column: &ColumnType, entry: &VectorEntry) {
    vector.physical = column.physical;
    vector.rows = usize::from(entry.rows);
    vector.null_count = usize::from(entry.null_count);
    vector.base = 0;
    vector.starts.clear();
    vector.codes.clear();
    vector.entries.clear();
    vector.nulls.clear();
    (vector.compressed, vector.is_moderate) = (false, false);
    vector.row_words = None;
    if entry.encoding != Encoding::Decimal || vector.null_count == vector.rows {
        vector.decimals = None;
    }
}

/// [`Decoder::decode`] without a copy, for verbatim bytes that were read into the vector's own buffer.
pub(crate) fn decode_in_place(
    column: &ColumnType,
    entry: &VectorEntry,
    max_raw: usize,
    mut vector: Vector,
) -> Result<Vector> {
    verify(entry, vector.data.as_slice(), max_raw)?;
    reset(&mut vector, column, entry);
    plain(&mut vector, entry.encoding).map(|()| vector)
}

pub(crate) fn misplaced() -> EncodingError {
    EncodingError::inconsistent(WHAT, "encoding is not valid for the column type")
}

pub(crate) fn ill_formed() -> EncodingError {
    EncodingError::inconsistent(WHAT, "invalid value length")
}

/// Copies the NULL bitmap, which has to have as many bits as there are NULLs.
fn take_nulls(nulls: &mut Vec<u8>, payload: &[u8], len: usize, rows: usize, null_count: usize) -> Result<()> {
    let bitmap = payload.get(..len).ok_or_else(|| EncodingError::truncated(WHAT, len, payload.len()))?;
    let count = if len == 0 { 0 } else { crate::Selection::from_bytes(bitmap).count() };
    if len > 0 && (count != null_count || (rows..len * 8).any(|row| is_set(bitmap, row))) {
        return Err(EncodingError::inconsistent(WHAT, "null bitmap does not match the null count"));
    }
    reserve(nulls, len)?;
    nulls.extend_from_slice(bitmap);
    Ok(())
}

/// Uses values where they lie behind the bitmap.
fn plain(vector: &mut Vector, encoding: Encoding) -> Result<()> {
    if encoding == Encoding::Wide {
        let len = vector.data.as_slice().len().checked_sub(wide::index_len(vector.rows)).ok_or_else(ill_formed)?;
        vector.data.truncate(len);
    }
    let (data, bitmap) = (vector.data.as_slice(), bitmap_len(vector.rows, vector.null_count));
    take_nulls(&mut vector.nulls, data, bitmap, vector.rows, vector.null_count)?;
    if let Physical::Fixed { len } = vector.physical {
        vector.base = bitmap;
        let fits = data.len() == bitmap + vector.rows * stride(len);
        return if fits {
            Ok(())
        } else {
            Err(EncodingError::inconsistent(WHAT, "payload length does not match the row count"))
        };
    }
    reserve(&mut vector.starts, vector.rows)?;
    let (mut end, mut compressed) = (bitmap, false);
    for row in 0..vector.rows {
        if bitmap > 0 && is_set(&vector.nulls, row) {
            vector.starts.push(0);
            continue;
        }
        let range = next_value(vector.physical, data, end).ok_or_else(ill_formed)?;
        vector.starts.push(range.start as u32);
        compressed |= is_compressed(vector.physical, data, range.start);
        end = range.end;
    }
    vector.compressed = compressed;
    if end == data.len() {
        Ok(())
    } else {
        Err(EncodingError::inconsistent(WHAT, "trailing bytes after the last value"))
    }
}

/// Writes integers as values of `LEN` bytes.
fn narrow<const LEN: usize>(integers: &[i64], vector: &mut Vector, bytes_of: impl Fn(i64) -> [u8; LEN]) -> Result<()> {
    let (out, _) = vector.data.prepare(integers.len() * LEN)?.as_chunks_mut::<LEN>();
    convert(integers, out, bytes_of);
    Ok(())
}

kernel! {
    /// Puts what `of` makes of each integer into its place.
    pub(crate) fn convert<T: Sized, F: Fn(i64) -> T>(integers: &[i64], out: &mut [T], of: F) {
        for (places, integers) in out.chunks_mut(COPY_BLOCK).zip(integers.chunks(COPY_BLOCK)) {
            places.iter_mut().zip(integers).for_each(|(place, integer)| *place = of(*integer));
        }
    }
}

/// Copies the entry of each code.
fn fixed_entries(codes: &[u16], entries: &[u8], len: u16, count: usize, vector: &mut Vector) -> Result<()> {
    let (len, stride) = (usize::from(len), stride(len));
    if entries.len() != count * len {
        return Err(EncodingError::inconsistent(WHAT, "dictionary length does not match the entry count"));
    }
    let out = vector.data.prepare(codes.len() * stride)?;
    for (place, code) in out.chunks_exact_mut(stride).zip(codes) {
        let entry = entries.get(usize::from(*code) * len..).and_then(|rest| rest.get(..len)).unwrap_or_default();
        if let Some(place) = place.get_mut(..entry.len()) {
            place.copy_from_slice(entry);
        }
    }
    Ok(())
}
