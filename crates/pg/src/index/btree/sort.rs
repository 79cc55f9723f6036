//! Sorts the entries of a B-tree build, with the build's checks of uniqueness and size.

use super::{Btree, Entry, Values};
use crate::access::tid::Tid;
use crate::error::OrochiError;
use crate::pg_sys::{self, Tuplesortstate};
use crate::{Rel, check_for_interrupts};

/// BTMaxItemSize
const MAX_TUPLE_BYTES: usize = 2704;

/// It spills beyond `maintenance_work_mem`, plus `work_mem` for deleted rows. After an error, transaction abort frees it.
pub struct EntrySort<'r> {
    index: Btree<'r>,
    live: *mut Tuplesortstate,
    /// Exempt from the unique check.
    deleted: *mut Tuplesortstate,
}

/// An entry that is valid until the next one is read from its sort.
pub struct Sorted {
    pub values: Values,
    pub tid: Tid,
    /// The size of its index tuple.
    pub bytes: usize,
}

impl<'r> EntrySort<'r> {
    pub fn begin(table: Rel, index: Btree<'r>, checks_uniqueness: bool) -> Self {
        let (heap, tree, nulls_are_equal) = (table.raw(), index.rel().raw(), !index.nulls_are_distinct());
        // SAFETY: both relations stay open during the build, and only this thread writes the settings.
        unsafe {
            let begin = |is_unique, kilobytes| {
                pg_sys::tuplesort_begin_index_btree(
                    heap,
                    tree,
                    is_unique,
                    nulls_are_equal,
                    kilobytes,
                    std::ptr::null_mut(),
                    0,
                )
            };
            Self {
                index,
                live: begin(checks_uniqueness, pg_sys::maintenance_work_mem),
                deleted: begin(false, pg_sys::work_mem),
            }
        }
    }

    pub fn push(&mut self, entry: &impl Entry, mut tid: Tid, is_alive: bool) {
        let (sort, index) = (if is_alive { self.live } else { self.deleted }, self.index.rel().raw());
        let Values { mut datums, mut nulls } = Values::of(entry, self.index.column_count());
        // SAFETY: the sort takes input until `finish`, and the values have the index's types by the invariant of `Btree`.
        unsafe {
            pg_sys::tuplesort_putindextuplevalues(sort, index, tid.as_ptr(), datums.as_mut_ptr(), nulls.as_mut_ptr())
        }
    }

    /// Passes the entries to `each`, ordered by key and TID.
    pub fn finish(self, mut each: impl FnMut(&Sorted)) {
        let sorts = [self.live, self.deleted];
        let mut heads = sorts.map(|sort| {
            // SAFETY: the sort is open, and its input has ended.
            unsafe { pg_sys::tuplesort_performsort(sort) };
            self.read(sort)
        });
        loop {
            check_for_interrupts();
            let side = usize::from(match &heads {
                [Some(a), Some(b)] => self
                    .index
                    .compare(&a.values.entry(), &b.values.entry())
                    .then(a.tid.parts().cmp(&b.tid.parts()))
                    .is_gt(),
                [live, _] => live.is_none(),
            });
            let Some(head) = &heads[side] else { break };
            each(head);
            heads[side] = self.read(sorts[side]);
        }
        for sort in sorts {
            // SAFETY: the sort is open, and is consumed here.
            unsafe { pg_sys::tuplesort_end(sort) };
        }
    }

    fn read(&self, sort: *mut Tuplesortstate) -> Option<Sorted> {
        let mut values = Values::default();
        // SAFETY: the sort has been performed, and keeps a tuple of this index until the next read.
        let header = unsafe {
            let tuple = std::ptr::NonNull::new(pg_sys::tuplesort_getindextuple(sort, true))?;
            self.index.deform(tuple.as_ptr(), &mut values);
            tuple.read()
        };
        let bytes = usize::from(header.t_info) & pg_sys::INDEX_SIZE_MASK as usize;
        if bytes > MAX_TUPLE_BYTES {
            let name = self.index.rel().name();
            let what = format!(
                "index row size {bytes} exceeds btree version 4 maximum {MAX_TUPLE_BYTES} for index \"{name}\""
            );
            OrochiError::LimitExceeded { what }.raise();
        }
        Some(Sorted { values, tid: header.t_tid.into(), bytes })
    }
}
