//! Rows of an INSERT that wait to be sent, as the text of one array per node.

use crate::cluster::executor::write::row_store::Row;
use crate::cluster::executor::write::{fragment, tree};
use crate::cluster::metadata::map::NodeId;
use crate::cluster::transport::codec::Encoder;
use crate::pg::Rel;
use crate::pg::memory::Context;
use std::collections::BTreeMap;
use std::ffi::CString;

const BATCH_BYTES: usize = 1 << 20;

pub struct InsertBuffer {
    /// The position of each column that is not dropped. Generated columns have no encoder.
    columns: Vec<(usize, Option<Encoder>)>,
    is_json: bool,
    /// Without the closing brace.
    arrays: BTreeMap<NodeId, Vec<u8>>,
    order: Vec<NodeId>,
    scratch: Context,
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
        let scratch = Context::current().child(c"Orochi insert buffer");
        Self { columns, is_json: fragment::takes_json(table), arrays: BTreeMap::new(), order: Vec::new(), scratch }
    }

    /// # Safety
    /// `row` must have the table's columns.
    pub unsafe fn push(&mut self, node: NodeId, row: Row) {
        let array = self.arrays.entry(node).or_default();
        let first = if self.is_json { b'[' } else { b'{' };
        array.push(if array.is_empty() { first } else { b',' });
        let texts = self.columns.iter_mut().map(|(position, encoder)| {
            let text = encoder.as_mut().zip(row.value(*position)).map(|(encoder, value)| {
                // SAFETY: the encoder is for the column's type, and the text is copied before its memory is reset.
                self.scratch.run(|| unsafe { encoder.encode(value) })
            });
            (*position + 1, text)
        });
        if self.is_json {
            let fields = texts.filter_map(|(number, text)| Some((number.to_string(), text?.to_string_lossy())));
            array.extend(serde_json::Value::from_iter(fields).to_string().bytes());
        } else {
            array.extend_from_slice(b"\"(");
            for (index, (_, text)) in texts.enumerate() {
                array.extend((index > 0).then_some(b','));
                text.into_iter().for_each(|text| quote(text.to_bytes(), array));
            }
            array.extend_from_slice(b")\"");
        }
        // SAFETY: the context is the buffer's own, and its texts have been copied.
        unsafe { self.scratch.reset() };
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
            text.push(if self.is_json { b']' } else { b'}' });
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
