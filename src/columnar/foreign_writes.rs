//! Protects tables from extensions that take every table for a heap (docs/internals/storage.md#code-that-assumes-a-heap).
//!
//! Heap functions are led to a block that does not exist, so they fail before they write. A rollback would be too late:
//! it leaves index entries whose TIDs are the numbers of other rows. Replaced files are checked before the commit.

use super::store::main_file::{self, Contents};
use super::store::slot::{ColumnarSlot, UNREADABLE_BLOCK};
use super::{am, packed};
use crate::monitor::health::pages;
use crate::pg::access::relation::FileId;
use crate::pg::catalog::invalidation::Listener;
use crate::pg::catalog::{lookup, relations, unsharded};
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::pg_sys::{self, BlockNumber, ErrorData, Oid};
use crate::pg::transaction::callbacks::Event;
use crate::pg::transaction::state;
use crate::pg::{LockMode, OpenRel, Rel, server};
use pgrx::{PgLogLevel, PgSqlErrorCode, pg_guard};
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::{CStr, CString};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

const HINT: &str = "Exclude columnar tables and compressed chunks from tools that support only heaps.";

/// What the commit has to check, by relation OID.
#[derive(Default)]
struct Pending {
    invalidated: BTreeSet<u32>,
    /// Columnar tables that had no foreign pages when a writer asked for their size.
    measured: BTreeMap<u32, FileId>,
}

/// A block that only a heap function would try to read.
#[derive(Clone, Copy)]
struct MissingBlock {
    table: pg_sys::NameData,
    file: FileId,
    block: BlockNumber,
}

static HAS_PENDING: AtomicBool = AtomicBool::new(false);

thread_local! {
    static PENDING: RefCell<Pending> = RefCell::default();
    /// Never reset: it only matches an error for the same file and block.
    static LAST_MISSING_BLOCK: Cell<Option<MissingBlock>> = const { Cell::new(None) };
}

pub(super) fn register() {
    // Any change of a pg_class row invalidates its relation, however it is made.
    static INVALIDATIONS: Listener = Listener::new(|relation| {
        if relation.to_u32() >= pg_sys::FirstNormalObjectId && state::has_written() {
            add_pending(|pending| _ = pending.invalidated.insert(relation.to_u32()));
        }
    });
    INVALIDATIONS.start();
}

fn add_pending(add: impl FnOnce(&mut Pending)) {
    HAS_PENDING.store(true, Relaxed);
    PENDING.with_borrow_mut(add);
}

fn take_pending() -> Pending {
    HAS_PENDING.store(false, Relaxed);
    PENDING.take()
}

fn note_missing_block(table: Rel, block: BlockNumber) {
    LAST_MISSING_BLOCK.set(Some(MissingBlock { table: table.name_data(), file: table.file(), block }));
}

// PRIVATE: [wal] Reports a size that makes [`heap_insert` fail](docs/internals/storage.md#code-that-assumes-a-heap).
// Check: `RelationGetBufferForTuple` reads the last block before it extends the file.
/// The size to report for a table with this many virtual blocks. `heap_insert` starts at the last block, so for a
/// writer that one lies beyond the file. To scans, unallocated virtual blocks are empty.
pub(super) fn guarded_size(table: Rel, virtual_blocks: BlockNumber) -> BlockNumber {
    if !table.is_locked_by_me(LockMode::RowExclusive) {
        return virtual_blocks;
    }
    if !main_file::contents(table).has_heap_pages() {
        add_pending(|pending| _ = pending.measured.insert(table.oid().to_u32(), table.file()));
    }
    // ANALYZE, index builds and rewrites store the size as a statistic.
    let is_maintenance = table.is_locked_by_me_exactly(LockMode::ShareUpdateExclusive)
        || (server::in_restricted_operation() && table.is_locked_by_me(LockMode::Share));
    if is_maintenance {
        return virtual_blocks;
    }
    let blocks = virtual_blocks.max(table.physical_blocks().max(1) + 1);
    note_missing_block(table, blocks - 1);
    blocks
}

/// Prepares a row that has just been locked for code that reads the fields of a heap's slot.
pub(super) fn expose_locked_row(table: Rel, slot: ColumnarSlot) {
    slot.expose_tuple();
    note_missing_block(table, UNREADABLE_BLOCK);
}

// PRIVATE: [wal] Recognizes the error for a missing block by its text, and rewrites it.
// Check: The messages of `mdreadv` and `_mdfd_getseg`.
/// Explains PostgreSQL's failure to read a [`MissingBlock`]. The original message becomes part of the detail.
///
/// # Safety
/// `report` must be the argument of `emit_log_hook`.
pub unsafe fn before_log(report: *mut ErrorData) {
    let Some(missing) = LAST_MISSING_BLOCK.get() else { return };
    // SAFETY: PostgreSQL passes the current report, which nothing else uses during the hook.
    let report = unsafe { &mut *report };
    if report.elevel < PgLogLevel::ERROR as i32 || report.message.is_null() {
        return;
    }
    // SAFETY: the message and the name are terminated.
    let [cause, table] =
        [report.message.cast_const(), missing.table.data.as_ptr()].map(|text| unsafe { CStr::from_ptr(text) });
    let failed_read = cause.to_str().ok().and_then(pages::parse);
    if failed_read != Some((missing.file.number, missing.block..=missing.block)) {
        return;
    }
    let join = |parts: &[&[u8]]| {
        let text = CString::new(parts.concat()).unwrap_or_default();
        // SAFETY: the text is terminated, and the current memory context is the report's.
        unsafe { pg_sys::pstrdup(text.as_ptr()) }
    };
    report.sqlerrcode = PgSqlErrorCode::ERRCODE_FEATURE_NOT_SUPPORTED as i32;
    report.detail = join(&[b"An extension has bypassed the table access method: ", cause.to_bytes(), b"."]);
    report.message = join(&[b"cannot access columnar table \"", table.to_bytes(), b"\" as a heap"]);
    report.hint = join(&[HINT.as_bytes()]);
}

/// Needs no guard, because it owns nothing while it calls PostgreSQL.
#[inline]
pub(super) fn at_transaction_event(event: Event) {
    let is_about_to_commit = matches!(event, Event::PreCommit | Event::PrePrepare);
    if is_about_to_commit && state::has_written() {
        // SAFETY: the transaction is still running. This delivers the invalidations of its last command.
        unsafe { crate::pg::ffi::unguarded::CommandCounterIncrement() };
    }
    if !HAS_PENDING.load(Relaxed) {
        return;
    }
    if is_about_to_commit {
        check_pending();
    } else {
        take_pending();
    }
}

#[pg_guard]
extern "C-unwind" fn check_pending() {
    let Pending { invalidated, measured } = take_pending();
    if lookup::table_access_method(c"columnar").is_none() {
        return;
    }
    for oid in invalidated.into_iter().map(Oid::from) {
        let has_file = relations::class(oid).is_some_and(|class| class.relfilenode != Oid::INVALID);
        if has_file && relations::has_changed_storage(oid) {
            check_new_storage(OpenRel::part(oid, LockMode::AccessShare).rel()).or_raise();
        }
    }
    for (oid, file) in measured {
        let Some(table) = OpenRel::try_table(oid.into(), LockMode::AccessShare) else { continue };
        if table.rel().file() == file {
            check_contents(table.rel()).or_raise();
        }
    }
}

fn check_new_storage(relation: Rel) -> Result<(), OrochiError> {
    if relation.is_ready_index() {
        // SET TABLESPACE gives an index another file without a build.
        packed::record(relation);
    }
    if !relation.has_table_storage() {
        return Ok(());
    }
    // PostgreSQL's own rewrites mark their file as new.
    let is_swapped = !relation.is_new_in_transaction();
    if is_swapped && relation.physical_blocks() > 0 && unsharded::is_remote(relation.oid()) {
        return Err(OrochiError::OperationFailed {
            what: format!("cannot replace the file of table \"{}\" on this node", relation.name()),
            sqlstate: PgSqlErrorCode::ERRCODE_FEATURE_NOT_SUPPORTED,
            detail: "Another node has the table's rows, so no query would read those in the file.".into(),
            hint: Some("Run the tool on the node that has the table, with orochi.default_table_type = local."),
        });
    }
    check_contents(relation)
}

fn check_contents(relation: Rel) -> Result<(), OrochiError> {
    let is_columnar = am::is_columnar(relation);
    let (detail, hint) = match (is_columnar, main_file::contents(relation)) {
        (true, Contents::Heap | Contents::Mixed) => ("The table is columnar, but its file has heap pages.", HINT),
        (false, Contents::Columnar | Contents::Mixed) => (
            "The table is not columnar, but its file is.",
            "Run tools that rebuild tables with default_table_access_method = heap.",
        ),
        _ => return Ok(()),
    };
    Err(OrochiError::OperationFailed {
        what: format!("cannot give table \"{}\" the storage of another access method", relation.name()),
        sqlstate: PgSqlErrorCode::ERRCODE_FEATURE_NOT_SUPPORTED,
        detail: detail.into(),
        hint: Some(hint),
    })
}
