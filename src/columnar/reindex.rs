//! REINDEX CONCURRENTLY of a storage relation's index (docs/internals/storage.md, "The storage index").
//!
//! Validation lists the existing entries and inserts one for every other tuple visible to its earlier snapshot. Lock
//! tuples are frozen, so that snapshot also sees those created since. The validating process therefore checks for an
//! existing entry before each insertion.

use super::store::key::{Item, Key, KeyRange};
use super::store::span_lock;
use crate::pg::access::leaves::Leaves;
use crate::pg::access::tid::Tid;
use crate::pg::catalog::{Catalog, object_access::Listener};
use crate::pg::error::OrRaise;
use crate::pg::index;
use crate::pg::pg_sys::{self, Datum, IndexUniqueCheck, ItemPointer, Oid, Relation};
use crate::pg::{OpenRel, Rel, catalog};
use std::cell::{Cell, RefCell};

thread_local! {
    /// Set during a REINDEX.
    static LISTENER: RefCell<Option<Listener>> = const { RefCell::new(None) };
    /// Indexes that it has created, and that may not be valid yet.
    static NEW: RefCell<Vec<Oid>> = const { RefCell::new(Vec::new()) };
    /// The B-tree's own `aminsert`.
    static INSERT: Cell<pg_sys::aminsert_function> = const { Cell::new(None) };
}

/// Call before a REINDEX that may commit internally. [`end`] must follow, also on abort.
pub fn begin() {
    let creation = (pg_sys::ObjectAccessType::OAT_POST_CREATE, Catalog::Relation.oid());
    LISTENER.set(Some(Listener::new(creation, |index| NEW.with_borrow_mut(|new| new.push(index)))));
}

/// True between [`begin`] and [`end`].
#[inline]
pub fn is_under_way() -> bool {
    LISTENER.with_borrow(Option::is_some)
}

/// Raises nothing.
pub fn end() {
    if LISTENER.take().is_some() {
        NEW.take();
    }
}

/// Runs before each commit, because the next transaction may validate, and a state change of the index resets its relcache entry.
#[pgrx::pg_guard]
pub extern "C-unwind" fn before_commit() {
    // SAFETY: before commit the transaction can still read catalogs, and no relcache data is borrowed here.
    unsafe { pg_sys::AcceptInvalidationMessages() };
    let mut new = NEW.take();
    new.retain(|oid| OpenRel::locked(*oid).is_some_and(|index| prepare(index.rel())));
    NEW.set(new);
}

// PRIVATE: [relcache] Replaces `aminsert` during a concurrent rebuild of a storage index.
// Check: The order of transactions in `ReindexRelationConcurrently`.
/// Installs [`insert`] in an invalid index that may belong to a storage relation; false for any other relation.
fn prepare(index: Rel) -> bool {
    // SAFETY: the relation is open, and has a routine if it is an index. `insert` passes its calls on to the original.
    unsafe {
        let Some(original) = (*index.raw()).rd_indam.as_ref().map(|routine| routine.aminsert) else { return false };
        if !pg_sys::IsToastNamespace(index.schema()) || catalog::lookup::is_valid_index(index.oid()) {
            return false;
        }
        INSERT.set(INSERT.get().or(original));
        index::replace_routine(index, |routine| routine.aminsert = Some(insert));
    }
    true
}

/// `aminsert`. It needs no guard, because it owns nothing and its callees are guarded.
unsafe extern "C-unwind" fn insert(
    index: Relation,
    values: *mut Datum,
    nulls: *mut bool,
    at: ItemPointer,
    storage: Relation,
    check: IndexUniqueCheck::Type,
    is_unchanged: bool,
    info: *mut pg_sys::IndexInfo,
) -> bool {
    // SAFETY: both callees receive the arguments of this `aminsert` call, on the index of a TOAST relation. Orochi's
    // own entries skip the check.
    unsafe {
        (check == IndexUniqueCheck::UNIQUE_CHECK_YES && entry_exists(index, values, at, storage))
            || INSERT.get().is_some_and(|own| own(index, values, nulls, at, storage, check, is_unchanged, info))
    }
}

/// Whether the entry is for a lock tuple whose creator has already indexed it.
///
/// # Safety
/// Arguments as PostgreSQL passes them to `aminsert` for an index of a TOAST relation.
#[pgrx::pg_guard]
unsafe extern "C-unwind" fn entry_exists(
    index: Relation,
    values: *mut Datum,
    at: ItemPointer,
    storage: Relation,
) -> bool {
    // SAFETY: `aminsert` gets open relations and a TID. A TOAST index has an OID and an integer, neither of them NULL.
    let (index, storage, at, key) = unsafe {
        let key = Key { id: (*values).value() as u32, seq: (*values.add(1)).value() as i32 };
        (Rel::new(index), Rel::new(storage), Tid::from(*at), key)
    };
    let Some(Item::LockTuple(row)) = Item::parse(key) else { return false };
    span_lock::wait_for_row(storage, row);
    let (mut leaves, mut places) = (Leaves::new(index, KeyRange { from: key, to: key }), Vec::new());
    while leaves.next(&mut places).or_raise() {}
    places.contains(&at)
}
