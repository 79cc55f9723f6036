//! Wraps PostgreSQL's WAL decoders, to decode Orochi's records and to drop unpublished heap changes.
//!
//! The wrappers own nothing, and call their predecessors unguarded.

use super::filter;
use crate::columnar::sys::record::{self, Action, Record};
use crate::pg::compat;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::ffi::externs::guarded;
use crate::pg::ffi::headers;
use crate::pg::logical::HIDDEN_ORIGIN;
use crate::pg::pg_sys::ReorderBufferChangeType::{
    REORDER_BUFFER_CHANGE_DELETE, REORDER_BUFFER_CHANGE_INSERT, REORDER_BUFFER_CHANGE_UPDATE,
};
use crate::pg::pg_sys::RmgrIds::{RM_HEAP_ID, RM_HEAP2_ID, RM_LOGICALMSG_ID};
use crate::pg::pg_sys::{self, DecodedXLogRecord, LogicalDecodingContext, Oid, RepOriginId, TransactionId, XLogRecPtr};
use pgrx::{PgSqlErrorCode, pg_guard};
use std::cell::RefCell;
use std::collections::{HashSet, VecDeque};
use std::sync::OnceLock;

/// Only those of failed statements accumulate, so the oldest can go.
const MAX_OMISSIONS: usize = 1024;

guarded! {
    /// Whether a transaction's changes can be decoded. Gives it its base snapshot (replication/snapbuild.h).
    fn SnapBuildProcessChange(builder: *mut pg_sys::SnapBuild, xid: TransactionId, lsn: XLogRecPtr) -> bool;
}

type Decoder = unsafe extern "C-unwind" fn(*mut LogicalDecodingContext, *mut pg_sys::XLogRecordBuffer);

static PREVIOUS: OnceLock<[(pg_sys::RmgrIds::Type, Option<Decoder>); 3]> = OnceLock::new();

thread_local! {
    /// Tables whose next TRUNCATE by a transaction is hidden. Decoding always starts before a transaction that it will send.
    static OMISSIONS: RefCell<VecDeque<(TransactionId, XLogRecPtr, HashSet<Oid>)>> = const { RefCell::new(VecDeque::new()) };
}

// PRIVATE: [wal] Wraps three decoders in `RmgrTable`.
// Check: `LogicalDecodingProcessRecord`.
/// Once, in `_PG_init`.
pub fn install() {
    let wrap = |manager| {
        // SAFETY: the table is writable, and has an entry for each built-in resource manager.
        let entry = unsafe { &mut *(&raw mut pg_sys::RmgrTable).cast::<pg_sys::RmgrData>().add(manager as usize) };
        (manager, entry.rm_decode.replace(decode))
    };
    PREVIOUS.get_or_init(|| [RM_HEAP_ID, RM_HEAP2_ID, RM_LOGICALMSG_ID].map(wrap));
}

// PRIVATE: [wal] Replaces a plugin's origin filter while an unpublished record is decoded.
// Check: `FilterByOrigin`.
unsafe extern "C-unwind" fn decode(context: *mut LogicalDecodingContext, buffer: *mut pg_sys::XLogRecordBuffer) {
    // SAFETY: the buffer describes the reader's current record, of which the reader has a private copy.
    unsafe {
        let wal = (*(*context).reader).record;
        let manager = u32::from((*wal).header.xl_rmid);
        filter::attach((*context).reorder);
        if manager == RM_LOGICALMSG_ID && record::recognize(main_data(&*wal)).is_some() {
            return decode_own(context, &*wal);
        }
        if manager == RM_HEAP_ID
            && u32::from((*wal).header.xl_info) & headers::XLOG_HEAP_OPMASK == headers::XLOG_HEAP_TRUNCATE
        {
            omit_tables(&*wal);
        }
        // The origin filter drops the row and keeps the bookkeeping for catalog snapshots. An error ends the context.
        let plugin_filter = (*context).callbacks.filter_by_origin_cb;
        if (*wal).record_origin == HIDDEN_ORIGIN {
            (*context).callbacks.filter_by_origin_cb = Some(reject_origin);
        }
        if let Some((_, Some(previous))) = PREVIOUS.get().into_iter().flatten().find(|(id, _)| *id == manager) {
            previous(context, buffer);
        }
        (*context).callbacks.filter_by_origin_cb = plugin_filter;
    }
}

extern "C-unwind" fn reject_origin(_: *mut LogicalDecodingContext, _: RepOriginId) -> bool {
    true
}

/// # Safety
/// The record must have main data, as every logical message does.
unsafe fn main_data(wal: &DecodedXLogRecord) -> &[u8] {
    // SAFETY: the data is allocated together with the record.
    unsafe { std::slice::from_raw_parts(wal.main_data.cast(), wal.main_data_len as usize) }
}

// PRIVATE: [wal] Queues row changes in the reorder buffer for Orochi's logical messages.
// Check: `logicalmsg_decode`.
/// Makes the checks of `logicalmsg_decode`, and queues the change.
#[pg_guard]
unsafe extern "C-unwind" fn decode_own(context: *mut LogicalDecodingContext, wal: &DecodedXLogRecord) {
    let (xid, lsn, origin) = (wal.header.xl_xid, wal.lsn, wal.record_origin);
    // SAFETY: the context is decoding this logical message, whose images only `record::log_change` can have written.
    unsafe {
        let Some((database, bytes)) = record::recognize(main_data(wal)) else { return };
        pg_sys::ReorderBufferProcessXid((*context).reorder, xid, lsn);
        if database != (*(*context).slot).data.database
            || !SnapBuildProcessChange((*context).snapshot_builder, xid, lsn)
            || (*context).fast_forward
            || (*context).callbacks.filter_by_origin_cb.is_some()
                && pg_sys::filter_by_origin_cb_wrapper(context, origin)
        {
            return;
        }
        match Record::parse(bytes).ok_or_else(|| unknown_format(lsn)).or_raise() {
            Record::Change { action, file, old, new } => {
                let change = compat::decoding::row_change((*context).reorder, database, file, [old, new]);
                (*change).origin_id = origin;
                (*change).action = match action {
                    Action::Insert => REORDER_BUFFER_CHANGE_INSERT,
                    Action::Update => REORDER_BUFFER_CHANGE_UPDATE,
                    Action::Delete => REORDER_BUFFER_CHANGE_DELETE,
                };
                pg_sys::ReorderBufferQueueChange((*context).reorder, xid, lsn, change, false);
            }
            Record::OmittedTruncate(tables) => OMISSIONS.with_borrow_mut(|all| {
                // A session may decode the same WAL again.
                all.retain(|(_, at, tables)| *at < lsn && !tables.is_empty());
                all.truncate(MAX_OMISSIONS);
                all.push_front((xid, lsn, HashSet::from_iter(tables)));
            }),
        }
    }
}

fn unknown_format(lsn: XLogRecPtr) -> OrochiError {
    OrochiError::OperationFailed {
        what: format!("could not decode the WAL record at {:X}/{:X}", lsn >> 32, lsn as u32),
        sqlstate: PgSqlErrorCode::ERRCODE_FEATURE_NOT_SUPPORTED,
        detail: "It is a change record of Orochi in an unknown format.".into(),
        hint: Some("Install the version of Orochi that wrote it, or a later one."),
    }
}

// PRIVATE: [wal] Removes tables from the reader's copy of a TRUNCATE record.
// Check: `DecodeTruncate`.
/// # Safety
/// `wal` must be a private copy of a TRUNCATE record.
unsafe fn omit_tables(wal: &DecodedXLogRecord) {
    let truncate = wal.main_data.cast::<headers::xl_heap_truncate>();
    OMISSIONS.with_borrow_mut(|all| {
        for (_, _, omitted) in all.iter_mut().filter(|(xid, at, _)| *xid == wal.header.xl_xid && *at < wal.lsn) {
            // SAFETY: the main data is aligned and has `nrelids` OIDs. The list only gets shorter.
            unsafe {
                let tables = std::slice::from_raw_parts_mut(
                    (&raw mut (*truncate).relids).cast::<Oid>(),
                    (*truncate).nrelids as usize,
                );
                (*truncate).nrelids = filter::move_to_front(tables, |table| !omitted.remove(&table)) as u32;
            }
        }
    });
}
