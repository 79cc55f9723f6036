//! The rows that nodes have returned. They are buffered until the scan ends, beyond `work_mem` in a temporary file.

use super::{numeric_state, remote_row};
use crate::cluster::executor::remote_query::{ColumnFormat, Locking, RemoteQuery};
use crate::cluster::executor::row_location::shard_number;
use crate::cluster::metadata::map::NodeId;
use crate::cluster::sys::client::libpq::QueryResult;
use crate::cluster::transport::Shape;
use crate::cluster::transport::codec::{Decoder, Encoder};
use crate::pg::access::tid::Tid;
use crate::pg::catalog;
use crate::pg::catalog::BuiltinType;
use crate::pg::error::OrochiError;
use crate::pg::executor::{Descriptor, Slot, Tuplestore};
use crate::pg::fmgr::function;
use crate::pg::memory::{Context, work_mem_kilobytes};
use crate::pg::pg_sys::{self, Datum, Oid};
use crate::pg::types::varlena;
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
    store: Tuplestore,
    descriptor: Descriptor<'static>,
    row_memory: Context,
    columns: Vec<Column>,
    values: Vec<Datum>,
    nulls: Vec<bool>,
    /// The table and its reader, if rows are yet to be locked or rechecked.
    locked_table: Option<(Oid, Oid)>,
    /// Then the shard number and the ctid of each row.
    locations: Vec<(u32, Tid)>,
    stored: usize,
    /// The number of the current row, counted from 1.
    returned: usize,
}

impl RowBuffer {
    /// Allocates in the current memory context. `descriptor` is that of the scan's rows.
    pub fn new(descriptor: Descriptor<'static>, query: &RemoteQuery) -> Self {
        Self::with_memory(descriptor, query, work_mem_kilobytes())
    }

    pub fn with_memory(descriptor: Descriptor<'static>, query: &RemoteQuery, kilobytes: i32) -> Self {
        let attributes = descriptor.attributes();
        let columns = query.columns.iter().map(|&(number, format)| {
            let position = number as usize - 1;
            let attribute = &attributes[position];
            let kind = if format == ColumnFormat::Value { attribute.atttypid } else { BuiltinType::Numeric.oid() };
            Column { position, format, kind, decoder: Decoder::new(kind, attribute.atttypmod) }
        });
        let columns = columns.collect();
        let (values, nulls) =
            attributes.iter().map(filler).map(|value| (value.unwrap_or(Datum::null()), value.is_none())).unzip();
        let locked_table = query.locking.is_some_and(Locking::needs_row_ids).then_some((query.table, query.reader));
        Self {
            store: Tuplestore::with_limit(true, kilobytes),
            descriptor,
            row_memory: Context::current().child(c"Orochi remote row"),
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
        let attributes = self.descriptor.attributes();
        Shape::of(self.columns.iter().map(|column| &attributes[column.position]))
    }

    /// Adds a row that the coordinator has computed with the remote query.
    pub fn add_local(&mut self, slot: Slot) -> Result<(), OrochiError> {
        let attributes = slot.descriptor().attributes();
        slot.deform(attributes.len());
        let convert = |column: &mut Column, index: usize| match attributes[index].atttypid {
            kind if kind == column.kind || catalog::base_type(kind) == catalog::base_type(column.kind) => {
                slot.value(index)
            }
            // SAFETY: the slot's descriptor states the value's type.
            kind => Some(column.decoder.decode(unsafe { Encoder::new(kind).encode(slot.value(index)?) })),
        };
        // SAFETY: each value is converted unless it has the column's representation.
        unsafe { self.add(convert, |index| slot.value(index).map(|count| count.value() as i64)) }
    }

    /// # Safety
    /// `slot` must hold a row with the scan's descriptor.
    pub unsafe fn add_scan_row(&mut self, slot: Slot) {
        self.stored += 1;
        self.store.push(slot);
    }

    /// # Safety
    /// `slot` must hold a row whose descriptor begins with the scan's.
    pub unsafe fn add_columns_of(&mut self, slot: Slot) -> Result<(), OrochiError> {
        slot.deform(self.values.len());
        // SAFETY: the columns have the same positions and types in both descriptors.
        unsafe { self.add(|column, _| slot.value(column.position), |_| None) }
    }

    pub fn add_remote(&mut self, answer: &QueryResult, node: NodeId) -> Result<(), OrochiError> {
        let width = self.columns.iter().map(|column| column.format.width()).sum::<usize>();
        let unexpected = || OrochiError::Internal(format!("node {node} has returned unexpected columns"));
        for row in 0..answer.rows() {
            if answer.columns() != width + if self.locked_table.is_some() { 2 } else { 0 } {
                return Err(unexpected());
            }
            let text = |index| answer.value(row, index).and_then(|text: &CStr| text.to_str().ok());
            if let Some(table) = self.locked_table {
                let (shard, (block, offset)) = text(width)
                    .and_then(|shard| shard.parse().ok())
                    .zip(text(width + 1).and_then(remote_row::parse_tid))
                    .ok_or_else(unexpected)?;
                self.locations.push((shard_number(node, shard, table)?, Tid::new(block, offset)));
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
            let before = self.row_memory.switch_to();
            let mut end = 0;
            for column in &mut self.columns {
                end += column.format.width();
                let mut found = value(column, end - 1);
                if let Some(sum) = found.filter(|_| column.format != ColumnFormat::Value) {
                    let sum = varlena::bytes(function::call(pg_sys::F_NUMERIC_SEND, [sum]));
                    let state = count(end - 2).and_then(|count| numeric_state::state(column.format, count, sum));
                    found = state
                        .ok_or_else(|| OrochiError::Internal("a node has returned a malformed partial sum".into()))?
                        .into_datum();
                }
                (self.values[column.position], self.nulls[column.position]) =
                    (found.unwrap_or(Datum::null()), found.is_none());
            }
            self.store.push_values(self.descriptor, &self.values, &self.nulls);
            before.switch_to();
            self.row_memory.reset();
        }
        self.stored += 1;
        Ok(())
    }

    /// Stores the next row in a slot, or clears it. Rows that are to be locked are never read backward.
    ///
    /// # Safety
    /// `slot` must be the scan's, for minimal tuples.
    pub unsafe fn next(&mut self, slot: Slot, table: Oid, is_forward: bool) {
        // SAFETY: the slot has the store's descriptor.
        unsafe { self.store.read(slot, is_forward, false) };
        slot.set_table(table);
        if let Some((shard, tid)) = self.locations.get(self.returned) {
            slot.set_table(Oid::from(*shard));
            slot.set_tid(tid.raw());
        }
        self.returned =
            if is_forward { (self.returned + 1).min(self.stored + 1) } else { self.returned.saturating_sub(1) };
    }

    /// Copies the last row into a slot. The buffer must not have been read yet.
    ///
    /// # Safety
    /// `slot` must have the buffer's descriptor, and be for minimal tuples.
    pub unsafe fn copy_last(&mut self, slot: Slot) {
        self.store.skip(self.stored as i64 - 1);
        // SAFETY: the slot has the store's descriptor, and owns the copy.
        unsafe { self.store.read(slot, true, true) };
        self.rewind();
    }

    pub fn rewind(&mut self) {
        self.returned = 0;
        self.store.rewind();
    }

    /// The scan slot must have been cleared, here and in [`Self::end`].
    pub fn clear(&mut self) {
        (self.stored, self.returned, self.locations) = (0, 0, Vec::new());
        self.store.clear();
    }

    pub fn end(self) {
        // SAFETY: the buffer has the only handle of the store, and is consumed.
        unsafe { self.store.end() }
    }
}

/// The value of a NOT NULL column that is not fetched. JIT-compiled code trusts the constraint when it looks for later columns.
fn filler(column: &pg_sys::FormData_pg_attribute) -> Option<Datum> {
    column.attnotnull.then(|| match column.attlen {
        _ if column.attbyval => Datum::null(),
        -1 => varlena::value(&[]),
        length => Context::current().copy_slice(&vec![0u8; length.max(1) as usize]).into(),
    })
}
