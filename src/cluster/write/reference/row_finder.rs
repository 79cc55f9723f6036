//! Finds the row of this node's copy that corresponds to one of the coordinator's.
//!
//! The transaction that inserted it may have committed on the coordinator and still be prepared here, so a lookup may have to wait.

use super::row_format::{RowEncoder, TextRow, identity_index};
use crate::cluster::write::row_store::Row;
use crate::pg::error::OrochiError;
use crate::pg::pg_sys::{self, ItemPointerData, Oid, TupleTableSlot};
use crate::pg::{Rel, check_for_interrupts};
use pgrx::PgSqlErrorCode;
use std::collections::HashMap;
use std::time::{Duration, Instant};

/// How long a row of a table without a primary key may take to become visible.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

pub struct RowFinder {
    table: Rel,
    index: Option<Oid>,
    /// Without an index: how many rows with these values the batch needs, and those that the last scan found. Equal rows are interchangeable.
    candidates: HashMap<TextRow, (usize, Vec<ItemPointerData>)>,
}

impl RowFinder {
    pub fn new(table: Rel) -> Self {
        Self { table, index: identity_index(table), candidates: HashMap::new() }
    }

    /// Stores the row in `found`. `wanted` is `text` decoded, and `remaining` are this and the further rows of the batch.
    ///
    /// # Safety
    /// Both slots must be for the table, and `found` of its access method.
    pub unsafe fn find<'a>(
        &mut self,
        wanted: *mut TupleTableSlot,
        text: &TextRow,
        remaining: impl Iterator<Item = &'a TextRow> + Clone,
        found: *mut TupleTableSlot,
    ) -> Result<(), OrochiError> {
        let (table, mode) = (self.table.raw(), pg_sys::LockTupleMode::LockTupleNoKeyExclusive);
        // SAFETY: the table is open, and the index and the TID are its own. The index lookup waits for running transactions.
        let exists = unsafe {
            match self.index {
                Some(index) => pg_sys::RelationFindReplTupleByIndex(table, index, mode, wanted, found),
                None => self.locate(text, remaining).is_some_and(|mut tid| {
                    pg_sys::table_tuple_fetch_row_version(table, &mut tid, &raw mut pg_sys::SnapshotAnyData, found)
                }),
            }
        };
        exists.then_some(()).ok_or_else(|| OrochiError::NotDone {
            what: format!("copies of reference table \"{}\" differ", self.table.name()),
            sqlstate: PgSqlErrorCode::ERRCODE_DATA_CORRUPTED,
            detail: "A row that the coordinator has modified does not exist on this node.".into(),
            hint: Some("Save the rows of one node, TRUNCATE the table and insert them again."),
        })
    }

    fn locate<'a>(
        &mut self,
        text: &TextRow,
        remaining: impl Iterator<Item = &'a TextRow> + Clone,
    ) -> Option<ItemPointerData> {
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
        // SAFETY: the table is open, the slot is for its rows, and the snapshot is registered until the scan has ended.
        unsafe {
            let snapshot = pg_sys::RegisterSnapshot(pg_sys::GetLatestSnapshot());
            let slot = pg_sys::table_slot_create(self.table.raw(), std::ptr::null_mut());
            let scan = pg_sys::table_beginscan(self.table.raw(), snapshot, 0, std::ptr::null_mut());
            while pg_sys::table_scan_getnextslot(scan, pg_sys::ScanDirection::ForwardScanDirection, slot) {
                check_for_interrupts();
                let text = Row::new(slot).map(|row| encoder.encode(row)).unwrap_or_default();
                if let Some((_, tids)) = self.candidates.get_mut(&text).filter(|(needed, tids)| tids.len() < *needed) {
                    tids.push((*slot).tts_tid);
                }
            }
            pg_sys::ExecDropSingleTupleTableSlot(slot);
            pg_sys::table_endscan(scan);
            pg_sys::UnregisterSnapshot(snapshot);
        }
    }
}
