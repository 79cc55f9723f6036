//! Batches of datums as the input of a COPY.

use super::Blame;
use super::row_source::{RowSource, prepare_default};
use super::{Converter, InputPosition, Statement};
use crate::catalog::columns::{self, Type};
use crate::error::OrochiError;
use crate::node::NodeRef;
use crate::types::encoding;
use crate::{Rel, check_for_interrupts, pg_sys};
use orochi_formats::datums::{Batch, Target};
use std::cell::RefCell;

/// # Safety
/// Batches must have the statement's columns, and their datums the [`binary_format`] of each.
pub unsafe trait BatchSource {
    /// A batch that has rows, or `None` from the end on.
    fn next_batch(&mut self) -> Option<Batch<'_>>;
}

/// Domains go through their input function, which checks their constraints.
pub fn binary_format(kind: Type) -> Target {
    let digits = u32::try_from(kind.typmod).unwrap_or(6);
    let length = usize::try_from(kind.typmod - pg_sys::VARHDRSZ as i32).ok();
    match kind.oid {
        pg_sys::BOOLOID => Target::Boolean,
        pg_sys::INT2OID | pg_sys::INT4OID | pg_sys::INT8OID => Target::Integer { bits: 8 * kind.length as u32 },
        pg_sys::FLOAT4OID => Target::Float4,
        pg_sys::FLOAT8OID => Target::Float8,
        pg_sys::NUMERICOID => Target::Numeric(precision_and_scale(kind.typmod)),
        pg_sys::DATEOID => Target::Date,
        pg_sys::TIMEOID => Target::Time { digits },
        pg_sys::TIMESTAMPOID => Target::Timestamp { digits, has_zone: false },
        pg_sys::TIMESTAMPTZOID => Target::Timestamp { digits, has_zone: true },
        pg_sys::TEXTOID | pg_sys::VARCHAROID | pg_sys::BPCHAROID if encoding::database_is_utf8() => Target::String {
            length: length.unwrap_or(usize::MAX),
            is_padded: kind.oid == pg_sys::BPCHAROID && length.is_some(),
        },
        pg_sys::BYTEAOID => Target::Bytea,
        pg_sys::UUIDOID => Target::Uuid,
        _ if matches!(kind.base().oid, pg_sys::JSONOID | pg_sys::JSONBOID) => Target::Json,
        _ => Target::Other,
    }
}

/// The modifier of `numeric` has the precision in its upper half, and the signed scale in its lowest 11 bits.
pub fn precision_and_scale(typmod: i32) -> Option<(u32, i32)> {
    let packed = u32::try_from(typmod - pg_sys::VARHDRSZ as i32).ok()?;
    Some((packed >> 16, packed.cast_signed() << 21 >> 21))
}

pub struct TypedRows<'r> {
    table: Rel<'r>,
    state: RefCell<State>,
}

struct State {
    /// Borrows from `source`, and is discarded before that is used again.
    batch: Batch<'static>,
    source: Box<dyn BatchSource>,
    next_row: usize,
    row_bytes: usize,
    converter: Converter,
    place: Box<InputPosition>,
    /// By attribute index.
    defaults: Vec<(usize, *mut pg_sys::ExprState)>,
    /// Null if all rows are wanted.
    filter: *mut pg_sys::ExprState,
    is_volatile: bool,
    /// Lasts for the statement.
    memory: pg_sys::MemoryContext,
}

impl<'r> TypedRows<'r> {
    /// Passes `execute` the statement with this input. `table` is its open table.
    pub fn feed(
        statement: &Statement,
        table: Rel<'r>,
        source: Box<dyn BatchSource>,
        execute: impl FnOnce(&Statement, &Self) -> u64,
    ) -> u64 {
        let (listed, mut is_volatile) = (statement.columns(table), false);
        let omitted =
            columns::insertable(table).into_iter().filter(|it| !listed.contains(&it.number) && !it.is_default_null);
        // SAFETY: the table stays open, and the current memory context alive, until this function returns.
        let (defaults, converter, memory) = unsafe {
            let defaults = omitted
                .filter_map(|it| Some((it.number as usize - 1, prepare_default(it.default?, table, &mut is_volatile))));
            (defaults.collect(), Converter::new(table, &listed), pg_sys::CurrentMemoryContext)
        };
        let (batch, filter, mut place) = (Batch::default(), std::ptr::null_mut(), InputPosition::new(table.c_name()));
        place.enter();
        let state =
            State { batch, source, next_row: 0, row_bytes: 0, converter, place, defaults, filter, is_volatile, memory };
        let rows = Self { table, state: state.into() };
        let feed: &dyn RowSource = &rows;
        // SAFETY: the feed outlives the call.
        let count = execute(&unsafe { statement.with_options(Vec::new()).with_feed(&feed) }, &rows);
        rows.state.borrow_mut().place.leave();
        count
    }

    /// Applies the statement's WHERE clause, for consumers that do not.
    pub fn filter(&self, statement: &Statement) {
        let (condition, mut state) =
            (statement.parse_state(self.table, &[]).condition(statement), self.state.borrow_mut());
        // SAFETY: the condition is a list of planned clauses, or null.
        unsafe {
            state.is_volatile |= NodeRef::new(condition).is_some_and(NodeRef::is_volatile);
            state.filter = pg_sys::ExecInitQual(condition, std::ptr::null_mut());
        }
    }

    /// Appends up to `limit` rows to a message for [`Batch::decode`], and returns their number, which is 0 at the end.
    pub fn encode(&self, limit: u32, message: &mut Vec<u8>) -> u32 {
        let state = &mut *self.state.borrow_mut();
        state.place.set(0, None);
        if !state.has_row() {
            return 0;
        }
        let rows = state.next_row..state.batch.rows.min(state.next_row + limit as usize);
        if state.batch.encode(rows.clone(), message).is_err() {
            OrochiError::OutOfMemory { detail: "Failed to allocate a batch of input rows.".into() }.raise();
        }
        state.next_row = rows.end;
        rows.len() as u32
    }
}

impl State {
    #[inline]
    fn has_row(&mut self) -> bool {
        self.next_row < self.batch.rows || self.advance()
    }

    fn advance(&mut self) -> bool {
        check_for_interrupts();
        (self.batch, self.next_row) = (Batch::default(), 0);
        self.place.set(0, None);
        // SAFETY: the context is alive. The source is boxed, and untouched until the batch is discarded above.
        let batch = unsafe {
            let before = pg_sys::MemoryContextSwitchTo(self.memory);
            let batch = (*std::ptr::from_mut(&mut *self.source)).next_batch();
            pg_sys::MemoryContextSwitchTo(before);
            batch
        };
        self.batch = batch.inspect(|batch| self.place.begin_batch(batch)).unwrap_or_default();
        self.batch.rows > 0
    }
}

impl RowSource for TypedRows<'_> {
    fn table(&self) -> Rel<'_> {
        self.table
    }

    fn has_volatile_defaults(&self) -> bool {
        self.state.borrow().is_volatile
    }

    fn position(&self) -> (u64, usize) {
        let state = self.state.borrow();
        (state.place.line(), state.row_bytes)
    }

    fn blame(&self, blame: Blame) -> Blame {
        let before = Blame::Row(self.position().0 as usize);
        self.state.borrow_mut().place.set(if let Blame::Row(row) = blame { row as u64 } else { 0 }, None);
        before
    }

    unsafe fn next(&self, context: *mut pg_sys::ExprContext, slot: *mut pg_sys::TupleTableSlot) -> bool {
        let state = &mut *self.state.borrow_mut();
        while state.has_row() {
            // SAFETY: batch, defaults and filter are for the slot's table. Clearing a slot that owns nothing leaves its values.
            unsafe {
                state.row_bytes = state.converter.fill_datums(&state.batch, state.next_row, &mut state.place, slot);
                state.next_row += 1;
                for &(index, default) in &state.defaults {
                    *(*slot).tts_values.add(index) =
                        pg_sys::ExecEvalExprSwitchContext(default, context, (*slot).tts_isnull.add(index));
                }
                if state.filter.is_null() {
                    return true;
                }
                ((*context).ecxt_scantuple, (*slot).tts_tableOid) =
                    (pg_sys::ExecStoreVirtualTuple(slot), self.table.oid());
                let qualifies = pg_sys::ExecEvalExprSwitchContext(state.filter, context, &mut false).value() != 0;
                pg_sys::ExecClearTuple(slot);
                if qualifies {
                    return true;
                }
                pg_sys::MemoryContextReset((*context).ecxt_per_tuple_memory);
            }
        }
        false
    }

    fn batches(&self) -> Option<&Self> {
        let state = self.state.borrow();
        (state.filter.is_null() && state.defaults.is_empty()).then_some(self)
    }
}
