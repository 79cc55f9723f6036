//! Routes a statement's first rows to the row store, and the rest through a write buffer into stripes.

use super::write_buffer::FIRST_STRIPES;
use crate::columnar::settings;
use crate::columnar::store::activity;
use crate::pg::access::relation::FileId;
use crate::pg::ffi::infallible;
use crate::pg::{LockMode, OpenRel, Rel, pg_sys};
use hashbrown::HashMap;
use std::cell::RefCell;

/// What one statement has written to one table.
#[derive(Clone, Copy)]
struct Progress {
    cid: pg_sys::CommandId,
    subtransaction: pg_sys::SubTransactionId,
    rows: usize,
    deleted: usize,
    stripes: usize,
    /// Unknown until a row is about to go through a buffer.
    may_buffer: Option<bool>,
    /// How often somebody had to read what the statement had just written.
    interrupted: usize,
}

/// A statement whose rows are read while it runs goes on in the row store after this many interruptions, lest each read
/// leave a tiny stripe.
const MAX_INTERRUPTIONS: usize = 4;

/// So many rows of a statement get tombstones of their own, which are smaller than bulk tombstones with one row each.
const SINGLE_DELETIONS: usize = 100;

thread_local! {
    static PROGRESS: RefCell<HashMap<FileId, Progress>> = RefCell::new(HashMap::new());
}

/// Forgets the statements of a finished transaction.
pub fn forget_progress() {
    PROGRESS.with_borrow_mut(HashMap::clear);
}

/// Where the next rows of a statement go.
pub enum Route {
    /// As many of them go to the row store.
    RowStore(usize),
    /// They go through a buffer; so many stripes were written so far.
    Buffer(usize),
}

/// Decides about the next rows of a statement, of which there are `count`.
pub fn route(table: Rel, cid: pg_sys::CommandId, count: usize) -> Route {
    with_progress(table, cid, |progress| {
        let room = settings::row_store_rows().saturating_sub(progress.rows).min(count);
        progress.rows += count;
        if room > 0 {
            progress.rows -= count - room;
            return Route::RowStore(room);
        }
        match *progress.may_buffer.get_or_insert_with(|| may_buffer(table)) {
            true => Route::Buffer(progress.stripes),
            false => Route::RowStore(count),
        }
    })
}

/// Counts a row that a statement is about to delete; true if there have been enough for bulk tombstones.
pub fn deletes_many(table: Rel, cid: pg_sys::CommandId) -> bool {
    with_progress(table, cid, |progress| {
        progress.deleted += 1;
        progress.deleted > SINGLE_DELETIONS.min(settings::row_store_rows())
    })
}

#[inline]
fn with_progress<T>(table: Rel, cid: pg_sys::CommandId, work: impl FnOnce(&mut Progress) -> T) -> T {
    activity::note_change();
    // SAFETY: rows are written inside a transaction.
    let subtransaction = unsafe { infallible::GetCurrentSubTransactionId() };
    PROGRESS.with_borrow_mut(|map| {
        // Of a table that is rewritten every row comes at once, and nobody reads them meanwhile.
        let (rows, stripes) = if table.is_successor() { (settings::row_store_rows(), FIRST_STRIPES) } else { (0, 0) };
        let fresh = || Progress { cid, subtransaction, rows, deleted: 0, stripes, may_buffer: None, interrupted: 0 };
        let progress = map.entry(table.file()).or_insert_with(fresh);
        if progress.cid != cid || progress.subtransaction != subtransaction {
            *progress = fresh();
        }
        work(progress)
    })
}

/// Notes that a table was read while a statement was filling it.
pub fn note_interruption(table: Rel) {
    PROGRESS.with_borrow_mut(|map| {
        if let Some(progress) = map.get_mut(&table.file()) {
            progress.interrupted += 1;
            if progress.interrupted >= MAX_INTERRUPTIONS {
                progress.may_buffer = Some(false);
            }
        }
    });
}

/// How many stripes a command of the current subtransaction has filled in a table, if it did nothing else since.
pub fn stripes_filled(table: Rel, cid: pg_sys::CommandId) -> usize {
    // SAFETY: an INSERT runs inside a transaction.
    let subtransaction = unsafe { infallible::GetCurrentSubTransactionId() };
    PROGRESS.with_borrow(|map| {
        let progress = map.get(&table.file()).filter(|p| p.cid == cid && p.subtransaction == subtransaction);
        progress.map_or(0, |progress| progress.stripes)
    })
}

/// Counts a stripe that the statement has filled.
pub fn count_stripe(table: Rel) {
    PROGRESS.with_borrow_mut(|map| {
        if let Some(progress) = map.get_mut(&table.file()) {
            progress.stripes += 1;
        }
    });
}

/// A table whose triggers may read it before every row keeps to the row store, and so does one with an index that needs the
/// values of rows that others are inserting: an exclusion constraint compares them, BRIN summarises them.
fn may_buffer(table: Rel) -> bool {
    !table.has_before_row_triggers() && !needs_values_at_once(table)
}

fn needs_values_at_once(table: Rel) -> bool {
    let indexes = table.index_oids();
    indexes.into_iter().any(|oid| OpenRel::index(oid, LockMode::AccessShare).rel().is_index_that_reads_rows())
}
