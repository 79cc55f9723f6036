//! The open scan below the node: that of a columnar table, or that of a heap and its columnstore index.

use crate::columnar::read::cursor::Part;
use crate::columnar::read::reader::RowReader;
use crate::columnar::read::scan::TableScan;
use crate::columnar::store::Store;
use crate::columnar::store::row_image::Field;
use crate::columnstore::heap_rows::HeapRows;
use crate::columnstore::scan::HeapScan;
use crate::execution::expression::Gatherer;
use crate::pg::error::OrochiError;
use crate::pg::executor::Descriptor;
use crate::pg::pg_sys::TableScanDesc;
use orochi_encoding::{Physical, Selection, Vector};
use orochi_kernels::batch::{Column, Kind, Values};
use std::cell::RefCell;
use std::rc::Rc;

/// Invariant: the scan is open, and nothing else borrows it while the node runs.
#[derive(Clone)]
pub enum Source {
    Columnar(TableScanDesc),
    Heap(Rc<RefCell<HeapScan>>),
}

impl Source {
    pub fn next_part(&self) -> Result<Part, OrochiError> {
        match self {
            // SAFETY: by the type's invariant, the scan is open and not borrowed.
            Self::Columnar(desc) => unsafe { TableScan::from_raw(*desc) }.next_part(),
            Self::Heap(scan) => scan.borrow_mut().next_part(),
        }
    }

    /// Calls `read` with the reader of the current vector.
    pub fn with_reader<T>(
        &self,
        read: impl FnOnce(&Store, &mut RowReader) -> Result<T, OrochiError>,
    ) -> Result<T, OrochiError> {
        match self {
            // SAFETY: by the type's invariant, the scan is open and not borrowed.
            Self::Columnar(desc) => unsafe { TableScan::from_raw(*desc) }.with_part_reader(read),
            Self::Heap(scan) => scan.borrow_mut().vector_reader().and_then(|(store, reader)| read(store, reader)),
        }
    }

    /// A column of the current vector. `None` if the stripe is older than the column.
    pub fn vector_column(&self, column: usize) -> Result<Option<Rc<Vector>>, OrochiError> {
        self.with_reader(|store, reader| reader.column(store, column))
    }
}

/// Whether [`heap_column`] leaves the values of a kind TOASTed. Numerics are converted.
pub fn keeps_toasted(kind: Kind) -> bool {
    matches!(kind, Kind::Bytes(Physical::Varlena { .. }))
}

/// A column of a batch of heap rows. The values of unselected rows are unspecified.
pub fn heap_column(
    rows: &mut HeapRows,
    descriptor: Descriptor,
    column: usize,
    kind: Kind,
    selected: &Selection,
) -> Result<Column, OrochiError> {
    rows.locate(column)?;
    if matches!(kind, Kind::Word(_) | Kind::Float4 | Kind::Float8)
        && let Some(words) = rows.words(column)
    {
        return Ok(Column { values: Values::Words(words.into()), nulls: Selection::none(), same: false });
    }
    let mut gatherer = Gatherer::with_capacity(kind, rows.tuples().len());
    gatherer.keeps_toasted = keeps_toasted(kind);
    let mut missing = None;
    for row in selected.iter() {
        gatherer.pad(row);
        match rows.field(column, row) {
            Field::Value(value) => gatherer.push_stored(value)?,
            Field::Null => {}
            // SAFETY: a value that stands for missing ones has the column's type.
            Field::Missing => unsafe {
                gatherer.push(*missing.get_or_insert_with(|| descriptor.missing_value(column)))?
            },
        }
    }
    gatherer.pad(rows.tuples().len());
    gatherer.finish()
}
