//! The table access method's side of building and validating an index.

use crate::access::tid::Tid;
use crate::executor::Slot;
use crate::executor::index_expressions::IndexEval;
use crate::index::btree::Entry;
use crate::node::Ref;
use crate::pg_sys::submodules::ffi::pg_guard_ffi_boundary;
use crate::pg_sys::{self, IndexBuildCallback, IndexInfo, IndexUniqueCheck, ValidateIndexState};
use crate::{Rel, compat};
use std::ffi::c_void;

/// Invariant: `info` describes `index`, which is an index of `table`.
#[derive(Clone, Copy)]
pub struct IndexTarget<'r> {
    table: Rel<'r>,
    index: Rel<'r>,
    info: Ref<IndexInfo>,
}

impl<'r> IndexTarget<'r> {
    /// # Safety
    /// The arguments must meet the type's invariant, and outlive the value.
    pub unsafe fn new(table: Rel<'r>, index: pg_sys::Relation, info: *mut IndexInfo) -> Self {
        // SAFETY: both pointers outlive this value, and so its handles.
        unsafe { Self { table, index: Rel::new(index), info: Ref::of(info) } }
    }

    pub fn table(self) -> Rel<'r> {
        self.table
    }

    pub fn index(self) -> Rel<'r> {
        self.index
    }

    /// False also for a unique index during VACUUM FULL or CLUSTER.
    pub fn checks_uniqueness(self) -> bool {
        self.info.ii_Unique
    }

    pub fn is_brin(self) -> bool {
        // SAFETY: an open index has its pg_class row.
        unsafe { (*(*self.index.raw()).rd_rel).relam == pg_sys::BRIN_AM_OID }
    }

    pub fn is_concurrent(self) -> bool {
        self.info.ii_Concurrent
    }

    /// # Safety
    /// The slot must outlive the result, and hold a row of the table whenever an entry is added.
    pub unsafe fn entries(self, slot: Slot) -> IndexEntries<'r> {
        // SAFETY: `info` describes an index of the slot's table, and both outlive the evaluator.
        IndexEntries { target: self, keys: unsafe { IndexEval::new(self.info.raw(), slot.raw()) } }
    }
}

/// The function through which an index build receives entries.
pub struct BuildCallback(IndexBuildCallback, *mut c_void);

impl BuildCallback {
    /// # Safety
    /// Both must be those of the running build of the index that the value is used with.
    pub unsafe fn new(function: IndexBuildCallback, state: *mut c_void) -> Self {
        Self(function, state)
    }
}

/// Computes the index entries of the rows in one slot.
pub struct IndexEntries<'r> {
    target: IndexTarget<'r>,
    keys: IndexEval,
}

impl IndexEntries<'_> {
    /// The entry of the current row, unless the index predicate excludes it.
    pub fn form(&mut self) -> Option<impl Entry> {
        let (is_included, keys) = (self.keys.form(), &self.keys);
        is_included.then_some(|column: usize| (!keys.nulls[column]).then_some(keys.values[column]))
    }

    /// Passes the current row to a build, unless the index predicate excludes it.
    #[inline]
    pub fn build(&mut self, callback: &BuildCallback, mut tid: Tid, is_alive: bool) {
        if self.keys.form()
            && let BuildCallback(Some(function), state) = *callback
        {
            let (index, values, nulls) =
                (self.target.index.raw(), self.keys.values.as_mut_ptr(), self.keys.nulls.as_mut_ptr());
            // SAFETY: the callback and its state belong to this index's build, and `form` has computed all its keys.
            unsafe { pg_guard_ffi_boundary(|| function(index, tid.as_ptr(), values, nulls, is_alive, state)) }
        }
    }

    /// Inserts the current row, checking uniqueness. False if the index predicate excludes it.
    pub fn insert(&mut self, mut tid: Tid) -> bool {
        if !self.keys.form() {
            return false;
        }
        let IndexTarget { table, index, info } = self.target;
        let check = if info.ii_Unique { IndexUniqueCheck::UNIQUE_CHECK_YES } else { IndexUniqueCheck::UNIQUE_CHECK_NO };
        let (values, nulls) = (self.keys.values.as_mut_ptr(), self.keys.nulls.as_mut_ptr());
        // SAFETY: both relations are open, and `form` has computed all keys of the index.
        unsafe {
            pg_sys::index_insert(index.raw(), values, nulls, tid.as_ptr(), table.raw(), check, false, info.raw())
        };
        true
    }

    pub fn end(self) {
        self.keys.end();
    }
}

/// The state of the validation scan of CREATE INDEX CONCURRENTLY.
pub struct Validation<'a>(&'a mut ValidateIndexState);

impl<'a> Validation<'a> {
    /// # Safety
    /// The state must have a finished sort of TIDs that are encoded as `bigint`.
    pub unsafe fn new(state: &'a mut ValidateIndexState) -> Self {
        Self(state)
    }

    /// The next TID that the index has, in ascending order.
    pub fn next_indexed(&mut self) -> Option<Tid> {
        // SAFETY: the sort is finished, and its datums are passed by value.
        let encoded = unsafe { compat::next_sorted_datum(self.0.tuplesort) }?.value();
        Some(Tid::new((encoded >> 16) as u32, encoded as u16))
    }

    pub fn count_row(&mut self) {
        self.0.htups += 1.0;
    }

    pub fn count_insertion(&mut self) {
        self.0.tups_inserted += 1.0;
    }
}
