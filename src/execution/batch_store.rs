//! An append-only list of encoded batches: in memory while the query memory allows, and then in a temporary file.

use super::batch_node::Batch;
use super::expression::too_large;
use super::memory::Reservation;
use super::records::broken;
use crate::pg::error::OrochiError;
use crate::pg::storage::temp_file::TempFile;
use orochi_encoding::Selection;
use orochi_kernels::aggregate::{Reader, ValueBuffer, decode_column, encode_column, grow};
use orochi_kernels::batch::{Column, Kind};
use std::ops::Range;
use std::rc::Rc;

enum Block {
    InMemory(Vec<u8>),
    InFile(Range<usize>),
}

#[derive(Default)]
pub struct BatchStore {
    columns: Vec<(Kind, ValueBuffer)>,
    /// With their row counts.
    blocks: Vec<(Block, usize)>,
    buffer: Vec<u8>,
    reservation: Reservation,
    memory_bytes: usize,
    file: Option<TempFile>,
    file_bytes: usize,
}

impl BatchStore {
    pub fn new(kinds: impl Iterator<Item = Kind>) -> Self {
        Self { columns: kinds.map(|kind| (kind, ValueBuffer::new(kind))).collect(), ..Self::default() }
    }

    /// # Safety
    /// The current memory context must last until [`Self::clear`], or until the store's last use.
    pub unsafe fn push(&mut self, batch: &Batch) -> Result<(), OrochiError> {
        let rows: Vec<u32> = (0..batch.rows.count() as u32).collect();
        self.buffer.clear();
        for ((_, values), column) in self.columns.iter_mut().zip(&batch.columns) {
            values
                .append(column, &batch.rows, &batch.rows)
                .and_then(|()| encode_column(values, &rows, &mut self.buffer))
                .map_err(|_| too_large())?;
            values.clear();
        }
        let (start, len, mut copy) = (self.file_bytes, self.buffer.len(), Vec::new());
        let block = if self.reservation.allows(self.memory_bytes + len) && copy.try_reserve_exact(len).is_ok() {
            self.memory_bytes += len;
            copy.extend_from_slice(&self.buffer);
            Block::InMemory(copy)
        } else {
            // SAFETY: the file is used no longer than the store, which the memory context outlasts.
            let file = self.file.get_or_insert_with(|| unsafe { TempFile::create() });
            file.seek(start)?;
            file.write(&self.buffer);
            self.file_bytes += len;
            Block::InFile(start..start + len)
        };
        self.blocks.try_reserve(1).map_err(|_| too_large())?;
        self.blocks.push((block, rows.len()));
        Ok(())
    }

    pub fn get(&mut self, index: usize) -> Result<Option<Batch>, OrochiError> {
        let Some(&(ref block, len)) = self.blocks.get(index) else { return Ok(None) };
        let mut reader = Reader(match block {
            Block::InMemory(bytes) => bytes,
            Block::InFile(range) => {
                grow(&mut self.buffer, range.len(), 0).map_err(|_| too_large())?;
                let (file, bytes) = (self.file.as_mut().ok_or_else(broken)?, &mut self.buffer[..range.len()]);
                file.seek(range.start)?;
                file.read(bytes)?.then_some(&*bytes).ok_or_else(broken)?
            }
        });
        let columns = self.columns.iter().map(|(kind, _)| {
            let column = decode_column(&mut reader, *kind, len).ok_or_else(broken)?.map_err(|_| too_large())?;
            // A decoded constant has a value for each row, whereas expressions expect a single one.
            Ok(Rc::new(Column { same: column.same && column.is_null(0), ..column }))
        });
        Ok(Some(Batch { rows: Selection::first(len), len, columns: columns.collect::<Result<_, OrochiError>>()? }))
    }

    /// Frees the memory and removes the file.
    pub fn clear(&mut self) {
        std::mem::take(self).file.into_iter().for_each(TempFile::close);
    }
}
