//! The spill file of one partition: LZ4-compressed blocks of up to one batch, stored by column.
//!
//! A block starts with its row count, raw size and stored size. Each column has its null mask, a format, and either integers as
//! byte planes of their offsets from the minimum, or the concatenated values.

use crate::execution::batch_node::Batch;
use crate::execution::expression::{Gatherer, too_large};
use crate::execution::records::broken;
use crate::pg::error::OrochiError;
use crate::pg::storage::temp_file::TempFile;
use orochi_encoding::{Decimal, Physical, Selection, value_at};
use orochi_kernels::aggregate::Reader;
use orochi_kernels::batch::{Column, Decimals, Kind, MAX_ROWS, Values, bounds};
use std::rc::Rc;

const BLOCK_BYTES: usize = 32 << 10;
/// A larger block holds a large value, which is not copied again.
const MAX_COMPRESSED_BYTES: usize = 1 << 20;

#[derive(Default)]
struct ColumnBuffer {
    /// The scale of the integers (zero unless they are decimals), or `None` for bytes.
    scale: Option<u8>,
    nulls: Vec<u16>,
    words: Vec<i64>,
    bytes: Vec<u8>,
}

fn scale_of(column: &Column) -> Option<u8> {
    match &column.values {
        Values::Words(_) | Values::Truth(_) => Some(0),
        Values::Decimals(decimals) => decimals.shown.is_none().then_some(decimals.scale),
        Values::Bytes(_) => None,
    }
}

impl ColumnBuffer {
    fn append(&mut self, column: &Column, rows: &[u16], offset: usize) -> Result<(), OrochiError> {
        let rows = rows.iter().map(|row| usize::from(*row));
        self.scale = scale_of(column);
        if !column.nulls.is_empty() {
            self.nulls
                .extend((offset as u16..).zip(rows.clone()).filter(|(_, row)| column.is_null(*row)).map(|(at, _)| at));
        }
        if let Values::Truth(truth) = &column.values {
            self.words.extend(rows.map(|row| i64::from(truth.contains(column.place(row)))));
        } else if let Some(words) = self.scale.and(column.words().or_else(|| Some(column.decimals()?.1))) {
            self.words.extend(rows.map(|row| words.get(row)));
        } else {
            let mut image = [0; Decimal::MAX_LEN];
            for place in rows.filter(|row| !column.is_null(*row)).map(|row| column.place(row)) {
                let len = column.decimals().map_or(0, |(decimals, _)| decimals.decimal(place).render(&mut image));
                let value = column.bytes().map_or(&image[..len], |bytes| bytes.value(bytes.entry(place)));
                self.bytes.try_reserve(value.len()).map_err(|_| too_large())?;
                self.bytes.extend_from_slice(value);
            }
        }
        Ok(())
    }

    fn encode(self, rows: usize, out: &mut Vec<u8>) {
        let mask = out.len();
        out.resize(mask + rows.div_ceil(8), 0);
        self.nulls.iter().for_each(|row| out[mask + usize::from(row / 8)] |= 1 << (row % 8));
        out.push(self.scale.is_some().into());
        let Some(scale) = self.scale else { return out.extend_from_slice(&self.bytes) };
        let (low, high) = bounds(&self.words);
        let planes = high.abs_diff(low).bit_width().div_ceil(8);
        out.extend([scale, planes as u8]);
        out.extend(low.to_le_bytes());
        for plane in 0..planes {
            out.extend(self.words.iter().map(|word| (word.wrapping_sub(low) >> (8 * plane)) as u8));
        }
    }
}

fn decode(reader: &mut Reader<'_>, kind: Kind, rows: usize) -> Result<Column, OrochiError> {
    let mut mask = [0u64; MAX_ROWS / 64];
    for (at, byte) in reader.bytes(rows.div_ceil(8)).ok_or_else(broken)?.iter().enumerate() {
        mask[at / 8] |= u64::from(*byte) << (at % 8 * 8);
    }
    let nulls = Selection::from_words(mask);
    if reader.byte() == Some(0) {
        let physical = if let Kind::Bytes(physical) = kind { physical } else { Physical::Varlena { align: 4 } };
        let mut gatherer = Gatherer::new(kind);
        for row in 0..rows {
            match nulls.contains(row) {
                // SAFETY: NULL is a value of any type.
                true => unsafe { gatherer.push(None)? },
                false => gatherer.push_image(
                    value_at(physical, reader.0).and_then(|value| reader.bytes(value.len())).ok_or_else(broken)?,
                )?,
            }
        }
        return gatherer.finish();
    }
    let [scale, planes] = reader.array().ok_or_else(broken)?;
    let mut words = vec![reader.word().ok_or_else(broken)?; rows];
    for plane in 0..planes.min(8) {
        for (word, byte) in words.iter_mut().zip(reader.bytes(rows).ok_or_else(broken)?) {
            *word = word.wrapping_add(i64::from(*byte) << (8 * plane));
        }
    }
    let values = match kind {
        Kind::Truth => Values::Truth(Selection::first(rows).filter(|row| words[row] != 0)),
        Kind::Numeric => Values::Decimals(Decimals::new(words, scale)),
        _ => Values::Words(words.into()),
    };
    Ok(Column { values, nulls, same: false })
}

/// A file with the block that is being filled.
pub struct PartitionWriter {
    pub file: TempFile,
    columns: Vec<ColumnBuffer>,
    rows: usize,
}

impl PartitionWriter {
    pub fn new(file: TempFile) -> Self {
        Self { file, columns: Vec::new(), rows: 0 }
    }

    fn buffered_bytes(&self) -> usize {
        self.columns.iter().map(|column| column.words.len() * 8 + column.bytes.len()).sum()
    }

    /// Adds rows of a batch. Returns the bytes written to the file.
    pub fn append(&mut self, batch: &Batch, rows: &[u16]) -> Result<u64, OrochiError> {
        let is_alike = self.columns.iter().zip(&batch.columns).all(|(buffer, column)| buffer.scale == scale_of(column));
        let written = if is_alike && self.rows + rows.len() <= MAX_ROWS { 0 } else { self.flush()? };
        self.columns.resize_with(batch.columns.len(), ColumnBuffer::default);
        for (buffer, column) in self.columns.iter_mut().zip(&batch.columns) {
            buffer.append(column, rows, self.rows)?;
        }
        self.rows += rows.len();
        Ok(written + if self.buffered_bytes() >= BLOCK_BYTES { self.flush()? } else { 0 })
    }

    /// Writes the current block, and returns its size.
    pub fn flush(&mut self) -> Result<u64, OrochiError> {
        let (rows, mut raw) = (std::mem::take(&mut self.rows), Vec::new());
        if rows == 0 {
            return Ok(0);
        }
        raw.try_reserve(self.buffered_bytes() + self.columns.len() * (MAX_ROWS / 8 + 16)).map_err(|_| too_large())?;
        self.columns.drain(..).for_each(|column| column.encode(rows, &mut raw));
        let compressed = (raw.len() <= MAX_COMPRESSED_BYTES).then(|| lz4_flex::block::compress(&raw));
        let stored = compressed.as_ref().filter(|compressed| compressed.len() < raw.len()).unwrap_or(&raw);
        let header = [rows, raw.len(), stored.len()];
        self.file.write(bytemuck::bytes_of(&header));
        self.file.write(stored);
        Ok((size_of_val(&header) + stored.len()) as u64)
    }
}

/// The next block of a file.
pub fn read(file: &mut TempFile, kinds: &[Option<Kind>]) -> Result<Option<Batch>, OrochiError> {
    let mut header = [0usize; 3];
    if !file.read(bytemuck::bytes_of_mut(&mut header))? {
        return Ok(None);
    }
    let ([len, raw, stored], mut bytes) = (header, Vec::new());
    bytes.try_reserve_exact(stored).map_err(|_| too_large())?;
    bytes.resize(stored, 0);
    if len > MAX_ROWS || !file.read(&mut bytes)? {
        return Err(broken());
    }
    if stored < raw {
        bytes = lz4_flex::block::decompress(&bytes, raw.min(MAX_COMPRESSED_BYTES)).map_err(|_| broken())?;
    }
    let mut reader = Reader(&bytes);
    let columns = kinds.iter().map(|kind| decode(&mut reader, kind.unwrap_or(Kind::Truth), len).map(Rc::new));
    Ok(Some(Batch { rows: Selection::first(len), len, columns: columns.collect::<Result<_, _>>()? }))
}
