//! Produces the results of a set-returning function for the rows of a batch, natively or through the executor.

use super::elements::{ArrayCursor, JsonbCursor, Layout};
use crate::execution::batch_bytes::{MAX_BYTES, may_be_wide};
use crate::execution::expression::{Datums, Gatherer};
use crate::pg::check_for_interrupts;
use crate::pg::error::OrochiError;
use crate::pg::node::{Ref, children, list_of};
use crate::pg::pg_sys::{self, ExprContext, FuncExpr, PlanState};
use orochi_encoding::{Physical, Selection};
use orochi_kernels::batch::{Bytes, Column, Kind, MAX_ROWS, Values};
use std::rc::Rc;

/// A column of the function: [`ORDINALITY`], [`SCALAR`], or the attribute number in its record.
pub type Field = i32;
pub const ORDINALITY: Field = -1;
pub const SCALAR: Field = 0;

#[derive(Clone, Copy)]
enum Native {
    Array(Layout),
    Jsonb { as_text: bool },
    Series,
}

/// The progress within one input row.
enum Cursor {
    Array(ArrayCursor),
    Jsonb(JsonbCursor),
    Series(std::ops::RangeInclusive<i64>),
    Executor,
}

/// The results for each dictionary entry of the first argument.
struct Dictionary {
    codes: Rc<[u16]>,
    /// Where the results of each entry start, and where the last end.
    offsets: Vec<u32>,
    results: Vec<Rc<Column>>,
}

/// The input row of each result, and a column for each field.
type Results = (Vec<u32>, Vec<Rc<Column>>);

/// The calls for one input batch.
pub struct Calls {
    arguments: Vec<Rc<Column>>,
    /// Converted when the executor first needs them.
    datums: Vec<Datums>,
    rows: Selection,
    row: Option<usize>,
    cursor: Option<Cursor>,
    dictionary: Option<Dictionary>,
    ordinality: i64,
}

impl Calls {
    fn new(arguments: Vec<Rc<Column>>, rows: Selection) -> Self {
        Self {
            arguments,
            datums: Vec::new(),
            rows,
            row: rows.at_or_after(0),
            cursor: None,
            dictionary: None,
            ordinality: 0,
        }
    }

    fn next_from_dictionary(&mut self) -> Option<Results> {
        let Dictionary { codes, offsets, results } = self.dictionary.as_ref()?;
        let (mut sources, mut picks) = (Vec::with_capacity(MAX_ROWS), Vec::with_capacity(MAX_ROWS));
        for row in self.rows.and_not(&Selection::first(self.row.take()?)).iter() {
            let range = offsets[usize::from(codes[row])]..offsets[usize::from(codes[row]) + 1];
            if picks.len() + range.len() > MAX_ROWS {
                self.row = Some(row);
                break;
            }
            for pick in range {
                sources.push(row as u32);
                picks.push(pick);
            }
        }
        Some((sources, results.iter().map(|column| Rc::new(column.take(&picks))).collect()))
    }

    pub fn is_done(&self) -> bool {
        self.row.is_none()
    }
}

/// Invariant: the pointers belong to the executor state of the node that owns this value.
pub struct SetFunction {
    native: Option<Native>,
    pub is_strict: bool,
    fields: Vec<(Field, Kind)>,
    /// The call, with the columns of the context's scan tuple as arguments.
    state: *mut pg_sys::SetExprState,
    /// Its memory is reset for each result.
    context: *mut ExprContext,
    /// Its memory is reset for each input row.
    row_context: *mut ExprContext,
}

/// Whether a function usually runs without the executor.
pub fn is_native(call: Ref<FuncExpr>) -> bool {
    native(call).is_some()
}

fn native(call: Ref<FuncExpr>) -> Option<Native> {
    Some(match call.funcid.to_u32() {
        pg_sys::F_UNNEST_ANYARRAY => {
            let (mut len, mut by_value, mut align) = (0, false, 0);
            // SAFETY: the type exists, and the pointers are to locals.
            unsafe { pg_sys::get_typlenbyvalalign(call.funcresulttype, &mut len, &mut by_value, &mut align) };
            let physical =
                if len == -1 { Physical::Varlena { align: 4 } } else { Physical::Fixed { len: len.try_into().ok()? } };
            Native::Array(Layout { physical, align: 1 << b"csid".iter().position(|code| *code == align as u8)? })
        }
        pg_sys::F_JSONB_ARRAY_ELEMENTS => Native::Jsonb { as_text: false },
        pg_sys::F_JSONB_ARRAY_ELEMENTS_TEXT => Native::Jsonb { as_text: true },
        pg_sys::F_GENERATE_SERIES_INT4_INT4 | pg_sys::F_GENERATE_SERIES_INT8_INT8 => Native::Series,
        _ => return None,
    })
}

impl SetFunction {
    /// Also checks the EXECUTE privilege. A scalar function's first field must be [`SCALAR`].
    ///
    /// # Safety
    /// `parent` must be in its begin callback and own the result. The kinds must be those of the fields.
    pub unsafe fn new(call: Ref<FuncExpr>, fields: Vec<(Field, Kind)>, parent: *mut PlanState) -> Self {
        let arguments = list_of(
            children!(call.args).into_iter().zip(1..).map(|(value, number)| value.as_column(pg_sys::INDEX_VAR, number)),
        );
        // SAFETY: everything is allocated in the query's context. Without a parent, the arguments assume nothing about their slot.
        unsafe {
            let estate = (*parent).state;
            let (context, row_context) = (pg_sys::CreateExprContext(estate), pg_sys::CreateExprContext(estate));
            (*context).ecxt_scantuple = pg_sys::ExecInitExtraTupleSlot(
                estate,
                pg_sys::ExecTypeFromExprList(arguments),
                &raw const pg_sys::TTSOpsVirtual,
            );
            pg_sys::ExecStoreAllNullTuple((*context).ecxt_scantuple);
            let state = pg_sys::ExecInitFunctionResultSet(
                Ref::alloc(FuncExpr { args: arguments, ..*call }).raw().cast(),
                context,
                std::ptr::null_mut(),
            );
            Self { native: native(call), is_strict: (*state).func.fn_strict, fields, state, context, row_context }
        }
    }

    /// Abandons the current call.
    pub fn restart(&mut self) {
        // SAFETY: the context is valid by the type's invariant.
        unsafe { pg_sys::ReScanExprContext(self.context) };
    }

    /// Starts a batch. If only a dictionary-encoded first argument varies, the function is called once per entry.
    pub fn calls(&mut self, arguments: Vec<Rc<Column>>, rows: Selection) -> Result<Calls, OrochiError> {
        let mut calls = Calls::new(arguments, rows);
        let [first, others @ ..] = calls.arguments.as_slice() else { return Ok(calls) };
        let is_only = first.nulls.and(&rows).is_empty() && !first.same && others.iter().all(|argument| argument.same);
        let Some(bytes @ Bytes { codes: Some(codes), .. }) =
            first.bytes().filter(|bytes| is_only && bytes.starts.len() * 2 <= rows.count())
        else {
            return Ok(calls);
        };
        let entries = Column {
            values: Values::Bytes(Bytes { codes: None, ..bytes.clone() }),
            nulls: Selection::none(),
            same: false,
        };
        let mut entry_calls = Calls::new([&[Rc::new(entries)], others].concat(), bytes.used_entries(&rows));
        let (sources, mut results) = self.next(&mut entry_calls)?;
        if !entry_calls.is_done() || results.iter().any(|column| may_be_wide(column)) {
            self.restart();
            return Ok(calls);
        }
        for column in results.iter_mut().filter(|column| column.nulls.is_empty()) {
            if let Values::Bytes(bytes) = &mut Rc::make_mut(column).values {
                bytes.codes.get_or_insert_with(|| (0..sources.len() as u16).collect());
            }
        }
        let offsets = (0..=bytes.starts.len() as u32)
            .map(|entry| sources.partition_point(|source| *source < entry) as u32)
            .collect();
        calls.dictionary = Some(Dictionary { codes: codes.clone(), offsets, results });
        Ok(calls)
    }

    /// Up to a batch of results.
    pub fn next(&mut self, calls: &mut Calls) -> Result<Results, OrochiError> {
        if let Some(results) = calls.next_from_dictionary() {
            return Ok(results);
        }
        let mut out: Vec<_> = self.fields.iter().map(|(_, kind)| Gatherer::new(*kind)).collect();
        let (mut sources, mut ordinals, mut scratch) =
            (Vec::with_capacity(MAX_ROWS), Vec::with_capacity(MAX_ROWS), Vec::new());
        let first = calls.arguments.first().filter(|_| self.native.is_some()).cloned();
        'batch: while let Some(row) = calls.row {
            let content = first
                .as_ref()
                .and_then(|column| column.bytes().map(|bytes| bytes.content(bytes.entry(column.place(row)))))
                .unwrap_or_default();
            let mut cursor = calls.cursor.take().unwrap_or_else(|| self.begin(calls, row, content));
            while self.advance(&mut cursor, content, &mut scratch, &mut out)? {
                calls.ordinality += 1;
                sources.push(row as u32);
                ordinals.push(calls.ordinality);
                if sources.len() == MAX_ROWS || out.iter().any(|values| values.memory() > MAX_BYTES) {
                    calls.cursor = Some(cursor);
                    break 'batch;
                }
            }
            (calls.row, calls.ordinality) = (calls.rows.at_or_after(row + 1), 0);
        }
        let ordinals =
            Rc::new(Column { values: Values::Words(ordinals.into()), nulls: Selection::none(), same: false });
        let columns = self.fields.iter().zip(out).map(|((field, _), values)| {
            if *field == ORDINALITY { Ok(ordinals.clone()) } else { values.finish().map(Rc::new) }
        });
        Ok((sources, columns.collect::<Result<_, _>>()?))
    }

    fn begin(&mut self, calls: &mut Calls, row: usize, content: &[u8]) -> Cursor {
        let integer = |number: usize| Some(calls.arguments.get(number)?.words()?.get(row));
        let native = self.native.and_then(|native| match native {
            Native::Array(layout) => Some(Cursor::Array(ArrayCursor::new(content, layout))),
            Native::Jsonb { as_text } => JsonbCursor::new(content, as_text).map(Cursor::Jsonb),
            Native::Series => Some(Cursor::Series(integer(0)?..=integer(1)?)),
        });
        if let Some(cursor) = native {
            return cursor;
        }
        if calls.datums.is_empty() {
            let len = calls.rows.before(MAX_ROWS).map_or(0, |last| last + 1);
            calls.datums = calls.arguments.iter().map(|column| Datums::new(column, &calls.rows, len)).collect();
        }
        // SAFETY: the previous call has ended. The slot has a column for each argument, and `calls` keeps the values alive.
        unsafe {
            pg_sys::MemoryContextReset((*self.row_context).ecxt_per_tuple_memory);
            let slot = &*(*self.context).ecxt_scantuple;
            for (number, (column, datums)) in calls.arguments.iter().zip(&calls.datums).enumerate() {
                (*slot.tts_values.add(number), *slot.tts_isnull.add(number)) = (datums.get(row), column.is_null(row));
            }
        }
        Cursor::Executor
    }

    /// Appends the next result of a call; false at its end.
    #[inline]
    fn advance(
        &mut self,
        cursor: &mut Cursor,
        content: &[u8],
        scratch: &mut Vec<u8>,
        out: &mut [Gatherer],
    ) -> Result<bool, OrochiError> {
        match cursor {
            Cursor::Array(array) => array.next(content, &mut out[0]),
            Cursor::Jsonb(array) => array.next(content, scratch, &mut out[0]),
            Cursor::Series(series) => {
                series.next().map_or(Ok(false), |value| out[0].push_stored(&value.to_le_bytes()).map(|()| true))
            }
            Cursor::Executor => {
                let status = self.execute(out)?;
                if status == pg_sys::ExprDoneCond::ExprSingleResult {
                    *cursor = Cursor::Series(std::ops::RangeInclusive::new(1, 0));
                }
                Ok(status != pg_sys::ExprDoneCond::ExprEndResult)
            }
        }
    }

    fn execute(&mut self, out: &mut [Gatherer]) -> Result<pg_sys::ExprDoneCond::Type, OrochiError> {
        check_for_interrupts();
        let (mut is_null, mut status) = (false, pg_sys::ExprDoneCond::ExprEndResult);
        // SAFETY: the protocol is that of ProjectSet. Each result is copied before its memory is reset, into a column of its kind.
        unsafe {
            pg_sys::MemoryContextReset((*self.context).ecxt_per_tuple_memory);
            let old = pg_sys::MemoryContextSwitchTo((*self.context).ecxt_per_tuple_memory);
            let result = pg_sys::ExecMakeFunctionResultSet(
                self.state,
                self.context,
                (*self.row_context).ecxt_per_tuple_memory,
                &mut is_null,
                &mut status,
            );
            let has_result = status != pg_sys::ExprDoneCond::ExprEndResult;
            let pushed =
                self.fields.iter().zip(out).filter(|((field, _), _)| has_result && *field != ORDINALITY).try_for_each(
                    |((field, _), out)| {
                        let (mut value, mut is_null) = (result, is_null);
                        if *field != SCALAR && !is_null {
                            value = pg_sys::GetAttributeByNum(
                                pg_sys::pg_detoast_datum(result.cast_mut_ptr()).cast(),
                                *field as i16,
                                &mut is_null,
                            );
                        }
                        out.push((!is_null).then_some(value))
                    },
                );
            pg_sys::MemoryContextSwitchTo(old);
            pushed.map(|()| status)
        }
    }
}
