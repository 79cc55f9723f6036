//! Removes the entries of dead rows, one page at a time.

use super::layout::{self, NO_PAGE};
use super::lists::Lists;
use crate::ann::indexed::Tid;
use crate::pg::Rel;
use crate::pg::index::index_pages::{change, read};
use crate::pg::index::vacuum::{self, Removed};

pub fn bulk_delete(index: Rel, is_dead: impl Fn(Tid) -> bool) -> Removed {
    let (lists, mut removed) = (Lists::open(index), Removed { rows: 0, live: 0 });
    for list in 0..lists.count() {
        vacuum_list(&lists, list, &is_dead, &mut removed);
    }
    removed
}

fn vacuum_list(lists: &Lists, list: u32, is_dead: impl Fn(Tid) -> bool, removed: &mut Removed) {
    let layout = &lists.layout;
    let is_dead = |page: &[u8], slot| is_dead(layout::tid(layout.key(page, slot)));
    let (mut block, mut first_with_space) = (lists.head(list).first, None);
    while block != NO_PAGE {
        vacuum::delay_point();
        let (dead, len, next) = read(lists.index, block, |page| {
            let dead: Vec<usize> = layout.slots(page).filter(|slot| is_dead(page, *slot)).collect();
            (dead, layout.slots(page).len(), layout::next_page(page))
        });
        // The slots are still valid: inserts only append, and no other VACUUM runs on this index.
        if !dead.is_empty() {
            change(lists.index, [block], |[page]| dead.iter().rev().for_each(|slot| layout.remove(page, *slot)));
        }
        let live = len - dead.len();
        removed.rows += dead.len() as u64;
        removed.live += live as u64;
        if 4 * live <= 3 * layout.capacity {
            first_with_space.get_or_insert(block);
        }
        block = next;
    }
    if let Some(block) = first_with_space {
        lists.set_insert_page(list, block, |_| true);
    }
}
