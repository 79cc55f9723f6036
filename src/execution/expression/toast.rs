//! Lazy detoasting: input columns that still hold the TOAST pointers and compressed values of heap rows.
//!
//! Kernels work on raw bytes, so such a column is detoasted when an expression reads it, and only for the rows that reach the expression.

use super::datums::Gatherer;
use super::{MAX_RESULT_BYTES, Node, Op, Program, Root, Stop};
use crate::pg::check_for_interrupts;
use crate::pg::pg_sys::{self, Datum};
use orochi_encoding::Selection;
use orochi_kernels::batch::{Bytes, Column, Kind, MAX_ROWS, Memory, Values};
use std::rc::Rc;

impl Program {
    /// Declares the inputs that may be TOASTed.
    pub fn expect_toasted(&mut self, inputs: &[bool]) {
        for node in &mut self.nodes {
            match node.op {
                Op::Input(number) if inputs[number] => node.op = Op::Detoast(number),
                Op::PartialRead(ref mut read) => read.expect_toasted(inputs),
                _ => {}
            }
        }
    }

    /// Makes the outputs that are bare inputs keep their TOASTed values, where that is allowed.
    pub fn pass_on_toasted(&mut self, outputs: &mut [Root], is_allowed: &[bool]) {
        for (root, _) in outputs.iter_mut().zip(is_allowed).filter(|(_, is_allowed)| **is_allowed) {
            *root = self.without_detoasting(*root);
        }
    }

    fn without_detoasting(&mut self, root: Root) -> Root {
        let Node { op: Op::Detoast(number), kind, .. } = self.nodes[root.0] else { return root };
        self.nodes.push(Node { op: Op::Input(number), kind, known: None, is_stable: false, max_rows: MAX_ROWS });
        Root(self.nodes.len() - 1)
    }
}

fn datum(bytes: &Bytes, entry: usize) -> Datum {
    bytes.tail(entry).as_ptr().into()
}

/// Whether the first byte of a varlena marks it as a TOAST pointer or as compressed.
fn is_toast_header(header: &u8) -> bool {
    *header == 1 || header & 3 == 2
}

/// The values of a column, if any entry is TOASTed. Kernels may process entries that no selected row uses.
fn with_toasted_entries(column: &Column) -> Option<&Bytes> {
    let bytes = column.bytes()?;
    // A scan decompresses the values of stripes, and reading the texts of numbers would write them.
    if matches!(*bytes.memory, Memory::Vector(_) | Memory::Numbers(_)) {
        return None;
    }
    let data = bytes.memory.as_slice();
    bytes.starts.iter().any(|start| data.get(*start as usize).is_some_and(is_toast_header)).then_some(bytes)
}

/// The rows whose values in a column of varlenas are TOASTed.
pub(super) fn toasted_rows(column: &Column, rows: &Selection) -> Selection {
    let Some(bytes) = with_toasted_entries(column) else { return Selection::none() };
    let is_toasted = |row| bytes.tail(bytes.entry(column.place(row))).first().is_some_and(is_toast_header);
    rows.and_not(&column.null_rows()).filter(is_toasted)
}

/// Fetches each distinct value of some rows once. The other rows of the result are unspecified.
pub(super) fn detoast(column: Rc<Column>, rows: &Selection, len: usize) -> Result<Rc<Column>, Stop> {
    let Some(bytes) = with_toasted_entries(&column) else { return Ok(column) };
    let rows = if column.same { Selection::first(1) } else { *rows }.and_not(&column.nulls);
    let is_toasted = |entry| bytes.tail(entry).first().is_some_and(is_toast_header);
    let kind = Kind::Bytes(bytes.physical);
    if rows.is_empty() {
        return Ok(Rc::new(if column.same { Column::null(kind) } else { nulls(kind, len)? }));
    }
    // SAFETY: a row that is not NULL has a whole, aligned varlena.
    let raw_size = |entry| unsafe { pg_sys::toast_raw_datum_size(datum(bytes, entry)) };
    let size = |entry| if is_toasted(entry) { raw_size(entry) } else { bytes.value(entry).len() };
    if rows.count() > 1 && rows.iter().map(|row| size(bytes.entry(row))).sum::<usize>() > MAX_RESULT_BYTES {
        return Err(Stop::TooLarge);
    }
    let (mut gatherer, mut new_codes) = (Gatherer::new(kind), [0; MAX_ROWS]);
    for (code, entry) in (0..).zip(bytes.used_entries(&rows).iter()) {
        check_for_interrupts();
        new_codes[entry] = code;
        // SAFETY: the entry is a varlena. The query's snapshot keeps the value behind a TOAST pointer from being vacuumed.
        unsafe { gatherer.push(Some(datum(bytes, entry)))? };
    }
    let mut plain = Column { nulls: column.nulls, same: column.same, ..gatherer.finish()? };
    if let (Values::Bytes(dictionary), false) = (&mut plain.values, column.same) {
        dictionary.codes = Some((0..len).map(|row| new_codes.get(bytes.entry(row)).copied().unwrap_or(0)).collect());
    }
    Ok(Rc::new(plain))
}

/// Not a constant, because the program would reuse one for the other rows of the batch.
fn nulls(kind: Kind, len: usize) -> Result<Column, Stop> {
    let mut gatherer = Gatherer::new(kind);
    gatherer.pad(len);
    Ok(gatherer.finish()?)
}
