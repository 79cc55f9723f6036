//! Streams the rows of a table to other nodes.

use super::{COPY_OPTION, column_names, current_rows, stored_columns, with_exact_text};
use crate::cluster::metadata::map;
use crate::cluster::transport::codec::Encoder;
use crate::cluster::transport::{Link, copy_row};
use crate::pg::access::row_scan;
use crate::pg::commands::progress::{Phase, Progress};
use crate::pg::error::OrochiError;
use crate::pg::memory::Context;
use crate::pg::pg_sys::{Datum, FormData_pg_attribute, ItemPointerData, Oid};
use crate::pg::transaction::snapshot::Snap;
use crate::pg::{LockMode, OpenRel, Rel};
use orochi_raft::version::Version;
use pgrx::spi::quote_literal;
use std::rc::Rc;

const BATCH_BYTES: usize = 64 << 10;

/// Whether other nodes will store rows as they are. Older versions get an ordinary COPY.
pub fn is_verbatim() -> bool {
    map::cluster_version() >= Version::V2
}

/// The statement, and the columns that it expects.
pub(super) fn copy_statement(from: Rel, to: &str) -> (String, Vec<FormData_pg_attribute>) {
    let mut columns = stored_columns(from);
    if is_verbatim() {
        let names = quote_literal(serde_json::json!(column_names(from)).to_string());
        return (format!("COPY {to} FROM STDIN ({COPY_OPTION} {names})"), columns);
    }
    columns.retain(|column| column.attgenerated == 0);
    let names = Vec::from_iter(columns.iter().map(|column| from.sql_column(column.attnum))).join(", ");
    let list = if names.is_empty() { names } else { format!("({names}) ") };
    (format!("COPY {to} {list}FROM STDIN"), columns)
}

/// Writes rows in the text format of COPY.
pub(super) struct RowEncoder {
    columns: Vec<(usize, Encoder)>,
    texts: pgrx::PgMemoryContexts,
}

impl RowEncoder {
    pub fn new(columns: &[FormData_pg_attribute]) -> Self {
        let columns = columns.iter().map(|column| (column.attnum as usize - 1, Encoder::new(column.atttypid)));
        Self { columns: columns.collect(), texts: pgrx::PgMemoryContexts::new("relocated rows") }
    }

    /// # Safety
    /// The row must be from the table of the columns.
    pub unsafe fn append(&mut self, batch: &mut Vec<u8>, values: &[Datum], nulls: &[bool]) {
        // SAFETY: each encoder is that of its column, and the texts are copied before their memory is reset.
        unsafe {
            let previous = Context::of(self.texts.value()).switch_to();
            let encode = |(index, encoder): &mut (usize, Encoder)| {
                (!nulls[*index]).then(|| encoder.encode(values[*index]).to_bytes())
            };
            copy_row(batch, self.columns.iter_mut().map(encode));
            previous.switch_to();
            self.texts.reset();
        }
    }
}

/// Sends all rows of a table that is locked against writers.
pub fn send_table(from: Oid, to: &str, links: &[Rc<Link>]) -> Result<(), OrochiError> {
    let table = OpenRel::table(from, LockMode::AccessShare);
    let (progress, mut total) = (Progress::begin(from, Phase::Writing), 0);
    send_rows(table.rel(), current_rows().snap(), None, to, links, |rows| {
        total += rows;
        progress.written(total);
    })
}

/// Sends the visible rows, or those of them with these TIDs, to the table `to` that this transaction has created on other nodes.
/// `report` gets the row count of each batch.
pub fn send_rows(
    from: Rel,
    snapshot: Snap,
    tids: Option<&[ItemPointerData]>,
    to: &str,
    links: &[Rc<Link>],
    mut report: impl FnMut(u64),
) -> Result<(), OrochiError> {
    let (statement, columns) = copy_statement(from, to);
    let mut encoder = RowEncoder::new(&columns);
    let mut copies = Vec::new();
    let mut flush = |batch: &mut Vec<u8>, rows: u64| {
        if copies.is_empty() {
            copies = links.iter().map(|link| link.begin_copy(&statement)).collect::<Result<_, _>>()?;
        }
        report(rows);
        links.iter().try_for_each(|link| link.copy(batch)).map(|()| batch.clear())
    };
    let (mut batch, mut rows) = (Vec::new(), 0);
    with_exact_text(|| {
        row_scan::for_each_row(from, snapshot, tids, |values, nulls| {
            // SAFETY: the row and the encoder's columns are from the same table.
            unsafe { encoder.append(&mut batch, values, nulls) };
            rows += 1;
            if batch.len() < BATCH_BYTES { Ok(()) } else { flush(&mut batch, std::mem::take(&mut rows)) }
        })?;
        if rows == 0 { Ok(()) } else { flush(&mut batch, rows) }
    })?;
    links.iter().zip(copies).try_for_each(|(link, copy)| link.copied(copy).map(drop))
}
