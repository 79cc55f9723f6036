//! Taking rows out that are gone.
//!
//! Their nodes are marked first, so that nothing is linked to them any more, but still lead on. What only they lead to gets other links, and who was linked
//! to them is linked to their neighbours instead. Then nobody leads there, and their numbers are free.

use super::graph::{Graph, Id, MAX_LEVEL, NONE, relinked, room};
use super::layout::State;
use super::memory::{Node, Tid};
use super::pages::Pages;
use super::reach::{self, Nodes};
use crate::pg::Rel;
use crate::pg::index_pages::{change, read, settle};
use crate::pg::vacuum::{self, Removed};
use pgrx::itemptr::item_pointer_set_all;
use pgrx::pg_sys::{IndexBulkDeleteCallback, IndexBulkDeleteResult, IndexVacuumInfo, ItemPointerData};
use std::collections::HashSet;
use std::ffi::c_void;

/// Whether VACUUM has found the row at a place dead.
///
/// # Safety
/// The callback and its state must be those of `ambulkdelete`.
pub unsafe fn is_gone(tid: Tid, callback: IndexBulkDeleteCallback, state: *mut c_void) -> bool {
    let mut place = ItemPointerData::default();
    item_pointer_set_all(&mut place, tid.block, tid.offset);
    // SAFETY: the caller's promise; the callback only looks at the place.
    callback.is_some_and(|callback| unsafe { callback(&mut place, state) })
}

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
        let pages = Pages::open(Rel::new((*info).index));
        let is_gone = |node: &Node| is_gone(node.tid, callback, state);
        let vacuum = Vacuum {
            pages: &pages,
            gone: HashSet::new(),
            above: Vec::new(),
            lowest: Nodes::default(),
            chained: Nodes::default(),
            live: 0,
        };
        let removed = vacuum.run(is_gone);
        vacuum::report(result, pages.index, removed)
    }
}

/// `amvacuumcleanup`.
#[pgrx::pg_guard]
pub unsafe extern "C-unwind" fn cleanup(
    info: *mut IndexVacuumInfo,
    result: *mut IndexBulkDeleteResult,
) -> *mut IndexBulkDeleteResult {
    // SAFETY: core's arguments.
    unsafe { vacuum::finish(info, result) }
}

struct Vacuum<'a> {
    pages: &'a Pages,
    gone: HashSet<Id>,
    /// Nodes above the lowest layer: their layer, number, and the node below.
    above: Vec<(u8, Id, Id)>,
    /// The nodes of the lowest layer that there were at first.
    lowest: Nodes,
    /// Those of them that stood behind another one with the same vector.
    chained: Nodes,
    live: u64,
}

impl Vacuum<'_> {
    fn run(mut self, is_gone: impl Fn(&Node) -> bool) -> Removed {
        let nodes = self.pages.meta().nodes;
        let rows = self.mark(nodes, is_gone);
        if !self.gone.is_empty() {
            // Who has begun to link a node before it was marked may still link to it.
            settle(self.pages.index);
            let nodes = self.pages.meta().nodes;
            self.move_entry(nodes);
            let is_own = |id: &Id| self.lowest.contains(*id) && !self.chained.contains(*id);
            reach::mend(self.pages, (0..nodes).filter(is_own), &self.gone);
            self.relink(nodes);
            self.free();
        }
        Removed { rows, live: self.live }
    }

    /// Numbers of the nodes on each page, by its first.
    fn each(&self, nodes: u32) -> impl Iterator<Item = std::ops::Range<Id>> + use<> {
        let step = self.pages.layout.nodes();
        (0..nodes).step_by(step as usize).map(move |first| first..(first + step).min(nodes))
    }

    /// The nodes of a page that are not free.
    fn on_page(&self, ids: std::ops::Range<Id>) -> Vec<(Id, State, Node)> {
        vacuum::breathe();
        let layout = &self.pages.layout;
        read(self.pages.index, layout.node(ids.start).0, |page| {
            let found = ids.map(|id| (id, layout.state(page, layout.node(id).1), layout.read(page, layout.node(id).1)));
            found.filter(|(_, state, _)| *state != State::Free).collect()
        })
    }

    /// Marks the nodes of rows that are gone, and those above them; returns how many rows these were.
    fn mark(&mut self, nodes: u32, is_gone: impl Fn(&Node) -> bool) -> u64 {
        let mut rows = 0;
        for ids in self.each(nodes) {
            for (id, state, node) in self.on_page(ids) {
                if node.level == 0 {
                    self.lowest.insert(id);
                }
                if node.same != NONE {
                    self.chained.insert(node.same);
                }
                if node.level > 0 && state == State::Dead {
                    // Left behind by a VACUUM that did not come to its end.
                    self.gone.insert(id);
                } else if node.level > 0 {
                    self.above.push((node.level, id, node.below));
                } else if self.gone.contains(&id) {
                    // Its row has been given to an earlier node, and stays.
                    self.live += 1;
                } else if state == State::Dead || is_gone(&node) {
                    rows += 1;
                    // What an earlier VACUUM has marked stays so: a row that was given to it would be lost.
                    if state == State::Dead || !self.inherit(id, &node, &is_gone) {
                        self.gone.insert(id);
                    }
                } else {
                    self.live += 1;
                }
            }
        }
        self.above.sort_unstable();
        for (_, id, below) in &self.above {
            if self.gone.contains(below) {
                self.gone.insert(*id);
            }
        }
        for id in &self.gone {
            let (page, at) = self.pages.layout.node(*id);
            change(self.pages.index, [page], |[page]| self.pages.layout.set_state(page, at, State::Dead));
        }
        rows
    }

    /// Gives the node of a row that is gone to another row with the same vector, whose own node goes instead. False if there is none.
    fn inherit(&mut self, id: Id, node: &Node, is_gone: &impl Fn(&Node) -> bool) -> bool {
        let mut next = node.same;
        // A node that others have the same vector as is linked; those behind it have no links of their own.
        while next != NONE {
            let heir = self.pages.node(next);
            if !self.gone.contains(&next) && self.pages.is_live(next) && !is_gone(&heir) {
                self.pages.hand_over(next, id, heir.tid);
                self.gone.insert(next);
                return true;
            }
            next = heir.same;
        }
        false
    }

    /// Lets searches begin at a node that stays, in the highest layer that has one.
    fn move_entry(&self, nodes: u32) {
        if !self.gone.contains(&self.pages.meta().entry) {
            return;
        }
        let highest =
            self.above.iter().rev().find(|(_, id, _)| !self.gone.contains(id)).map(|(level, id, _)| (*id, *level));
        let lowest = || {
            let live = |(id, _, node): &(Id, State, Node)| {
                node.level == 0 && !node.links.is_empty() && !self.gone.contains(id)
            };
            let any = |(id, _, node): &(Id, State, Node)| node.level == 0 && !self.gone.contains(id);
            let find = |fits: &dyn Fn(&(Id, State, Node)) -> bool| {
                self.each(nodes).find_map(|ids| self.on_page(ids).into_iter().find(fits)).map(|(id, ..)| (id, 0))
            };
            find(&live).or_else(|| find(&any))
        };
        let (entry, level) = highest.or_else(lowest).unwrap_or((NONE, 0));
        self.pages.change_meta(|meta| {
            if self.gone.contains(&meta.entry) {
                (meta.entry, meta.level) = (entry, level.min(MAX_LEVEL).into());
            }
        });
    }

    /// Links those who were linked to nodes that go to the neighbours of these.
    fn relink(&self, nodes: u32) {
        for ids in self.each(nodes) {
            for (id, _, node) in self.on_page(ids) {
                if self.gone.contains(&id) {
                    continue;
                }
                if self.gone.contains(&node.same) {
                    let next = self.staying(node.same);
                    self.pages.edit(id, |node| node.same = next);
                }
                if !node.links.iter().any(|link| self.gone.contains(link)) {
                    continue;
                }
                let (lost, kept): (Vec<Id>, Vec<Id>) = node.links.iter().partition(|link| self.gone.contains(link));
                let behind: HashSet<Id> = lost
                    .iter()
                    .flat_map(|link| self.pages.links(*link))
                    .filter(|link| !self.gone.contains(link))
                    .collect();
                let most = room(node.level, self.pages.m);
                let best = relinked(self.pages, id, &kept, &behind.into_iter().collect::<Vec<_>>(), most);
                // A link that stays may be the only one that leads to its node.
                let links = kept.iter().chain(best.iter().filter(|link| !kept.contains(link)));
                self.pages.set_links(id, &node, links.copied().take(most).collect());
            }
        }
    }

    /// The next one with the same vector that stays.
    fn staying(&self, mut id: Id) -> Id {
        while self.gone.contains(&id) {
            id = self.pages.node(id).same;
        }
        id
    }

    /// Makes the numbers free for new nodes.
    fn free(&self) {
        for id in &self.gone {
            vacuum::breathe();
            let (page, at) = self.pages.layout.node(*id);
            let mut behind = NONE;
            // The metapage is locked first, as by who takes a number.
            change(self.pages.index, [0, page], |[meta, page]| {
                super::pages::with_meta(meta, |meta| behind = std::mem::replace(&mut meta.free, *id));
                let node = Node { tid: Default::default(), level: 0, below: behind, same: NONE, links: Vec::new() };
                self.pages.layout.write(page, at, &node);
                self.pages.layout.set_state(page, at, State::Free);
            });
        }
    }
}
