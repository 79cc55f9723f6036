//! Replicated rows as text.

use crate::cluster::executor::write::row_store::Row;
use crate::cluster::moves::relocation::stored_columns;
use crate::cluster::transport::codec::Encoder;
use crate::pg::memory::ScratchContext;
use crate::pg::pg_sys::{FormData_pg_attribute, Oid};
use crate::pg::{LockMode, OpenRel, Rel};

/// A value for each of the [`stored_columns`].
pub type TextRow = Vec<Option<String>>;

/// The primary key, if it is a B-tree that is unique at every moment. Otherwise all columns identify a row.
pub fn identity_index(table: Rel) -> Option<Oid> {
    table.index_oids().into_iter().find(|index| {
        let index = OpenRel::index(*index, LockMode::AccessShare);
        // SAFETY: an open index has its row of pg_index.
        let form = unsafe { &*(*index.rel().raw()).rd_index };
        form.indisprimary && form.indimmediate && form.indisvalid && !form.indisexclusion
    })
}

pub struct RowEncoder(Vec<Option<(usize, Encoder)>>);

impl RowEncoder {
    pub fn whole(table: Rel) -> Self {
        Self::new(table, None)
    }

    /// Encodes the columns that identify a row, and null for the others.
    pub fn identity(table: Rel) -> Self {
        Self::new(table, identity_index(table).map(|_| table.primary_key()))
    }

    fn new(table: Rel, only: Option<Vec<i16>>) -> Self {
        let encoder = |column: FormData_pg_attribute| {
            only.as_ref()
                .is_none_or(|only| only.contains(&column.attnum))
                .then(|| (column.attnum as usize - 1, Encoder::new(column.atttypid)))
        };
        Self(stored_columns(table).into_iter().map(encoder).collect())
    }

    /// # Safety
    /// `row` must be a row of the table.
    pub unsafe fn encode(&mut self, row: Row) -> TextRow {
        let values: Vec<_> = self.0.iter().map(|column| row.value(column.as_ref()?.0)).collect();
        let _scratch = ScratchContext::enter();
        let texts = self.0.iter_mut().zip(values).map(|(column, value)| {
            // SAFETY: each value has the type of its column, and its text is copied at once.
            Some(unsafe { column.as_mut()?.1.encode(value?) }.to_string_lossy().into_owned())
        });
        texts.collect()
    }
}
