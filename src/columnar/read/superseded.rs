//! Session cache of row store versions known to be superseded.
//!
//! Every version of a frequently updated row keeps its index entries while any snapshot may see it, and each statement
//! visits them all.

use crate::columnar::store::key::{Item, KeyRange, RowNumber};
use crate::columnar::store::{Probe, Store, Stored};
use crate::pg::access::heap;
use crate::pg::access::relation::FileId;
use crate::pg::transaction::horizon::Horizon;
use crate::pg::transaction::snapshot::{Kind, Snap};
use crate::pg::{Rel, pg_sys};
use std::cell::RefCell;

/// Versions that are remembered at most, of 32 bytes each; beyond that all are forgotten.
const MAX_VERSIONS: usize = 1 << 16;

/// Who has updated a version.
#[derive(Clone, Copy)]
enum Updater {
    Committed(pg_sys::TransactionId),
    /// A command of a transaction or subtransaction of this session, which may have been rolled back since.
    Own(pg_sys::TransactionId, pg_sys::CommandId),
}

#[derive(Default)]
struct Cache {
    versions: hashbrown::HashMap<(FileId, RowNumber), Updater>,
    /// Some of them are of the current transaction.
    has_own: bool,
}

thread_local! {
    static CACHE: RefCell<Cache> = RefCell::default();
}

/// Remembers a version that a snapshot did not see, if it has been updated. After the one before it, it learns about the rest of their block as well.
pub fn note(store: &Store, row: RowNumber, stored: &Stored) {
    let before = (store.table().file(), RowNumber(row.0.wrapping_sub(1)));
    if learn(store, row, stored) && row.offset() % 32 == 2 && CACHE.with_borrow(|k| k.versions.contains_key(&before)) {
        let mut rest = Probe::new(store, [KeyRange::blocks(row.block(), row.block())], Snap::any());
        while let Some(stored) = rest.next_any() {
            if let Item::Row { row, part: 0 } = stored.item {
                learn(store, row, &stored);
            }
        }
    }
}

fn learn(store: &Store, row: RowNumber, stored: &Stored) -> bool {
    let Some((xid, command)) = stored.pinned.updater() else { return false };
    let updater = match command {
        Some(command) => Updater::Own(xid, command),
        None if !Horizon::recent(store.table()).passed(xid) && heap::has_committed(xid) => Updater::Committed(xid),
        None => return false,
    };
    CACHE.with_borrow_mut(|known| {
        if known.versions.len() >= MAX_VERSIONS {
            known.versions.clear();
        }
        known.has_own |= command.is_some();
        known.versions.insert((store.table().file(), row), updater);
    });
    true
}

/// True if a snapshot is known not to see a version that others may still see.
#[inline]
pub fn is_past(table: Rel, row: RowNumber, snapshot: Snap) -> bool {
    let Some(updater) = CACHE.with_borrow(|known| known.versions.get(&(table.file(), row)).copied()) else {
        return false;
    };
    let is_now = matches!(snapshot.kind(), Kind::Dirty | Kind::Latest);
    match updater {
        // The index is to hear of it.
        Updater::Committed(xid) if Horizon::recent(table).passed(xid) => false,
        Updater::Committed(xid) => is_now || (snapshot.is_plain() && !snapshot.does_not_see(xid)),
        Updater::Own(xid, command) => {
            (is_now || (snapshot.is_plain() && !snapshot.misses_command(command))) && heap::is_current(xid)
        }
    }
}

/// The transaction is over, and some day its number will be another one's.
pub fn forget_own() {
    CACHE.with_borrow_mut(|known| {
        if std::mem::take(&mut known.has_own) {
            known.versions.retain(|_, updater| matches!(updater, Updater::Committed(_)));
        }
    });
}
