//! Collapses runs of equal keys for an aggregation that ignores duplicates, such as `SELECT host, max(time) ... GROUP BY host`.
//!
//! A run becomes one row with its keys and extremes, or two if a column needs both extremes. The rows of many vectors share a
//! batch, so the per-batch work of the scan and the aggregation is rarely done. Only whole vectors without NULLs qualify.

use crate::execution::batch_node::Batch;
use crate::execution::batch_source::Rows;
use crate::pg::error::OrochiError;
use orochi_encoding::{Nulls, Selection, Vector};
use orochi_kernels::batch::{Kind, MAX_ROWS, runs};
use std::rc::Rc;

/// An estimate of the number of runs above which a vector is aggregated faster as it is.
const MAX_RUNS: usize = 32;
/// Vectors that are not examined after an unsuitable one.
const BACKOFF: usize = 64;
/// Each run copies its keys, so vectors with larger dictionaries are left alone.
const MAX_KEY_BYTES: usize = 32 << 10;

/// What the aggregation needs of a column. Only signed integers can be anything but a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    Key,
    Min,
    Max,
    MinAndMax,
}

/// An output column of the scan.
pub struct Output {
    /// Its index in the table.
    pub column: usize,
    pub kind: Kind,
    pub role: Role,
}

pub struct RunCollapser {
    outputs: Vec<Output>,
    pending: Rows,
    /// The number of vectors that `pending` stands for.
    pending_vectors: u64,
    backoff: usize,
    /// The outputs of the current vector. Emptied after each, so that the scan can reuse their memory.
    vectors: Vec<Rc<Vector>>,
}

impl RunCollapser {
    pub fn new(outputs: Vec<Output>) -> Self {
        Self { pending: empty_rows(&outputs), outputs, pending_vectors: 0, backoff: 0, vectors: Vec::new() }
    }

    /// Adds a whole vector, whose columns `read` decodes. False if it is unsuitable, or if the batch is full.
    pub fn add(
        &mut self,
        len: usize,
        mut read: impl FnMut(usize) -> Result<Option<Rc<Vector>>, OrochiError>,
    ) -> Result<bool, OrochiError> {
        self.backoff = self.backoff.saturating_sub(1);
        if self.backoff > 0 || !self.pending.has_capacity() || self.pending.len + 2 * MAX_RUNS > MAX_ROWS {
            return Ok(false);
        }
        self.vectors.clear();
        for output in &self.outputs {
            self.vectors.extend(read(output.column)?.filter(|vector| vector.nulls() == Nulls::None));
        }
        match self.run_starts() {
            Some(starts) => self.push_runs(&starts, len)?,
            None => self.backoff = BACKOFF,
        }
        self.vectors.clear();
        Ok(self.backoff == 0)
    }

    /// The first rows of all runs but the first; `None` if the vector is unsuitable.
    fn run_starts(&self) -> Option<Selection> {
        if self.vectors.len() != self.outputs.len() {
            return None;
        }
        let mut starts = Selection::none();
        for (vector, _) in self.vectors.iter().zip(&self.outputs).filter(|(_, output)| output.role == Role::Key) {
            if vector.has_compressed() || vector.data().len() > MAX_KEY_BYTES {
                return None;
            }
            runs::mark_starts(vector, &mut starts)?;
        }
        (starts.count() < MAX_RUNS).then_some(starts)
    }

    fn push_runs(&mut self, starts: &Selection, len: usize) -> Result<(), OrochiError> {
        let mismatch = || OrochiError::Internal("stored type of a column does not match the column type".into());
        let copies = 1 + usize::from(self.outputs.iter().any(|output| output.role == Role::MinAndMax));
        let mut start = 0;
        for end in starts.iter().chain([len]) {
            for copy in 0..copies {
                let gatherers = self.pending.gatherers.iter_mut().flatten();
                for ((gatherer, vector), output) in gatherers.zip(&self.vectors).zip(&self.outputs) {
                    if output.role == Role::Key {
                        let key = vector.get(start).ok_or_else(mismatch)?;
                        self.pending.bytes += key.len();
                        gatherer.push_stored(key)?;
                    } else {
                        let is_max = output.role == Role::Max || (output.role == Role::MinAndMax && copy == 1);
                        let extreme = runs::extreme(vector, start..end, is_max).ok_or_else(mismatch)?;
                        gatherer.push_stored(&extreme.to_le_bytes())?;
                    }
                }
            }
            self.pending.len += copies;
            start = end;
        }
        self.pending_vectors += 1;
        Ok(())
    }

    /// Takes the pending rows, with the number of their vectors.
    pub fn flush(&mut self) -> Result<Option<(Batch, u64)>, OrochiError> {
        let len @ 1.. = self.pending.len else { return Ok(None) };
        let columns = std::mem::replace(&mut self.pending, empty_rows(&self.outputs)).finish()?;
        let batch = Batch { rows: Selection::first(len), len, columns: columns.into_iter().flatten().collect() };
        Ok(Some((batch, std::mem::take(&mut self.pending_vectors))))
    }
}

fn empty_rows(outputs: &[Output]) -> Rows {
    Rows::new(outputs.iter().map(|output| Some(output.kind)))
}
