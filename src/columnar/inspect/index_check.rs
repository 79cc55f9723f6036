//! Compares the storage index with a survey of the storage relation.

use super::survey::{self, Survey, tolerating_damage};
use crate::columnar::store::key::{Key, KeyRange, ranges};
use crate::columnar::store::{Store, damage};
use crate::pg::access::tid::Tid;
use crate::pg::error::OrRaise;
use crate::pg::transaction::snapshot::Snap;
use std::collections::{BTreeMap, BTreeSet};

/// A range of several ids excludes blob pieces.
const ALL_BUT_BLOBS: KeyRange = KeyRange { from: Key { id: 0, seq: 0 }, to: Key { id: u32::MAX, seq: i32::MAX } };

/// The pages that have lost tuples, and any damage of the index itself.
pub fn problems(store: &Store, survey: &Survey, snapshot: Snap) -> Vec<String> {
    tolerating_damage(|| compare(store, survey, snapshot))
        .unwrap_or_else(|problem| vec![format!("the storage index is unreadable: {problem}")])
}

fn compare(store: &Store, survey: &Survey, snapshot: Snap) -> Vec<String> {
    let (reached, mut dangling) = follow_entries(store, survey, snapshot);
    if !dangling.is_empty() {
        // Entries that VACUUM has just removed are not found again.
        dangling = &dangling & &follow_entries(store, survey, snapshot).1;
    }
    let mut lost = BTreeMap::<u32, u32>::new();
    for (block, _) in dangling {
        *lost.entry(block).or_default() += 1;
    }
    let mut problems: Vec<_> = lost
        .iter()
        .map(|(block, count)| format!("block {block} of the storage relation has lost {count} tuples"))
        .collect();
    if reached != survey.counted {
        problems.push(format!(
            "the storage index has {reached} entries for {} rows, tombstones and stripe descriptors",
            survey.counted
        ));
    }
    for (blob, found) in &survey.blobs {
        let indexed: BTreeSet<_> =
            store.tids(ranges::pieces(*blob, 0, i32::MAX as u32)).or_raise().into_iter().map(Tid::parts).collect();
        if !found.pieces.values().all(|tid| indexed.contains(&tid.parts())) {
            problems.push(format!("the storage index lacks entries of blob {blob}"));
        }
    }
    problems
}

/// Counts the entries of visible tuples, and lists those that lead to none.
fn follow_entries(store: &Store, survey: &Survey, snapshot: Snap) -> (u64, BTreeSet<(u32, u16)>) {
    let (mut reached, mut dangling) = (0, BTreeSet::new());
    let (mut leaves, mut tids, mut more) = (store.leaves(ALL_BUT_BLOBS), Vec::<Tid>::new(), true);
    while more {
        more = leaves.next(&mut tids).or_raise();
        for tid in tids.drain(..).filter(|tid| !survey.unreadable_pages.contains(&tid.block())) {
            let stored = store.has_block(tid.block()).then(|| store.fetch(tid, snapshot)).flatten();
            if stored.is_some_and(|stored| stored.visible() && survey::is_counted(stored.item)) {
                reached += 1;
            } else if damage::is_dangling(store, &ALL_BUT_BLOBS, tid) {
                dangling.insert(tid.parts());
            }
        }
    }
    (reached, dangling)
}
