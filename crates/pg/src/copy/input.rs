//! COPY input. PostgreSQL opens it, handles the client protocol, converts encodings, and splits lines and fields.

use super::Blame;
use super::position::Clipped;
use super::row_source::RowSource;
use super::statement::{ParseState, Statement};
use super::target::RowTarget;
use crate::compat::copy::CopyState;
use crate::error::OrochiError;
use crate::memory::new_context;
use crate::{Rel, pg_sys};
use std::ffi::{CStr, c_char, c_int, c_void};

unsafe extern "C-unwind" {
    /// Adds to a report where COPY is (commands/copy.h).
    fn CopyFromErrorCallback(argument: *mut c_void);
}

/// A line that was read.
pub struct Line<'a> {
    /// Its number.
    pub number: u64,
    /// Its fields, which are terminated; null for NULL.
    fields: &'a [*mut c_char],
    text: &'a CStr,
}

impl Line<'_> {
    /// Number of fields.
    pub fn len(&self) -> usize {
        self.fields.len()
    }

    /// Hands out the fields with their NUL bytes at the end, `None` for NULL.
    pub fn fields(&self) -> impl ExactSizeIterator<Item = Option<&[u8]>> {
        self.fields.iter().map(|field| {
            // SAFETY: COPY terminates fields, and keeps them until the next line is read.
            unsafe { (!field.is_null()).then(|| CStr::from_ptr(*field).to_bytes_with_nul()) }
        })
    }

    /// Hands out the line as an error shows it, with a NUL byte at the end.
    pub fn with_text<R>(&self, use_it: impl FnOnce(&[u8]) -> R) -> R {
        use_it(Clipped::new(self.text).as_bytes())
    }
}

/// The input of a COPY FROM, open.
pub struct CopyInput {
    /// Null with a feed, which has rows but no lines.
    state: pg_sys::CopyFromState,
    feed: Option<&'static dyn RowSource>,
    columns: usize,
    known: bool,
    hides_values: bool,
    /// The memory for what reading a line leaves behind.
    scratch: pg_sys::MemoryContext,
}

impl CopyInput {
    /// Opens the input, and tells the client to send.
    ///
    /// # Safety
    /// `parse` must be the statement's parse state for the table, and outlive the input.
    pub unsafe fn begin(statement: &Statement, table: Rel, parse: &ParseState, columns: usize) -> Self {
        // SAFETY: `parse` is the statement's state for the open `table`. `feed` is null or outlives the input, and `is_known` follows no pointer of the new state.
        unsafe {
            let scratch = new_context(pg_sys::CurrentMemoryContext, c"Orochi COPY");
            if let Some(feed) = statement.feed.as_ref().copied() {
                assert!(feed.table().oid() == table.oid(), "the COPY target name now resolves to a different table");
                return Self {
                    state: std::ptr::null_mut(),
                    feed: Some(feed),
                    columns,
                    known: false,
                    hides_values: false,
                    scratch,
                };
            }
            let state = statement.begin(table, parse, std::ptr::null_mut());
            let known = (*state.cast::<CopyState>()).is_known(table, columns);
            Self { state, feed: None, columns, known, hides_values: false, scratch }
        }
    }

    /// Whether lines can be had from it, and not only rows.
    pub fn has_lines(&self) -> bool {
        self.known
    }

    /// Its batches of datums, if it has them instead of lines.
    pub fn batches(&self) -> Option<&super::TypedRows<'_>> {
        self.feed?.batches()
    }

    /// How many fields a line is to have.
    pub fn columns(&self) -> usize {
        self.columns
    }

    /// Reads a row into the target's slot and checks the table's constraints; false at the end of the input.
    pub fn next_row(&mut self, target: &mut RowTarget) -> bool {
        self.in_context(|input| {
            let context = target.expressions();
            // SAFETY: the slot is for rows of the table; NextCopyFrom sets all values.
            unsafe { target.next_row(|slot| input.next_values(context, slot)) }
        })
    }

    /// Reads a row's values into a slot; false at the end of the input.
    ///
    /// # Safety
    /// The slot must be virtual and empty, and for rows of the table; the current memory context has to live as long as the values.
    pub unsafe fn next_values(&mut self, context: *mut pg_sys::ExprContext, slot: *mut pg_sys::TupleTableSlot) -> bool {
        // SAFETY: both write one value for each attribute of the table, which the slot has room for.
        unsafe {
            match self.feed {
                Some(feed) => feed.next(context, slot),
                None => pg_sys::NextCopyFrom(self.state, context, (*slot).tts_values, (*slot).tts_isnull),
            }
        }
    }

    /// Whether the row last read is a wrong one that ON_ERROR leaves out. It is counted then.
    pub fn skips_row(&mut self) -> Result<bool, OrochiError> {
        let Some((skipped, most)) = self.try_state().and_then(CopyState::skip) else { return Ok(false) };
        if skipped > most {
            return Err(OrochiError::OperationFailed {
                what: format!("skipped more than REJECT_LIMIT ({most}) rows due to data type incompatibility"),
                sqlstate: pgrx::PgSqlErrorCode::ERRCODE_INVALID_TEXT_REPRESENTATION,
                detail: "No row has been stored.".into(),
                hint: None,
            });
        }
        Ok(true)
    }

    /// Says how many those were, as COPY does.
    pub fn report_skipped(&mut self) {
        match self.try_state().map_or(0, |state| state.skipped_to_report()) {
            0 => {}
            1 => pgrx::notice!("1 row was skipped due to data type incompatibility"),
            rows => pgrx::notice!("{rows} rows were skipped due to data type incompatibility"),
        }
    }

    /// Runs `body` with COPY's error context.
    pub fn in_context<R>(&mut self, body: impl FnOnce(&mut Self) -> R) -> R {
        if self.feed.is_some() || self.hides_values && !self.known {
            return body(self);
        }
        let describe = if self.hides_values { describe_line_number } else { CopyFromErrorCallback };
        with_callback(describe, self.state, || body(self))
    }

    /// Keeps the input out of the errors of [`Self::in_context`]. Lines from a coordinator include defaults, which the user may not read.
    pub fn hide_values(&mut self) {
        self.hides_values = true;
    }

    /// The state, if its layout is known.
    fn try_state(&mut self) -> Option<&mut CopyState> {
        // SAFETY: `known` is set only for a non-null state with the layout of `CopyState`, which lives until `end`.
        self.known.then(|| unsafe { &mut *self.state.cast::<CopyState>() })
    }

    /// Whether defaults may look at the table, as far as can be told.
    pub fn has_volatile_defaults(&mut self) -> bool {
        if let Some(feed) = self.feed {
            return feed.has_volatile_defaults();
        }
        self.try_state().is_none_or(|state| state.volatile_defexprs)
    }

    /// Number and bytes of the line last read.
    pub fn place(&mut self) -> (u64, usize) {
        if let Some(feed) = self.feed {
            return feed.position();
        }
        self.try_state().map_or((0, 0), |state| (state.cur_lineno, usize::try_from(state.line_buf.len).unwrap_or(0)))
    }

    // PRIVATE: [executor] Sets COPY's line number, so that an error names an earlier line.
    // Check: `CopyFromErrorCallback`.
    /// Runs `body`, whose errors are those of the lines that it names, and not of the one last read.
    pub fn at_lines(&mut self, body: impl FnOnce(&mut dyn FnMut(u64))) {
        if let Some(feed) = self.feed {
            let before = feed.blame(Blame::Unknown);
            body(&mut |line| _ = feed.blame(Blame::Row(line as usize)));
            feed.blame(before);
            return;
        }
        let before = self.try_state().map(|state| (state.cur_lineno, std::mem::take(&mut state.line_buf_valid)));
        body(&mut |line| {
            if let Some(state) = self.try_state() {
                state.cur_lineno = line;
            }
        });
        if let (Some(state), Some(before)) = (self.try_state(), before) {
            (state.cur_lineno, state.line_buf_valid) = before;
        }
    }

    /// Runs `body` as if an earlier line had been read last.
    pub fn at_line(&mut self, line: u64, body: impl FnOnce(&mut Self)) {
        if let Some(feed) = self.feed {
            let before = feed.blame(Blame::Row(line as usize));
            body(self);
            feed.blame(before);
            return;
        }
        let before = self
            .try_state()
            .map(|state| (std::mem::replace(&mut state.cur_lineno, line), std::mem::take(&mut state.line_buf_valid)));
        body(self);
        if let (Some(state), Some(before)) = (self.try_state(), before) {
            (state.cur_lineno, state.line_buf_valid) = before;
        }
    }

    /// Reads a line; `None` at the end of the input. Requires [`Self::has_lines`].
    pub fn next_line(&mut self) -> Option<Line<'_>> {
        let (mut fields, mut count): (*mut *mut c_char, c_int) = (std::ptr::null_mut(), 0);
        let state = self.state;
        let found = in_context(state, || {
            // SAFETY: callers have checked `has_lines`, so `state` is an open COPY in text or CSV format. `scratch` lives until `end`.
            unsafe {
                let old = pg_sys::MemoryContextSwitchTo(self.scratch);
                let found = pg_sys::NextCopyFromRawFields(state, &mut fields, &mut count);
                pg_sys::MemoryContextSwitchTo(old);
                found
            }
        });
        if !found {
            return None;
        }
        // SAFETY: `has_lines` implies the layout of `CopyState`. The fields and the line are valid until the next read, which the borrow prevents.
        unsafe {
            let state = &*self.state.cast::<CopyState>();
            let fields = match usize::try_from(count) {
                Ok(count @ 1..) => std::slice::from_raw_parts(fields, count),
                _ => &[],
            };
            Some(Line { number: state.cur_lineno, fields, text: CStr::from_ptr(state.line_buf.data) })
        }
    }

    /// Reads the fields of a line of text, `None` for NULL. Unlike [`Self::next_line`], it keeps the line out of errors.
    pub fn next_fields(&mut self) -> Option<impl ExactSizeIterator<Item = Option<&CStr>>> {
        let (mut fields, mut count): (*mut *mut c_char, c_int) = (std::ptr::null_mut(), 0);
        // SAFETY: the input is open. COPY returns `count` null or terminated fields, and keeps them until the next line is read.
        unsafe {
            let found = pg_sys::NextCopyFromRawFields(self.state, &mut fields, &mut count);
            let fields = (0..count as usize).map(move |index| *fields.add(index));
            found.then_some(fields.map(|field| (!field.is_null()).then(|| CStr::from_ptr(field))))
        }
    }

    /// Frees what reading lines has left behind.
    pub fn tidy(&mut self) {
        // SAFETY: `scratch` lives until `end`, and no `Line` is borrowed during this call.
        unsafe { pg_sys::MemoryContextReset(self.scratch) }
    }

    /// Shows the number of rows so far in `pg_stat_progress_copy`.
    pub fn report_rows(&self, rows: u64) {
        // SAFETY: COPY has begun to report progress.
        unsafe {
            pg_sys::pgstat_progress_update_param(pg_sys::PROGRESS_COPY_TUPLES_PROCESSED as c_int, rows as i64);
        }
    }

    /// Closes the input.
    pub fn end(self) {
        // SAFETY: `state` is an open COPY unless there is a feed. Consuming `self` frees it and `scratch` once.
        unsafe {
            if self.feed.is_none() {
                pg_sys::EndCopyFrom(self.state);
            }
            pg_sys::MemoryContextDelete(self.scratch);
        }
    }
}

/// Restores the error context stack, also while unwinding: a Rust error is reported after its frames are gone.
struct PreviousContext(*mut pg_sys::ErrorContextCallback);

impl Drop for PreviousContext {
    fn drop(&mut self) {
        // SAFETY: the saved entry is null, or belongs to an enclosing frame.
        unsafe { pg_sys::error_context_stack = self.0 };
    }
}

/// Runs `body` with COPY's error context.
fn in_context<R>(state: pg_sys::CopyFromState, body: impl FnOnce() -> R) -> R {
    with_callback(CopyFromErrorCallback, state, body)
}

unsafe extern "C-unwind" fn describe_line_number(state: *mut c_void) {
    // SAFETY: installed only with the state of an open COPY whose layout is known.
    unsafe { CopyState::without_values(state.cast(), || CopyFromErrorCallback(state)) }
}

fn with_callback<R>(
    describe: unsafe extern "C-unwind" fn(*mut c_void),
    state: pg_sys::CopyFromState,
    body: impl FnOnce() -> R,
) -> R {
    // SAFETY: `_before` removes `callback` from the error context stack before it goes out of scope, also while unwinding.
    unsafe {
        let previous = pg_sys::error_context_stack;
        let mut callback = pg_sys::ErrorContextCallback { previous, callback: Some(describe), arg: state.cast() };
        let _before = PreviousContext(previous);
        pg_sys::error_context_stack = &mut callback;
        body()
    }
}
