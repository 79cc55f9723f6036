//! Executor state and main loop of VectorTopN.

use super::candidates::Candidates;
use super::passes::{self, Pass};
use super::rows::Rows;
use super::sorted_rows::SortedRows;
use super::sorter::Sorter;
use crate::execution::batch_node::Batch;
use crate::execution::batch_source::Source;
use crate::execution::columnar_scan::lineage::{ScanColumn, SharedSearch};
use crate::execution::columnar_scan::zone_filter::Owner;
use crate::execution::contexts::Contexts;
use crate::execution::memory::Reservation;
use crate::pg::error::OrochiError;
use crate::pg::{self, check_for_interrupts};
use orochi_encoding::{Selection, Test};
use orochi_kernels::aggregate::Equality;
use orochi_kernels::batch::Kind;
use orochi_kernels::order::{Comparators, FirstPerGroup, Key, KeyColumn, KeyOrder, SortKey, TopNHeap};

/// More candidates would delay a cancellation, because each is freed separately.
const MAX_CANDIDATES: f64 = 100_000.0;

/// Whether tuplesort is faster, because the limit is large and excludes few rows.
pub fn prefers_tuplesort(wanted: f64, rows: f64) -> bool {
    wanted > MAX_CANDIDATES && wanted * 4.0 > rows
}

/// The rows that the node selects.
#[derive(Debug, Clone)]
pub enum Goal {
    /// This many rows.
    First(usize),
    /// The first row of each group of the leading keys.
    PerGroup(Vec<(Kind, Equality)>),
}

impl Goal {
    /// An empty set of candidates.
    pub fn start(&self) -> Candidates {
        match self {
            Goal::First(limit) => Candidates::First(TopNHeap::new(*limit)),
            Goal::PerGroup(keys) => Candidates::PerGroup(FirstPerGroup::new(keys), Vec::new()),
        }
    }
}

/// How candidates are stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Phase {
    /// They are copied.
    Copy,
    /// Only their keys are recorded, because most will be replaced.
    RecordKeys,
    /// A second pass finds them by their keys, and copies them.
    Find,
}

pub struct State {
    pub source: Source,
    /// The child's columns that rows are sorted by.
    pub key_columns: Vec<usize>,
    pub keys: Vec<SortKey>,
    pub comparators: Box<Comparators>,
    pub reservation: Reservation,
    pub goal: Goal,
    pub candidates: Candidates,
    pub rows: Rows,
    pub phase: Phase,
    /// The scan columns of the first non-grouping key whose zone maps have the same order.
    pub origins: Vec<ScanColumn>,
    /// This node, as the owner of bounds on them.
    pub owner: Owner,
    /// Set if the first key is a distance between embeddings, by which the scans skip rows.
    pub nearest: Option<SharedSearch>,
    /// The current pass.
    pub pass: Pass,
    /// Whether PostgreSQL's sort gets all rows from the beginning.
    pub sorts_all: bool,
    /// Whether the child calls `random()`, so that its keys must be computed for all rows.
    pub has_draws: bool,
    /// Receives all rows once the candidates exceed the memory limit.
    pub sorter: Option<Sorter>,
    pub sort_keys: Vec<pg::sort::SortKey>,
    /// The rows in their order, once all have been seen.
    pub found: Option<SortedRows>,
}

impl State {
    /// Discards all rows.
    pub fn clear(&mut self) {
        self.candidates = self.goal.start();
        self.source.restart();
        self.origins.iter().for_each(|origin| origin.bound(self.owner, None));
        self.close_sorters();
        // SAFETY: the candidates and the sorted rows, which pointed to the tuples, are gone.
        unsafe { self.rows.clear() };
    }

    /// Removes temporary files.
    pub fn close_sorters(&mut self) {
        let found = self.found.take().and_then(SortedRows::into_sorter);
        for sorter in self.sorter.take().into_iter().chain(found) {
            sorter.end();
        }
    }

    /// Reads the child, in a context that is reset for each batch.
    pub fn fill(&mut self, contexts: Contexts) -> Result<(), OrochiError> {
        if self.sorts_all {
            self.switch_to_tuplesort();
        }
        self.phase = match &self.goal {
            Goal::PerGroup(_) if !self.sorts_all && self.has_more_columns() && passes::can_rescan(self.source.node) => {
                Phase::RecordKeys
            }
            _ => Phase::Copy,
        };
        let passes = match (&self.goal, &self.origins[..], self.keys.first()) {
            (Goal::First(limit), [origin], Some(key)) if !self.sorts_all => {
                passes::passes(self.source.node, origin, key, *limit)?
            }
            _ => vec![Pass::ALL],
        };
        for (number, pass) in passes.into_iter().enumerate() {
            // The values of later passes sort after all candidates.
            if number > 0 && self.candidates.last().is_some() {
                break;
            }
            if number > 0 {
                self.rescan_input();
            }
            self.pass = pass;
            self.bound();
            self.read(contexts)?;
        }
        if self.phase == Phase::RecordKeys {
            self.phase = Phase::Find;
            if let ([origin], Goal::PerGroup(groups)) = (&self.origins[..], &self.goal) {
                origin.bound(self.owner, Some(self.candidates.span(groups.len())));
            }
            self.rescan_input();
            self.read(contexts)?;
        }
        let candidates = std::mem::replace(&mut self.candidates, self.goal.start());
        self.found = Some(match self.sorter.take() {
            None => SortedRows::in_memory(candidates.into_sorted(&self.keys, &self.comparators)?),
            Some(sorter) => SortedRows::sorted(sorter),
        });
        Ok(())
    }

    /// Whether the child has columns that are no keys.
    fn has_more_columns(&self) -> bool {
        (0..self.source.kinds.len()).any(|column| !self.key_columns.contains(&column))
    }

    /// Starts the child over.
    fn rescan_input(&mut self) {
        self.source.node.rescan();
        self.source.restart();
    }

    /// Reads the child until no further row can qualify.
    fn read(&mut self, contexts: Contexts) -> Result<(), OrochiError> {
        if let Some(search) = &self.nearest {
            search.borrow_mut().restart();
        }
        let key_columns = self.key_columns.clone();
        let is_key = |column: usize| key_columns.contains(&column);
        // Keys after the leading exact ones mostly break ties, so they are computed only for the remaining candidates.
        let exact = self.keys.iter().take_while(|key| matches!(key.way, KeyOrder::Exact(_))).count();
        let leading = if exact > 0 && !self.has_draws && matches!(self.goal, Goal::First(_)) {
            &key_columns[..exact]
        } else {
            &key_columns[..]
        };
        while let Some(mut batch) = self.source.next_of(&|column| leading.contains(&column))? {
            check_for_interrupts();
            if leading.len() < key_columns.len() {
                if let Some(last) = self.candidates.last() {
                    let columns = self
                        .keys
                        .iter()
                        .zip(leading)
                        .map(|(key, position)| KeyColumn::new(*key, &batch.columns[*position], &batch.rows));
                    batch.rows = KeyColumn::may_precede(&columns.collect::<Vec<_>>(), &batch.rows, last);
                }
                let rows = batch.rows;
                if rows.is_empty() {
                    continue;
                }
                self.source.complete(&mut batch, &rows, &|column| leading.contains(&column) || !is_key(column))?;
            }
            if !contexts.in_batch(|| self.add(&mut batch, &is_key))? {
                break;
            }
        }
        Ok(())
    }

    /// Adds the candidates of a batch; false if no further row can qualify.
    fn add(&mut self, batch: &mut Batch, is_key: &dyn Fn(usize) -> bool) -> Result<bool, OrochiError> {
        let rows = self.choose(batch)?;
        if rows.is_empty() {
            return Ok(true);
        }
        if let Some(sorter) = &mut self.sorter {
            self.source.complete(batch, &rows, is_key)?;
            // SAFETY: the batch has the scan slot's columns. The sorter copies each tuple, and there are no candidates.
            unsafe {
                self.rows.keep(batch, &rows, |_, tuple| sorter.put(tuple));
                self.rows.clear();
            }
            return Ok(true);
        }
        if self.phase == Phase::RecordKeys {
            self.candidates.discard_rows();
        } else {
            self.source.complete(batch, &rows, is_key)?;
            let mut copies = vec![std::ptr::null_mut(); batch.len];
            // SAFETY: the batch has the scan slot's columns, all of them computed for these rows.
            unsafe { self.rows.keep(batch, &rows, |row, tuple| copies[row] = tuple) };
            self.candidates.attach_copies(&copies);
        }
        if !self.reservation.allows(self.rows.memory() + self.candidates.memory()) {
            self.switch_to_tuplesort();
        }
        Ok(self.phase != Phase::Copy || self.bound())
    }

    /// Moves the candidates to a tuplesort, which also receives all further rows.
    fn switch_to_tuplesort(&mut self) {
        let candidates = std::mem::replace(&mut self.candidates, self.goal.start());
        // SAFETY: the keys and tuples are those of the descriptor, and the sorter copies all candidates before they are freed.
        unsafe {
            let mut sorter = Sorter::new(self.rows.query, self.rows.desc, &self.sort_keys);
            candidates.into_tuples().for_each(|tuple| sorter.put(tuple));
            self.rows.clear();
            self.sorter = Some(sorter);
        }
        // Candidates without a tuple must be read again. Duplicates do no harm, since each group returns one row.
        if std::mem::replace(&mut self.phase, Phase::Copy) != Phase::Copy {
            self.bound();
            self.rescan_input();
        }
    }

    /// Pushes the current bound down to the scan; false if no further row can qualify.
    fn bound(&self) -> bool {
        let last = self.candidates.last().and_then(<[Key]>::first);
        let bound = self.keys.first().zip(last).and_then(|(key, last)| key.bound(last, self.keys.len() == 1));
        for origin in &self.origins {
            let Pass { range, nulls } = self.pass;
            let pass = (self.pass != Pass::ALL).then_some((Test::Between(range.min, range.max), nulls));
            origin.bound(self.owner, pass.into_iter().chain(bound.clone()));
        }
        bound != Some((Test::Never, false))
    }

    /// The rows of a batch that are among the first so far.
    fn choose(&mut self, batch: &Batch) -> Result<Selection, OrochiError> {
        let column = |(key, position): (&SortKey, &usize)| {
            batch.columns.get(*position).map(|column| KeyColumn::new(*key, column, &batch.rows))
        };
        let columns: Vec<KeyColumn<'_>> = self.keys.iter().zip(&self.key_columns).filter_map(column).collect();
        let mut rows = batch.rows;
        if self.pass != Pass::ALL
            && let Some(key) = columns.first()
        {
            // The scan's pruning is inexact, and every pass returns the row store.
            for row in batch.rows.iter().filter(|row| !key.is_within(*row, self.pass.range, self.pass.nulls)) {
                rows.remove(row);
            }
        }
        if self.sorter.is_some() {
            return Ok(rows);
        }
        if self.phase == Phase::Find {
            return self.candidates.find(&columns, &rows, &self.comparators);
        }
        self.candidates.add(&columns, &rows, &self.comparators)
    }
}
