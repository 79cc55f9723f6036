//! The rows that nodes have returned. They are buffered until the scan ends, beyond `work_mem` in a temporary file.

use super::{numeric_state, remote_row};
use crate::cluster::codec::{Decoder, Encoder};
use crate::cluster::connection::Shape;
use crate::cluster::map::NodeId;
use crate::cluster::read::remote_query::{ColumnFormat, Locking, RemoteQuery};
use crate::cluster::row_location::shard_number;
use crate::pg::client::libpq::Answer;
use crate::pg::error::OrochiError;
use crate::pg::executor::values;
use crate::pg::memory::new_context;
use crate::pg::pg_sys::{self, Datum, ItemPointerData, Oid, TupleDesc, TupleTableSlot, Tuplestorestate};
use crate::pg::{catalog, compat};
use pgrx::IntoDatum;
use std::ffi::CStr;

struct Column {
    /// In the scan's rows, counted from 0.
    position: usize,
    format: ColumnFormat,
    /// The type of the value, or of the sum.
    kind: Oid,
    decoder: Decoder,
}

/// Invariant: the descriptor, the store and the memory context live until [`RowBuffer::end`] or the end of the query.
pub struct RowBuffer {
    store: *mut Tuplestorestate,
    descriptor: TupleDesc,
    row_memory: pg_sys::MemoryContext,
    columns: Vec<Column>,
    values: Vec<Datum>,
    nulls: Vec<bool>,
    /// The table and its reader, if rows are yet to be locked or rechecked.
    locked_table: Option<(Oid, Oid)>,
    /// Then the shard number and the ctid of each row.
    locations: Vec<(u32, ItemPointerData)>,
    stored: usize,
    /// The number of the current row, counted from 1.
    returned: usize,
}

impl RowBuffer {
    /// # Safety
    /// The current memory context must be the query's, and `descriptor` that of the scan's rows.
    pub unsafe fn new(descriptor: TupleDesc, query: &RemoteQuery) -> Self {
        // SAFETY: reads a setting, and the other constructor has the same requirements.
        unsafe { Self::with_memory(descriptor, query, pg_sys::work_mem) }
    }

    /// # Safety
    /// As for [`Self::new`].
    pub unsafe fn with_memory(descriptor: TupleDesc, query: &RemoteQuery, kilobytes: i32) -> Self {
        // SAFETY: the scan slot keeps its descriptor.
        let attributes = unsafe { compat::attributes(descriptor) };
        let columns = query.columns.iter().map(|&(number, format)| {
            let position = number as usize - 1;
            let attribute = &attributes[position];
            let kind = if format == ColumnFormat::Value { attribute.atttypid } else { pg_sys::NUMERICOID };
            Column { position, format, kind, decoder: Decoder::new(kind, attribute.atttypmod) }
        });
        let columns = columns.collect();
        let (values, nulls) =
            attributes.iter().map(filler).map(|value| (value.unwrap_or(Datum::null()), value.is_none())).unzip();
        let locked_table = query.locking.is_some_and(Locking::needs_row_ids).then_some((query.table, query.reader));
        // SAFETY: both are allocated in the query's memory context.
        let (store, row_memory) = unsafe {
            (
                pg_sys::tuplestore_begin_heap(true, false, kilobytes),
                new_context(pg_sys::CurrentMemoryContext, c"Orochi remote row"),
            )
        };
        Self {
            store,
            descriptor,
            row_memory,
            columns,
            values,
            nulls,
            locked_table,
            locations: Vec::new(),
            stored: 0,
            returned: 0,
        }
    }

    pub fn len(&self) -> usize {
        self.stored
    }

    /// Whether a row follows the current one.
    pub fn has_next(&self) -> bool {
        self.returned < self.stored
    }

    /// The types of the columns that nodes send.
    pub fn shape(&self) -> Shape {
        // SAFETY: the type's invariant.
        let attributes = unsafe { compat::attributes(self.descriptor) };
        Shape::of(self.columns.iter().map(|column| &attributes[column.position]))
    }

    /// # Safety
    /// `slot` must hold a row of the remote query.
    pub unsafe fn add_local(&mut self, slot: *mut TupleTableSlot) -> Result<(), OrochiError> {
        // SAFETY: all values are fetched first, and each is converted unless it has the column's representation. A count is a bigint.
        unsafe {
            let attributes = compat::attributes((*slot).tts_tupleDescriptor);
            values::fetch_columns(slot, attributes.len());
            let value = |index: usize| (!*(*slot).tts_isnull.add(index)).then(|| *(*slot).tts_values.add(index));
            let convert = |column: &mut Column, index: usize| match attributes[index].atttypid {
                kind if kind == column.kind || catalog::base_type(kind) == catalog::base_type(column.kind) => {
                    value(index)
                }
                kind => Some(column.decoder.decode(Encoder::new(kind).encode(value(index)?))),
            };
            self.add(convert, |index| value(index).map(|count| count.value() as i64))
        }
    }

    /// # Safety
    /// `slot` must hold a row with the scan's descriptor.
    pub unsafe fn add_scan_row(&mut self, slot: *mut TupleTableSlot) {
        self.stored += 1;
        // SAFETY: the store copies the row.
        unsafe { pg_sys::tuplestore_puttupleslot(self.store, slot) }
    }

    /// # Safety
    /// `slot` must hold a row whose descriptor begins with the scan's.
    pub unsafe fn add_columns_of(&mut self, slot: *mut TupleTableSlot) -> Result<(), OrochiError> {
        // SAFETY: the columns are fetched first, and have the same positions and types in both descriptors.
        unsafe {
            values::fetch_columns(slot, self.values.len());
            let value = |index: usize| (!*(*slot).tts_isnull.add(index)).then(|| *(*slot).tts_values.add(index));
            self.add(|column, _| value(column.position), |_| None)
        }
    }

    pub fn add_remote(&mut self, answer: &Answer, node: NodeId) -> Result<(), OrochiError> {
        let width = self.columns.iter().map(|column| column.format.width()).sum::<usize>();
        let unexpected = || OrochiError::Internal(format!("node {node} has returned unexpected columns"));
        for row in 0..answer.rows() {
            if answer.columns() != width + if self.locked_table.is_some() { 2 } else { 0 } {
                return Err(unexpected());
            }
            let text = |index| answer.value(row, index).and_then(|text: &CStr| text.to_str().ok());
            if let Some(table) = self.locked_table {
                let (shard, tid) = text(width)
                    .and_then(|shard| shard.parse().ok())
                    .zip(text(width + 1).and_then(parse_tid))
                    .ok_or_else(unexpected)?;
                self.locations.push((shard_number(node, shard, table)?, tid));
            }
            // SAFETY: each value comes from its column's decoder.
            unsafe {
                self.add(
                    |column, index| Some(column.decoder.decode(answer.value(row, index)?)),
                    |index| text(index)?.parse().ok(),
                )?
            };
        }
        Ok(())
    }

    /// Both functions get the index of a result column.
    ///
    /// # Safety
    /// `value` must return values of the column's `kind`.
    unsafe fn add(
        &mut self,
        value: impl Fn(&mut Column, usize) -> Option<Datum>,
        count: impl Fn(usize) -> Option<i64>,
    ) -> Result<(), OrochiError> {
        // SAFETY: a sum is a numeric, and the store copies the row before its memory is reset.
        unsafe {
            let before = pg_sys::MemoryContextSwitchTo(self.row_memory);
            let mut end = 0;
            for column in &mut self.columns {
                end += column.format.width();
                let mut found = value(column, end - 1);
                if let Some(sum) = found.filter(|_| column.format != ColumnFormat::Value) {
                    let sum = pgrx::varlena_to_byte_slice(
                        pg_sys::OidSendFunctionCall(pg_sys::F_NUMERIC_SEND.into(), sum).cast(),
                    );
                    let state = count(end - 2).and_then(|count| numeric_state::state(column.format, count, sum));
                    found = state
                        .ok_or_else(|| OrochiError::Internal("a node has returned a malformed partial sum".into()))?
                        .into_datum();
                }
                (self.values[column.position], self.nulls[column.position]) =
                    (found.unwrap_or(Datum::null()), found.is_none());
            }
            pg_sys::tuplestore_putvalues(
                self.store,
                self.descriptor,
                self.values.as_mut_ptr(),
                self.nulls.as_mut_ptr(),
            );
            pg_sys::MemoryContextSwitchTo(before);
            pg_sys::MemoryContextReset(self.row_memory);
        }
        self.stored += 1;
        Ok(())
    }

    /// Stores the next row in a slot, or clears it. Rows that are to be locked are never read backward.
    ///
    /// # Safety
    /// `slot` must be the scan's, for minimal tuples.
    pub unsafe fn next(&mut self, slot: *mut TupleTableSlot, table: Oid, is_forward: bool) {
        // SAFETY: the slot has the store's descriptor.
        unsafe {
            pg_sys::tuplestore_gettupleslot(self.store, is_forward, false, slot);
            (*slot).tts_tableOid = table;
            if let Some((shard, tid)) = self.locations.get(self.returned) {
                ((*slot).tts_tableOid, (*slot).tts_tid) = (Oid::from(*shard), *tid);
            }
        }
        self.returned =
            if is_forward { (self.returned + 1).min(self.stored + 1) } else { self.returned.saturating_sub(1) };
    }

    /// Copies the last row into a slot. The buffer must not have been read yet.
    ///
    /// # Safety
    /// `slot` must have the buffer's descriptor, and be for minimal tuples.
    pub unsafe fn copy_last(&mut self, slot: *mut TupleTableSlot) {
        // SAFETY: the slot has the store's descriptor, and owns the copy.
        unsafe {
            pg_sys::tuplestore_skiptuples(self.store, self.stored as i64 - 1, true);
            pg_sys::tuplestore_gettupleslot(self.store, true, true, slot);
        }
        self.rewind();
    }

    pub fn rewind(&mut self) {
        self.returned = 0;
        // SAFETY: the type's invariant.
        unsafe { pg_sys::tuplestore_rescan(self.store) }
    }

    /// The scan slot must have been cleared, here and in [`Self::end`].
    pub fn clear(&mut self) {
        (self.stored, self.returned, self.locations) = (0, 0, Vec::new());
        // SAFETY: the type's invariant.
        unsafe { pg_sys::tuplestore_clear(self.store) }
    }

    pub fn end(self) {
        // SAFETY: the type's invariant, until now.
        unsafe { pg_sys::tuplestore_end(self.store) }
    }
}

/// The value of a NOT NULL column that is not fetched. JIT-compiled code trusts the constraint when it looks for later columns.
fn filler(column: &pg_sys::FormData_pg_attribute) -> Option<Datum> {
    // SAFETY: allocates in the current memory context.
    column.attnotnull.then(|| unsafe {
        match column.attlen {
            _ if column.attbyval => Datum::null(),
            -1 => Datum::from(pg_sys::cstring_to_text(c"".as_ptr())),
            length => Datum::from(pg_sys::palloc0(length.max(1) as usize)),
        }
    })
}

fn parse_tid(text: &str) -> Option<ItemPointerData> {
    let (block, offset) = remote_row::parse_tid(text)?;
    let mut tid = ItemPointerData::default();
    pgrx::itemptr::item_pointer_set_all(&mut tid, block, offset);
    Some(tid)
}
