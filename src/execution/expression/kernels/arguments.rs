//! A kernel's view of a batch: typed access to its arguments, and row loops that build its result.

use crate::execution::expression::MAX_RESULT_BYTES;
use crate::execution::expression::datums::{VARLENA, owned_bytes};
use crate::pg::check_for_interrupts;
use orochi_encoding::Selection;
use orochi_kernels::batch::{Column, Contents, Operand, Values};
use std::cell::RefCell;
use std::rc::Rc;

/// Reading a longer value checks for interrupts.
const LONG_VALUE: usize = 1024;
/// The longest varlena with a one-byte header, including the header.
const MAX_SHORT_VARLENA: usize = 127;

pub struct Arguments<'a> {
    pub columns: &'a [Rc<Column>],
    /// The rows to compute, at least one. For a strict function, none of them has a null argument.
    pub rows: &'a Selection,
    pub len: usize,
    declined: RefCell<Selection>,
    nulls: RefCell<Selection>,
}

/// An argument that is held as bytes.
#[derive(Clone, Copy)]
pub struct Strings<'a> {
    contents: Contents<'a>,
    codes: Option<&'a [u16]>,
    constant: Option<&'a [u8]>,
}

impl<'a> Strings<'a> {
    /// A row's value without its header.
    #[inline(always)]
    pub fn get(&self, row: usize) -> &'a [u8] {
        let value = match self.constant {
            Some(constant) => constant,
            None => {
                self.contents.prefetch_after(row);
                self.contents.get(self.codes.map_or(row, |codes| codes[row].into()))
            }
        };
        if value.len() > LONG_VALUE {
            check_for_interrupts();
        }
        value
    }
}

/// Receives the content of variable-length results.
pub struct Output(Vec<u8>);

impl Output {
    /// `None` if the batch's results would become too large.
    #[inline(always)]
    pub fn push(&mut self, bytes: &[u8]) -> Option<()> {
        if bytes.len() > self.0.capacity() - self.0.len() {
            self.grow(bytes.len())?;
        }
        self.0.extend_from_slice(bytes);
        Some(())
    }

    #[cold]
    fn grow(&mut self, bytes: usize) -> Option<()> {
        (self.0.len() + bytes <= MAX_RESULT_BYTES).then(|| self.0.try_reserve(bytes).ok())?
    }

    /// Writes the header of the last value, for which one byte was reserved at `start`. Returns the value's final offset.
    #[inline(always)]
    fn seal(&mut self, start: usize) -> Option<usize> {
        let len = self.0.len() - start;
        if len > MAX_SHORT_VARLENA {
            return self.seal_long(start);
        }
        self.0[start] = (len as u8) << 1 | 1;
        Some(start)
    }

    fn seal_long(&mut self, start: usize) -> Option<usize> {
        let (aligned, end) = (start.next_multiple_of(4), self.0.len());
        self.push(&[0; 6][..aligned + 3 - start])?;
        self.0.copy_within(start + 1..end, aligned + 4);
        let header = ((self.0.len() - aligned) as u32) << 2;
        self.0[aligned..aligned + 4].copy_from_slice(&header.to_le_bytes());
        Some(aligned)
    }
}

impl<'a> Arguments<'a> {
    pub fn new(columns: &'a [Rc<Column>], rows: &'a Selection, len: usize) -> Self {
        Self { columns, rows, len, declined: Selection::none().into(), nulls: Selection::none().into() }
    }

    /// The declined rows, and those with a null result.
    pub fn finish(self) -> (Selection, Selection) {
        (self.declined.into_inner(), self.nulls.into_inner())
    }

    pub fn words(&self, index: usize) -> Option<Operand<'a>> {
        self.columns.get(index)?.words()
    }

    pub fn strings(&self, index: usize) -> Option<Strings<'a>> {
        let column = self.columns.get(index)?;
        let bytes = column.bytes()?;
        let constant = column.same.then(|| bytes.content(bytes.entry(0)));
        Some(Strings { contents: bytes.contents(), codes: bytes.codes.as_deref(), constant })
    }

    /// The content of an argument that is the same for all rows, and not null.
    pub fn constant(&self, index: usize) -> Option<&'a [u8]> {
        self.strings(index)?.constant.filter(|_| !self.columns[index].is_null(0))
    }

    pub fn constant_word(&self, index: usize) -> Option<i64> {
        self.words(index).filter(|_| self.columns[index].same).map(|words| words.get(0))
    }

    /// Leaves a row to PostgreSQL, and returns a placeholder for its result.
    #[cold]
    pub fn decline<T: Default>(&self, row: usize) -> T {
        self.declined.borrow_mut().insert(row);
        T::default()
    }

    /// Makes a row's result NULL, and returns a placeholder for it.
    #[inline]
    pub fn null<T: Default>(&self, row: usize) -> Option<T> {
        self.nulls.borrow_mut().insert(row);
        Some(T::default())
    }

    /// Computes a value for each row. Here and below, `None` declines the row.
    #[inline]
    pub fn map<T: Default + Clone>(&self, mut compute: impl FnMut(usize) -> Option<T>) -> Vec<T> {
        let mut results = vec![T::default(); self.len];
        for row in self.rows.iter() {
            results[row] = compute(row).unwrap_or_else(|| self.decline(row));
        }
        results
    }

    #[inline]
    pub fn map_words(&self, compute: impl FnMut(usize) -> Option<i64>) -> Option<Values> {
        Some(Values::Words(self.map(compute).into()))
    }

    /// For a function of one argument that is held as words.
    #[inline]
    pub fn map_argument(&self, index: usize, mut compute: impl FnMut(i64) -> Option<i64>) -> Option<Values> {
        let words = self.words(index)?;
        self.map_words(|row| compute(words.get(row)))
    }

    #[inline]
    pub fn map_truth(&self, test: impl FnMut(usize) -> Option<bool>) -> Option<Values> {
        Some(self.truth(&self.map(test)))
    }

    fn truth(&self, results: &[bool]) -> Values {
        let mut rows = *self.rows;
        rows.keep(results, |result| *result);
        Values::Truth(rows)
    }

    /// For results of a varlena type with integer alignment, such as `text` and `jsonb`.
    #[inline]
    pub fn map_strings(&self, mut write: impl FnMut(usize, &mut Output) -> Option<()>) -> Option<Values> {
        let mut output = Output(Vec::with_capacity(16 * self.len));
        let starts = self.map(|row| {
            let start = output.0.len();
            let sealed = output.push(&[0]).and_then(|()| write(row, &mut output)).and_then(|()| output.seal(start));
            if sealed.is_none() {
                output.0.truncate(start);
            }
            Some(sealed? as u32)
        });
        owned_bytes(&output.0, &starts, VARLENA).ok().map(Values::Bytes)
    }
}
