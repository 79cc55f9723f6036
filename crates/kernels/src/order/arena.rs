//! Contiguous storage for by-reference values, aligned as PostgreSQL's functions expect.

use crate::aggregate::OutOfMemory;
use crate::batch::{Bytes, Column, Kind, MAX_ROWS, Memory, Values};
use orochi_encoding::{AlignedBuf, Physical, Selection};
use std::collections::HashMap;
use std::rc::Rc;

/// Longer values are copied once per batch, however many rows point to them.
const SHARED_BYTES: usize = 512;

pub struct Arena {
    pub(super) physical: Physical,
    pub(super) bytes: Vec<u8>,
    pub(super) starts: Vec<u32>,
}

impl Arena {
    pub fn new(kind: Kind) -> Self {
        let physical = if let Kind::Bytes(physical) = kind { physical } else { Physical::Varlena { align: 4 } };
        Self { physical, bytes: Vec::new(), starts: Vec::new() }
    }

    /// Appends a value with its header, and returns its entry number.
    #[inline]
    pub fn push(&mut self, value: &[u8]) -> Result<u64, OutOfMemory> {
        self.bytes.try_reserve(value.len() + 8)?;
        self.starts.try_reserve(1)?;
        if !matches!((self.physical, value), (Physical::Varlena { .. }, [header, ..]) if header & 1 == 1) {
            let aligned = self.bytes.len().next_multiple_of(8);
            self.bytes.extend_from_slice(&[0; 8]);
            self.bytes.truncate(aligned);
        }
        self.starts.push(u32::try_from(self.bytes.len()).map_err(|_| OutOfMemory)?);
        self.bytes.extend_from_slice(value);
        Ok(self.starts.len() as u64 - 1)
    }

    /// Copies entries of a column, and stores their new numbers.
    pub(super) fn extend(
        &mut self,
        bytes: &Bytes,
        entries: &Selection,
        numbers: &mut [u64; MAX_ROWS],
    ) -> Result<(), OutOfMemory> {
        let (contents, mut large) = (bytes.contents(), HashMap::new());
        for entry in entries.iter() {
            let value = contents.value(entry);
            let next = self.starts.len() as u64;
            numbers[entry] =
                if value.len() > SHARED_BYTES { *large.entry(value.as_ptr()).or_insert(next) } else { next };
            if numbers[entry] == next {
                self.push(value)?;
            }
        }
        Ok(())
    }

    /// A column with one row per entry.
    pub fn into_column(self, nulls: Selection) -> Result<Column, OutOfMemory> {
        let bytes =
            Bytes { memory: aligned(&self.bytes)?, physical: self.physical, starts: self.starts.into(), codes: None };
        Ok(Column { values: Values::Bytes(bytes), nulls, same: false })
    }
}

pub(super) fn aligned(bytes: &[u8]) -> Result<Rc<Memory>, OutOfMemory> {
    let mut buffer = AlignedBuf::new();
    buffer.prepare(bytes.len()).map_err(|_| OutOfMemory)?.copy_from_slice(bytes);
    Ok(Rc::new(Memory::Own(buffer)))
}
