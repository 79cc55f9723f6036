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
use crate::execution::memory::Reservation;
use crate::pg;
use crate::pg::error::OrochiError;
use crate::pg::{check_for_interrupts, pg_sys};
use orochi_encoding::{Selection, Test};
use orochi_kernels::aggregate::Equality;
use orochi_kernels::batch::Kind;
use orochi_kernels::order::Comparators;
use orochi_kernels::order::KeyOrder;
use orochi_kernels::order::{FirstPerGroup, Key, KeyColumn, SortKey, TopNHeap};

/// So many rows that are kept here take time to free when the query is cancelled, for each has values of its own.
const MAX_CANDIDATES: f64 = 100_000.0;

/// Whether all rows of a child are better sorted by PostgreSQL, because many are wanted and few others would be left out.
pub fn keeps_most(wanted: f64, rows: f64) -> bool {
    wanted > MAX_CANDIDATES && wanted * 4.0 > rows
}

/// What a node looks for.
#[derive(Debug, Clone)]
pub enum Goal {
    /// So many rows.
    First(usize),
    /// A row of each group; these are told apart by the first keys.
    PerGroup(Vec<(Kind, Equality)>),
}

impl Goal {
    /// Where rows are kept.
    pub fn start(&self) -> Candidates {
        match self {
            Goal::First(limit) => Candidates::First(TopNHeap::new(*limit)),
            Goal::PerGroup(keys) => Candidates::PerGroup(FirstPerGroup::new(keys), Vec::new()),
        }
    }
}

/// What is done with rows that are among the first.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Phase {
    /// They are copied.
    Copy,
    /// Their keys are noted: where each row may be followed by one that comes before it, few of them are worth a copy.
    Note,
    /// They are looked for by the keys that were noted, and copied.
    Find,
}

/// What the node knows besides core's part.
pub struct State {
    pub source: Source,
    /// The child's columns that rows are sorted by.
    pub places: Vec<usize>,
    pub keys: Vec<SortKey>,
    pub comparators: Box<Comparators>,
    pub reservation: Reservation,
    /// What is looked for.
    pub goal: Goal,
    pub kept: Candidates,
    pub rows: Rows,
    pub phase: Phase,
    /// Where the first key comes from that does not tell groups apart, if values lie there in its order, and by whom it is told what is not needed.
    pub origin: Option<(ScanColumn, Owner)>,
    /// Set if the first key is a distance between embeddings, by which the scans skip rows.
    pub nearest: Option<SharedSearch>,
    /// What is looked for now.
    pub pass: Pass,
    /// Whether PostgreSQL's sort gets all rows from the beginning.
    pub sorts_all: bool,
    /// Where all rows go once those that are kept take too much memory, and by what they are sorted there.
    pub sorter: Option<Sorter>,
    pub sort_keys: Vec<pg::sort::SortKey>,
    /// The rows in their order, once all have been seen.
    pub found: Option<SortedRows>,
}

impl State {
    /// Forgets all rows.
    ///
    /// # Safety
    /// The query must be running.
    pub unsafe fn clear(&mut self) {
        self.kept = self.goal.start();
        self.source.restart();
        if let Some((origin, owner)) = &self.origin {
            origin.bound(*owner, None);
        }
        // SAFETY: the caller's promise.
        unsafe {
            self.forget_files();
            self.rows.clear();
        }
    }

    /// Removes temporary files.
    ///
    /// # Safety
    /// The query must be running.
    pub unsafe fn forget_files(&mut self) {
        let found = self.found.take().and_then(SortedRows::into_sorter);
        for sorter in self.sorter.take().into_iter().chain(found) {
            // SAFETY: the caller's promise.
            unsafe { sorter.end() };
        }
    }

    /// Reads the child, in a context that is reset for each batch.
    ///
    /// # Safety
    /// The node must be running.
    pub unsafe fn fill(&mut self, memory: pg_sys::MemoryContext) -> Result<(), OrochiError> {
        // SAFETY: the caller's promise.
        unsafe {
            if self.sorts_all {
                self.hand_over();
            }
            self.phase = match &self.goal {
                Goal::PerGroup(_)
                    if !self.sorts_all && self.has_more_columns() && passes::can_repeat(self.source.node) =>
                {
                    Phase::Note
                }
                _ => Phase::Copy,
            };
            let passes = match (&self.goal, &self.origin, self.keys.first()) {
                (Goal::First(limit), Some((origin, _)), Some(key)) if !self.sorts_all => {
                    passes::passes(self.source.node, origin, key, *limit)?
                }
                _ => vec![Pass::ALL],
            };
            for (number, pass) in passes.into_iter().enumerate() {
                // All other values come behind those that were looked for.
                if number > 0 && self.kept.last().is_some() {
                    break;
                }
                if number > 0 {
                    self.repeat();
                }
                self.pass = pass;
                self.bound();
                self.read(memory)?;
            }
            if self.phase == Phase::Note {
                self.phase = Phase::Find;
                if let (Some((origin, owner)), Goal::PerGroup(groups)) = (&self.origin, &self.goal) {
                    origin.bound(*owner, Some(self.kept.span(groups.len())));
                }
                self.repeat();
                self.read(memory)?;
            }
            let kept = std::mem::replace(&mut self.kept, self.goal.start());
            self.found = Some(match self.sorter.take() {
                None => SortedRows::kept(kept.into_sorted(&self.keys, &self.comparators)?),
                Some(sorter) => SortedRows::sorted(sorter),
            });
            Ok(())
        }
    }

    /// Whether the child has columns that are no keys.
    fn has_more_columns(&self) -> bool {
        (0..self.source.kinds.len()).any(|column| !self.places.contains(&column))
    }

    /// Starts the child over.
    ///
    /// # Safety
    /// As for [`Self::fill`].
    unsafe fn repeat(&mut self) {
        // SAFETY: the caller's promise.
        unsafe { pg_sys::ExecReScan(self.source.node) };
        self.source.restart();
    }

    /// Reads the child until no row to come can be among the first.
    ///
    /// # Safety
    /// As for [`Self::fill`].
    unsafe fn read(&mut self, memory: pg_sys::MemoryContext) -> Result<(), OrochiError> {
        if let Some(search) = &self.nearest {
            search.borrow_mut().restart();
        }
        let places = self.places.clone();
        let is_key = |column: usize| places.contains(&column);
        // Keys after the leading exact ones mostly break ties, so they are computed only for the remaining candidates.
        let exact = self.keys.iter().take_while(|key| matches!(key.way, KeyOrder::Exact(_))).count();
        let leading = if exact > 0 && matches!(self.goal, Goal::First(_)) { &places[..exact] } else { &places[..] };
        // SAFETY: the caller's promise.
        unsafe {
            while let Some(mut batch) = self.source.next_of(&|column| leading.contains(&column))? {
                check_for_interrupts();
                if leading.len() < places.len() {
                    if let Some(last) = self.kept.last() {
                        let columns = self
                            .keys
                            .iter()
                            .zip(leading)
                            .map(|(key, place)| KeyColumn::new(*key, &batch.columns[*place], &batch.rows));
                        batch.rows = KeyColumn::may_precede(&columns.collect::<Vec<_>>(), &batch.rows, last);
                    }
                    let rows = batch.rows;
                    if rows.is_empty() {
                        continue;
                    }
                    self.source.complete(&mut batch, &rows, &|column| leading.contains(&column) || !is_key(column))?;
                }
                pg_sys::MemoryContextReset(memory);
                let old = pg_sys::MemoryContextSwitchTo(memory);
                let added = self.add(&mut batch, &is_key);
                pg_sys::MemoryContextSwitchTo(old);
                if !added? {
                    break;
                }
            }
            Ok(())
        }
    }

    /// Adds the rows of a batch that are among the first; false if no row to come can be.
    ///
    /// # Safety
    /// As for [`Self::fill`].
    unsafe fn add(&mut self, batch: &mut Batch, is_key: &dyn Fn(usize) -> bool) -> Result<bool, OrochiError> {
        // SAFETY: the caller's promise.
        unsafe {
            let rows = self.choose(batch)?;
            if rows.is_empty() {
                return Ok(true);
            }
            if let Some(sorter) = &mut self.sorter {
                self.source.complete(batch, &rows, is_key)?;
                self.rows.keep(batch, &rows, |_, tuple| sorter.put(tuple));
                self.rows.clear();
                return Ok(true);
            }
            if self.phase == Phase::Note {
                self.kept.forget_rows();
            } else {
                self.source.complete(batch, &rows, is_key)?;
                let mut copies = vec![std::ptr::null_mut(); batch.len];
                self.rows.keep(batch, &rows, |row, tuple| copies[row] = tuple);
                self.kept.settle(&copies);
            }
            if !self.reservation.allows(self.rows.memory() + self.kept.memory()) {
                self.hand_over();
            }
            Ok(self.phase != Phase::Copy || self.bound())
        }
    }

    /// Gives all rows to PostgreSQL's sort, and those to come.
    ///
    /// # Safety
    /// As for [`Self::fill`].
    unsafe fn hand_over(&mut self) {
        let kept = std::mem::replace(&mut self.kept, self.goal.start());
        // SAFETY: the caller's promise.
        unsafe {
            let mut sorter = Sorter::new(self.rows.query, self.rows.desc, &self.sort_keys);
            kept.into_tuples().for_each(|tuple| sorter.put(tuple));
            self.rows.clear();
            self.sorter = Some(sorter);
            // Rows of which only the keys were known are to come again; those that come twice are of groups, each of which gives one.
            if std::mem::replace(&mut self.phase, Phase::Copy) != Phase::Copy {
                self.bound();
                self.repeat();
            }
        }
    }

    /// Tells the scan below which rows cannot be among the first any more; false if none can.
    fn bound(&self) -> bool {
        let last = self.kept.last().and_then(<[Key]>::first);
        let bound = self.keys.first().zip(last).and_then(|(key, last)| key.bound(last, self.keys.len() == 1));
        if let Some((origin, owner)) = &self.origin {
            let Pass { range, nulls } = self.pass;
            let pass = (self.pass != Pass::ALL).then_some((Test::Between(range.min, range.max), nulls));
            origin.bound(*owner, pass.into_iter().chain(bound.clone()));
        }
        bound != Some((Test::Never, false))
    }

    /// The rows of a batch that are among the first so far.
    ///
    /// # Safety
    /// As for [`Self::fill`].
    unsafe fn choose(&mut self, batch: &Batch) -> Result<Selection, OrochiError> {
        let column = |(key, place): (&SortKey, &usize)| {
            batch.columns.get(*place).map(|column| KeyColumn::new(*key, column, &batch.rows))
        };
        let columns: Vec<KeyColumn<'_>> = self.keys.iter().zip(&self.places).filter_map(column).collect();
        let mut rows = batch.rows;
        if self.pass != Pass::ALL
            && let Some(key) = columns.first()
        {
            // The scan leaves out what it can; rows of the row store come each time.
            for row in batch.rows.iter().filter(|row| !key.is_within(*row, self.pass.range, self.pass.nulls)) {
                rows.remove(row);
            }
        }
        if self.sorter.is_some() {
            return Ok(rows);
        }
        if self.phase == Phase::Find {
            return self.kept.find(&columns, &rows, &self.comparators);
        }
        // SAFETY: the caller's promise.
        unsafe { self.kept.add(&columns, &rows, &self.comparators) }
    }
}
