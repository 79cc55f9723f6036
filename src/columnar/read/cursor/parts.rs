//! Cursor access for vectorized operators: stripe vectors by column, and row store rows.

use super::{Cursor, Filter, Open, StripeCursor, Units};
use crate::columnar::read::reader::RowReader;
use crate::columnar::store::key::{Item, Key, KeyRange, RowNumber};
use crate::columnar::store::row_image::{Field, Layout};
use crate::columnar::store::tombstones::TombstoneSet;
use crate::columnar::store::{Store, Stored, row};
use crate::pg::access::keyscan::contains;
use crate::pg::access::page;
use crate::pg::access::tid::Tid;
use crate::pg::access::tuple::View;
use crate::pg::check_for_interrupts;
use crate::pg::error::OrochiError;
use crate::pg::transaction::snapshot::Snap;
use orochi_encoding::Selection;

/// The current part of a vectorized scan.
#[derive(Debug, Clone, Copy)]
pub enum Part {
    /// A vector of a stripe.
    Vector {
        /// The live rows that pass the filter.
        rows: Selection,
        /// The length of the whole vector.
        len: usize,
        /// Whether all of `rows` are known to match, so that they need no recheck.
        decided: bool,
    },
    /// Rows of the row store, to be taken with [`Cursor::part_rows`].
    Rows,
    /// The end of the scan.
    End,
}

impl StripeCursor {
    /// Advances to the next vector that has selected rows.
    pub(super) fn next_part(&mut self, store: &Store, filter: &mut impl Filter) -> Result<Option<Part>, OrochiError> {
        while self.next_vector(store, filter, true)? {
            if !self.selected.is_empty() {
                return Ok(Some(Part::Vector { rows: self.selected, len: self.len, decided: self.decided }));
            }
        }
        Ok(None)
    }
}

impl<F: Filter> Cursor<F> {
    /// Advances to the next part. Must not be mixed with [`Cursor::next`].
    pub fn next_part(&mut self, store: &Store, units: &mut impl Units) -> Result<Part, OrochiError> {
        loop {
            match &mut self.open {
                Some(Open::Stripe(cursor)) => {
                    if let Some(part) = cursor.next_part(store, &mut self.filter)? {
                        return Ok(part);
                    }
                }
                Some(Open::Rows(cursor)) => {
                    let tids = cursor.tids.take().map_or_else(|| store.tids(cursor.range), Ok)?;
                    self.open = Some(Open::Places(TidCursor { range: cursor.range, tids, next: 0 }));
                    continue;
                }
                Some(Open::Places(cursor)) if cursor.next < cursor.tids.len() => return Ok(Part::Rows),
                _ => {}
            }
            check_for_interrupts();
            if !self.advance(store, units, true)? {
                return Ok(Part::End);
            }
        }
    }

    /// The reader of the scan's current vector.
    pub fn part_reader(&mut self) -> Result<&mut RowReader, OrochiError> {
        match &mut self.open {
            Some(Open::Stripe(cursor)) => Ok(&mut cursor.reader),
            _ => Err(OrochiError::Internal("columnar scan is not positioned on a vector".into())),
        }
    }

    /// Passes row store rows to `sink` until it is full or the range ends. Returns the indexes of those that turned out to be deleted.
    pub fn part_rows(
        &mut self,
        store: &Store,
        layout: &Layout,
        sink: &mut impl RowSink,
    ) -> Result<Vec<usize>, OrochiError> {
        match &mut self.open {
            Some(Open::Places(cursor)) => cursor.feed(store, self.snapshot, layout, sink),
            _ => Ok(Vec::new()),
        }
    }
}

/// Receives row store rows column by column.
pub trait RowSink {
    /// Takes a wanted column of the next row.
    fn take(&mut self, column: usize, field: Field<'_>);

    /// Ends a row; false if the sink is full.
    fn end_row(&mut self) -> Result<bool, OrochiError>;
}

/// Reads a range of the row store page by page.
pub(super) struct TidCursor {
    range: KeyRange,
    tids: Vec<Tid>,
    /// The index of the next TID.
    next: usize,
}

impl TidCursor {
    fn feed(
        &mut self,
        store: &Store,
        snapshot: Snap,
        layout: &Layout,
        sink: &mut impl RowSink,
    ) -> Result<Vec<usize>, OrochiError> {
        let mut feeder = RowFeeder { store, range: self.range, layout, sink, rows: Vec::new(), any_moved: false };
        let mut pages = page::Reader::new(store.relation(), snapshot);
        let mut continues = true;
        while continues && let Some(rest @ [tid, ..]) = self.tids.get(self.next..) {
            let Some(pages) = &mut pages else {
                self.next += 1;
                if let Some(stored) = store.fetch(*tid, snapshot).filter(Stored::visible) {
                    continues = feeder.feed(stored.pinned.view())?;
                }
                continue;
            };
            let Some(run) = pages.open(rest) else { break };
            let mut passed = run.len();
            for (number, tid) in run.seen() {
                let Some(tuple) = pages.tuple(tid) else { continue };
                if !feeder.feed(tuple)? {
                    (passed, continues) = (number + 1, false);
                    break;
                }
            }
            self.next += passed;
        }
        Ok(feeder.dead(snapshot))
    }
}

/// Feeds rows to a sink.
struct RowFeeder<'a, S: RowSink> {
    store: &'a Store<'a>,
    range: KeyRange,
    layout: &'a Layout,
    sink: &'a mut S,
    rows: Vec<RowNumber>,
    /// Whether one of them may have been moved or deleted.
    any_moved: bool,
}

impl<S: RowSink> RowFeeder<'_, S> {
    /// Feeds a row, given its first fragment, and skips other tuples. False if the sink is full.
    #[inline(always)]
    fn feed(&mut self, first: View<'_>) -> Result<bool, OrochiError> {
        let key = first.key().map(|(id, seq)| Key { id, seq }).filter(|key| contains(&self.range, *key));
        let Some(Item::Row { row, part: 0 }) = key.and_then(Item::parse) else { return Ok(true) };
        self.rows.push(row);
        self.any_moved |= first.has_deleter();
        let read = |image: &[u8]| self.layout.read(image, |column, field| self.sink.take(column, field));
        row::with_image(self.store, row, first, read)?.ok_or_else(|| row::corrupted(self.store, row))?;
        self.sink.end_row()
    }

    /// The indexes of the rows with tombstones; see [`row::list`].
    fn dead(&self, snapshot: Snap) -> Vec<usize> {
        let (Some(first), Some(last)) = (self.rows.first(), self.rows.last()) else { return Vec::new() };
        if !self.any_moved {
            return Vec::new();
        }
        let dead = TombstoneSet::load(self.store, *first, *last, snapshot);
        self.rows.iter().enumerate().filter(|(_, row)| dead.contains(**row)).map(|(number, _)| number).collect()
    }
}
