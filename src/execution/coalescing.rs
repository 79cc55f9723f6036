//! Merges sparse batches. After a selective filter, the fixed cost per batch of each later operator exceeds its cost for the rows.

use super::batch_bytes::{prefix, wide_columns};
use super::batch_node::Batch;
use super::expression::too_large;
use crate::pg::error::OrochiError;
use orochi_encoding::Selection;
use orochi_kernels::batch::{Kind, MAX_ROWS};
use orochi_kernels::join::Stored;
use std::rc::Rc;

/// Batches with more rows pass through.
const SPARSE_ROWS: usize = MAX_ROWS / 4;
const MAX_INPUTS: usize = 64;
const MAX_BYTES: usize = 256 << 10;

/// Preserves the order of rows.
#[derive(Default)]
pub struct Coalescer {
    /// Input that was read but not merged: a dense batch, or `None` for the end.
    pending: Option<Option<Batch>>,
    /// How many further batches to merge. It grows slowly, so that a small LIMIT reads little ahead.
    lookahead: usize,
}

impl Coalescer {
    pub fn next(
        &mut self,
        kinds: &[Option<Kind>],
        mut read: impl FnMut() -> Result<Option<Batch>, OrochiError>,
    ) -> Result<Option<Batch>, OrochiError> {
        let is_sparse = |batch: &Batch| {
            batch.rows.count() <= SPARSE_ROWS
                && prefix(&wide_columns(&batch.columns), &batch.rows, MAX_BYTES) == batch.rows
        };
        let mut remaining = self.lookahead;
        self.lookahead = (remaining + 1).min(MAX_INPUTS);
        let mut batch = match self.pending.take().map_or_else(&mut read, Ok)? {
            Some(batch) if is_sparse(&batch) && remaining > 0 => batch,
            other => return Ok(other),
        };
        let mut columns: Vec<Stored> =
            kinds.iter().map(|kind| Stored::for_batch(kind.unwrap_or(Kind::Truth))).collect();
        let reserved: usize = columns.iter().map(Stored::memory).sum();
        let mut len = 0;
        loop {
            len += batch.rows.count();
            // Consumes the batch, so that the scan can reuse its buffers.
            for (stored, column) in columns.iter_mut().zip(batch.columns) {
                stored.add(&column, &batch.rows).map_err(|_| too_large())?;
            }
            if remaining == 0
                || len + SPARSE_ROWS > MAX_ROWS
                || columns.iter().map(Stored::memory).sum::<usize>() > reserved + MAX_BYTES
            {
                break;
            }
            remaining -= 1;
            match read()? {
                Some(next) if is_sparse(&next) => batch = next,
                other => {
                    self.pending = Some(other);
                    break;
                }
            }
        }
        columns.iter_mut().try_for_each(Stored::seal).map_err(|_| too_large())?;
        let all: Vec<u32> = (0..len as u32).collect();
        let columns = columns.iter().map(|stored| Rc::new(stored.take(&all))).collect();
        Ok(Some(Batch { rows: Selection::first(len), len, columns }))
    }
}
