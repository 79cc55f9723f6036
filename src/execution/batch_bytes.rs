//! Bounds batches by bytes. A join repeats a large value by reference, but the nodes above it may copy the value for each row.

use orochi_encoding::Selection;
use orochi_kernels::batch::Column;
use std::rc::Rc;

/// The bytes of the values in an output batch, unless it has a single row.
pub const MAX_BYTES: usize = 4 << 20;

/// Whether a column's buffer could hold a large value. Measuring other columns is not worth the time.
pub fn may_be_wide(column: &Column) -> bool {
    column.bytes().is_some_and(|bytes| bytes.memory.len() > 32 << 10)
}

/// The leading rows whose values fit into `limit` bytes; at least one.
pub fn prefix(columns: &[Rc<Column>], rows: &Selection, limit: usize) -> Selection {
    if columns.is_empty() {
        return *rows;
    }
    let mut total = 0;
    for (count, row) in rows.iter().enumerate() {
        for column in columns.iter().filter(|column| !column.is_null(row)) {
            total += column.bytes().map_or(0, |bytes| bytes.value(bytes.entry(column.place(row))).len());
        }
        if total > limit && count > 0 {
            return rows.and(&Selection::first(row));
        }
    }
    *rows
}

/// The columns for which [`may_be_wide`] holds.
pub fn wide_columns(columns: &[Rc<Column>]) -> Vec<Rc<Column>> {
    columns.iter().filter(|column| may_be_wide(column)).cloned().collect()
}
