//! Deforms the tuples of copied heap pages in batches, a column at a time.
//!
//! Tuples are independent of each other, so a loop over one column of many keeps the CPU's pipeline full. Columns are located only
//! up to the last one that has been requested.

use crate::columnar::store::row_image::Field;
use crate::pg::access::page_copies::{CopiedTuple, PageCopies};
use crate::pg::error::OrochiError;
use crate::pg::executor::{Descriptor, values};
use crate::pg::pg_sys::{self, Datum, HeapTupleHeaderData};
use orochi_encoding::MAX_VECTOR_ROWS;
use pgrx::PgSqlErrorCode;
use std::mem::offset_of;
use std::ops::Range;

/// The pages that are copied at once. They stay in the CPU's second-level cache.
pub const MAX_PAGES: usize = 32;
/// A batch ends after this many bytes of out-of-line values.
const MAX_TOASTED_BYTES: usize = 4 << 20;
/// The header of a TOAST pointer, and its length.
const TOAST_POINTER: u8 = 0x01;
const TOAST_POINTER_BYTES: u32 = 18;

/// In place of a value's offset.
const NULL: u32 = u32::MAX;
const MISSING: u32 = u32::MAX - 1;

struct Column {
    /// `attlen`.
    len: i16,
    align: u32,
    by_value: bool,
    is_wanted: bool,
    /// The offset of each row's value, once the column is located, if it is wanted.
    starts: Vec<u32>,
    has_gaps: bool,
}

/// What the header of a tuple says about the presence of its columns.
#[derive(Clone, Copy)]
struct Presence {
    column_count: u16,
    /// The offset of the bitmap of NULLs; 0 without one.
    nulls: u32,
}

/// Copied pages, and the current batch of their tuples.
pub struct HeapRows {
    pages: PageCopies,
    batch: Range<usize>,
    /// Up to the last wanted one.
    columns: Vec<Column>,
    located: usize,
    /// For each row, where the last located column ends.
    ends: Vec<u32>,
    /// Empty if no row of the batch has NULLs or lacks columns.
    presence: Vec<Presence>,
}

impl HeapRows {
    pub fn new(descriptor: Descriptor, wanted: &[bool]) -> Self {
        let count = wanted.iter().rposition(|is_wanted| *is_wanted).map_or(0, |last| last + 1);
        let columns = descriptor.attributes().iter().zip(&wanted[..count]).map(|(attribute, is_wanted)| Column {
            len: attribute.attlen,
            align: values::alignment(attribute.attalign).into(),
            by_value: attribute.attbyval,
            is_wanted: *is_wanted && !attribute.attisdropped,
            starts: Vec::new(),
            has_gaps: false,
        });
        Self {
            pages: PageCopies::default(),
            batch: 0..0,
            columns: columns.collect(),
            located: 0,
            ends: Vec::new(),
            presence: Vec::new(),
        }
    }

    /// Discards the pages, and returns the place for new ones.
    pub(super) fn refill(&mut self) -> &mut PageCopies {
        self.batch = 0..0;
        self.pages.clear();
        &mut self.pages
    }

    /// Discards the pages and frees their memory.
    pub(super) fn release(&mut self) {
        self.batch = 0..0;
        self.pages = PageCopies::default();
        self.columns.iter_mut().for_each(|column| column.starts = Vec::new());
    }

    /// The tuples of the current batch.
    pub fn tuples(&self) -> &[CopiedTuple] {
        &self.pages.tuples()[self.batch.clone()]
    }

    /// Advances by one tuple, for a reader that deforms it itself.
    pub(super) fn next_tuple(&mut self) -> Option<(CopiedTuple, &[u8])> {
        let tuple = *self.pages.tuples().get(self.batch.end)?;
        self.batch = self.batch.end + 1..self.batch.end + 1;
        Some((tuple, &self.pages.bytes()[tuple.range()]))
    }

    /// Advances to the next batch; false if the pages have no more tuples.
    pub(super) fn next_batch(&mut self) -> Result<bool, OrochiError> {
        let remaining = self.pages.tuples().len() - self.batch.end;
        if remaining == 0 {
            return Ok(false);
        }
        let len = remaining.div_ceil(remaining.div_ceil(MAX_VECTOR_ROWS));
        self.batch = self.batch.end..self.batch.end + len;
        self.located = 0;
        if !self.columns.is_empty() && self.read_headers() {
            self.limit_toasted_bytes()?;
        }
        Ok(true)
    }

    /// Returns whether a tuple has out-of-line values.
    fn read_headers(&mut self) -> bool {
        let (bytes, tuples) = (self.pages.bytes(), &self.pages.tuples()[self.batch.clone()]);
        let word = |tuple: &CopiedTuple, offset: usize| {
            let start = tuple.range().start + offset;
            u32::from(u16::from_ne_bytes([bytes[start], bytes[start + 1]]))
        };
        let flags = |tuple: &CopiedTuple| word(tuple, offset_of!(HeapTupleHeaderData, t_infomask));
        let count =
            |tuple: &CopiedTuple| word(tuple, offset_of!(HeapTupleHeaderData, t_infomask2)) & pg_sys::HEAP_NATTS_MASK;
        let mut all_flags = 0;
        let mut fewest_columns = u32::MAX;
        self.ends.clear();
        self.ends.extend(tuples.iter().map(|tuple| {
            all_flags |= flags(tuple);
            fewest_columns = fewest_columns.min(count(tuple));
            let start = tuple.range().start;
            start as u32 + u32::from(bytes[start + offset_of!(HeapTupleHeaderData, t_hoff)])
        }));
        self.presence.clear();
        if all_flags & pg_sys::HEAP_HASNULL != 0 || (fewest_columns as usize) < self.columns.len() {
            self.presence.extend(tuples.iter().map(|tuple| {
                let bitmap = (tuple.range().start + offset_of!(HeapTupleHeaderData, t_bits)) as u32;
                let nulls = if flags(tuple) & pg_sys::HEAP_HASNULL == 0 { 0 } else { bitmap };
                Presence { column_count: count(tuple) as u16, nulls }
            }));
        }
        all_flags & pg_sys::HEAP_HASEXTERNAL != 0
    }

    /// Shortens the batch, so that its wanted values fit into memory.
    fn limit_toasted_bytes(&mut self) -> Result<(), OrochiError> {
        let is_varlena = |column: &usize| self.columns[*column].is_wanted && self.columns[*column].len == -1;
        let varlenas = Vec::from_iter((0..self.columns.len()).filter(is_varlena));
        let Some(last) = varlenas.last() else { return Ok(()) };
        self.locate(*last)?;
        let mut bytes = 0;
        for row in 0..self.batch.len() {
            for column in &varlenas {
                if let Field::Value([TOAST_POINTER, _, a, b, c, d, ..]) = self.field(*column, row) {
                    bytes += u32::from_ne_bytes([*a, *b, *c, *d]) as usize;
                }
            }
            if bytes >= MAX_TOASTED_BYTES {
                self.truncate(row + 1);
                break;
            }
        }
        Ok(())
    }

    fn truncate(&mut self, len: usize) {
        self.batch.end = self.batch.start + len;
        self.ends.truncate(len);
        self.presence.truncate(len);
        self.columns.iter_mut().for_each(|column| column.starts.truncate(len));
    }

    /// Finds the values of all wanted columns.
    pub(super) fn locate_all(&mut self) -> Result<(), OrochiError> {
        self.columns.len().checked_sub(1).map_or(Ok(()), |last| self.locate(last))
    }

    /// Finds the values of a wanted column, and of those before it.
    pub fn locate(&mut self, column: usize) -> Result<(), OrochiError> {
        if !self.columns.get(column).is_some_and(|column| column.is_wanted) {
            return Err(OrochiError::Internal(format!("heap scan does not read column {}", column + 1)));
        }
        if column < self.located {
            return Ok(());
        }
        for number in self.located..=column {
            let (bytes, column) = (self.pages.bytes(), &mut self.columns[number]);
            column.starts.resize(self.ends.len(), NULL);
            if self.presence.is_empty() {
                column.locate_present(bytes, &mut self.ends);
            } else {
                column.locate_optional(number, bytes, &mut self.ends, &self.presence);
            }
        }
        match self.tuples().iter().zip(&self.ends).find(|(tuple, end)| **end as usize > tuple.range().end) {
            Some((tuple, _)) => Err(damaged(*tuple)),
            None => {
                self.located = column + 1;
                Ok(())
            }
        }
    }

    /// A value of a located column, as it is stored.
    #[inline]
    pub fn field(&self, column: usize, row: usize) -> Field<'_> {
        let (bytes, column) = (self.pages.bytes(), &self.columns[column]);
        match column.starts[row] {
            NULL => Field::Null,
            MISSING => Field::Missing,
            start => Field::Value(&bytes[start as usize..column.value_end(bytes, start) as usize]),
        }
    }

    /// The end of the rows from `first` on whose wanted values, detoasted, have about this many bytes. All must be located.
    pub(super) fn end_of_bytes(&self, first: usize, limit: usize) -> usize {
        let is_varlena = |column: &usize| self.columns[*column].is_wanted && self.columns[*column].len == -1;
        let varlenas = Vec::from_iter((0..self.columns.len()).filter(is_varlena));
        let mut bytes = 0;
        for row in first..self.batch.len() {
            bytes += varlenas.iter().map(|column| detoasted_bytes(self.field(*column, row))).sum::<usize>();
            if bytes >= limit {
                return row + 1;
            }
        }
        self.batch.len()
    }

    /// All values of a located column of 2, 4 or 8 bytes, extended with their sign. `None` for other columns, or if a row has none.
    pub fn words(&self, column: usize) -> Option<Vec<i64>> {
        fn read<const N: usize>(bytes: &[u8], starts: &[u32], word: impl Fn([u8; N]) -> i64) -> Vec<i64> {
            let value =
                |start: &u32| bytes.get(*start as usize..).and_then(<[u8]>::first_chunk).map_or(0, |it| word(*it));
            starts.iter().map(value).collect()
        }
        let (bytes, column) = (self.pages.bytes(), &self.columns[column]);
        match column.len {
            _ if column.has_gaps => None,
            2 => Some(read(bytes, &column.starts, |value| i16::from_ne_bytes(value).into())),
            4 => Some(read(bytes, &column.starts, |value| i32::from_ne_bytes(value).into())),
            8 => Some(read(bytes, &column.starts, i64::from_ne_bytes)),
            _ => None,
        }
    }

    /// The values of a located column, which point into the pages. All are NULL if it is not wanted.
    pub(super) fn datums(
        &self,
        descriptor: Descriptor,
        number: usize,
        rows: Range<usize>,
    ) -> impl Iterator<Item = Option<Datum>> {
        let column = &self.columns[number];
        let missing = if column.is_wanted && column.has_gaps { descriptor.missing_value(number) } else { None };
        rows.map(move |row| match column.is_wanted.then(|| self.field(number, row))? {
            Field::Null => None,
            Field::Missing => missing,
            Field::Value(value) if !column.by_value => Some(Datum::from(value.as_ptr())),
            Field::Value(&[a]) => Some(Datum::from(a as i8)),
            Field::Value(&[a, b]) => Some(Datum::from(i16::from_ne_bytes([a, b]))),
            Field::Value(&[a, b, c, d]) => Some(Datum::from(i32::from_ne_bytes([a, b, c, d]))),
            Field::Value(value) => value.first_chunk().map(|word| Datum::from(i64::from_ne_bytes(*word))),
        })
    }
}

impl Column {
    /// Advances over the column in rows that all have a value.
    fn locate_present(&mut self, bytes: &[u8], ends: &mut [u32]) {
        self.has_gaps = false;
        let mut starts = std::mem::take(&mut self.starts);
        if let Ok(len) = u32::try_from(self.len) {
            for (start, end) in starts.iter_mut().zip(ends) {
                *start = self.aligned(*end);
                *end = *start + len;
            }
        } else {
            for (start, end) in starts.iter_mut().zip(ends) {
                *start = self.value_start(bytes, *end);
                *end = self.value_end(bytes, *start);
            }
        }
        self.starts = starts;
    }

    /// Advances over the column in rows that may lack it.
    fn locate_optional(&mut self, number: usize, bytes: &[u8], ends: &mut [u32], presence: &[Presence]) {
        let mut starts = std::mem::take(&mut self.starts);
        let is_null =
            |nulls: u32| bytes.get(nulls as usize + number / 8).is_none_or(|bits| bits >> (number % 8) & 1 == 0);
        for ((start, end), row) in starts.iter_mut().zip(ends).zip(presence) {
            if number >= row.column_count.into() {
                *start = MISSING;
            } else if row.nulls != 0 && is_null(row.nulls) {
                *start = NULL;
            } else {
                *start = self.value_start(bytes, *end);
                *end = self.value_end(bytes, *start);
            }
        }
        self.has_gaps = starts.iter().any(|start| *start >= MISSING);
        self.starts = starts;
    }

    #[inline(always)]
    fn aligned(&self, offset: u32) -> u32 {
        (offset + self.align - 1) & !(self.align - 1)
    }

    /// Where a value starts if the previous one ends at `end`. Short varlenas have no padding, and padding is zeros.
    #[inline(always)]
    fn value_start(&self, bytes: &[u8], end: u32) -> u32 {
        let is_packed = self.len == -1 && bytes.get(end as usize).is_some_and(|byte| *byte != 0);
        if is_packed { end } else { self.aligned(end) }
    }

    /// Where a value ends. That of a damaged one is beyond the pages.
    #[inline(always)]
    fn value_end(&self, bytes: &[u8], start: u32) -> u32 {
        if let Ok(len) = u32::try_from(self.len) {
            return start + len;
        }
        let len = match bytes.get(start as usize..).unwrap_or_default() {
            string if self.len == -2 => string.iter().position(|byte| *byte == 0).map(|len| len as u32 + 1),
            [TOAST_POINTER, ..] => Some(TOAST_POINTER_BYTES),
            [short, ..] if short & 1 == 1 => Some(u32::from(short >> 1)),
            [a, b, c, d, ..] => Some(u32::from_le_bytes([*a, *b, *c, *d]) >> 2).filter(|len| *len >= 4),
            _ => None,
        };
        len.map_or(bytes.len() as u32 + 1, |len| start + len)
    }
}

/// The length of a compressed or out-of-line varlena after detoasting; 0 for others, which the pages bound.
#[inline]
fn detoasted_bytes(field: Field) -> usize {
    const COMPRESSED: u8 = 0b10;
    const SIZE_MASK: u32 = (1 << 30) - 1;
    match field {
        Field::Value([TOAST_POINTER, _, a, b, c, d, ..]) => u32::from_ne_bytes([*a, *b, *c, *d]) as usize,
        Field::Value([header, _, _, _, a, b, c, d, ..]) if header & 0b11 == COMPRESSED => {
            (u32::from_ne_bytes([*a, *b, *c, *d]) & SIZE_MASK) as usize
        }
        _ => 0,
    }
}

#[cold]
fn damaged(tuple: CopiedTuple) -> OrochiError {
    let (block, offset) = tuple.tid().parts();
    OrochiError::OperationFailed {
        what: format!("invalid heap tuple ({block},{offset})"),
        sqlstate: PgSqlErrorCode::ERRCODE_DATA_CORRUPTED,
        detail: "Its values are longer than the tuple.".into(),
        hint: Some("Check the query's tables with amcheck."),
    }
}
