//! Removal of deleted rows.
//!
//! 1. Their nodes become vacant, which hides the rows from scans.
//! 2. Vacant nodes become dead, unless they head a chain of twins. Insertions no longer link to them.
//! 3. The graph is [repaired](super::repair) so that it does not depend on dead nodes.
//! 4. They are put on the free list, after their fragments.
//!
//! Every step leaves a valid index, and the next VACUUM completes an interrupted one. It needs at most 6 bytes per node.

use super::layout::{Header, State};
use super::pages::Pages;
use super::repair::{headers, repair};
use crate::ann::indexed::Tid;
use crate::pg::Rel;
use crate::pg::index::index_pages::wait_for_writers;
use crate::pg::index::vacuum::{self, Removed};
use orochi_vectors::hnsw::graph::{Graph, Id, NONE};
use orochi_vectors::hnsw::node_set::NodeSet;

pub fn bulk_delete(index: Rel, is_dead: impl Fn(Tid) -> bool) -> Removed {
    let pages = &Pages::open(index);
    let mut removed = Removed { rows: 0, live: 0 };
    let [mut vacant, mut dead, mut upper, mut has_twin, mut is_twin, mut fragments] =
        std::array::from_fn(|_| NodeSet::new());
    for (id, mut header) in headers(pages) {
        if header.has_row() && is_dead(header.tid()) {
            header = pages.edit_header(id, |header| header.with_state(State::Vacant));
            removed.rows += 1;
        }
        removed.live += u64::from(header.has_row());
        match header.state() {
            State::Vacant => _ = vacant.insert(id),
            State::Dead => _ = dead.insert(id),
            State::Live if header.level > 0 => _ = upper.insert(id),
            State::Fragment => _ = fragments.insert(id),
            State::Live | State::Free => {}
        }
        if header.is_linkable() && header.next_twin != NONE {
            has_twin.insert(id);
            is_twin.insert(header.next_twin);
        }
    }
    let mut pruned = NodeSet::new();
    has_twin
        .iter()
        .filter(|id| !is_twin.contains(*id))
        .for_each(|head| prune_chain(pages, head, &mut pruned, &mut dead));
    for id in vacant.iter() {
        vacuum::delay_point();
        // Decided under the page lock, because an insertion may just be adding a twin.
        let retire = |header: Header| if header.next_twin == NONE { header.with_state(State::Dead) } else { header };
        if pages.edit_header(id, retire).state() == State::Dead {
            dead.insert(id);
        }
    }
    if dead.is_empty() {
        return removed;
    }
    retire_upper_nodes(pages, &upper, &mut dead);
    repair(pages, &dead);
    // An insertion that came across a dead node must not see its number reused.
    wait_for_writers(pages.index);
    for id in fragments.iter().rev() {
        vacuum::delay_point();
        if pages.header(id).as_fragment().is_some_and(|(owner, _)| dead.contains(owner)) {
            pages.free(id);
        }
    }
    for id in dead.iter().rev() {
        vacuum::delay_point();
        pages.free(id);
    }
    removed
}

/// Unlinks the twins behind `previous` that have no row. `pruned` holds those from which on a chain is already pruned.
fn prune_chain(pages: &Pages, mut previous: Id, pruned: &mut NodeSet, dead: &mut NodeSet) {
    loop {
        vacuum::delay_point();
        let id = pages.header(previous).next_twin;
        if id == NONE || pruned.contains(id) {
            return;
        }
        let successor = match pages.header(id).state() {
            State::Live => {
                pruned.insert(id);
                previous = id;
                continue;
            }
            State::Free | State::Fragment => NONE,
            State::Vacant | State::Dead => {
                dead.insert(id);
                pages.edit_header(id, |header| header.with_state(State::Dead)).next_twin
            }
        };
        pages.edit_header(
            previous,
            |header| if header.next_twin == id { header.with_next_twin(successor) } else { header },
        );
    }
}

/// Marks the nodes above dead ones as dead.
fn retire_upper_nodes(pages: &Pages, upper: &NodeSet, dead: &mut NodeSet) {
    for id in upper.iter() {
        vacuum::delay_point();
        if pages.root((id, pages.header(id).level)).is_none_or(|lowest| dead.contains(lowest)) {
            pages.edit_header(id, |header| header.with_state(State::Dead));
            dead.insert(id);
        }
    }
}
