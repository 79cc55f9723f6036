//! Makes the graph independent of its dead nodes. New paths are added before the links to dead nodes are removed, so concurrent
//! scans keep finding every row.

use super::layout::Header;
use super::options::Options;
use super::pages::Pages;
use crate::pg::index::index_pages::wait_for_writers;
use crate::pg::index::vacuum::delay_point;
use orochi_vectors::hnsw::beam::{Target, descend};
use orochi_vectors::hnsw::graph::{Entry, Found, Graph, Id, NONE};
use orochi_vectors::hnsw::linking::{append_link, choose, link_back, nearest};
use orochi_vectors::hnsw::node_set::NodeSet;
use orochi_vectors::hnsw::widening::Point;

/// The headers of all nodes, read page by page.
pub fn headers(pages: &Pages) -> impl Iterator<Item = (Id, Header)> {
    pages.node_pages().flat_map(|ids| {
        delay_point();
        pages.read_page(ids, |id, node| Some((id, Header::of(node))))
    })
}

pub fn repair(pages: &Pages, dead: &NodeSet) {
    // Insertions that began before the nodes were marked may still link to them.
    wait_for_writers(pages.index);
    let survivors = Survivors::find(pages);
    // Those that were just being inserted are not linked yet.
    wait_for_writers(pages.index);
    let entry = pages.meta().entry().filter(|entry| !dead.contains(entry.0)).or(survivors.highest);
    if let Some(root) = entry.and_then(|entry| pages.root(entry)) {
        reconnect(pages, root, &survivors, dead);
    }
    replace_dead_entry(pages, dead, entry);
    for ids in pages.node_pages() {
        delay_point();
        let affected = pages.read_page(ids, |id, node| {
            let header = Header::of(node);
            let has_dead_link = pages.layout.links(node).iter().any(|link| dead.contains(*link));
            (header.is_linkable() && has_dead_link).then_some((id, header.level))
        });
        affected.into_iter().for_each(|(id, level)| replace_dead_links(pages, id, level, dead));
    }
}

/// The nodes that stay.
struct Survivors {
    /// Those of layer 0.
    lowest: NodeSet,
    /// Those that are in a chain behind another one.
    twins: NodeSet,
    highest: Option<Entry>,
}

impl Survivors {
    fn find(pages: &Pages) -> Self {
        let (mut lowest, mut twins, mut highest) = (NodeSet::new(), NodeSet::new(), None::<Entry>);
        for (id, header) in headers(pages).filter(|(_, header)| header.is_linkable()) {
            if header.level == 0 {
                lowest.insert(id);
            } else if highest.is_none_or(|(_, level)| header.level > level) {
                highest = Some((id, header.level));
            }
            if header.next_twin != NONE {
                twins.insert(header.next_twin);
            }
        }
        let highest = highest.or_else(|| lowest.iter().find(|id| !twins.contains(*id)).map(|id| (id, 0)));
        Self { lowest, twins, highest }
    }
}

fn replace_dead_entry(pages: &Pages, dead: &NodeSet, entry: Option<Entry>) {
    pages.edit_meta(|meta| {
        if meta.entry().is_none_or(|(id, _)| dead.contains(id)) {
            meta.set_entry(entry);
        }
    });
}

/// Makes every survivor reachable from `root` without passing a dead node.
fn reconnect(pages: &Pages, root: Id, survivors: &Survivors, dead: &NodeSet) {
    let mut reached = NodeSet::new();
    walk(pages, root, dead, &mut reached);
    // A twin is found through its chain. But one that was being chained during an earlier repair is also part of the graph.
    let mut members =
        survivors.lowest.iter().filter(|id| !survivors.twins.contains(*id) || !pages.links(*id).is_empty());
    // Nodes that lose a link here. They may have been inserted after the survivors were listed.
    let mut cut_off = Vec::new();
    while let Some(id) = cut_off.pop().or_else(|| members.next()) {
        if reached.contains(id) || dead.contains(id) {
            continue;
        }
        let mut neighbours = choose(pages, &search(pages, id, 0, |other| reached.contains(other)), Vec::new(), 0);
        neighbours.extend(neighbours.is_empty().then_some(root));
        cut_off.extend(link_back(pages, id, &neighbours, 0));
        append_link(pages, id, neighbours[0], 0);
        walk(pages, id, dead, &mut reached);
    }
}

/// Adds the nodes that are reachable from one.
fn walk(pages: &Pages, from: Id, dead: &NodeSet, reached: &mut NodeSet) {
    reached.insert(from);
    let mut open = vec![from];
    while let Some(id) = open.pop() {
        delay_point();
        pages.read_node(id, |node| {
            let next = pages.layout.links(node).iter().copied();
            open.extend(next.filter(|next| !dead.contains(*next) && reached.insert(*next)));
        });
    }
}

/// The nearest accepted nodes that a node could link to.
fn search(pages: &Pages, id: Id, level: u8, accept: impl Fn(Id) -> bool) -> Vec<Found> {
    let Some(entry) = pages.meta().entry() else { return Vec::new() };
    let (point, width) = (Point::of_node(pages, id), Options::of(pages.index).ef_construction);
    let descent = descend(pages, &point, entry, width);
    nearest(pages, &descent, &point, level, width, |other| {
        other != id && accept(other) && pages.is_linkable(other, level)
    })
}

/// Replaces links to dead nodes with links to their neighbours. All other links stay, since a node may depend on any of them.
fn replace_dead_links(pages: &Pages, id: Id, level: u8, dead: &NodeSet) {
    let point = Point::of_node(pages, id);
    loop {
        delay_point();
        let before = pages.links(id);
        let (lost, kept): (Vec<Id>, Vec<Id>) = before.iter().partition(|link| dead.contains(**link));
        let mut others: Vec<Id> = lost.iter().flat_map(|link| pages.links(*link)).collect();
        if kept.len() < before.len().div_ceil(4) {
            others.extend(search(pages, id, level, |_| true).into_iter().map(Found::id));
        }
        others.sort_unstable();
        others.dedup();
        others.retain(|other| *other != id && !dead.contains(*other) && !kept.contains(other));
        let mut candidates = Vec::with_capacity(others.len());
        point.measure(pages, &others, &mut candidates);
        candidates.sort_unstable();
        // A dead node of an interrupted VACUUM may link to freed ones.
        candidates.retain(|candidate| pages.is_linkable(candidate.id(), level));
        if pages.replace_links(id, &before, &choose(pages, &candidates, kept, level)) {
            return;
        }
    }
}
