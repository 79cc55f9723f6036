//! Routes a statement's first rows to the row store, and the rest through a write buffer into stripes.

use super::write_buffer::FIRST_STRIPES;
use crate::columnar::settings;
use crate::columnar::store::activity;
use crate::pg::access::relation::FileId;
use crate::pg::transaction::ids::{Cid, SubXid};
use crate::pg::{LockMode, OpenRel, Rel};
use hashbrown::HashMap;
use std::cell::RefCell;

/// What one statement has written to one table.
#[derive(Clone, Copy)]
struct Progress {
    cid: Cid,
    subtransaction: SubXid,
    rows: usize,
    deleted: usize,
    stripes: usize,
    /// Unknown until a row is about to go through a buffer.
    may_buffer: Option<bool>,
    /// How often a read forced the statement's buffer to be flushed.
    interrupted: usize,
}

/// After this many forced flushes a statement uses the row store, so that each read does not leave a tiny stripe.
const MAX_INTERRUPTIONS: usize = 4;

/// A statement's first deletions get single tombstones, which are smaller than bulk tombstones with one row each.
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
    /// This many rows go to the row store.
    RowStore(usize),
    /// They go to a write buffer. The statement has filled this many stripes so far.
    Buffer(usize),
}

/// Routes a statement's next `count` rows.
pub fn route(table: Rel, cid: Cid, count: usize) -> Route {
    with_progress(table, cid, |progress| {
        let available = settings::row_store_rows().saturating_sub(progress.rows).min(count);
        progress.rows += count;
        if available > 0 {
            progress.rows -= count - available;
            return Route::RowStore(available);
        }
        match *progress.may_buffer.get_or_insert_with(|| may_buffer(table)) {
            true => Route::Buffer(progress.stripes),
            false => Route::RowStore(count),
        }
    })
}

/// Counts a row that a statement is about to delete; true if there have been enough for bulk tombstones.
pub fn deletes_many(table: Rel, cid: Cid) -> bool {
    with_progress(table, cid, |progress| {
        progress.deleted += 1;
        progress.deleted > SINGLE_DELETIONS.min(settings::row_store_rows())
    })
}

#[inline]
fn with_progress<T>(table: Rel, cid: Cid, work: impl FnOnce(&mut Progress) -> T) -> T {
    activity::note_change();
    let subtransaction = SubXid::current();
    PROGRESS.with_borrow_mut(|map| {
        // A table rewrite loads all rows at once without concurrent reads, so it starts with full stripes.
        let (rows, stripes) = if table.is_successor() { (settings::row_store_rows(), FIRST_STRIPES) } else { (0, 0) };
        let fresh = || Progress { cid, subtransaction, rows, deleted: 0, stripes, may_buffer: None, interrupted: 0 };
        let progress = map.entry(table.file()).or_insert_with(fresh);
        if progress.cid != cid || progress.subtransaction != subtransaction {
            *progress = fresh();
        }
        work(progress)
    })
}

/// Records that a table was read while a statement was filling it.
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
pub fn stripes_filled(table: Rel, cid: Cid) -> usize {
    let subtransaction = SubXid::current();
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

/// Rows stay in the row store if BEFORE ROW triggers may read the table, or an index needs the values of concurrent
/// insertions: an exclusion constraint or BRIN.
fn may_buffer(table: Rel) -> bool {
    !table.has_before_row_triggers() && !needs_values_at_once(table)
}

fn needs_values_at_once(table: Rel) -> bool {
    let indexes = table.index_oids();
    indexes.into_iter().any(|oid| OpenRel::index(oid, LockMode::AccessShare).rel().is_index_that_reads_rows())
}
