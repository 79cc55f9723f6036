//! Ensures that a chunk exists for each row that a statement writes to a hypertable.

use crate::hypertable::definition::{Definition, TimeColumn};
use crate::hypertable::span::{Place, Span};
use crate::hypertable::{chunk, chunk_requests};
use crate::pg::error::OrochiError;
use crate::pg::partition::Routing;
use crate::pg::pg_sys::Datum;

/// Chunks that a statement has made one by one, before it looks ahead for further ones.
const ONE_BY_ONE: i64 = 2;
/// Rows that it looks ahead at most.
const AHEAD: usize = 8192;

/// Where the rows of a statement go, and what is known of it.
pub struct Gate {
    pub routing: Routing,
    column: TimeColumn,
    /// The chunk of the last row that was asked about.
    known: Span,
    /// Chunks that were not there for the statement when a row came.
    pub missing: i64,
    /// Chunks that rows ahead need, each with the time of such a row.
    wanted: Vec<(Span, i64)>,
}

impl Gate {
    /// Of a statement; `None` if its table is not partitioned by time.
    pub fn new(routing: Routing) -> Option<Self> {
        TimeColumn::of(routing.table()).map(|column| Self::by(routing, column))
    }

    /// Of a statement whose table has this time column.
    pub fn by(routing: Routing, column: TimeColumn) -> Self {
        Self { routing, column, known: Span::NONE, missing: 0, wanted: Vec::new() }
    }

    /// Whether the chunk of a time is that of the last row. Raises nothing.
    ///
    /// # Safety
    /// `value` must be of the time column's type, and not null.
    #[inline]
    pub unsafe fn knows(&self, value: Datum) -> bool {
        // SAFETY: the caller's promise.
        self.known.has(unsafe { self.column.kind.tick(value) })
    }

    /// Whether rows have to have a time.
    pub fn needs_time(&self) -> bool {
        self.routing.table().column_is_required(self.column.number)
    }

    /// What is around a tick, for the statement.
    fn place(&self, tick: i64) -> Place {
        self.column.place(self.routing.table(), tick, |table, is_after| self.routing.find(table, is_after))
    }

    /// Whether a time has no chunk that the statement knows of. False for an infinite one: PostgreSQL then says that there is no partition.
    ///
    /// # Safety
    /// As for [`Self::knows`].
    pub unsafe fn misses(&mut self, value: Datum) -> bool {
        // SAFETY: the caller's promise.
        let tick = unsafe { self.column.kind.tick(value) };
        if !self.column.kind.limits().has(tick) {
            return false;
        }
        match self.place(tick) {
            Place::Gap(_) => true,
            Place::Chunk(span) => {
                self.known = span;
                false
            }
        }
    }

    /// Sees to it that there is a chunk for a time that [`Self::misses`] one. The statement then looks for partitions anew.
    ///
    /// # Safety
    /// As for [`Self::knows`].
    pub unsafe fn provide(&mut self, value: Datum) {
        let (column, table) = (self.column, self.routing.table());
        // SAFETY: the caller's promise.
        let (tick, has_time) = unsafe { (column.kind.tick(value), column.kind.has_time(value)) };
        if !has_time {
            let (value, hint) = match column.kind {
                crate::hypertable::key::Kind::Cuid => {
                    ("CUID", "Use the letter c, followed by at least eight lowercase base-36 digits.")
                }
                _ => ("UUID", "Use version 7 UUIDs."),
            };
            OrochiError::InvalidOption {
                what: format!("{value} in the time column of hypertable \"{}\" contains no timestamp", table.name()),
                hint: hint.into(),
            }
            .raise();
        }
        chunk::provide(table, column, &[tick]);
        self.routing.renew();
        self.missing += 1;
        match self.place(tick) {
            Place::Chunk(span) => self.known = span,
            Place::Gap(_) => OrochiError::Internal("could not find newly created chunk".into()).raise(),
        }
    }

    /// Sees to it that there is a chunk for a time.
    ///
    /// # Safety
    /// As for [`Self::knows`].
    pub unsafe fn admit(&mut self, value: Datum) {
        // SAFETY: the caller's promise.
        unsafe {
            if !self.knows(value) && self.misses(value) {
                self.provide(value);
            }
        }
    }

    /// Whether to look at further rows before a row with this time is stored, so that their chunks are made together with its own.
    ///
    /// # Safety
    /// As for [`Self::knows`].
    pub unsafe fn looks_ahead(&mut self, value: Datum) -> bool {
        // SAFETY: the caller's promise.
        self.missing >= ONE_BY_ONE && unsafe { !self.knows(value) && self.misses(value) }
    }

    /// Notes the time of a row ahead, which is the last of so many; false if that is far enough.
    ///
    /// # Safety
    /// As for [`Self::knows`].
    pub unsafe fn foresee(&mut self, value: Option<Datum>, rows: usize) -> bool {
        let kind = self.column.kind;
        // SAFETY: the caller's promise. What is wrong with a time is said when it is its row's turn.
        let tick = value.and_then(|value| unsafe { kind.has_time(value).then(|| kind.tick(value)) });
        if let Some(tick) = tick.filter(|tick| kind.limits().has(*tick) && !self.known.has(*tick))
            && !self.wanted.iter().rev().any(|(span, _)| span.has(tick))
        {
            match self.place(tick) {
                Place::Chunk(span) => self.known = span,
                Place::Gap(gap) => {
                    self.wanted.push((Definition::required(self.routing.table()).chunk(tick, gap), tick))
                }
            }
        }
        rows < AHEAD && self.wanted.len() < chunk_requests::MAX_CHUNKS
    }

    /// Has the chunks made that have been foreseen. The statement then looks for partitions anew.
    pub fn provide_foreseen(&mut self) {
        let ticks: Vec<i64> = self.wanted.drain(..).map(|(_, tick)| tick).collect();
        if !ticks.is_empty() {
            chunk::provide(self.routing.table(), self.column, &ticks);
            self.routing.renew();
            self.missing += ticks.len() as i64;
        }
    }

    /// Which column has the time, from 1.
    pub fn column(&self) -> usize {
        usize::from(self.column.number.unsigned_abs())
    }
}
