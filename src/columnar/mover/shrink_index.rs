//! Rebuilds a bloated storage index after the row store has drained. VACUUM empties index pages but never shrinks the
//! file.

use crate::monitor::counters::{self, Counter};
use crate::pg::commands::reindex;
use crate::pg::pg_sys::Oid;
use crate::pg::{LockMode, OpenRel, Rel, pg_sys};

/// Entries per page of a new index: 20 bytes each, at a fill factor of 90.
const ENTRIES: f64 = 366.0;
/// Pages tolerated beyond twice the necessary size.
const SLACK_PAGES: f64 = 64.0;
/// The largest storage relation to reindex, which blocks writes. VACUUM truncates empty pages first; a larger table
/// needs REINDEX CONCURRENTLY.
const MAX_STORAGE_PAGES: pg_sys::BlockNumber = 1 << 16;

/// Rebuilds the index if VACUUM found it mostly empty and it is not in use; true if so.
pub fn rebuild_if_bloated(table: Rel) -> bool {
    let done = is_worthwhile(table).is_some_and(|index| reindex::rebuild_unless_used(table.storage_relation(), index));
    counters::add(Counter::IndexesSlimmed, done.into());
    done
}

/// The storage index, if it is bloated.
fn is_worthwhile(table: Rel) -> Option<Oid> {
    let lock = LockMode::AccessShare;
    let storage = OpenRel::try_table(table.storage_relation(), lock)?;
    let [oid] = storage.rel().index_oids()[..] else { return None };
    let short = storage.rel().physical_blocks() <= MAX_STORAGE_PAGES;
    storage.unlock(lock);
    let index = OpenRel::index(oid, lock);
    let (measured, blocks) = (index.rel().measured_rows(), index.rel().physical_blocks());
    index.unlock(lock);
    // The entry count is stale if the index has grown since VACUUM.
    let (pages, entries) = measured?;
    (short && pages == blocks && f64::from(blocks) > 2.0 * entries / ENTRIES + SLACK_PAGES).then_some(oid)
}
