//! Quantized copies of embedding columns in the session's cache, and reads of single embeddings.
//!
//! As elsewhere in this module, a "vector" is a run of rows of one column. It is quantized when a session searches it for the second time,
//! so a session that runs one query does not pay for it.

use super::OpenStripe;
use super::cache::{self, Entry, Part};
use crate::columnar::store::Store;
use crate::pg::error::OrochiError;
use orochi_encoding::{AlignedBuf, ByteSource, EncodingError, Vector, checksum, varlena_content};
use orochi_vectors::exact::{Bounds, CodeBlock};
use std::rc::Rc;

/// What the cache holds for a vector that has been searched.
#[derive(Clone)]
pub enum Codes {
    SearchedOnce,
    /// Its values are compressed, or differ in their dimensions.
    Unsuitable,
    Ready(Rc<Quantized>),
}

impl Codes {
    pub fn memory(&self) -> usize {
        match self {
            Self::Ready(ready) => ready.block.memory() + size_of_val(ready.locations.as_slice()),
            _ => 0,
        }
    }
}

pub struct Quantized {
    pub block: CodeBlock,
    /// One for each row if the vector is stored verbatim, otherwise none.
    pub locations: Vec<Location>,
}

/// Where a value is in the stripe. Its checksum was computed from a vector that had passed its own.
#[derive(Clone, Copy)]
pub struct Location {
    offset: u64,
    len: usize,
    checksum: u64,
}

impl OpenStripe {
    pub fn cached_codes(&self, column: usize, vector: u32) -> Option<Codes> {
        match cache::get(self.file, self.meta.blob.id, Part::Codes(column as u32, vector))? {
            Entry::Codes(codes) => Some(codes),
            _ => None,
        }
    }

    pub fn cache_codes(&self, column: usize, vector: u32, codes: Codes) {
        cache::put(self.file, self.meta.blob.id, Part::Codes(column as u32, vector), Entry::Codes(codes));
    }

    /// Quantizes `values`, the decoded vector, including its deleted rows.
    pub fn quantize(
        &self,
        store: &Store,
        column: usize,
        vector: u32,
        values: &Vector,
        bounds: &Bounds,
    ) -> Result<Codes, OrochiError> {
        let payloads =
            (0..values.len()).map(|row| values.get(row).map(|value| varlena_content(value).unwrap_or_default()));
        let Some(block) = (!values.has_compressed()).then(|| bounds.encode(payloads)).flatten() else {
            return Ok(Codes::Unsuitable);
        };
        let mut locations = Vec::new();
        if let Some(entry) =
            self.directory(store, column)?.entries().get(vector as usize).filter(|entry| entry.is_verbatim())
        {
            locations.extend(values.starts().iter().enumerate().map(|(row, start)| {
                let value = values.get(row).unwrap_or_default();
                Location { offset: entry.offset + u64::from(*start), len: value.len(), checksum: checksum(value) }
            }));
        }
        Ok(Codes::Ready(Rc::new(Quantized { block, locations })))
    }

    /// Reads one value, with its header, without the rest of its vector.
    pub fn read_value(
        &self,
        store: &Store,
        column: usize,
        at: Location,
        into: &mut AlignedBuf,
    ) -> Result<(), OrochiError> {
        let fail = |error| self.column_error(store, column, error);
        self.source(store).read(at.offset, at.len, into).map_err(fail)?;
        match checksum(into.as_slice()) == at.checksum {
            true => Ok(()),
            false => Err(fail(EncodingError::Checksum { what: "vector" }.into())),
        }
    }
}
