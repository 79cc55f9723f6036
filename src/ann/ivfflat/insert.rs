//! Inserts into an existing index.

use super::layout::{self, NO_PAGE};
use super::lists::{Head, Lists};
use crate::pg::Rel;
use crate::pg::index::build_scan::Row;
use crate::pg::index::index_pages::{extend_by_one, patch, patch_pages};
use lru::LruCache;
use orochi_vectors::ivfflat::centroids::{Centroids, assignment_space};
use std::cell::RefCell;
use std::rc::Rc;

/// Pages searched for free space before the list is extended.
const MAX_PAGES_TRIED: usize = 4;
/// Memory per session for cached centroids. An index with more is searched in shared buffers instead.
const CACHE_BYTES: usize = 32 << 20;
const MAX_CACHED_INDEXES: usize = 1024;

thread_local! {
    /// By build id, so entries never become stale.
    static CENTROIDS: RefCell<LruCache<u64, Rc<Centroids>>> = RefCell::new(LruCache::unbounded());
}

fn cached_centroids(lists: &Lists) -> Option<Rc<Centroids>> {
    let id = lists.build_id().filter(|_| lists.count() as usize * Centroids::bytes_each(lists.space) <= CACHE_BYTES)?;
    if let Some(centroids) = CENTROIDS.with_borrow_mut(|cache| cache.get(&id).cloned()) {
        return Some(centroids);
    }
    let centroids = Rc::new(lists.load_centroids());
    CENTROIDS.with_borrow_mut(|cache| {
        cache.put(id, centroids.clone());
        while cache.len() > MAX_CACHED_INDEXES
            || cache.iter().map(|(_, each)| each.memory()).sum::<usize>() > CACHE_BYTES
        {
            cache.pop_lru();
        }
    });
    Some(centroids)
}

/// Adds a row to the list with the nearest centroid.
pub fn insert(index: Rel, row: &Row) {
    let lists = &Lists::open(index);
    let Some(vector) = lists.vector_of(row) else { return };
    let list = match cached_centroids(lists) {
        Some(centroids) => centroids.nearest(&vector),
        None => lists.ranked(assignment_space(lists.space), &vector)[0],
    };
    // INCLUDE values may need detoasting, which must not happen under a buffer lock.
    let (head, centroid) = lists.with_list(list, |head, centroid| (head, centroid.to_vec()));
    let mut entry = vec![0; lists.layout.entry_bytes()];
    lists.encode(row, &vector, &centroid, &mut entry);
    match add_to_existing_page(lists, head.insert, &entry) {
        Some(block) if block == head.insert => {}
        Some(block) => lists.set_insert_page(list, block, |current| current == head.insert),
        None => add_to_new_page(lists, list, &entry),
    }
}

/// Returns the page, at or shortly after `block`, that took the entry.
fn add_to_existing_page(lists: &Lists, mut block: u32, entry: &[u8]) -> Option<u32> {
    for _ in 0..MAX_PAGES_TRIED {
        if block == NO_PAGE {
            break;
        }
        let next = patch(lists.index, block, |page, patch| {
            let Some(slot) = lists.layout.free_slot(page) else { return Some(layout::next_page(page)) };
            lists.layout.write_entry(slot, entry, |at, bytes| patch.write(at, bytes));
            None
        });
        let Some(next) = next else { return Some(block) };
        block = next;
    }
    None
}

/// Fills a new page and links it at the front of the list, in one WAL record.
fn add_to_new_page(lists: &Lists, list: u32, entry: &[u8]) {
    let (block, (directory_block, at)) = (extend_by_one(lists.index), lists.locate(list));
    patch_pages(lists.index, lists.index.needs_wal(), [directory_block, block], |[directory, _], [link, page]| {
        page.write(0, &layout::header(list, Head::load(directory, at).first));
        lists.layout.write_entry(0, entry, |at, bytes| page.write(at, bytes));
        link.write(at, bytemuck::bytes_of(&Head::starting_at(block)));
    });
}
