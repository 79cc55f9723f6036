//! Rebuilds a bloated storage index after the row store has drained. VACUUM empties index pages but never shrinks the
//! file.

use crate::monitor::counters::{self, Counter};
use crate::pg::commands::reindex;
use crate::pg::{LockMode, OpenRel, Rel, pg_sys};

/// Entries that a page has in a new index: 20 bytes each, nine tenths full.
const ENTRIES: f64 = 366.0;
/// Pages that an index may have more than twice what it needs.
const SLACK_PAGES: f64 = 64.0;
/// Pages of the storage relation at most, which is read while nobody can write to it. Where many of them are empty, VACUUM cuts them off first; a larger table needs a
/// REINDEX CONCURRENTLY.
const MAX_STORAGE_PAGES: pg_sys::BlockNumber = 1 << 16;

/// Builds the index anew if VACUUM has found it mostly empty and nobody uses it; true if so.
pub fn slim(table: Rel) -> bool {
    let done = worth_it(table).is_some_and(|index| reindex::rebuild_unless_used(table.storage_relation(), index));
    counters::add(Counter::IndexesSlimmed, done.into());
    done
}

/// The storage relation's index, if it has many more pages than entries for them.
fn worth_it(table: Rel) -> Option<pg_sys::Oid> {
    let lock = LockMode::AccessShare;
    let storage = OpenRel::try_table(table.storage_relation(), lock)?;
    let [oid] = storage.rel().index_oids()[..] else { return None };
    let short = storage.rel().physical_blocks() <= MAX_STORAGE_PAGES;
    storage.unlock(lock);
    let index = OpenRel::index(oid, lock);
    let (measured, blocks) = (index.rel().measured_rows(), index.rel().physical_blocks());
    index.unlock(lock);
    // An index that has grown since VACUUM measured it has more entries than it says.
    let (pages, entries) = measured?;
    (short && pages == blocks && f64::from(blocks) > 2.0 * entries / ENTRIES + SLACK_PAGES).then_some(oid)
}
