//! Rows of an INSERT that wait to be sent, as the text of one array per node.

use crate::cluster::codec::Encoder;
use crate::cluster::map::NodeId;
use crate::cluster::write::row_store::Row;
use crate::cluster::write::tree;
use crate::pg::memory::new_context;
use crate::pg::{Rel, pg_sys};
use std::collections::BTreeMap;
use std::ffi::CString;

const BATCH_BYTES: usize = 1 << 20;

pub struct InsertBuffer {
    /// The position of each column that is not dropped. Generated columns have no encoder.
    columns: Vec<(usize, Option<Encoder>)>,
    /// Without the closing brace.
    arrays: BTreeMap<NodeId, Vec<u8>>,
    order: Vec<NodeId>,
    scratch: pg_sys::MemoryContext,
}

pub struct Batch {
    pub arrays: Vec<(NodeId, Option<CString>)>,
    /// The node of each row.
    pub order: Vec<NodeId>,
}

impl InsertBuffer {
    pub fn new(table: Rel) -> Self {
        let columns = tree::table_columns(table).into_iter().enumerate().filter(|(_, column)| !column.attisdropped);
        let columns = columns
            .map(|(position, column)| (position, (column.attgenerated == 0).then(|| Encoder::new(column.atttypid))))
            .collect();
        // SAFETY: the new context is deleted with the current one.
        let scratch = unsafe { new_context(pg_sys::CurrentMemoryContext, c"Orochi insert buffer") };
        Self { columns, arrays: BTreeMap::new(), order: Vec::new(), scratch }
    }

    /// # Safety
    /// `row` must have the table's columns.
    pub unsafe fn push(&mut self, node: NodeId, row: Row) {
        let array = self.arrays.entry(node).or_default();
        array.extend_from_slice(if array.is_empty() { b"{\"(" } else { b",\"(" });
        for (number, (position, encoder)) in self.columns.iter_mut().enumerate() {
            array.extend((number > 0).then_some(b','));
            if let (Some(encoder), Some(value)) = (encoder, row.value(*position)) {
                // SAFETY: the value has the column's type, and its text is copied at once.
                unsafe {
                    let previous = pg_sys::MemoryContextSwitchTo(self.scratch);
                    quote(encoder.encode(value).to_bytes(), array);
                    pg_sys::MemoryContextSwitchTo(previous);
                }
            }
        }
        // SAFETY: the context holds only texts that have been copied.
        unsafe { pg_sys::MemoryContextReset(self.scratch) };
        array.extend_from_slice(b")\"");
        self.order.push(node);
    }

    pub fn last_node(&self) -> Option<NodeId> {
        self.order.last().copied()
    }

    pub fn is_full(&self) -> bool {
        self.arrays.values().map(Vec::len).sum::<usize>() >= BATCH_BYTES
    }

    pub fn take(&mut self) -> Batch {
        let arrays = std::mem::take(&mut self.arrays).into_iter().map(|(node, mut text)| {
            text.push(b'}');
            (node, CString::new(text).ok())
        });
        Batch { arrays: arrays.collect(), order: std::mem::take(&mut self.order) }
    }
}

/// Adds a value as it is written within a row within an array.
fn quote(value: &[u8], to: &mut Vec<u8>) {
    to.extend_from_slice(b"\\\"");
    for byte in value {
        match byte {
            b'"' => to.extend_from_slice(b"\\\"\\\""),
            b'\\' => to.extend_from_slice(b"\\\\\\\\"),
            other => to.push(*other),
        }
    }
    to.extend_from_slice(b"\\\"");
}

#[cfg(test)]
mod unit {
    use super::*;

    #[test]
    fn values_are_quoted_twice() {
        let mut text = Vec::new();
        quote(br#"a"b\c,{}"#, &mut text);
        assert_eq!(text, br#"\"a\"\"b\\\\c,{}\""#);
    }
}
