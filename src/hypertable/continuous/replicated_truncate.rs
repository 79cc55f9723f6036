//! Invalidates the buckets of chunks that a subscription truncates.
//!
//! The apply worker bypasses the utility hook, and chunks do not inherit the hypertable's TRUNCATE trigger. So the worker looks for
//! chunks with new files before it commits.

use super::aggregate::Aggregate;
use super::table_ddl;
use crate::pg::catalog::privileges;
use crate::pg::ffi::unguarded;
use crate::pg::transaction::callbacks::{self, Event};
use crate::pg::{partition, server};
use std::collections::BTreeSet;
use std::ffi::c_void;
use std::ptr::null_mut;

crate::pg::ffi::externs::guarded! {
    /// The number of files that the transaction deletes when it ends (catalog/storage.h).
    fn smgrGetPendingDeletes(for_commit: bool, files: *mut *mut c_void) -> i32;
}

/// Once, in `_PG_init`.
pub fn register() {
    callbacks::register(at_transaction_event);
}

/// Not guarded: every transaction calls it, and it owns nothing.
extern "C-unwind" fn at_transaction_event(event: Event) {
    // SAFETY: reads a variable of this process.
    if matches!(event, Event::PreCommit | Event::PrePrepare) && unsafe { unguarded::IsLogicalWorker() } {
        invalidate_truncated_chunks();
    }
}

#[pgrx::pg_guard]
extern "C-unwind" fn invalidate_truncated_chunks() {
    // SAFETY: the transaction is still in progress, and the returned array is not used.
    if unsafe { smgrGetPendingDeletes(true, &mut null_mut()) } == 0 {
        return;
    }
    server::with_snapshot(|| {
        let hypertables: BTreeSet<_> = Aggregate::all().iter().map(|found| found.shape().hypertable.to_u32()).collect();
        let chunks = hypertables.into_iter().flat_map(|table| partition::leaves(table.into()));
        chunks.filter(|chunk| privileges::is_updated_in_transaction(*chunk)).for_each(table_ddl::invalidate_relation);
    });
}
