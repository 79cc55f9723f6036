//! Taking rows out that are gone, page by page.

use super::lists::{Lists, NONE, Page, entries};
use crate::ann::hnsw::is_gone;
use crate::pg::Rel;
use crate::pg::index_pages::{change, read};
use crate::pg::vacuum::{self, Removed};
use pgrx::pg_sys::{IndexBulkDeleteCallback, IndexBulkDeleteResult, IndexVacuumInfo};
use std::ffi::c_void;

/// `ambulkdelete`.
#[pgrx::pg_guard]
pub unsafe extern "C-unwind" fn bulk_delete(
    info: *mut IndexVacuumInfo,
    result: *mut IndexBulkDeleteResult,
    callback: IndexBulkDeleteCallback,
    state: *mut c_void,
) -> *mut IndexBulkDeleteResult {
    // SAFETY: core's arguments.
    unsafe {
        let index = Lists::open(Rel::new((*info).index));
        let mut removed = Removed { rows: 0, live: 0 };
        for list in 0..index.count {
            let (mut at, mut with_room) = (index.list(list).first, NONE);
            while at != NONE {
                vacuum::breathe();
                let gone = read(index.index, at, |page| {
                    let page = Page(index.space, page);
                    (0..page.len()).any(|place| is_gone(page.tid(place), callback, state))
                });
                let mut clean = |mut page: Page<&mut [u8]>| {
                    for place in (0..page.len()).rev() {
                        if is_gone(page.tid(place), callback, state) {
                            page.remove(place);
                            removed.rows += 1;
                        }
                    }
                };
                if gone {
                    change(index.index, [at], |[page]| clean(Page(index.space, page)));
                }
                let (len, next) =
                    read(index.index, at, |page| (Page(index.space, page).len(), Page(index.space, page).next()));
                removed.live += len as u64;
                if with_room == NONE && 4 * len <= 3 * entries(index.space) {
                    with_room = at;
                }
                at = next;
            }
            // New rows go through the pages from there on.
            if with_room != NONE {
                index.change_list(list, |list| list.insert = with_room);
            }
        }
        vacuum::report(result, index.index, removed)
    }
}
