//! Checks on a standby that a rebuilt storage index still covers an older snapshot (docs/internals/storage.md, "The storage index").
//!
//! A rebuild leaves out tuples that are dead on the primary, and its replay causes no recovery conflict. The standby cannot know the
//! horizon of the build, whatever `hot_standby_feedback` says, so it looks for such tuples in the storage relation itself.

use super::Store;
use super::key::{Item, KeyRange};
use crate::pg::access::page::Page;
use crate::pg::access::relation::FileId;
use crate::pg::access::tid::Tid;
use crate::pg::check_for_interrupts;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::transaction::snapshot::{Snap, SnapIdentity};
use std::cell::RefCell;
use std::collections::VecDeque;

/// Successful checks that a session caches: a statement opens each table many times.
const CACHED_CHECKS: usize = 4096;

thread_local! {
    static VERIFIED: RefCell<VecDeque<(FileId, SnapIdentity)>> = const { RefCell::new(VecDeque::new()) };
}

/// Raises 40001 if the snapshot sees a tuple that has no index entry.
#[cold]
pub fn verify(store: &Store, snapshot: Snap) {
    let check = (store.indexes()[0].rel().file(), snapshot.identity());
    if VERIFIED.with_borrow(|verified| verified.contains(&check)) {
        return;
    }
    if !(0..store.relation().physical_blocks()).all(|block| is_indexed(store, snapshot, block)) {
        OrochiError::ReindexedSince { relation: store.table().name() }.raise();
    }
    VERIFIED.with_borrow_mut(|verified| {
        verified.push_front(check);
        verified.truncate(CACHED_CHECKS);
    });
}

fn is_indexed(store: &Store, snapshot: Snap, block: u32) -> bool {
    check_for_interrupts();
    let items = Page::read(store.relation(), block).items();
    (1..=items)
        .filter_map(|offset| store.fetch(Tid::new(block, offset), snapshot))
        // Only deleted tuples can be missing, and readers ignore lock tuples.
        .filter(|stored| {
            stored.visible() && stored.pinned.view().has_deleter() && !matches!(stored.item, Item::LockTuple(_))
        })
        .all(|stored| {
            let entries = store.tids(KeyRange { from: stored.key, to: stored.key }).or_raise();
            entries.iter().any(|entry| *entry == stored.pinned.tid())
        })
}
