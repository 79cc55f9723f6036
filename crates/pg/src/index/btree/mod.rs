//! PostgreSQL's B-trees: the order of their entries, their scan keys and their files.

pub mod extra_pages;
pub mod sort;

use crate::access::tid::Tid;
use crate::ffi::externs::guarded;
use crate::ffi::headers;
use crate::memory::ScratchContext;
use crate::pg_sys::{self, Datum, IndexScanDesc, IndexTuple, IndexUniqueCheck, Oid, ScanDirection};
use crate::transaction::snapshot::Snap;
use crate::{Rel, compat};
use std::cmp::Ordering;
use std::ffi::c_int;
use std::ptr::null_mut;

guarded! {
    /// Finds the next entry (access/nbtree.h).
    fn btgettuple(scan: IndexScanDesc, direction: ScanDirection::Type) -> bool;
}

const MAX_COLUMNS: usize = pg_sys::INDEX_MAX_KEYS as usize;

/// The values of an index entry by column, `None` for NULL.
pub trait Entry: Fn(usize) -> Option<Datum> {}
impl<F: Fn(usize) -> Option<Datum>> Entry for F {}

/// An entry as the arrays that PostgreSQL takes. It borrows pass-by-reference values.
pub struct Values {
    pub datums: [Datum; MAX_COLUMNS],
    pub nulls: [bool; MAX_COLUMNS],
}

impl Default for Values {
    fn default() -> Self {
        Self { datums: [Datum::null(); MAX_COLUMNS], nulls: [true; MAX_COLUMNS] }
    }
}

impl Values {
    /// The first columns of an entry. The others are NULL.
    pub fn of(entry: &impl Entry, columns: usize) -> Self {
        let mut values = Self::default();
        for column in 0..columns {
            if let Some(datum) = entry(column) {
                (values.datums[column], values.nulls[column]) = (datum, false);
            }
        }
        values
    }

    pub fn entry(&self) -> impl Entry {
        |column: usize| (!self.nulls[column]).then_some(self.datums[column])
    }
}

/// An open B-tree. Invariant: every entry that it, or anything built from it, is given has the index's column types.
#[derive(Clone, Copy)]
pub struct Btree<'r>(Rel<'r>);

impl<'r> Btree<'r> {
    /// `None` for another kind of index.
    ///
    /// # Safety
    /// The caller must uphold the type's invariant.
    pub unsafe fn new(index: Rel<'r>) -> Option<Self> {
        // SAFETY: an open relation has its pg_class row. The routine is missing while the index is being defined.
        let is_btree =
            unsafe { (*(*index.raw()).rd_rel).relam == pg_sys::BTREE_AM_OID && !(*index.raw()).rd_indam.is_null() };
        is_btree.then_some(Self(index))
    }

    pub fn rel(self) -> Rel<'r> {
        self.0
    }

    fn form(&self) -> &pg_sys::FormData_pg_index {
        // SAFETY: an open index has its pg_index row.
        unsafe { &*(*self.0.raw()).rd_index }
    }

    pub fn is_unique(self) -> bool {
        self.form().indisunique
    }

    pub fn nulls_are_distinct(self) -> bool {
        !self.form().indnullsnotdistinct
    }

    /// With INCLUDE columns.
    pub fn column_count(self) -> usize {
        self.form().indnatts as usize
    }

    pub fn key_count(self) -> usize {
        self.form().indnkeyatts as usize
    }

    /// The table's column number for each key column, 0 for an expression.
    pub fn key_attributes(&self) -> &[i16] {
        // SAFETY: `indkey` has an element for each column of the index.
        unsafe { self.form().indkey.values.as_slice(self.key_count()) }
    }

    pub fn key_column(self, column: usize) -> KeyColumn {
        assert!(column < self.key_count());
        // SAFETY: the relcache entry of an index has these arrays, with an element for each key column.
        unsafe {
            let index = &*self.0.raw();
            let options = *index.rd_indoption.add(column) as u32;
            KeyColumn {
                family: *index.rd_opfamily.add(column),
                input_type: *index.rd_opcintype.add(column),
                collation: *index.rd_indcollation.add(column),
                is_descending: options & pg_sys::INDOPTION_DESC != 0,
                nulls_first: options & pg_sys::INDOPTION_NULLS_FIRST != 0,
            }
        }
    }

    /// The comparison function of a key column, which lives as long as the index is open.
    pub fn comparison(self, column: usize) -> *mut pg_sys::FmgrInfo {
        // SAFETY: both callers have checked the column with `key_column`.
        unsafe { pg_sys::index_getprocinfo(self.0.raw(), column as i16 + 1, headers::BTORDER_PROC as u16) }
    }

    /// Compares two keys in index order.
    pub fn compare(self, left: &impl Entry, right: &impl Entry) -> Ordering {
        self.compare_prefix(left, right, self.key_count())
    }

    pub fn compare_prefix(self, left: &impl Entry, right: &impl Entry, columns: usize) -> Ordering {
        let compare = |column| {
            let key = self.key_column(column);
            let (order, is_reversed) = match (left(column), right(column)) {
                (Some(a), Some(b)) => {
                    // SAFETY: both values have the column's type, by the invariant.
                    (unsafe { call(self.comparison(column), key.collation, a, b) }, key.is_descending)
                }
                (a, b) => (a.is_none().cmp(&b.is_none()), key.nulls_first),
            };
            if is_reversed { order.reverse() } else { order }
        };
        (0..columns).map(compare).find(|order| order.is_ne()).unwrap_or(Ordering::Equal)
    }

    /// Allocates an index tuple in the current memory context.
    pub fn form_tuple(self, entry: &impl Entry) -> IndexTuple {
        let mut values = Values::of(entry, self.column_count());
        // SAFETY: the values match the index's descriptor, by the invariant.
        unsafe { pg_sys::index_form_tuple(self.0.desc(), values.datums.as_mut_ptr(), values.nulls.as_mut_ptr()) }
    }

    /// # Safety
    /// `tuple` must be a leaf tuple of this index, and outlive the use of `into`.
    pub unsafe fn deform(self, tuple: IndexTuple, into: &mut Values) {
        // SAFETY: a leaf tuple has all columns, and the arrays fit the widest index.
        unsafe { pg_sys::index_deform_tuple(tuple, self.0.desc(), into.datums.as_mut_ptr(), into.nulls.as_mut_ptr()) }
    }

    // PRIVATE: [wal] Calls `btgettuple` directly, and clears `ignore_killed_tuples` to find dead entries too.
    // Check: `index_getnext_tid`, `_bt_readpage`.
    /// Passes `each` the TIDs that the tree has for a key, in ascending order, including those marked dead.
    pub fn search(self, table: Rel, key: &impl Entry, mut each: impl FnMut(Tid)) {
        let _scratch = ScratchContext::enter();
        let mut keys: Vec<_> = (0..self.key_count()).map(|column| self.equality(column, key(column))).collect();
        let count = keys.len() as c_int;
        // SAFETY: both relations are open, and the keys have the index's types.
        unsafe {
            let scan = compat::index_beginscan(table.raw(), self.0.raw(), Snap::any().raw(), count);
            (*scan).ignore_killed_tuples = false;
            pg_sys::index_rescan(scan, keys.as_mut_ptr(), count, null_mut(), 0);
            while btgettuple(scan, ScanDirection::ForwardScanDirection) {
                each((*scan).xs_heaptid.into());
            }
            pg_sys::index_endscan(scan);
        }
    }

    /// Inserts an entry that the tree does not have, without a unique check.
    pub fn insert(self, table: Rel, entry: &impl Entry, mut tid: Tid) {
        let _scratch = ScratchContext::enter();
        let (mut values, check) = (Values::of(entry, self.column_count()), IndexUniqueCheck::UNIQUE_CHECK_NO);
        let (datums, nulls) = (values.datums.as_mut_ptr(), values.nulls.as_mut_ptr());
        // SAFETY: both relations are open, and the values have the index's types. A B-tree reads no IndexInfo.
        unsafe {
            pg_sys::index_insert(self.0.raw(), datums, nulls, tid.as_ptr(), table.raw(), check, false, null_mut())
        };
    }

    /// The scan key for `column IS NOT DISTINCT FROM value`.
    fn equality(self, column: usize, value: Option<Datum>) -> pg_sys::ScanKeyData {
        let KeyColumn { family, input_type, collation, .. } = self.key_column(column);
        let flags = if value.is_none() { pg_sys::SK_ISNULL | pg_sys::SK_SEARCHNULL } else { 0 } as c_int;
        let (mut key, strategy) = (pg_sys::ScanKeyData::default(), pg_sys::BTEqualStrategyNumber as u16);
        let (number, value) = (column as i16 + 1, value.unwrap_or(Datum::null()));
        // SAFETY: fills the local with the equality operator, which every B-tree operator class has.
        unsafe {
            let function =
                pg_sys::get_opcode(pg_sys::get_opfamily_member(family, input_type, input_type, strategy as i16));
            pg_sys::ScanKeyEntryInitialize(&mut key, flags, number, strategy, Oid::INVALID, collation, function, value);
        }
        key
    }
}

pub struct KeyColumn {
    pub family: Oid,
    pub input_type: Oid,
    pub collation: Oid,
    pub is_descending: bool,
    pub nulls_first: bool,
}

/// # Safety
/// `function` must be a three-way comparison of the values' types.
pub unsafe fn call(function: *mut pg_sys::FmgrInfo, collation: Oid, left: Datum, right: Datum) -> Ordering {
    // SAFETY: such a function takes these two arguments and returns an integer.
    (unsafe { pg_sys::FunctionCall2Coll(function, collation, left, right) }.value() as i32).cmp(&0)
}
