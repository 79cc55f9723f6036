//! The health check `damaged page`: pages of any table or index that PostgreSQL could not read.
//!
//! Such an error names its file and block only in its message. The check rereads the page, so a misread message does no harm.

use super::{HealthRow, Status, query};
use crate::monitor::read_failures::ReadFailures;
use crate::pg::access::page::Page;
use crate::pg::pg_sys::{ErrorData, Oid};
use crate::pg::server::database;
use crate::pg::transaction::subtransaction;
use crate::pg::{LockMode, OidExt, OpenRel};
use pgrx::PgLogLevel;
use pgrx::PgSqlErrorCode::{ERRCODE_DATA_CORRUPTED, ERRCODE_IO_ERROR};
use std::ffi::CStr;
use std::ops::RangeInclusive;

/// The first and last block of a failed read, by file number instead of OID.
pub static FAILURES: ReadFailures<(u32, u32)> = ReadFailures::new(c"orochi page read failures");

/// The maximum of `io_combine_limit`.
const MAX_BLOCKS_PER_READ: u32 = 128;

/// Records a failed read. Allocates nothing, and raises nothing.
///
/// # Safety
/// `report` must be the argument of `emit_log_hook`.
pub unsafe fn before_log(report: *const ErrorData) {
    // SAFETY: PostgreSQL passes the current report.
    let ErrorData { elevel, sqlerrcode, message, .. } = unsafe { *report };
    let is_damage = [ERRCODE_DATA_CORRUPTED as i32, ERRCODE_IO_ERROR as i32].contains(&sqlerrcode);
    if is_damage && elevel == PgLogLevel::ERROR as i32 && !message.is_null() && database::current().is_valid() {
        // SAFETY: the message is terminated, and lives as long as the report.
        let message = unsafe { CStr::from_ptr(message) }.to_str().unwrap_or_default();
        if let Some((file, blocks)) = parse(message) {
            FAILURES.record(file.into(), blocks.into_inner(), "");
        }
    }
}

/// The file number and the blocks in a message like `invalid page in block 7 of relation "base/5/16384"`, in any language.
pub fn parse(message: &str) -> Option<(u32, RangeInclusive<u32>)> {
    let mut words = message.split(|character: char| !character.is_ascii_alphanumeric() && !"/._".contains(character));
    let file = words.clone().find_map(|word| word.rsplit_once('/')?.1.split('.').next()?.parse().ok())?;
    let range = words.clone().find_map(|word| {
        word.split_once("..").and_then(|(first, last)| Some(first.parse().ok()?..=last.parse().ok()?))
    });
    Some((file, range.or_else(|| words.find_map(|word| word.parse().ok().map(|block| block..=block)))?))
}

pub(super) fn check(rows: &mut Vec<HealthRow>) {
    for failure in FAILURES.list() {
        // A TOAST or storage relation, and its index, go by the name of their table.
        let relations = query::<Oid>(&format!(
            "SELECT c.oid, coalesce(t.oid, c.oid)::regclass::text FROM pg_class c LEFT JOIN pg_index i ON i.indexrelid = c.oid
            LEFT JOIN pg_class t ON t.reltoastrelid = coalesce(i.indrelid, c.oid) WHERE pg_relation_filenode(c.oid) = '{}' AND c.relpersistence <> 't'",
            failure.relation.to_u32()
        ));
        let mut is_repaired = true;
        for (oid, name) in relations {
            let reread = subtransaction::probe(|| reread(oid, failure.target));
            is_repaired &= reread.is_ok();
            if let Some(error) = reread.err().filter(|error| !subtransaction::is_locked(error)) {
                let row =
                    HealthRow::new("damaged page", Status::Fail, format!("A page cannot be read: {}.", error.message));
                rows.push(row.object(format!("relation {name}")).hint("Rebuild an index with REINDEX. For a table, see \"Data corruption\" in docs/guides/troubleshooting.md."));
            }
        }
        if is_repaired {
            FAILURES.clear(failure.relation);
        }
    }
}

fn reread(relation: Oid, (first, last): (u32, u32)) {
    let open = OpenRel::part(relation, LockMode::AccessShare);
    let blocks =
        (first..open.rel().physical_blocks()).take_while(|block| *block <= last && block - first < MAX_BLOCKS_PER_READ);
    blocks.for_each(|block| drop(Page::read(open.rel(), block)));
}

#[cfg(test)]
mod unit {
    use super::parse;

    #[test]
    fn messages_name_a_file_and_blocks() {
        assert_eq!(parse("invalid page in block 7 of relation base/5/16384"), Some((16384, 7..=7)));
        assert_eq!(parse("2 invalid pages among blocks 4..9 of relation \"base/5/16384\""), Some((16384, 4..=9)));
        assert_eq!(
            parse("could not read block 131073 in file \"base/5/17.1\": Input/output error"),
            Some((17, 131073..=131073))
        );
        assert_eq!(parse("invalid page in block 7 of relation base/5/16384_vm"), None);
    }
}
