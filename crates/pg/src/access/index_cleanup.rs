//! The table access method's side of removing dead index entries: VACUUM, and deletion before a page split.

use crate::access::tid::Tid;
use crate::pg_sys::{self, BufferAccessStrategy, TM_IndexDeleteOp, TM_IndexStatus, VacuumParams};
use crate::{Rel, compat};
use std::ffi::c_void;

/// The options of a running VACUUM.
pub struct VacuumOptions {
    pub cleans_indexes: bool,
    pub requests_workers: bool,
    strategy: BufferAccessStrategy,
}

impl VacuumOptions {
    /// # Safety
    /// `strategy` must be null or outlive the value.
    pub unsafe fn new(params: &VacuumParams, strategy: BufferAccessStrategy) -> Self {
        let cleans_indexes = params.index_cleanup != pg_sys::VacOptValue::VACOPTVALUE_DISABLED;
        Self { cleans_indexes, requests_workers: params.nworkers > 0, strategy }
    }

    /// Removes the entries of dead rows from an index, and updates its statistics.
    pub fn vacuum_index<F: FnMut(Tid) -> bool>(&self, table: Rel, index: Rel, live_rows: f64, mut is_dead: F) {
        // SAFETY: both relations are open, and `is_dead` outlives the calls. The statistics are null or a palloc'd chunk.
        unsafe {
            let mut info = compat::index_vacuum_info(table.raw(), index.raw(), live_rows, self.strategy);
            let stats = pg_sys::index_bulk_delete(
                &mut info,
                std::ptr::null_mut(),
                Some(test_entry::<F>),
                (&raw mut is_dead).cast(),
            );
            let stats = pg_sys::index_vacuum_cleanup(&mut info, stats);
            if !stats.is_null() {
                if !(*stats).estimated_count {
                    compat::update_relstats(
                        index.raw(),
                        (*stats).num_pages,
                        (*stats).num_index_tuples,
                        false,
                        pg_sys::InvalidTransactionId,
                    );
                }
                pg_sys::pfree(stats.cast());
            }
        }
    }
}

#[pgrx::pg_guard]
unsafe extern "C-unwind" fn test_entry<F: FnMut(Tid) -> bool>(tid: pg_sys::ItemPointer, is_dead: *mut c_void) -> bool {
    // SAFETY: the index passes the TID of an entry, and the closure that `vacuum_index` gave it.
    unsafe { (*is_dead.cast::<F>())((*tid).into()) }
}

/// Entries of one index page that the index would like to delete.
pub struct DeletionRequest<'a>(&'a mut TM_IndexDeleteOp);

impl<'a> DeletionRequest<'a> {
    /// # Safety
    /// The request must have `ndeltids` entries, each with the index of its own status.
    pub unsafe fn new(request: &'a mut TM_IndexDeleteOp) -> Self {
        Self(request)
    }

    pub fn len(&self) -> usize {
        self.0.ndeltids as usize
    }

    /// Whether the index only speculates that duplicates are dead.
    pub fn is_bottom_up(&self) -> bool {
        self.0.bottomup
    }

    /// The bytes that a bottom-up deletion should free.
    pub fn space_target(&self) -> i32 {
        self.0.bottomupfreespace
    }

    pub fn entries(&mut self) -> impl Iterator<Item = (Tid, &mut TM_IndexStatus)> {
        let (entries, statuses) = (self.0.deltids, self.0.status);
        // SAFETY: the index is below `ndeltids`, and no two entries share a status.
        (0..self.len()).map(move |index| unsafe {
            let entry = *entries.add(index);
            (entry.tid.into(), &mut *statuses.add(entry.id as usize))
        })
    }

    /// Reports that no dead row was found, for which a bottom-up deletion expects an empty list.
    pub fn found_nothing(&mut self) {
        if self.0.bottomup {
            self.0.ndeltids = 0;
        }
    }
}
