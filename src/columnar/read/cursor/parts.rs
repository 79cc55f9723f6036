//! Cursor access for vectorized operators: stripe vectors by column, and row store rows.

use super::{Cursor, Filter, Open, StripeCursor, Units};
use crate::columnar::read::reader::RowReader;
use crate::columnar::store::key::{Item, Key, KeyRange, RowNumber};
use crate::columnar::store::row_image::{Field, Layout};
use crate::columnar::store::tombstones::TombstoneSet;
use crate::columnar::store::{Store, Stored, row};
use crate::pg::access::keyscan::contains;
use crate::pg::access::page;
use crate::pg::access::tuple::View;
use crate::pg::error::OrochiError;
use crate::pg::transaction::snapshot::Snap;
use crate::pg::{check_for_interrupts, pg_sys};
use orochi_encoding::Selection;

/// What a scan has come to.
#[derive(Debug, Clone, Copy)]
pub enum Part {
    /// A vector of a stripe.
    Vector {
        /// The rows that are there and matter as far as the filter can say.
        rows: Selection,
        /// Rows of the vector, the others included.
        len: usize,
        /// Whether all of `rows` meet the filter's conditions, so that these need no further look.
        decided: bool,
    },
    /// Rows of the row store, to be taken with [`Cursor::part_rows`].
    Rows,
    /// There is nothing more.
    End,
}

impl<F: Filter> Cursor<F> {
    /// Goes on to the next part. Not to be mixed with [`Cursor::next`].
    pub fn next_part(&mut self, store: &Store, units: &mut impl Units) -> Result<Part, OrochiError> {
        loop {
            match &mut self.open {
                Some(Open::Stripe(cursor)) => {
                    let mut more = cursor.next_vector(store, &mut self.filter, true)?;
                    while more && cursor.selected.is_empty() {
                        more = cursor.next_vector(store, &mut self.filter, true)?;
                    }
                    if more {
                        let StripeCursor { selected: rows, len, decided, .. } = **cursor;
                        return Ok(Part::Vector { rows, len, decided });
                    }
                }
                Some(Open::Rows(cursor)) => {
                    let places = store.places(cursor.range)?;
                    self.open = Some(Open::Places(PlacesCursor { range: cursor.range, places, next: 0 }));
                    continue;
                }
                Some(Open::Places(cursor)) if cursor.next < cursor.places.len() => return Ok(Part::Rows),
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

    /// Gives rows that the scan has come to to `sink`, until that has enough or there are no more. Returns those, counted from the first given, that do
    /// not count.
    pub fn part_rows(
        &mut self,
        store: &Store,
        layout: &Layout,
        sink: &mut impl RowSink,
    ) -> Result<Vec<usize>, OrochiError> {
        match &mut self.open {
            Some(Open::Places(cursor)) => cursor.give(store, self.snapshot, layout, sink),
            _ => Ok(Vec::new()),
        }
    }
}

/// What takes rows of the row store column by column.
pub trait RowSink {
    /// Takes a wanted column of the next row.
    fn take(&mut self, column: usize, field: Field<'_>);

    /// The row is complete; false if that is enough.
    fn end_row(&mut self) -> Result<bool, OrochiError>;
}

/// Reads a range of the row store page by page.
pub(super) struct PlacesCursor {
    range: KeyRange,
    places: Vec<pg_sys::ItemPointerData>,
    /// The first that was not looked at.
    next: usize,
}

impl PlacesCursor {
    fn give(
        &mut self,
        store: &Store,
        snapshot: Snap,
        layout: &Layout,
        sink: &mut impl RowSink,
    ) -> Result<Vec<usize>, OrochiError> {
        let mut giver = RowFeeder { store, range: self.range, layout, sink, rows: Vec::new(), any_moved: false };
        let mut pages = page::Reader::new(store.relation(), snapshot);
        let mut goes_on = true;
        while goes_on && let Some(rest @ [place, ..]) = self.places.get(self.next..) {
            let Some(pages) = &mut pages else {
                self.next += 1;
                if let Some(stored) = store.fetch(*place, snapshot).filter(Stored::visible) {
                    goes_on = giver.give(stored.pinned.view())?;
                }
                continue;
            };
            let Some(run) = pages.open(rest) else { break };
            let mut passed = run.len();
            for (number, place) in run.seen() {
                let Some(tuple) = pages.tuple(place) else { continue };
                if !giver.give(tuple)? {
                    (passed, goes_on) = (number + 1, false);
                    break;
                }
            }
            self.next += passed;
        }
        Ok(giver.dead(snapshot))
    }
}

/// Rows on their way into a sink.
struct RowFeeder<'a, S: RowSink> {
    store: &'a Store,
    range: KeyRange,
    layout: &'a Layout,
    sink: &'a mut S,
    rows: Vec<RowNumber>,
    /// Somebody may have deleted one of them.
    any_moved: bool,
}

impl<S: RowSink> RowFeeder<'_, S> {
    /// Gives the row whose first part this is, if it is one; false if the sink has enough.
    #[inline]
    fn give(&mut self, first: View<'_>) -> Result<bool, OrochiError> {
        let key = first.key().map(|(id, seq)| Key { id, seq }).filter(|key| contains(&self.range, *key));
        let Some(Item::Row { row, part: 0 }) = key.and_then(Item::parse) else { return Ok(true) };
        self.rows.push(row);
        self.any_moved |= first.has_deleter();
        let read = |image: &[u8]| self.layout.read(image, |column, field| self.sink.take(column, field));
        row::with_image(self.store, row, first, read)?.ok_or_else(|| row::corrupted(self.store, row))?;
        self.sink.end_row()
    }

    /// Which of them do not count, as [`row::list`] explains.
    fn dead(&self, snapshot: Snap) -> Vec<usize> {
        let (Some(first), Some(last)) = (self.rows.first(), self.rows.last()) else { return Vec::new() };
        if !self.any_moved {
            return Vec::new();
        }
        let dead = TombstoneSet::load(self.store, *first, *last, snapshot);
        self.rows.iter().enumerate().filter(|(_, row)| dead.contains(**row)).map(|(number, _)| number).collect()
    }
}
