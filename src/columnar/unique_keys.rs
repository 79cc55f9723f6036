//! Keeps unique B-trees on columnar tables from visiting every version of a row
//! (docs/internals/storage.md, "Hot rows").
//!
//! Two callbacks are replaced in the session's copy of the index access method routine. They are unguarded and own no
//! resources, so index errors keep their fields.

use super::am;
use super::read::fetch::{self, Walk};
use super::store::key::RowNumber;
use super::store::tid;
use crate::pg::access::heap;
use crate::pg::ffi::unguarded;
use crate::pg::pg_sys::{self, IndexScanDesc, IndexUniqueCheck, ScanDirection};
use crate::pg::transaction::snapshot::{Kind, Snap};
use crate::pg::{LockMode, OpenRel, Rel};
use std::cell::Cell;

thread_local! {
    /// The version that has been made last, if its keys are known to be free.
    static CHECKED_VERSION: Cell<Option<(pg_sys::Oid, RowNumber)>> = const { Cell::new(None) };
}

/// Replaces the functions of an open index of a columnar table, if it is one that foreign keys could refer to.
pub fn adopt(index: Rel) {
    // SAFETY: an open index has its pg_index row and its own copy of the functions.
    unsafe {
        let (index, routine) = (&*index.raw(), &mut *(*index.raw()).rd_indam);
        if (*index.rd_rel).relam == pg_sys::BTREE_AM_OID && is_enforced(index) {
            routine.amgettuple = Some(next_entry);
            routine.aminsert = Some(insert_entry);
        }
    }
}

/// The same for all indexes of a table that is being updated.
pub fn adopt_all(table: Rel) {
    for index in table.index_oids() {
        adopt(OpenRel::index(index, LockMode::RowExclusive).rel());
    }
}

/// Notes that a version has replaced another one, before it gets its entries.
///
/// Whoever wants one of its keys waits for us at the entry of the old version. If it finds that dead it goes on to higher row numbers, so only there the new
/// entry may come without the lock that a check takes.
#[inline]
pub fn note_update(table: Rel, old: RowNumber, new: RowNumber, keeps_key: bool) {
    CHECKED_VERSION.set((keeps_key && new > old).then(|| (table.oid(), new)));
}

/// Whether no two living rows have the same key, at any time.
///
/// # Safety
/// `index` must be an index.
unsafe fn is_enforced(index: &pg_sys::RelationData) -> bool {
    // SAFETY: the caller's promise.
    let form = unsafe { &*index.rd_index };
    form.indisunique && form.indimmediate && form.indisvalid
}

unsafe extern "C-unwind" fn insert_entry(
    index: pg_sys::Relation,
    values: *mut pg_sys::Datum,
    nulls: *mut bool,
    row: pg_sys::ItemPointer,
    table: pg_sys::Relation,
    check: IndexUniqueCheck::Type,
    is_unchanged: bool,
    info: *mut pg_sys::IndexInfo,
) -> bool {
    // SAFETY: core's arguments. Only its executor says that a key is unchanged, of an UPDATE, and that has the index described.
    unsafe {
        let is_free = is_unchanged
            && check == IndexUniqueCheck::UNIQUE_CHECK_YES
            && CHECKED_VERSION
                .get()
                .is_some_and(|heir| Some(heir) == tid::from_tid(*row).map(|row| ((*table).rd_id, row)))
            && am::is_columnar(table)
            && is_enforced(&*index)
            && (*info).ii_Expressions.is_null()
            && (*info).ii_Predicate.is_null();
        let check = if is_free { IndexUniqueCheck::UNIQUE_CHECK_NO } else { check };
        unguarded::btinsert(index, values, nulls, row, table, check, is_unchanged, info)
    }
}

/// Who looks for one key begins with the newest version, and ends with the one that it sees.
unsafe extern "C-unwind" fn next_entry(scan: IndexScanDesc, direction: ScanDirection::Type) -> bool {
    // SAFETY: core's arguments; the fetch of a columnar table is ours, and nothing else uses it during this call.
    unsafe {
        if !am::is_columnar((*scan).heapRelation) {
            return unguarded::btgettuple(scan, direction);
        }
        let progress = &mut *fetch::progress((*scan).xs_heapfetch);
        // A cursor that turns around meets the row again, but the index has stayed on it.
        if progress.ended.take().is_some_and(|ended| ended != direction) {
            unguarded::btrescan(scan, std::ptr::null_mut(), 0, std::ptr::null_mut(), 0);
        }
        match *progress.walk.get_or_insert_with(|| walk(scan)) {
            Walk::AsAsked => unguarded::btgettuple(scan, direction),
            Walk::ToNewestVisible if progress.has_found => {
                progress.ended = Some(direction);
                false
            }
            _ => unguarded::btgettuple(scan, ScanDirection::BackwardScanDirection),
        }
    }
}

/// # Safety
/// `scan` must be a scan of a B-tree that has its conditions.
#[pgrx::pg_guard]
unsafe extern "C-unwind" fn walk(scan: IndexScanDesc) -> Walk {
    // SAFETY: the caller's promise; a scan keeps its snapshot.
    unsafe {
        match Snap::new((*scan).xs_snapshot).kind() {
            // ON CONFLICT stops by itself.
            Kind::Dirty if is_for_one_key(scan) => Walk::NewestFirst,
            Kind::Mvcc if is_for_one_key(scan) && sees_one_at_most(scan) => Walk::ToNewestVisible,
            _ => Walk::AsAsked,
        }
    }
}

/// Whether each column of the key is compared for equality with a value, and that is all.
///
/// # Safety
/// `scan` must be a scan of a B-tree that has its conditions.
unsafe fn is_for_one_key(scan: IndexScanDesc) -> bool {
    /// The others are the index's own.
    const FLAGS_OF_CONDITIONS: i32 = 0xffff;
    // SAFETY: the caller's promise; the index has a type for each column of its key.
    unsafe {
        let index = &*(*scan).indexRelation;
        let columns = (*index.rd_index).indnkeyatts;
        let is_equality = |column: i16| {
            let (key, own_type) = (&*(*scan).keyData.offset(column.into()), *index.rd_opcintype.offset(column.into()));
            // Two local times can be equal to one moment.
            let is_exact = [pg_sys::InvalidOid, own_type].contains(&key.sk_subtype)
                || [pg_sys::INT2OID, pg_sys::INT4OID, pg_sys::INT8OID].contains(&own_type);
            key.sk_attno == column + 1
                && u32::from(key.sk_strategy) == pg_sys::BTEqualStrategyNumber
                && key.sk_flags & FLAGS_OF_CONDITIONS == 0
                && is_exact
        };
        (*scan).numberOfKeys == i32::from(columns)
            && (*scan).parallel_scan.is_null()
            && is_enforced(index)
            && (0..columns).all(is_equality)
    }
}

/// A snapshot can see a key twice if it is older than the index, or than a deletion after which its own transaction has used the key again. Serializable
/// transactions have to meet the versions that they do not see.
///
/// # Safety
/// `scan` must be valid, with an MVCC snapshot.
unsafe fn sees_one_at_most(scan: IndexScanDesc) -> bool {
    // SAFETY: the caller's promise; an open index has its pg_index row.
    unsafe {
        let builder = heap::xmin(&*(*(*(*scan).indexRelation).rd_indextuple).t_data);
        let is_fresh = match pg_sys::XactIsoLevel.cast_unsigned() {
            pg_sys::XACT_SERIALIZABLE => false,
            pg_sys::XACT_REPEATABLE_READ => pg_sys::GetTopTransactionIdIfAny() == pg_sys::InvalidTransactionId,
            _ => true,
        };
        let snapshot = Snap::new((*scan).xs_snapshot);
        is_fresh && snapshot.is_plain() && !heap::is_current(builder) && !snapshot.does_not_see(builder)
    }
}
