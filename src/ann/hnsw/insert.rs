//! A new row's vector.

use super::graph::{Found, Graph, Id, NONE, choose, descend, level, links_of, search};
use super::memory::{Node, Tid};
use super::options::Options;
use super::pages::Pages;
use crate::pg::index_pages::Writing;
use crate::pg::random;

/// Adds a vector, as the type has it, to an index. One without a direction is left out where that is what counts.
pub fn insert(pages: &Pages, vector: &[u8], tid: Tid) {
    let Some(vector) = pages.space.stored(vector) else { return };
    let _writing = Writing::begin(pages.index);
    let top = level(random::fraction(), pages.m);
    let mut layers = vec![Vec::new(); usize::from(top) + 1];
    let entry = pages.meta().entry();
    let had_entry = entry.is_some();
    if let Some(entry) = entry {
        let width = Options::of(pages.index).ef_construction;
        let links = links_of(pages, &vector, entry, top, pages.m, width);
        if let Some(nearest) = links.nearest.filter(|nearest| pages.vector(nearest.id) == vector) {
            let same = pages.node(nearest.id).same;
            let id = pages.add(&vector, &Node { tid, level: 0, below: NONE, same, links: Vec::new() });
            join(pages, nearest.id, id, same);
            return;
        }
        layers = links.layers;
    }
    let ids = add_layers(pages, &vector, tid, layers);
    let (Some(&highest), Some(&lowest)) = (ids.last(), ids.first()) else { return };
    let mut is_alone = false;
    pages.change_meta(|meta| {
        is_alone = meta.entry == lowest || meta.entry().is_none();
        if meta.entry().is_none_or(|(_, level)| top > level) {
            (meta.entry, meta.level) = (highest, top.into());
        }
    });
    if !had_entry && !is_alone {
        link_late(pages, &vector, lowest);
    }
}

/// Adds the nodes of a vector, one for each layer from the lowest, with links both ways.
fn add_layers(pages: &Pages, vector: &[u8], tid: Tid, layers: Vec<Vec<Id>>) -> Vec<Id> {
    let mut ids: Vec<Id> = Vec::with_capacity(layers.len());
    for (layer, links) in layers.into_iter().enumerate() {
        let below = ids.last().copied().unwrap_or(NONE);
        let id = pages.add(vector, &Node { tid, level: layer as u8, below, same: NONE, links: links.clone() });
        pages.link_back(id, &links);
        ids.push(id);
    }
    ids
}

/// Links a node that was to be the first of an index, when others were so, too.
fn link_late(pages: &Pages, vector: &[u8], id: Id) {
    let Some(entry) = pages.meta().entry() else { return };
    let found = search(pages, vector, &descend(pages, vector, entry, 0), 2 * pages.m);
    let others: Vec<Found> = found.into_iter().filter(|found| found.id != id).collect();
    let links = choose(pages, &others, pages.m);
    pages.link(id, &links);
    pages.link_back(id, &links);
}

/// Puts a node behind the first one with the same vector. What others have put there since `expected` was, comes after it.
fn join(pages: &Pages, first: Id, id: Id, expected: Id) {
    let mut behind = expected;
    pages.edit(first, |node| behind = std::mem::replace(&mut node.same, id));
    if behind != expected {
        pages.edit(id, |node| node.same = behind);
    }
}
