//! The input batches that window functions can still reach. They are read on demand, and spill above the memory limit.

use crate::execution::batch_node::Columns;
use crate::execution::contexts::Contexts;
use crate::execution::expression::{Program, Root};
use crate::execution::vector_sort::operator::Child;
use crate::execution::vector_sort::storage::{BlockStore, Budget, Extent, compact};
use crate::pg::check_for_interrupts;
use crate::pg::error::OrochiError;
use orochi_encoding::Selection;
use orochi_kernels::batch::Column;
use orochi_kernels::order::{Boundaries, OrderKey};
use std::collections::VecDeque;
use std::rc::Rc;

/// This many chunks stay in memory at any limit, so that short frames never spill.
const RESIDENT_CHUNKS: usize = 3;

#[derive(Clone, Copy)]
pub enum Level {
    Partition,
    Peers,
}

/// A batch without unselected rows.
#[derive(Clone)]
pub struct Chunk {
    /// The position of its first row.
    pub start: i64,
    pub len: usize,
    pub columns: Vec<Rc<Column>>,
    boundaries: [Selection; 2],
}

impl Chunk {
    pub fn end(&self) -> i64 {
        self.start + self.len as i64
    }

    /// The first rows of partitions or peer groups.
    pub fn boundaries(&self, level: Level) -> &Selection {
        &self.boundaries[level as usize]
    }
}

struct Entry {
    chunk: Chunk,
    bytes: usize,
    /// Set if the columns have spilled.
    extent: Option<Extent>,
}

pub struct Spool {
    child: Child,
    detectors: [Boundaries; 2],
    program: Program,
    contexts: Contexts,
    entries: VecDeque<Entry>,
    /// The position after the last row read.
    end: i64,
    bytes: usize,
    /// The number of leading entries that have spilled.
    spilled: usize,
    store: BlockStore,
    pub budget: Budget,
}

impl Spool {
    pub fn new(child: Child, keys: [&[OrderKey]; 2], program: Program, contexts: Contexts) -> Self {
        let (entries, store, budget) = Default::default();
        Self {
            child,
            detectors: keys.map(Boundaries::new),
            program,
            contexts,
            entries,
            end: 0,
            bytes: 0,
            spilled: 0,
            store,
            budget,
        }
    }

    pub fn width(&self) -> usize {
        self.child.kinds.len()
    }

    pub fn reset(&mut self) {
        self.release_before(i64::MAX);
        self.end = 0;
        self.detectors.iter_mut().for_each(Boundaries::reset);
        self.program.restart();
        self.child.restart();
        self.budget.release();
    }

    pub fn release_before(&mut self, position: i64) {
        while self.entries.front().is_some_and(|entry| entry.chunk.end() <= position) {
            self.bytes -= self.entries.pop_front().map_or(0, |entry| entry.bytes);
            if self.spilled == 1 {
                self.store.clear();
            }
            self.spilled = self.spilled.saturating_sub(1);
        }
    }

    /// False at the end of the input.
    fn read(&mut self) -> Result<bool, OrochiError> {
        let Some(batch) = self.child.next(&|_| true)?.map(compact) else { return Ok(false) };
        let partitions = self.detectors[0].find(&batch.columns, batch.len, Selection::none());
        let peers = self.detectors[1].find(&batch.columns, batch.len, partitions);
        // Consecutive batches of a sort or a join point into the same memory, which counts once.
        let previous = |number: usize| self.entries.back()?.chunk.columns.get(number)?.bytes();
        let size = |(number, column): (usize, &Rc<Column>)| {
            let new = column
                .bytes()
                .filter(|bytes| previous(number).is_none_or(|old| !Rc::ptr_eq(&old.memory, &bytes.memory)));
            size_of::<Column>() + batch.len * 8 + new.map_or(0, |bytes| bytes.memory.as_slice().len())
        };
        let bytes = batch.columns.iter().enumerate().map(size).sum();
        let chunk = Chunk { start: self.end, len: batch.len, columns: batch.columns, boundaries: [partitions, peers] };
        (self.end, self.bytes) = (chunk.end(), self.bytes + bytes);
        self.entries.push_back(Entry { chunk, bytes, extent: None });
        // Serializing alone often frees enough.
        while self.entries.len() > self.spilled + RESIDENT_CHUNKS
            && !self.budget.allows(self.bytes + self.store.memory())
        {
            let Entry { chunk, bytes, extent } = &mut self.entries[self.spilled];
            *extent = Some(self.store.push(&std::mem::take(&mut chunk.columns), chunk.len)?);
            self.bytes -= std::mem::take(bytes);
            self.spilled += 1;
            if self.entries.len() == self.spilled + RESIDENT_CHUNKS {
                self.store.flush(&mut self.budget)?;
            }
        }
        Ok(true)
    }

    /// The entry of a position; `None` after the last row.
    fn locate(&mut self, position: i64) -> Result<Option<usize>, OrochiError> {
        check_for_interrupts();
        while position >= self.end {
            if !self.read()? {
                return Ok(None);
            }
        }
        let index = self.entries.partition_point(|entry| entry.chunk.start <= position).checked_sub(1);
        index.map(Some).ok_or_else(|| missing(position))
    }

    pub fn find(&mut self, position: i64) -> Result<Option<Chunk>, OrochiError> {
        let Some(index) = self.locate(position)? else { return Ok(None) };
        let mut chunk = self.entries[index].chunk.clone();
        if let Some(extent) = &self.entries[index].extent {
            chunk.columns = self.store.read(extent, &self.child.kinds)?.columns;
        }
        Ok(Some(chunk))
    }

    /// The chunk of a row that exists.
    pub fn get(&mut self, position: i64) -> Result<Chunk, OrochiError> {
        self.find(position)?.ok_or_else(|| missing(position))
    }

    /// The first boundary from `position` on, or the end of the input. The search may stop anywhere from `limit` on.
    pub fn next_boundary(&mut self, level: Level, mut position: i64, limit: i64) -> Result<i64, OrochiError> {
        while position < limit
            && let Some(index) = self.locate(position)?
        {
            let chunk = &self.entries[index].chunk;
            match chunk.boundaries(level).at_or_after((position - chunk.start) as usize) {
                Some(row) => return Ok(chunk.start + row as i64),
                None => position = chunk.end(),
            }
        }
        Ok(position)
    }

    pub fn evaluate(&mut self, expression: Root, chunk: &Chunk, rows: &Selection) -> Result<Rc<Column>, OrochiError> {
        self.program.release_batch();
        self.contexts.in_batch(|| self.program.evaluate(expression, rows, &mut Columns(&chunk.columns, chunk.len)))
    }
}

fn missing(position: i64) -> OrochiError {
    OrochiError::Internal(format!("row {position} is not in the window's buffer"))
}
