//! Produces the results of a set-returning function for the rows of a batch, natively or through the executor.

use super::elements::{ArrayCursor, JsonbCursor, Layout};
use crate::execution::batch_bytes::{MAX_BYTES, may_be_wide};
use crate::execution::expression::{Datums, Gatherer};
use crate::pg::catalog::types::TypeLayout;
use crate::pg::check_for_interrupts;
use crate::pg::error::OrochiError;
use crate::pg::executor::Executor;
use crate::pg::executor::set_call::SetCall;
use crate::pg::node::Ref;
use crate::pg::pg_sys::{self, FuncExpr};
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

pub struct SetFunction {
    native: Option<Native>,
    pub is_strict: bool,
    fields: Vec<(Field, Kind)>,
    call: SetCall,
}

/// Whether a function usually runs without the executor.
pub fn is_native(call: Ref<FuncExpr>) -> bool {
    native(call).is_some()
}

fn native(call: Ref<FuncExpr>) -> Option<Native> {
    Some(match call.funcid.to_u32() {
        pg_sys::F_UNNEST_ANYARRAY => {
            let TypeLayout { len, align, .. } = TypeLayout::of(call.funcresulttype);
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
    /// The fields and their kinds must be those of the call's result.
    pub unsafe fn new(expression: Ref<FuncExpr>, fields: Vec<(Field, Kind)>, executor: Executor) -> Self {
        let call = SetCall::new(expression, executor);
        Self { native: native(expression), is_strict: call.is_strict(), fields, call }
    }

    /// Abandons the current call.
    pub fn restart(&mut self) {
        self.call.restart();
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
        let values = calls
            .arguments
            .iter()
            .zip(&calls.datums)
            .map(|(column, datums)| (!column.is_null(row)).then(|| datums.get(row)));
        // SAFETY: the previous call has ended, and `calls` keeps the arguments alive.
        unsafe { self.call.start(values) };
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
                let Some(is_last) = self.execute(out)? else { return Ok(false) };
                if is_last {
                    *cursor = Cursor::Series(std::ops::RangeInclusive::new(1, 0));
                }
                Ok(true)
            }
        }
    }

    /// Appends the executor's next result, and says whether it is known to be the last. `None` at the end.
    fn execute(&mut self, out: &mut [Gatherer]) -> Result<Option<bool>, OrochiError> {
        check_for_interrupts();
        let mut columns =
            self.fields.iter().map(|(field, _)| *field).zip(out).filter(|(field, _)| *field != ORDINALITY);
        let step = self.call.next(|result| {
            // SAFETY: only records have numbered fields, and each gatherer has the kind of its field.
            columns.try_for_each(|(field, out)| unsafe {
                let Some(record) = result.filter(|_| field != SCALAR) else { return out.push(result) };
                let (record, mut is_null) = (pg_sys::pg_detoast_datum(record.cast_mut_ptr()), false);
                let value = pg_sys::GetAttributeByNum(record.cast(), field as i16, &mut is_null);
                out.push((!is_null).then_some(value))
            })
        });
        step.map(|(pushed, is_last)| pushed.map(|()| is_last)).transpose()
    }
}
