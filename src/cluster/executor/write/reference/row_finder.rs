//! Finds the row of this node's copy that corresponds to one of the coordinator's.
//!
//! The transaction that inserted it may have committed on the coordinator and still be prepared here, so a lookup may have to wait.

use super::row_format::{RowEncoder, TextRow, identity_index};
use crate::cluster::executor::write::row_store::Row;
use crate::columnar::store::slot::TableSlot;
use crate::columnar::{am, btree};
use crate::pg::access::tid::Tid;
use crate::pg::error::OrochiError;
use crate::pg::pg_sys::Oid;
use crate::pg::statement::standalone::{RowWriter, scan_table};
use crate::pg::transaction::snapshot_guards::RegisteredSnapshot;
use crate::pg::{Rel, check_for_interrupts};
use pgrx::PgSqlErrorCode;
use std::collections::HashMap;
use std::time::{Duration, Instant};

/// How long a row of a table without a primary key may take to become visible.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

pub struct RowFinder<'r> {
    table: Rel<'r>,
    index: Option<Oid>,
    /// Without an index: how many rows with these values the batch needs, and those that the last scan found. Equal rows are interchangeable.
    candidates: HashMap<TextRow, (usize, Vec<Tid>)>,
}

impl<'r> RowFinder<'r> {
    pub fn new(table: Rel<'r>) -> Self {
        Self { table, index: identity_index(table), candidates: HashMap::new() }
    }

    /// Positions the writer on a row. Its input is `text` decoded, and `remaining` are this and the further rows of the
    /// batch.
    ///
    /// # Safety
    /// The writer must be for the finder's table.
    pub unsafe fn find<'a>(
        &mut self,
        writer: &RowWriter,
        text: &TextRow,
        remaining: impl Iterator<Item = &'a TextRow> + Clone,
    ) -> Result<(), OrochiError> {
        let exists = match self.index {
            // SAFETY: the identity index is the primary key of the writer's table, and a B-tree. The input is a row of that table.
            Some(index) => unsafe {
                if am::is_columnar(self.table) {
                    btree::unique::prepare(self.table, &[TableSlot::of(writer.input().raw())]);
                }
                btree::completion::without(|| writer.find_by_index(index))
            },
            None => self.locate(text, remaining).is_some_and(|tid| writer.find_at(tid)),
        };
        exists.ok_or_else(|| OrochiError::OperationFailed {
            what: format!("copies of reference table \"{}\" differ", self.table.name()),
            sqlstate: PgSqlErrorCode::ERRCODE_DATA_CORRUPTED,
            detail: "A row that the coordinator has modified does not exist on this node.".into(),
            hint: Some("Save the rows of one node, TRUNCATE the table and insert them again."),
        })
    }

    fn locate<'a>(&mut self, text: &TextRow, remaining: impl Iterator<Item = &'a TextRow> + Clone) -> Option<Tid> {
        let (deadline, mut pause) = (Instant::now() + COMMIT_TIMEOUT, Duration::ZERO);
        loop {
            let tid = self.candidates.get_mut(text).and_then(|(_, tids)| tids.pop());
            if tid.is_some() || Instant::now() > deadline {
                return tid;
            }
            std::thread::sleep(std::mem::replace(&mut pause, POLL_INTERVAL));
            check_for_interrupts();
            self.candidates.clear();
            remaining.clone().for_each(|row| self.candidates.entry(row.clone()).or_default().0 += 1);
            self.scan();
        }
    }

    fn scan(&mut self) {
        let mut encoder = RowEncoder::whole(self.table);
        scan_table(self.table, &RegisteredSnapshot::latest(), |row, tid| {
            // SAFETY: the encoder was created for the table that is scanned.
            let text = unsafe { encoder.encode(Row(row)) };
            if let Some((_, tids)) = self.candidates.get_mut(&text).filter(|(needed, tids)| tids.len() < *needed) {
                tids.push(tid);
            }
        });
    }
}
