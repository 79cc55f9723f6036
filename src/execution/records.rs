//! Serializes rows as records in spill files.

use super::expression::Gatherer;
use super::record_block;
use crate::pg::error::OrochiError;
use crate::pg::pg_sys::Datum;
use crate::pg::storage::temp_file::TempFile;
use orochi_encoding::Decimal;
use orochi_kernels::aggregate::{Reader, put};
use orochi_kernels::batch::{Column, Kind, MAX_ROWS, Values};

/// Records one after the other, no more than a batch has rows.
#[derive(Debug, Default)]
pub struct Records {
    bytes: Vec<u8>,
    lengths: Vec<usize>,
}

/// What was read is not what was written.
pub fn broken() -> OrochiError {
    OrochiError::Internal("invalid data in temporary file".into())
}

impl Records {
    /// How many there are.
    pub fn len(&self) -> usize {
        self.lengths.len()
    }

    /// Whether there is no room for another one.
    pub fn is_full(&self) -> bool {
        self.lengths.len() >= MAX_ROWS
    }

    /// Forgets them.
    pub fn clear(&mut self) {
        self.bytes.clear();
        self.lengths.clear();
    }

    /// Adds the record that a function appends.
    pub fn push(&mut self, append: impl FnOnce(&mut Vec<u8>) -> Result<(), OrochiError>) -> Result<(), OrochiError> {
        let start = self.bytes.len();
        append(&mut self.bytes)?;
        self.lengths.push(self.bytes.len() - start);
        Ok(())
    }

    /// Reads the next ones in the place of those that were here; false at the end of the file.
    pub fn read(&mut self, file: &mut TempFile) -> Result<bool, OrochiError> {
        self.clear();
        while self.lengths.len() + record_block::MAX_RECORDS <= MAX_ROWS {
            if !record_block::read(file, &mut self.bytes, &mut self.lengths)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// A reader for each record.
    pub fn readers(&self) -> Result<Vec<Reader<'_>>, OrochiError> {
        let mut rest = self.bytes.as_slice();
        let mut readers = Vec::with_capacity(self.lengths.len());
        for len in &self.lengths {
            let (record, behind) = rest.split_at_checked(*len).ok_or_else(broken)?;
            readers.push(Reader(record));
            rest = behind;
        }
        Ok(readers)
    }
}

/// Appends the value that a column has in a row.
pub fn put_value(record: &mut Vec<u8>, column: &Column, row: usize) {
    let place = column.place(row);
    match &column.values {
        _ if column.is_null(row) => put(record, None),
        Values::Truth(truth) => put(record, Some(&i64::from(truth.contains(place)).to_le_bytes())),
        Values::Words(words) => put(record, Some(&words.get(place).copied().unwrap_or(0).to_le_bytes())),
        Values::Decimals(decimals) => {
            let mut image = [0; Decimal::MAX_LEN];
            let len = decimals.decimal(place).render(&mut image);
            put(record, image.get(..len));
        }
        Values::Bytes(bytes) => put(record, Some(bytes.value(bytes.entry(place)))),
    }
}

/// A column of the next value of each record.
pub fn gather(readers: &mut [Reader<'_>], kind: Kind) -> Result<Column, OrochiError> {
    let mut gatherer = Gatherer::new(kind);
    for reader in readers {
        match (reader.value().ok_or_else(broken)?, kind) {
            (Some(image), Kind::Numeric | Kind::Bytes(_)) => gatherer.push_image(image)?,
            (value, _) => {
                let word = value.map(|bytes| bytes.first_chunk().map_or(0, |bytes| i64::from_le_bytes(*bytes)));
                // SAFETY: the word was that of a value of this kind.
                unsafe { gatherer.push(word.map(Datum::from))? };
            }
        }
    }
    gatherer.finish()
}
