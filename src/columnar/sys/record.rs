//! Orochi's WAL records (docs/format.md). They are transactional logical messages, which recovery ignores.

use super::image::{Columns, Image};
use crate::pg::access::row_scan;
use crate::pg::error::OrochiError;
use crate::pg::ffi::headers::xl_logical_message;
use crate::pg::pg_sys::{self, Oid};
use crate::pg::transaction::snapshot::LatestMvcc;
use crate::pg::{Rel, compat, server};
use pgrx::PgSqlErrorCode;
use std::mem::offset_of;

/// SQL cannot put a NUL byte inside a prefix, so `pg_logical_emit_message` cannot forge a record.
const MAGIC: &[u8] = b"orochi\0";
const VERSION: &[u8] = b"1\0";
const HEADER: usize = offset_of!(xl_logical_message, message);
const SIZES: usize = offset_of!(xl_logical_message, prefix_size);
const _: () = assert!(
    offset_of!(xl_logical_message, transactional) == 4 && SIZES == 8 && HEADER == SIZES + 2 * size_of::<usize>()
);
/// Recovery cannot read a record of 1 GB.
const MAX_BYTES: usize = 1000 << 20;
/// The part of a tuple header that every image has.
const MIN_IMAGE_BYTES: usize = 5;
const OMITTED_TRUNCATE: u8 = b'T';

#[derive(Clone, Copy)]
#[repr(u8)]
pub enum Action {
    Insert = b'I',
    Update = b'U',
    Delete = b'D',
}

pub enum Record<'a> {
    /// A missing image is empty.
    Change {
        action: Action,
        file: [Oid; 2],
        old: &'a [u8],
        new: &'a [u8],
    },
    OmittedTruncate(Vec<Oid>),
}

/// Logs a row change. `old` has the replica identity.
pub fn log_change(table: Rel, action: Action, old: Option<&Image>, new: Option<&Image>) -> Result<(), OrochiError> {
    let [old, new] = [old, new].map(|image| image.map_or(&[][..], Image::bytes));
    if old.len() + new.len() > MAX_BYTES {
        return Err(OrochiError::OperationFailed {
            what: format!("cannot publish a change of table {}", table.sql_name()),
            sqlstate: PgSqlErrorCode::ERRCODE_PROGRAM_LIMIT_EXCEEDED,
            detail: format!("Its old and new row have {} bytes, and the limit is {MAX_BYTES}.", old.len() + new.len()),
            hint: Some("Store smaller values, or use a key as the replica identity."),
        });
    }
    let numbers = [compat::decoding::tablespace(table).to_u32(), table.file().number, old.len() as u32];
    insert(action as u8, &[numbers.map(u32::to_le_bytes).as_flattened(), old, new]);
    Ok(())
}

/// Logs a DELETE of each row of a table that is locked exclusively, without deleting any.
pub fn log_deletion_of_all_rows(table: Rel, identity: &Columns) -> Result<(), OrochiError> {
    row_scan::for_each_row(table, LatestMvcc::take().snap(), None, |values, nulls| {
        // SAFETY: the row comes from a scan of this table.
        let old = unsafe { Image::of_values(table, values, nulls, identity) };
        log_change(table, Action::Delete, Some(&old), None)
    })
}

/// Hides the next TRUNCATE of each of these tables in the current subtransaction.
pub fn log_omitted_truncate(tables: &[Oid]) {
    if !tables.is_empty() {
        insert(OMITTED_TRUNCATE, &[&Vec::from_iter(tables.iter().flat_map(|table| table.to_u32().to_le_bytes()))]);
    }
}

// PRIVATE: [wal] Assembles logical messages. A custom resource manager would make recovery depend on Orochi.
// Check: `LogLogicalMessage`, `logicalmsg_decode`.
fn insert(kind: u8, body: &[&[u8]]) {
    let sizes =
        [MAGIC.len() + VERSION.len(), 1 + body.iter().map(|part| part.len()).sum::<usize>()].map(usize::to_ne_bytes);
    let (database, is_transactional) = (server::database::current().to_u32().to_ne_bytes(), [1, 0, 0, 0]);
    let header = [&database, &is_transactional, sizes.as_flattened(), MAGIC, VERSION, &[kind]].concat();
    server::begin_writing();
    // SAFETY: the header is an `xl_logical_message`. PostgreSQL only reads the parts, and they outlive the insertion.
    unsafe {
        pg_sys::XLogBeginInsert();
        for part in [&header[..]].iter().chain(body).filter(|part| !part.is_empty()) {
            pg_sys::XLogRegisterData(part.as_ptr() as _, part.len() as _);
        }
        pg_sys::XLogSetRecordFlags(pg_sys::XLOG_INCLUDE_ORIGIN as u8);
        pg_sys::XLogInsert(pg_sys::RmgrIds::RM_LOGICALMSG_ID as u8, 0);
    }
}

/// The database of a logical message, and its bytes from the version on; `None` unless it is Orochi's. Raises nothing.
pub fn recognize(message: &[u8]) -> Option<(Oid, &[u8])> {
    let prefix_size = usize::from_ne_bytes(*message.get(SIZES..)?.first_chunk()?);
    let rest = message.get(HEADER..)?.strip_prefix(MAGIC).filter(|_| prefix_size > MAGIC.len())?;
    Some((u32::from_ne_bytes(*message.first_chunk()?).into(), rest))
}

impl<'a> Record<'a> {
    /// Parses what [`recognize`] has returned; `None` for an unknown format.
    pub fn parse(bytes: &'a [u8]) -> Option<Self> {
        let (&kind, body) = bytes.strip_prefix(VERSION)?.split_first()?;
        let mut numbers = body.as_chunks().0.iter().copied().map(u32::from_le_bytes);
        if kind == OMITTED_TRUNCATE {
            return Some(Self::OmittedTruncate(numbers.map(Oid::from).collect()));
        }
        let action =
            [Action::Insert, Action::Update, Action::Delete].into_iter().find(|action| *action as u8 == kind)?;
        let file = [numbers.next()?.into(), numbers.next()?.into()];
        let (old, new) = body.get(3 * size_of::<u32>()..)?.split_at_checked(numbers.next()? as usize)?;
        let are_images = [old, new].iter().all(|image| image.is_empty() || image.len() >= MIN_IMAGE_BYTES);
        are_images.then_some(Self::Change { action, file, old, new })
    }
}
