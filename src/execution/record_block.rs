//! Compressed blocks of records in spill files. Most of their bytes are the high bytes of small integers.
//!
//! A block has a three-word header (record count, raw size, stored size), the records, and their lengths. Fixed-length
//! records are byte-transposed before compression to group similar bytes.

use super::records::broken;
use crate::pg::error::OrochiError;
use crate::pg::storage::temp_file::TempFile;

/// Records of a block at most.
pub const MAX_RECORDS: usize = 256;
/// With so many bytes a block is written.
const FULL: usize = 16 << 10;
/// A larger one has a large value, of which there are to be no further copies.
const MAX_COMPRESSED: usize = 1 << 20;
const WORD: usize = size_of::<u64>();

/// Records that wait to be written.
#[derive(Default)]
pub struct Block {
    bytes: Vec<u8>,
    lengths: Vec<u64>,
}

impl Block {
    /// Adds a record; how many bytes have gone to the file.
    #[inline]
    pub fn push(&mut self, file: &mut TempFile, record: &[u8]) -> u64 {
        self.lengths.push(record.len() as u64);
        if record.len() > MAX_COMPRESSED {
            return self.write(file, record);
        }
        self.bytes.extend_from_slice(record);
        if self.bytes.len() >= FULL || self.lengths.len() == MAX_RECORDS { self.flush(file) } else { 0 }
    }

    /// Writes what waits; how many bytes that takes.
    pub fn flush(&mut self, file: &mut TempFile) -> u64 {
        if self.lengths.is_empty() { 0 } else { self.write(file, &[]) }
    }

    /// Writes the records, of which the last may be a `large` one that has not been copied.
    fn write(&mut self, file: &mut TempFile, large: &[u8]) -> u64 {
        let lengths: &[u8] = bytemuck::cast_slice(&self.lengths);
        let plain = self.bytes.len() + large.len() + lengths.len();
        let mut pieces = [self.bytes.as_slice(), large, lengths];
        let compressed = large.is_empty().then(|| {
            let mut all = pieces.concat();
            if let Some(len) = common_length(&self.lengths) {
                transpose(&self.bytes, len, &mut all[..self.bytes.len()]);
            }
            lz4_flex::block::compress(&all)
        });
        if let Some(compressed) = compressed.as_ref().filter(|compressed| compressed.len() < plain) {
            pieces = [compressed, &[], &[]];
        }
        let stored: usize = pieces.iter().map(|piece| piece.len()).sum();
        file.write(bytemuck::bytes_of(&[self.lengths.len(), plain, stored].map(|number| number as u64)));
        pieces.into_iter().filter(|piece| !piece.is_empty()).for_each(|piece| file.write(piece));
        self.bytes.clear();
        self.bytes.shrink_to(2 * FULL);
        self.lengths.clear();
        (3 * WORD + stored) as u64
    }
}

/// The length of all records, if they have the same.
fn common_length<T: Copy + PartialEq + TryInto<usize>>(lengths: &[T]) -> Option<usize> {
    let first = lengths.first().filter(|first| lengths.iter().all(|length| length == *first))?;
    (*first).try_into().ok().filter(|len| *len > 0)
}

/// Makes columns of rows that have `width` bytes. Both sides have as many.
fn transpose(rows: &[u8], width: usize, columns: &mut [u8]) {
    for (place, column) in columns.chunks_exact_mut((rows.len() / width).max(1)).enumerate() {
        column.iter_mut().zip(rows.chunks_exact(width)).for_each(|(byte, row)| *byte = row[place]);
    }
}

/// Appends the records of a file's next block, and their lengths; false at the end of the file.
pub fn read(file: &mut TempFile, bytes: &mut Vec<u8>, lengths: &mut Vec<usize>) -> Result<bool, OrochiError> {
    let mut head = [0u64; 3];
    if !file.read(bytemuck::bytes_of_mut(&mut head))? {
        return Ok(false);
    }
    let [count, plain, stored] = head.map(|number| number as usize);
    if count > MAX_RECORDS || count * WORD > plain || stored > plain {
        return Err(broken());
    }
    let start = bytes.len();
    bytes.try_reserve(plain).map_err(|_| OrochiError::OutOfMemory {
        detail: format!("Failed to allocate {plain} bytes for a block of a temporary file."),
    })?;
    bytes.resize(start + plain, 0);
    let is_whole = if stored == plain {
        file.read(&mut bytes[start..])?
    } else {
        let mut compressed = vec![0; stored];
        file.read(&mut compressed)?
            && lz4_flex::block::decompress_into(&compressed, &mut bytes[start..]).is_ok_and(|len| len == plain)
    };
    let end = bytes.len() - count * WORD;
    lengths.extend(bytes[end..].as_chunks().0.iter().map(|length| u64::from_ne_bytes(*length) as usize));
    bytes.truncate(end);
    if stored < plain && common_length(&lengths[lengths.len() - count..]).is_some() {
        let (columns, records) = (bytes[start..].to_vec(), &mut bytes[start..]);
        if columns.len() % count != 0 {
            return Err(broken());
        }
        transpose(&columns, count, records);
    }
    if is_whole { Ok(true) } else { Err(broken()) }
}
