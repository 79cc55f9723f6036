//! Keeps unique B-trees on columnar tables from visiting every version of a row
//! (docs/internals/storage.md, "Hot rows").
//!
//! Two callbacks are replaced in a copy of the index's access method routine. They are unguarded and own no
//! resources, so index errors keep their fields.

use super::read::fetch::{ColumnarFetch, Walk};
use super::store::key::RowNumber;
use super::store::tid;
use super::{am, btree};
use crate::pg::access::heap;
use crate::pg::catalog::BuiltinType;
use crate::pg::ffi::unguarded;
use crate::pg::index::{self, btree::Values};
use crate::pg::pg_sys::{self, Datum, IndexScanDesc, IndexUniqueCheck, Oid, ScanDirection};
use crate::pg::transaction::ids::Xid;
use crate::pg::transaction::snapshot::{Kind, Snap};
use crate::pg::transaction::state::{self, Isolation};
use crate::pg::{LockMode, OpenRel, Rel};
use std::cell::Cell;

thread_local! {
    /// The latest new version, if its keys are known not to conflict. It lasts until the next update.
    static CHECKED_VERSION: Cell<Option<(Oid, RowNumber)>> = const { Cell::new(None) };
}

// PRIVATE: [speed] Replaces two B-tree callbacks for [hot rows](docs/internals/storage.md#hot-rows).
// Without it: 2.3x for 200 updates of a row.
// Check: `_bt_check_unique`; only UPDATE passes `indexUnchanged` to `ExecInsertIndexTuples`.
/// Replaces the functions of an open index of a columnar table, if it is one that foreign keys could refer to. False otherwise.
///
/// Not inlined, so that its callbacks have one address.
#[inline(never)]
pub fn adopt(index: Rel) -> bool {
    let insert: pg_sys::aminsert_function = Some(insert_entry);
    // SAFETY: an open index has its pg_index row and a routine. Both callbacks pass their calls on to the B-tree's.
    unsafe {
        let entry = &*index.raw();
        if (*entry.rd_rel).relam != pg_sys::BTREE_AM_OID || !is_enforced(entry) {
            return false;
        }
        if (*entry.rd_indam).aminsert.zip(insert).is_some_and(|(own, ours)| std::ptr::fn_addr_eq(own, ours)) {
            return true;
        }
        index::replace_routine(index, |routine| {
            routine.amgettuple = Some(next_entry);
            routine.aminsert = insert;
        });
    }
    true
}

/// The same for all indexes of a table that is being updated.
pub fn adopt_all(table: Rel) {
    for index in table.index_oids() {
        adopt(OpenRel::index(index, LockMode::RowExclusive).rel());
    }
}

/// Records an update before the new version is indexed.
///
/// A conflicting insertion waits for this transaction at the old version's entry. If that is dead, it continues with
/// higher row numbers, so only such an entry may skip the unique check and its lock.
#[inline]
pub fn note_update(table: Rel, old: RowNumber, new: RowNumber, keeps_key: bool) {
    CHECKED_VERSION.set((keeps_key && new > old).then(|| (table.oid(), new)));
}

/// Whether uniqueness holds at all times.
///
/// # Safety
/// `index` must be an index.
unsafe fn is_enforced(index: &pg_sys::RelationData) -> bool {
    // SAFETY: the relcache entry of an index has its pg_index row.
    let form = unsafe { &*index.rd_index };
    form.indisunique && form.indimmediate && form.indisvalid
}

unsafe extern "C-unwind" fn insert_entry(
    index: pg_sys::Relation,
    values: *mut Datum,
    nulls: *mut bool,
    row: pg_sys::ItemPointer,
    table: pg_sys::Relation,
    check: IndexUniqueCheck::Type,
    is_unchanged: bool,
    info: *mut pg_sys::IndexInfo,
) -> bool {
    // SAFETY: `aminsert` gets open relations and a TID, which are passed on. Only the executor's UPDATE sets
    // `is_unchanged`, and it supplies `info`.
    unsafe {
        let is_free = is_unchanged
            && check == IndexUniqueCheck::UNIQUE_CHECK_YES
            && CHECKED_VERSION
                .get()
                .is_some_and(|heir| Some(heir) == tid::from_tid((*row).into()).map(|row| ((*table).rd_id, row)))
            && am::is_columnar_raw(table)
            && is_enforced(&*index)
            && (*info).ii_Expressions.is_null()
            && (*info).ii_Predicate.is_null();
        let check = if is_free { IndexUniqueCheck::UNIQUE_CHECK_NO } else { check };
        unguarded::btinsert(index, values, nulls, row, table, check, is_unchanged, info)
    }
}

/// A lookup of one key starts at the newest version, and stops at the visible one.
unsafe extern "C-unwind" fn next_entry(scan: IndexScanDesc, direction: ScanDirection::Type) -> bool {
    // SAFETY: `scan` is a running B-tree scan. On a columnar table its fetch is a `ColumnarFetch`, which the B-tree does not touch.
    unsafe {
        if !am::is_columnar_raw((*scan).heapRelation) {
            return unguarded::btgettuple(scan, direction);
        }
        let progress = &mut ColumnarFetch::from_raw((*scan).xs_heapfetch).progress;
        // A cursor that reverses must return the row again, but the index has not moved past it.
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
/// `scan` must be a B-tree scan whose keys are set.
#[pgrx::pg_guard]
unsafe extern "C-unwind" fn walk(scan: IndexScanDesc) -> Walk {
    // SAFETY: a running scan has its keys and keeps its snapshot.
    unsafe {
        let kind = Snap::new((*scan).xs_snapshot).kind();
        let table = Rel::new((*scan).heapRelation);
        if kind == Kind::Dirty && btree::may_be_packed(table) {
            btree::unique::prepare_search(table, Rel::new((*scan).indexRelation), searched_key(scan));
        }
        match kind {
            // ON CONFLICT stops by itself.
            Kind::Dirty if is_for_one_key(scan) => Walk::NewestFirst,
            Kind::Mvcc if is_for_one_key(scan) && sees_one_at_most(scan) => Walk::ToNewestVisible,
            _ => Walk::AsAsked,
        }
    }
}

/// The key that a constraint check searches for, which may have NULLs. `None` for any other search.
///
/// # Safety
/// `scan` must be a B-tree scan whose keys are set.
unsafe fn searched_key(scan: IndexScanDesc) -> Option<Values> {
    // SAFETY: the index is open, and the scan has `numberOfKeys` keys.
    let (keys, types) = unsafe {
        let index = &*(*scan).indexRelation;
        let count = (*index.rd_index).indnkeyatts as usize;
        if (*scan).numberOfKeys as usize != count {
            return None;
        }
        (std::slice::from_raw_parts((*scan).keyData, count), std::slice::from_raw_parts(index.rd_opcintype, count))
    };
    let mut values = Values::default();
    for (column, key) in keys.iter().enumerate() {
        let flags = key.sk_flags as u32;
        let is_equality = u32::from(key.sk_strategy) == pg_sys::BTEqualStrategyNumber
            && [Oid::INVALID, types[column]].contains(&key.sk_subtype)
            && flags & (pg_sys::SK_SEARCHARRAY | pg_sys::SK_SEARCHNOTNULL | pg_sys::SK_ROW_HEADER) == 0;
        if key.sk_attno as usize != column + 1 || !is_equality {
            return None;
        }
        values.datums[column] = key.sk_argument;
        values.nulls[column] = flags & pg_sys::SK_ISNULL != 0;
    }
    Some(values)
}

// PRIVATE: [layout] Takes the upper half of a scan key's flags for the B-tree's own.
// Check: `SK_BT_REQFWD` and its neighbors in `nbtree.h`.
/// Whether the scan has exactly one equality for each key column.
///
/// # Safety
/// `scan` must be a B-tree scan whose keys are set.
unsafe fn is_for_one_key(scan: IndexScanDesc) -> bool {
    /// The higher bits are private to the index.
    const FLAGS_OF_CONDITIONS: i32 = 0xffff;
    // SAFETY: the index is open, and has an input type for each key column. Scan keys are read only if there is one per column.
    unsafe {
        let index = &*(*scan).indexRelation;
        let columns = (*index.rd_index).indnkeyatts;
        let is_equality = |column: i16| {
            let (key, own_type) = (&*(*scan).keyData.offset(column.into()), *index.rd_opcintype.offset(column.into()));
            // Two local times can equal the same `timestamptz`.
            let is_exact = [Oid::INVALID, own_type].contains(&key.sk_subtype) || BuiltinType::is_integer(own_type);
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

/// A snapshot can see a key twice if it predates the index, or a deletion after which its own transaction reused the
/// key. Serializable transactions must also visit invisible versions.
///
/// # Safety
/// `scan` must be valid, with an MVCC snapshot.
unsafe fn sees_one_at_most(scan: IndexScanDesc) -> bool {
    // SAFETY: a running scan keeps its snapshot and its index open, and an open index has its pg_index tuple.
    unsafe {
        let builder = Xid::from(heap::xmin(&*(*(*(*scan).indexRelation).rd_indextuple).t_data));
        let is_fresh = match state::isolation() {
            Isolation::Serializable => false,
            Isolation::RepeatableRead => Xid::top_if_assigned().is_none(),
            _ => true,
        };
        let snapshot = Snap::new((*scan).xs_snapshot);
        is_fresh && snapshot.is_plain() && !builder.is_current() && !snapshot.is_concurrent(builder)
    }
}
