//! Detects lost tuples, and records corruption for `orochi.health()`.
//!
//! VACUUM frees a line pointer only after it has removed its index entry. So an entry that points to an unused one, or to a tuple of
//! another key, proves that a page was lost.

use super::Store;
use super::key::{Key, KeyRange, ranges};
use crate::monitor::read_failures::ReadFailures;
use crate::pg::access::keyscan::contains;
use crate::pg::access::page::Page;
use crate::pg::access::relation::FileId;
use crate::pg::access::tid::Tid;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::transaction::snapshot::Snap;

/// An entry applies for as long as the table has the same file.
pub static CORRUPTED: ReadFailures<FileId> = ReadFailures::new(c"orochi corrupted tables");

pub fn record(store: &Store, problem: &str) {
    CORRUPTED.record(store.table().oid(), store.table().file(), problem);
}

/// Records an error if it is one of corruption.
pub fn recorded(store: &Store, error: OrochiError) -> OrochiError {
    if let OrochiError::Corrupted { what, .. } = &error {
        record(store, what);
    }
    error
}

/// Whether a TID from the index entries of a range leads to nothing, or to a tuple outside it. Also true if VACUUM has since removed the entry.
pub fn is_dangling(store: &Store, range: &KeyRange, tid: Tid) -> bool {
    let is_foreign = |key: Key| !contains(range, key) || (key.seq < 0) != (range.from.seq < 0);
    !store.has_block(tid.block())
        || !Page::read(store.relation(), tid.block()).has_item(tid.offset())
        || store.fetch(tid, Snap::any()).is_some_and(|stored| is_foreign(stored.key))
}

/// Raises an error if an index entry of a stripe descriptor or tombstone has lost its tuple. Skipping it would drop or revive
/// thousands of rows, whereas a page of the row store holds no more than a heap's.
#[cold]
pub fn verify_entry(store: &Store, range: &KeyRange, tid: Tid) {
    let kind = match () {
        () if ranges::is_of_stripes(range) => "a stripe descriptor",
        () if ranges::is_of_tombstones(range) => "a tombstone",
        () => return,
    };
    // The second round rules out that VACUUM has freed the TID and a writer has reused it.
    if (0..2).all(|_| is_dangling(store, range, tid) && store.tids(*range).or_raise().contains(&tid)) {
        let what = format!("{kind} is missing from block {} of the storage relation", tid.block());
        recorded(store, OrochiError::Corrupted { relation: store.table().name(), what }).raise();
    }
}
