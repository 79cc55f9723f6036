//! Lazy detoasting: input columns that still hold the TOAST pointers and compressed values of heap rows.
//!
//! Kernels work on raw bytes, so such a column is detoasted when an expression reads it, and only for the rows that reach the expression.

use super::datums::Gatherer;
use super::{MAX_RESULT_BYTES, Node, Op, Program, Root, Stop};
use crate::pg::check_for_interrupts;
use crate::pg::pg_sys::{self, Datum};
use crate::pg::types::varlena::needs_detoasting;
use orochi_encoding::Selection;
use orochi_kernels::batch::{Bytes, Column, Kind, MAX_ROWS, Values};
use std::rc::Rc;

impl Program {
    /// Declares the inputs that may be TOASTed.
    pub fn expect_toasted(&mut self, inputs: &[bool]) {
        for node in &mut self.nodes {
            if let Op::Input(number) = node.op
                && inputs[number]
            {
                node.op = Op::Detoast(number);
            }
        }
    }

    /// The same expression, but a bare input is passed on without detoasting.
    pub fn without_detoasting(&mut self, root: Root) -> Root {
        let Node { op: Op::Detoast(number), kind, .. } = self.nodes[root.0] else { return root };
        self.nodes.push(Node { op: Op::Input(number), kind, known: None, is_stable: false, max_rows: MAX_ROWS });
        Root(self.nodes.len() - 1)
    }
}

fn datum(bytes: &Bytes, entry: usize) -> Datum {
    bytes.tail(entry).as_ptr().into()
}

/// Fetches each distinct value of some rows once. The other rows of the result are unspecified.
pub(super) fn detoast(column: Rc<Column>, rows: &Selection, len: usize) -> Result<Rc<Column>, Stop> {
    let Some(bytes) = column.bytes() else { return Ok(column) };
    let rows = if column.same { Selection::first(1) } else { *rows }.and_not(&column.nulls);
    // SAFETY: only the first byte is read, and it exists.
    let is_toasted = |entry| !bytes.tail(entry).is_empty() && unsafe { needs_detoasting(datum(bytes, entry)) };
    // Kernels may process entries that no selected row uses.
    if !(0..bytes.starts.len()).any(is_toasted) {
        return Ok(column);
    }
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
