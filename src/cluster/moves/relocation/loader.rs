//! Stores relocated rows. It checks neither privileges nor constraints, so no SQL function may pass it a user's input.

use super::{column_names, current_rows, stored_columns};
use crate::cluster::transport::codec::Decoder;
use crate::columnar::write::write_buffer;
use crate::pg::access::raw_insert::RawInsert;
use crate::pg::access::row_scan;
use crate::pg::error::OrochiError;
use crate::pg::pg_sys::{self, Datum, Oid};
use crate::pg::{LockMode, OpenRel, Rel, server};
use pgrx::PgSqlErrorCode;
use std::ffi::CStr;

/// Valid as long as the memory context in which it was created.
pub struct Loader {
    insert: RawInsert,
    /// For each incoming field, the position of its column and a decoder.
    columns: Vec<(usize, Decoder)>,
}

fn mismatch(table: Rel) -> OrochiError {
    OrochiError::OperationFailed {
        what: format!("could not copy rows to table {}", table.sql_name()),
        sqlstate: PgSqlErrorCode::ERRCODE_DATATYPE_MISMATCH,
        detail: "Its columns differ from those of the source table.".into(),
        hint: Some("Check orochi.health() for schema drift."),
    }
}

impl Loader {
    /// For rows that have the table's [`stored_columns`].
    pub fn begin(table: Oid) -> Self {
        let insert = RawInsert::begin(OpenRel::table(table, LockMode::RowExclusive));
        let columns = stored_columns(insert.table()).into_iter();
        let columns =
            columns.map(|column| (column.attnum as usize - 1, Decoder::new(column.atttypid, column.atttypmod)));
        Self { insert, columns: columns.collect() }
    }

    /// Expects the fields in the order of `names`, which must list all stored columns.
    pub(super) fn order_by(&mut self, names: &[String]) -> Result<(), OrochiError> {
        let table = self.insert.table();
        let own = column_names(table);
        if own.len() != names.len() || !own.iter().all(|name| names.contains(name)) {
            return Err(mismatch(table));
        }
        self.columns.sort_by_cached_key(|(position, _)| {
            let column = table.column_name(*position as i16 + 1);
            names.iter().position(|name| *name == column)
        });
        Ok(())
    }

    pub fn push_text<'a>(
        &mut self,
        fields: impl ExactSizeIterator<Item = Option<&'a CStr>>,
    ) -> Result<(), OrochiError> {
        if fields.len() != self.columns.len() {
            return Err(mismatch(self.insert.table()));
        }
        let fields = self.columns.iter_mut().zip(fields);
        let row = fields.filter_map(|((position, decoder), text)| Some((*position, decoder.decode(text?))));
        // SAFETY: each decoder is for the type of its column.
        unsafe { self.insert.push(row) };
        Ok(())
    }

    /// # Safety
    /// `record` must have the table's row type.
    pub unsafe fn push_record(&mut self, record: Datum) {
        // SAFETY: the fields of the row type have the numbers and types of the columns.
        unsafe {
            self.insert.push(self.columns.iter().filter_map(|(position, _)| {
                let mut is_null = false;
                let value = pg_sys::GetAttributeByNum(record.cast_mut_ptr(), *position as i16 + 1, &mut is_null);
                (!is_null).then_some((*position, value))
            }));
        }
    }

    /// Makes the rows visible to the rest of the transaction.
    pub fn finish(self) {
        let table = self.insert.finish();
        server::as_user(table.rel().owner(), write_buffer::flush_current);
        server::next_command();
    }
}

/// Stores rows of a table in another one on this node that has the same stored columns.
pub(super) struct LocalCopy {
    loader: Loader,
    /// The position of each column in the source and in the target.
    positions: Vec<(usize, usize)>,
}

impl LocalCopy {
    pub fn begin(from: Rel, to: Oid) -> Result<Self, OrochiError> {
        let loader = Loader::begin(to);
        let [mut sources, targets] = [from, loader.insert.table()].map(stored_columns);
        // A partition can have another column order.
        sources
            .sort_by_cached_key(|source| targets.iter().position(|target| target.attname.data == source.attname.data));
        if !sources.iter().map(|column| column.atttypid).eq(targets.iter().map(|column| column.atttypid)) {
            return Err(mismatch(loader.insert.table()));
        }
        let positions =
            sources.iter().zip(&targets).map(|(from, to)| (from.attnum as usize - 1, to.attnum as usize - 1));
        Ok(Self { loader, positions: positions.collect() })
    }

    /// # Safety
    /// The row must be from the source table, which must have stayed open.
    pub unsafe fn push(&mut self, values: &[Datum], nulls: &[bool]) {
        let row = self.positions.iter().filter(|(from, _)| !nulls[*from]).map(|(from, to)| (*to, values[*from]));
        // SAFETY: `begin` has compared the types of the paired columns.
        unsafe { self.loader.insert.push(row) };
    }

    pub fn finish(self) {
        self.loader.finish();
    }
}

/// Appends the rows of a table to another one on this node that has the same stored columns.
pub fn copy_locally(from: Rel, to: Oid) -> Result<(), OrochiError> {
    let mut copy = LocalCopy::begin(from, to)?;
    row_scan::for_each_row(from, current_rows().snap(), None, |values, nulls| {
        // SAFETY: the scan is of the open source table.
        unsafe { copy.push(values, nulls) };
        Ok(())
    })
    .map(|()| copy.finish())
}
