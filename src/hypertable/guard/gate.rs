//! Ensures that a chunk exists for each row that a statement writes to a hypertable.

use crate::hypertable::definition::{Definition, TimeColumn};
use crate::hypertable::key::Kind;
use crate::hypertable::span::{Coverage, Span};
use crate::hypertable::{chunk, chunk_requests};
use crate::pg::error::OrochiError;
use crate::pg::partition::Routing;
use crate::pg::pg_sys::Datum;
use crate::pg::types::varlena::needs_detoasting;

/// A statement creates this many chunks one at a time before it starts to read ahead.
const READ_AHEAD_THRESHOLD: i64 = 2;
const MAX_READ_AHEAD_ROWS: usize = 8192;

/// A statement's tuple routing, with a cache of the last chunk.
pub struct Gate {
    pub routing: Routing,
    column: TimeColumn,
    /// The chunk of the last checked row.
    last_chunk: Span,
    /// The number of chunks that the statement has found missing.
    pub missing: i64,
    /// The missing chunks of queued rows, each with the tick of one such row.
    pending: Vec<(Span, i64)>,
}

impl Gate {
    /// Of a statement; `None` if its table is not partitioned by time.
    pub fn new(routing: Routing) -> Option<Self> {
        TimeColumn::of(routing.table()).map(|column| Self::by(routing, column))
    }

    /// Of a statement whose table has this time column.
    pub fn by(routing: Routing, column: TimeColumn) -> Self {
        Self { routing, column, last_chunk: Span::NONE, missing: 0, pending: Vec::new() }
    }

    /// Whether the chunk of a time is that of the last row. Raises nothing.
    ///
    /// # Safety
    /// `value` must be of the time column's type, and not null.
    #[inline]
    pub unsafe fn is_in_last_chunk(&self, value: Datum) -> bool {
        // SAFETY: `value` is a non-null value of the time column, whose type `column.kind` describes.
        unsafe {
            // Detoasting can raise an error, so such a value takes the guarded path.
            !(self.column.kind == Kind::Cuid && needs_detoasting(value))
                && self.last_chunk.has(self.column.kind.tick(value))
        }
    }

    /// Whether the time column is NOT NULL.
    pub fn needs_time(&self) -> bool {
        self.routing.table().column_is_required(self.column.number)
    }

    /// The chunk or gap that contains a tick, as the statement sees it.
    fn coverage(&self, tick: i64) -> Coverage {
        self.column.coverage_by(self.routing.table(), tick, |table, is_after| self.routing.find(table, is_after))
    }

    /// Whether the statement sees no chunk for a time. False for infinity, for which PostgreSQL reports a missing partition.
    ///
    /// # Safety
    /// As for [`Self::is_in_last_chunk`].
    pub unsafe fn lacks_chunk(&mut self, value: Datum) -> bool {
        // SAFETY: `value` is a non-null value of the time column, whose type `column.kind` describes.
        let tick = unsafe { self.column.kind.tick(value) };
        if !self.column.kind.limits().has(tick) {
            return false;
        }
        match self.coverage(tick) {
            Coverage::Gap(_) => true,
            Coverage::Chunk(span) => {
                self.last_chunk = span;
                false
            }
        }
    }

    /// Creates the chunk of a time for which [`Self::lacks_chunk`] holds, and reloads the statement's partitions.
    ///
    /// # Safety
    /// As for [`Self::is_in_last_chunk`].
    pub unsafe fn create_chunk(&mut self, value: Datum) {
        let (column, table) = (self.column, self.routing.table());
        // SAFETY: `value` is a non-null value of the time column, whose type `column.kind` describes.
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
        chunk::ensure(table, column, &[tick]);
        self.routing.renew();
        self.missing += 1;
        match self.coverage(tick) {
            Coverage::Chunk(span) => self.last_chunk = span,
            Coverage::Gap(_) => OrochiError::Internal("could not find newly created chunk".into()).raise(),
        }
    }

    /// Ensures that a time has a chunk.
    ///
    /// # Safety
    /// As for [`Self::is_in_last_chunk`].
    pub unsafe fn ensure_chunk(&mut self, value: Datum) {
        // SAFETY: `value` is a non-null value of the time column, whose type `column.kind` describes.
        unsafe {
            if !self.is_in_last_chunk(value) && self.lacks_chunk(value) {
                self.create_chunk(value);
            }
        }
    }

    /// Whether to read ahead before storing a row with this time, so that several chunks are created at once.
    ///
    /// # Safety
    /// As for [`Self::is_in_last_chunk`].
    pub unsafe fn should_read_ahead(&mut self, value: Datum) -> bool {
        // SAFETY: `value` is a non-null value of the time column, whose type `column.kind` describes.
        self.missing >= READ_AHEAD_THRESHOLD && unsafe { !self.is_in_last_chunk(value) && self.lacks_chunk(value) }
    }

    /// Records the time of the last of so many queued rows; false once enough are queued. An invalid time is reported later, when
    /// its row is stored.
    ///
    /// # Safety
    /// As for [`Self::is_in_last_chunk`].
    pub unsafe fn read_ahead(&mut self, value: Option<Datum>, rows: usize) -> bool {
        let kind = self.column.kind;
        // SAFETY: `value` is a non-null value of the time column, whose type `column.kind` describes.
        let tick = value.and_then(|value| unsafe { kind.has_time(value).then(|| kind.tick(value)) });
        if let Some(tick) = tick.filter(|tick| kind.limits().has(*tick) && !self.last_chunk.has(*tick))
            && !self.pending.iter().rev().any(|(span, _)| span.has(tick))
        {
            match self.coverage(tick) {
                Coverage::Chunk(span) => self.last_chunk = span,
                Coverage::Gap(gap) => {
                    self.pending.push((Definition::required(self.routing.table()).chunk(tick, gap), tick))
                }
            }
        }
        rows < MAX_READ_AHEAD_ROWS && self.pending.len() < chunk_requests::MAX_CHUNKS
    }

    /// Creates the chunks of the queued rows, and reloads the statement's partitions.
    pub fn create_pending(&mut self) {
        let ticks: Vec<i64> = self.pending.drain(..).map(|(_, tick)| tick).collect();
        if !ticks.is_empty() {
            chunk::ensure(self.routing.table(), self.column, &ticks);
            self.routing.renew();
            self.missing += ticks.len() as i64;
        }
    }

    /// The attribute number of the time column.
    pub fn column(&self) -> usize {
        usize::from(self.column.number.unsigned_abs())
    }
}
