//! A run: up to 1,024 rows as one vector per column, without a stripe's footer and summaries. Packed indexes consist of runs.

use crate::bytes::{Cursor, reserve, seal, unseal};
use crate::codecs::compress::VectorCompressor;
use crate::codecs::encode::VectorEncoder;
use crate::stripe::column::{ColumnWriter, MemoryUsage, Workspace};
use crate::{ColumnType, Compression, Decoder, EncodingError, Order, Result, Selection, Value, Vector, VectorEntry};
use crate::{MAX_VECTOR_BYTES, MAX_VECTOR_ROWS, Physical};

const WHAT: &str = "run";
/// Bounds what a lookup decodes.
const TARGET_BYTES: usize = 64 << 10;
/// Bounds the height of a tree of runs with wide rows.
const MIN_ROWS: usize = 4;
const WORD: Physical = Physical::Fixed { len: 8 };
/// A column is stored as a vector of its values.
const VALUES: u8 = 0;
/// A column of words without NULLs is stored as one value with their differences. Series that arrive interleaved give row
/// numbers whose steps vary but repeat, which compression finds and bit packing does not.
const DIFFERENCES: u8 = 1;

/// Encodes consecutive runs. It cannot be used after an error.
pub struct RunWriter {
    types: Vec<ColumnType>,
    columns: Vec<ColumnWriter>,
    /// The pass-by-value data of each column.
    words: Vec<Vec<u64>>,
    workspace: Workspace,
    meter: MemoryUsage,
    rows: usize,
}

impl RunWriter {
    /// A writer for rows of the given columns.
    pub fn new(types: &[ColumnType], compression: Compression) -> Result<Self> {
        let encoder = VectorEncoder::new(VectorCompressor::new(compression)?);
        Ok(Self {
            types: types.to_vec(),
            columns: types.iter().map(|column| ColumnWriter::new(*column, false)).collect(),
            words: vec![Vec::new(); types.len()],
            workspace: Workspace { encoder, keep: TARGET_BYTES },
            meter: MemoryUsage::default(),
            rows: 0,
        })
    }

    /// Appends a row to a run that is not full.
    pub fn push<'a>(&mut self, mut value: impl FnMut(usize) -> Value<'a>) -> Result<()> {
        for (column, writer) in self.columns.iter_mut().enumerate() {
            let value = value(column);
            if let Value::Word(word) = value {
                self.words[column].push(word);
            }
            writer.push(column, self.rows, value, &mut self.meter)?;
        }
        self.rows += 1;
        Ok(())
    }

    /// Whether the run must be finished before the next row.
    pub fn is_full(&self) -> bool {
        self.rows == MAX_VECTOR_ROWS || (self.rows >= MIN_ROWS && self.meter.pending >= TARGET_BYTES)
    }

    /// Encodes the run, which must have a row, and starts the next one.
    pub fn finish(&mut self) -> Result<Vec<u8>> {
        let rows = std::mem::take(&mut self.rows);
        let mut out = (rows as u16).to_le_bytes().to_vec();
        for column in 0..self.types.len() {
            let writer = std::mem::replace(&mut self.columns[column], ColumnWriter::new(self.types[column], false));
            let mut smallest = self.encode(VALUES, writer, rows)?;
            let words = std::mem::take(&mut self.words[column]);
            if self.types[column].physical == WORD && words.len() == rows {
                smallest = std::cmp::min_by_key(smallest, self.encode_differences(column, &words)?, Vec::len);
            }
            reserve(&mut out, smallest.len())?;
            out.append(&mut smallest);
        }
        self.meter = MemoryUsage::default();
        seal(&mut out, 0)?;
        Ok(out)
    }

    fn encode_differences(&mut self, column: usize, words: &[u64]) -> Result<Vec<u8>> {
        let pairs = words.iter().zip([0].iter().chain(words));
        let bytes: Vec<u8> = pairs.flat_map(|(word, previous)| word.wrapping_sub(*previous).to_le_bytes()).collect();
        let mut writer = ColumnWriter::new(differences_type(words.len() as u16), false);
        writer.push(column, 0, Value::Bytes(&bytes), &mut self.meter)?;
        self.encode(DIFFERENCES, writer, 1)
    }

    fn encode(&mut self, form: u8, mut writer: ColumnWriter, rows: usize) -> Result<Vec<u8>> {
        writer.close(rows, &mut self.workspace, &mut self.meter, &[])?;
        let (parts, mut out) = (writer.into_parts(), vec![form]);
        parts.entries.iter().for_each(|entry| entry.encode(Order::None, &mut out));
        reserve(&mut out, parts.stored.len())?;
        out.extend_from_slice(&parts.stored);
        Ok(out)
    }
}

fn differences_type(rows: u16) -> ColumnType {
    ColumnType::fixed(8 * rows, Order::None)
}

/// Decodes all columns of a run.
pub fn decode_run(bytes: &[u8], types: &[ColumnType], decoder: &mut Decoder) -> Result<Vec<Vector>> {
    let mut cursor = Cursor::new(unseal(bytes, WHAT)?, WHAT);
    let rows = cursor.u16()?;
    if rows == 0 || usize::from(rows) > MAX_VECTOR_ROWS {
        return Err(EncodingError::inconsistent(WHAT, "invalid row count"));
    }
    let decode = |column: &ColumnType| match cursor.u8()? {
        VALUES => decode_vector(&mut cursor, column, rows, decoder),
        DIFFERENCES if column.physical == WORD => {
            prefix_sums(&decode_vector(&mut cursor, &differences_type(rows), 1, decoder)?)
        }
        _ => Err(EncodingError::inconsistent(WHAT, "invalid column form")),
    };
    let vectors = types.iter().map(decode).collect::<Result<_>>()?;
    cursor.finish()?;
    Ok(vectors)
}

fn decode_vector(cursor: &mut Cursor<'_>, column: &ColumnType, rows: u16, decoder: &mut Decoder) -> Result<Vector> {
    let entry = VectorEntry::decode(cursor, Order::None, 0, rows)?;
    let stored = cursor.bytes(entry.stored_len as usize)?;
    let mut vector = decoder.decode(column, &entry, stored, MAX_VECTOR_BYTES, Vector::default())?;
    vector.finish(&Selection::first(MAX_VECTOR_ROWS))?;
    Ok(vector)
}

fn prefix_sums(differences: &Vector) -> Result<Vector> {
    let bytes = differences.get(0).ok_or_else(|| EncodingError::inconsistent(WHAT, "missing differences"))?;
    let (mut vector, mut sum) = (Vector { physical: WORD, rows: bytes.len() / 8, ..Vector::default() }, 0_u64);
    for (word, difference) in vector.data.prepare(bytes.len())?.as_chunks_mut().0.iter_mut().zip(bytes.as_chunks().0) {
        sum = sum.wrapping_add(u64::from_le_bytes(*difference));
        *word = sum.to_le_bytes();
    }
    Ok(vector)
}
