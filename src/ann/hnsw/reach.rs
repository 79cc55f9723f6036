//! Nodes to which only nodes lead that are about to go. No search would find their rows afterwards.

use super::graph::{Found, Graph, Id, NONE, choose, descend, room, search};
use super::pages::Pages;
use crate::pg::vacuum;
use std::collections::HashSet;

/// A bit for each node.
#[derive(Default)]
pub struct Nodes(Vec<u64>);

impl Nodes {
    /// False if it was there already.
    pub fn insert(&mut self, id: Id) -> bool {
        let (word, is_new) = (id as usize / 64, !self.contains(id));
        if self.0.len() <= word {
            self.0.resize(word + 1, 0);
        }
        self.0[word] |= 1 << (id % 64);
        is_new
    }

    pub fn contains(&self, id: Id) -> bool {
        self.0.get(id as usize / 64).is_some_and(|word| word >> (id % 64) & 1 == 1)
    }
}

/// Sees to it that the root leads to some nodes of the lowest layer, by others than those that are `gone`.
pub fn mend(pages: &Pages, nodes: impl Iterator<Item = Id>, gone: &HashSet<Id>) {
    let Some(root) = pages.root() else { return };
    let mut reached = Nodes::default();
    walk(pages, root, gone, &mut reached);
    for id in nodes.filter(|id| !gone.contains(id)) {
        if !reached.contains(id) {
            attach(pages, id, root, &reached);
            walk(pages, id, gone, &mut reached);
        }
    }
}

/// Notes all that a node leads to.
fn walk(pages: &Pages, from: Id, gone: &HashSet<Id>, reached: &mut Nodes) {
    reached.insert(from);
    let mut open = vec![from];
    while let Some(id) = open.pop() {
        vacuum::breathe();
        let node = pages.node(id);
        let links = node.links.into_iter().filter(|link| !gone.contains(link) && !gone.contains(&id));
        open.extend(links.chain(Some(node.same).filter(|same| *same != NONE)).filter(|next| reached.insert(*next)));
    }
}

/// Links a node both ways with the nearest of those that are reached.
fn attach(pages: &Pages, id: Id, root: Id, reached: &Nodes) {
    let vector = pages.vector(id);
    let mut entries = pages.meta().entry().map_or_else(Vec::new, |entry| descend(pages, &vector, entry, 0));
    let root = Found { distance: pages.distance(&vector, root), id: root };
    entries.retain(|entry| entry.id != root.id);
    entries.push(root);
    let mut found = search(pages, &vector, &entries, 4 * pages.m);
    // It has come to stand behind a node with the same vector while others were looked at.
    if pages.links(id).is_empty() && found.iter().any(|found| found.id != id && leads_by_same(pages, found.id, id)) {
        return;
    }
    found.retain(|found| reached.contains(found.id) && pages.is_live(found.id));
    found.extend(found.is_empty().then_some(root));
    let neighbours = choose(pages, &found, pages.m.div_ceil(2));
    // Each of them takes a link, and may hand one over. What this node led to is looked at after it.
    pages.edit(id, |node| {
        node.links.retain(|link| !neighbours.contains(link));
        node.links.truncate(room(0, pages.m) - 2 * neighbours.len());
        node.links.extend(&neighbours);
    });
    pages.link_back(id, &neighbours);
}

fn leads_by_same(pages: &Pages, first: Id, wanted: Id) -> bool {
    let next = |id: &Id| Some(pages.node(*id).same).filter(|same| *same != NONE);
    std::iter::successors(Some(first), next).any(|id| id == wanted)
}
