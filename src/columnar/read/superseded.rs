//! Session cache of row store versions known to be superseded.
//!
//! Every version of a frequently updated row keeps its index entries while any snapshot may see it, and each statement
//! visits them all.

use crate::columnar::store::key::{Item, RowNumber, ranges};
use crate::columnar::store::{Probe, Store, Stored};
use crate::pg::Rel;
use crate::pg::access::relation::FileId;
use crate::pg::transaction::horizon::Horizon;
use crate::pg::transaction::ids::{Cid, Xid};
use crate::pg::transaction::snapshot::{Kind, Snap};
use std::cell::RefCell;

/// Maximum number of cached versions, 32 bytes each. The cache is cleared at this size.
const MAX_VERSIONS: usize = 1 << 16;

/// The transaction that updated a version.
#[derive(Clone, Copy)]
enum Updater {
    Committed(Xid),
    /// A command of a transaction or subtransaction of this session, which may have been rolled back since.
    Own(Xid, Cid),
}

#[derive(Default)]
struct Cache {
    versions: hashbrown::HashMap<(FileId, RowNumber), Updater>,
    /// Whether some entries belong to the current transaction.
    has_own: bool,
}

thread_local! {
    static CACHE: RefCell<Cache> = RefCell::default();
}

/// Caches an invisible version if it was updated. Consecutive versions trigger a prefetch of their whole block.
pub fn record(store: &Store, row: RowNumber, stored: &Stored) {
    let before = (store.table().file(), RowNumber(row.0.wrapping_sub(1)));
    if cache_version(store, row, stored)
        && row.offset() % 32 == 2
        && CACHE.with_borrow(|k| k.versions.contains_key(&before))
    {
        let mut rest = Probe::new(store, [ranges::blocks(row.block(), row.block())], Snap::any());
        while let Some(stored) = rest.next_any() {
            if let Item::Row { row, part: 0 } = stored.item {
                cache_version(store, row, &stored);
            }
        }
    }
}

fn cache_version(store: &Store, row: RowNumber, stored: &Stored) -> bool {
    let Some((xid, command)) = stored.pinned.updater() else { return false };
    let updater = match command {
        Some(command) => Updater::Own(xid, command),
        None if !Horizon::recent(store.table()).passed(xid) && xid.has_committed() => Updater::Committed(xid),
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
        // A full lookup lets the index mark the entry as dead.
        Updater::Committed(xid) if Horizon::recent(table).passed(xid) => false,
        Updater::Committed(xid) => is_now || (snapshot.is_plain() && !snapshot.is_concurrent(xid)),
        Updater::Own(xid, command) => {
            (is_now || (snapshot.is_plain() && !snapshot.misses_command(command))) && xid.is_current()
        }
    }
}

/// Call when the transaction ends, because its id is reused after wraparound.
pub fn forget_own() {
    CACHE.with_borrow_mut(|known| {
        if std::mem::take(&mut known.has_own) {
            known.versions.retain(|_, updater| matches!(updater, Updater::Committed(_)));
        }
    });
}
