//! Serialized batches in memory or in a temporary file, and the memory accounting of their node.

use crate::execution::batch_node::Batch;
use crate::execution::memory::Reservation;
use crate::pg::check_for_interrupts;
use crate::pg::error::OrochiError;
use crate::pg::storage::temp_file::TempFile;
use orochi_encoding::Selection;
use orochi_kernels::aggregate::OutOfMemory;
use orochi_kernels::batch::{Column, Kind};
use orochi_kernels::order::block::{self, DecodeError};
use std::ops::Range;
use std::rc::Rc;

/// A node may use this much at any limit, so that it does not spill single batches.
pub const MIN_MEMORY: usize = 256 << 10;

pub fn out_of_memory(_: impl Into<OutOfMemory>) -> OrochiError {
    OrochiError::OutOfMemory { detail: "Failed while allocating the rows of a sort or a window.".into() }
}

pub fn truncated() -> OrochiError {
    OrochiError::Internal("serialized batch is truncated".into())
}

/// A batch without unselected rows.
pub fn dense(columns: Vec<Rc<Column>>, len: usize) -> Batch {
    Batch { rows: Selection::first(len), len, columns }
}

/// Removes the unselected rows.
pub fn compact(batch: Batch) -> Batch {
    if batch.rows.count() == batch.len {
        return batch;
    }
    let rows: Vec<u32> = batch.rows.iter().map(|row| row as u32).collect();
    dense(batch.columns.iter().map(|column| Rc::new(column.take(&rows))).collect(), rows.len())
}

pub fn decode(bytes: &[u8], kinds: &[Kind]) -> Result<Batch, OrochiError> {
    check_for_interrupts();
    match block::decode(bytes, kinds) {
        Ok((columns, len)) => Ok(dense(columns, len)),
        Err(DecodeError::OutOfMemory) => Err(out_of_memory(OutOfMemory)),
        Err(DecodeError::Truncated) => Err(truncated()),
    }
}

#[derive(Default)]
pub struct Budget {
    reservation: Reservation,
    pub peak: usize,
    /// Bytes written to temporary files.
    pub written: usize,
}

impl Budget {
    pub fn allows(&mut self, bytes: usize) -> bool {
        self.peak = self.peak.max(bytes);
        bytes <= MIN_MEMORY || self.reservation.allows(bytes)
    }

    pub fn release(&mut self) {
        self.reservation = Reservation::default();
    }
}

/// The position of a block in its store.
pub type Extent = Range<usize>;

/// An append-only sequence of blocks. Its head is in a file once it has been flushed, and its tail in memory.
#[derive(Default)]
pub struct BlockStore {
    file: Option<TempFile>,
    flushed: usize,
    tail: Vec<u8>,
    buffer: Vec<u8>,
}

impl BlockStore {
    pub fn memory(&self) -> usize {
        self.tail.len()
    }

    pub fn has_spilled(&self) -> bool {
        self.file.is_some()
    }

    pub fn push(&mut self, columns: &[Rc<Column>], len: usize) -> Result<Extent, OrochiError> {
        check_for_interrupts();
        let start = self.flushed + self.tail.len();
        block::encode(columns, len, &mut self.tail).map_err(out_of_memory)?;
        Ok(start..self.flushed + self.tail.len())
    }

    /// Appends a block that is read from a file.
    pub fn push_from(&mut self, file: &mut TempFile, len: usize) -> Result<Extent, OrochiError> {
        let start = self.flushed + self.tail.len();
        read_into(file, &mut self.tail, len).map(|()| start..start + len)
    }

    /// Moves the tail to the file, unless it is too short to be worth a write.
    pub fn flush(&mut self, budget: &mut Budget) -> Result<(), OrochiError> {
        if self.tail.len() < MIN_MEMORY / 4 {
            return Ok(());
        }
        // SAFETY: operators run in the query's memory context, which outlives their stores.
        let file = self.file.get_or_insert_with(|| unsafe { TempFile::create() });
        file.seek(self.flushed)?;
        for piece in self.tail.chunks(1 << 20) {
            check_for_interrupts();
            file.write(piece);
        }
        self.flushed += self.tail.len();
        budget.written += self.tail.len();
        self.tail.clear();
        self.tail.shrink_to(MIN_MEMORY);
        Ok(())
    }

    pub fn bytes(&mut self, extent: &Extent) -> Result<&[u8], OrochiError> {
        match &mut self.file {
            Some(file) if extent.start < self.flushed => {
                file.seek(extent.start)?;
                self.buffer.clear();
                read_into(file, &mut self.buffer, extent.len())?;
                Ok(&self.buffer)
            }
            _ => Ok(&self.tail[extent.start - self.flushed..extent.end - self.flushed]),
        }
    }

    pub fn read(&mut self, extent: &Extent, kinds: &[Kind]) -> Result<Batch, OrochiError> {
        decode(self.bytes(extent)?, kinds)
    }

    /// Removes all blocks and the file. After an error, transaction abort removes the file instead.
    pub fn clear(&mut self) {
        std::mem::take(self).file.into_iter().for_each(TempFile::close);
    }
}

fn read_into(file: &mut TempFile, buffer: &mut Vec<u8>, len: usize) -> Result<(), OrochiError> {
    let start = buffer.len();
    buffer.try_reserve(len).map_err(out_of_memory)?;
    buffer.resize(start + len, 0);
    if file.read(&mut buffer[start..])? { Ok(()) } else { Err(truncated()) }
}
