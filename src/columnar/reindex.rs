//! REINDEX CONCURRENTLY of a storage relation's index (docs/internals/storage.md, "The storage index").
//!
//! Validation lists the existing entries and inserts one for every other tuple visible to its earlier snapshot. Lock
//! tuples are frozen, so that snapshot also sees those created since. The validating process therefore checks for an
//! existing entry before each insertion.

use super::store::key::{Item, Key, KeyRange};
use super::store::{span_lock, tid};
use crate::pg::access::leaves::Leaves;
use crate::pg::error::OrRaise;
use crate::pg::pg_sys::{self, Datum, IndexUniqueCheck, ItemPointer, Oid, Relation};
use crate::pg::{OpenRel, Rel};
use std::cell::{Cell, RefCell};
use std::ffi::{c_int, c_void};

thread_local! {
    /// While a REINDEX is executed, the hook that was there before ours.
    static PREVIOUS: Cell<Option<pg_sys::object_access_hook_type>> = const { Cell::new(None) };
    /// Indexes that it has made, and that may not be valid yet.
    static NEW: RefCell<Vec<Oid>> = const { RefCell::new(Vec::new()) };
    /// The B-tree's own `aminsert`.
    static INSERT: Cell<pg_sys::aminsert_function> = const { Cell::new(None) };
}

/// A REINDEX begins that may commit on its way. It ends with [`end`], which a rollback has to call as well.
pub fn begin() {
    if !is_under_way() {
        // SAFETY: a variable of this process.
        PREVIOUS.set(Some(unsafe { std::ptr::replace(&raw mut pg_sys::object_access_hook, Some(on_access)) }));
    }
}

/// Whether it is between the two.
#[inline]
pub fn is_under_way() -> bool {
    PREVIOUS.get().is_some()
}

/// It is over. Raises nothing.
pub fn end() {
    if let Some(previous) = PREVIOUS.take() {
        // SAFETY: a variable of this process.
        unsafe { pg_sys::object_access_hook = previous };
        NEW.take();
    }
}

/// Not guarded: it owns nothing, and raises nothing of its own.
unsafe extern "C-unwind" fn on_access(
    access: pg_sys::ObjectAccessType::Type,
    class: Oid,
    object: Oid,
    part: c_int,
    argument: *mut c_void,
) {
    if access == pg_sys::ObjectAccessType::OAT_POST_CREATE && class == pg_sys::RelationRelationId && part == 0 {
        NEW.with_borrow_mut(|new| new.push(object));
    }
    if let Some(Some(previous)) = PREVIOUS.get() {
        // SAFETY: core's arguments.
        unsafe { previous(access, class, object, part, argument) };
    }
}

/// One of its transactions commits, and the next one may be a validation. The relation cache forgets what is done here whenever the index changes its state.
#[pgrx::pg_guard]
pub extern "C-unwind" fn before_commit() {
    // SAFETY: within a transaction.
    unsafe { pg_sys::AcceptInvalidationMessages() };
    let mut new = NEW.take();
    new.retain(|oid| OpenRel::locked(*oid).is_some_and(|index| prepare(index.rel())));
    NEW.set(new);
}

/// Has an index insert by [`insert`] if it may be a storage relation's, and is not valid yet; false if not.
fn prepare(index: Rel) -> bool {
    // SAFETY: the relation is open, and an index has a copy of its access method's functions that is its own, and this process's.
    unsafe {
        let Some(functions) = (*index.raw()).rd_indam.as_mut() else { return false };
        if !pg_sys::IsToastNamespace(index.schema()) || pg_sys::get_index_isvalid(index.oid()) {
            return false;
        }
        INSERT.set(INSERT.get().or(functions.aminsert));
        functions.aminsert = Some(insert);
    }
    true
}

/// `aminsert`. Not guarded: it owns nothing, and what it calls is.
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
    // SAFETY: core's arguments. Our own entries come without a check.
    unsafe {
        (check == IndexUniqueCheck::UNIQUE_CHECK_YES && is_there(index, values, at, storage))
            || INSERT.get().is_some_and(|own| own(index, values, nulls, at, storage, check, is_unchanged, info))
    }
}

/// Whether it is the entry of a lock tuple whose maker has inserted it.
///
/// # Safety
/// Arguments as core passes them to `aminsert` for an index of a TOAST relation.
#[pgrx::pg_guard]
unsafe extern "C-unwind" fn is_there(index: Relation, values: *mut Datum, at: ItemPointer, storage: Relation) -> bool {
    // SAFETY: the caller's promise; such an index has an OID and an integer, neither of them NULL.
    let (index, storage, at, key) = unsafe {
        let key = Key { id: (*values).value() as u32, seq: (*values.add(1)).value() as i32 };
        (Rel::new(index), Rel::new(storage), *at, key)
    };
    let Some(Item::LockTuple(row)) = Item::parse(key) else { return false };
    span_lock::wait_for_row(storage, row);
    let (mut leaves, mut places) = (Leaves::new(index, KeyRange { from: key, to: key }), Vec::new());
    while leaves.next(&mut places).or_raise() {}
    places.iter().any(|place| tid::same(place, &at))
}
