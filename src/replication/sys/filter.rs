//! Withholds the changes of some tables from output plugins. The catalog is read as of the change.

use crate::pg::Rel;
use crate::pg::memory::reserve;
use crate::pg::pg_sys::{self, Relation, ReorderBuffer, ReorderBufferChange, ReorderBufferTXN};
use crate::pg::{LockMode, OpenRel, partition, server};
use std::ffi::CStr;
use std::sync::OnceLock;

/// Whether to withhold a table's change. The flag is true for TRUNCATE. It may read only catalogs, and lock no table.
pub type Rule = fn(Rel, bool) -> bool;

/// PostgreSQL's callbacks for committed and for streamed transactions, which are the same in every reorder buffer.
struct Callbacks {
    begin: pg_sys::ReorderBufferBeginCB,
    change: [pg_sys::ReorderBufferApplyChangeCB; 2],
    truncate: [pg_sys::ReorderBufferApplyTruncateCB; 2],
}

static RULE: OnceLock<Rule> = OnceLock::new();
static PREVIOUS: OnceLock<Callbacks> = OnceLock::new();

/// Once, in `_PG_init`.
pub fn set_rule(rule: Rule) {
    RULE.get_or_init(|| rule);
}

// PRIVATE: [wal] Wraps the reorder buffer's callbacks.
// Check: `ReorderBufferProcessTXN`.
/// Raises nothing.
///
/// # Safety
/// `buffer` must belong to a decoding context that has been set up.
pub(super) unsafe fn attach(buffer: *mut ReorderBuffer) {
    // SAFETY: nothing else uses the buffer while a record is dispatched.
    let buffer = unsafe { &mut *buffer };
    PREVIOUS.get_or_init(|| Callbacks {
        begin: buffer.begin,
        change: [buffer.apply_change, buffer.stream_change],
        truncate: [buffer.apply_truncate, buffer.stream_truncate],
    });
    buffer.begin = Some(on_begin);
    buffer.apply_change = Some(on_change::<0>);
    buffer.stream_change = Some(on_change::<1>);
    buffer.apply_truncate = Some(on_truncate::<0>);
    buffer.stream_truncate = Some(on_truncate::<1>);
}

/// `table` must be open.
#[pgrx::pg_guard]
unsafe extern "C-unwind" fn is_withheld(table: Relation, is_truncate: bool) -> bool {
    reserve::hold();
    // SAFETY: the reorder buffer keeps the table open during its callbacks.
    let table = unsafe { Rel::new(table) };
    RULE.get().is_some_and(|rule| rule(table, is_truncate))
}

unsafe extern "C-unwind" fn on_begin(buffer: *mut ReorderBuffer, transaction: *mut ReorderBufferTXN) {
    // SAFETY: the arguments are passed on unchanged, from a frame that owns nothing.
    unsafe {
        if server::in_recovery() && !uses_pgoutput(buffer) {
            crate::replication::standby::require_publications();
        }
        if let Some(next) = PREVIOUS.get().and_then(|previous| previous.begin) {
            next(buffer, transaction);
        }
    }
}

/// # Safety
/// `buffer` must belong to a decoding context that has been set up.
unsafe fn uses_pgoutput(buffer: *mut ReorderBuffer) -> bool {
    // SAFETY: the context is the buffer's private data, and its slot has a terminated plugin name.
    unsafe {
        let context = &*(*buffer).private_data.cast::<pg_sys::LogicalDecodingContext>();
        CStr::from_ptr((*context.slot).data.plugin.data.as_ptr()) == c"pgoutput"
    }
}

unsafe extern "C-unwind" fn on_change<const STREAMED: usize>(
    buffer: *mut ReorderBuffer,
    transaction: *mut ReorderBufferTXN,
    table: Relation,
    change: *mut ReorderBufferChange,
) {
    // SAFETY: the arguments are passed on unchanged, from a frame that owns nothing.
    unsafe {
        if let Some(next) = PREVIOUS.get().and_then(|previous| previous.change[STREAMED])
            && !is_withheld(table, false)
        {
            next(buffer, transaction, table, change);
            if (*transaction).txn_flags & pg_sys::RBTXN_HAS_CATALOG_CHANGES != 0 {
                close_leaked_references(buffer, &[table]);
            }
        }
    }
}

unsafe extern "C-unwind" fn on_truncate<const STREAMED: usize>(
    buffer: *mut ReorderBuffer,
    transaction: *mut ReorderBufferTXN,
    count: i32,
    tables: *mut Relation,
    change: *mut ReorderBufferChange,
) {
    // SAFETY: the array has `count` open tables. It is only permuted, so the caller still closes each once.
    unsafe {
        let all = std::slice::from_raw_parts_mut(tables, count as usize);
        let count = move_to_front(all, |table| !is_withheld(table, true));
        if let Some(next) = PREVIOUS.get().and_then(|previous| previous.truncate[STREAMED])
            && count > 0
        {
            next(buffer, transaction, count as i32, all.as_mut_ptr(), change);
            if (*transaction).txn_flags & pg_sys::RBTXN_HAS_CATALOG_CHANGES != 0 {
                close_leaked_references(buffer, all);
            }
        }
    }
}

// PRIVATE: [wal] Closes the references that pgoutput leaks.
// Check: `get_rel_sync_entry` keeps no pointer to a relation.
/// pgoutput leaves the tables that it looks up open until the decoded transaction ends. If that transaction then partitions
/// one in place, the relation cache would rebuild an open entry with another kind, which it assumes never happens.
///
/// `tables` must be those that the reorder buffer has open.
#[pgrx::pg_guard]
#[allow(improper_ctypes_definitions, reason = "only Rust calls it")]
unsafe extern "C-unwind" fn close_leaked_references(buffer: *mut ReorderBuffer, tables: &[Relation]) {
    // SAFETY: a table that this process has not locked is open only for decoding, and pgoutput keeps no pointer to it.
    unsafe {
        if !uses_pgoutput(buffer) {
            return;
        }
        let lineages = tables.iter().flat_map(|table| partition::ancestors((**table).rd_id).chain([(**table).rd_id]));
        for open in
            lineages.filter_map(OpenRel::again).filter(|open| !open.rel().is_locked_by_me(LockMode::AccessShare))
        {
            let entry = open.rel().raw();
            (1 + i32::from(tables.contains(&entry))..(*entry).rd_refcnt).for_each(|_| pg_sys::RelationClose(entry));
        }
    }
}

/// Returns the number of wanted items, which keep their order.
pub(super) fn move_to_front<T: Copy>(items: &mut [T], mut is_wanted: impl FnMut(T) -> bool) -> usize {
    let mut count = 0;
    for position in 0..items.len() {
        if is_wanted(items[position]) {
            items.swap(count, position);
            count += 1;
        }
    }
    count
}
