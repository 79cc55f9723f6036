//! Insertion: choosing a node's neighbours, and linking them back to it.
//!
//! A link is only dropped if its target stays reachable through another neighbour. So no insertion disconnects a node.

use super::beam::{Descent, descend};
use super::codec::Codec;
use super::graph::{Entry, Found, Graph, Id, MAX_LEVEL, NONE};
use super::widening::{Group, Point};
use crate::space::Metric;

/// A distance counts as a gap between clusters if it is this many times a distance between neighbours.
const GAP_RATIO: f32 = 2.5;

/// The highest layer of a row: each layer has one in `m` of the vectors below. Derived from a hash, so builds are repeatable.
pub fn level_for(seed: u64, m: usize) -> u8 {
    let mix = |hash: u64, factor: u64| (hash ^ hash >> 31).wrapping_mul(factor);
    let hash = [0x9e37_79b9_7f4a_7c15, 0xbf58_476d_1ce4_e5b9, 0x94d0_49bb_1331_11eb].into_iter().fold(!seed, mix);
    ((u64::MAX / hash.max(1)).ilog(m as u64) as u8).min(MAX_LEVEL)
}

/// A node that [`insert`] needs stored.
#[derive(Clone, Copy)]
pub struct NewNode<'a> {
    pub level: u8,
    pub below: Id,
    pub links: &'a [Id],
    pub is_wide: bool,
}

/// Inserts a vector into the layers up to `level`, and returns its highest node that may become the entry; `None` if
/// there is no node to link to, or if `create` declines in layer 0.
pub fn insert(
    graph: &impl Graph,
    entry: Entry,
    point: &Point,
    level: u8,
    width: usize,
    mut create: impl FnMut(NewNode) -> Option<Id>,
) -> Option<Entry> {
    let descent = descend(graph, point, entry, width);
    let search = |layer| nearest(graph, &descent, point, layer, width, |id| graph.is_linkable(id, layer));
    let mut found = search(0);
    found.first()?;
    let mut links = choose(graph, &found, Vec::new(), 0);
    let twin = point.twin(graph, &found);
    let is_wide = twin.is_none() && point.needs_widening(graph, &found);
    let lowest = create(NewNode { level: 0, below: NONE, links: if twin.is_some() { &[] } else { &links }, is_wide })?;
    if let Some(twin) = twin {
        if graph.chain(twin, lowest) {
            return Some((lowest, 0));
        }
        graph.replace_links(lowest, &[], &links);
    }
    link_back(graph, lowest, &links, 0);
    let mut top = (lowest, 0);
    while top.1 < level || (top.1 < entry.1 && is_uncovered(graph, &found, descent.nearest(top.1 + 1))) {
        let layer = top.1 + 1;
        found = search(layer);
        links = choose(graph, &found, Vec::new(), layer);
        let Some(id) = create(NewNode { level: layer, below: top.0, links: &links, is_wide }) else { break };
        link_back(graph, id, &links, layer);
        top = (id, layer);
    }
    // The next root must reach everything that the present one does.
    let link_to = |root| graph.is_linkable(root, 0) && append_link(graph, lowest, root, 0);
    Some(if top.1 <= entry.1 || graph.root(entry).is_some_and(link_to) { top } else { (lowest, 0) })
}

/// The nearest accepted nodes of a layer. The search goes on until it has found one.
pub fn nearest(
    graph: &impl Graph,
    descent: &Descent,
    point: &Point,
    level: u8,
    width: usize,
    accept: impl Fn(Id) -> bool,
) -> Vec<Found> {
    let mut beam = descent.beam(graph, level);
    loop {
        let mut found = beam.next_round(graph, point, width);
        let is_exhausted = found.len() < width;
        found.retain(|found| accept(found.id()));
        if is_exhausted || !found.is_empty() {
            return found;
        }
    }
}

/// Whether a new node lies in a cluster that has no node in the layer above, given its neighbours in both layers.
///
/// A search that descends into another cluster rarely finds its way out, so such a node is promoted.
fn is_uncovered(graph: &impl Graph, neighbours: &[Found], above: &[Found]) -> bool {
    let ratio = match graph.codec().metric() {
        Metric::InnerProduct if matches!(graph.codec(), Codec::Sparse { .. }) => return false,
        Metric::InnerProduct | Metric::L2 | Metric::Cosine => GAP_RATIO * GAP_RATIO,
        Metric::L1 | Metric::Hamming | Metric::Jaccard => GAP_RATIO,
    };
    let ([first, _, third, ..], [above, ..]) = (neighbours, above) else { return false };
    let spacing = Group::new(graph, &[first.id(), third.id()]).between(0, 1);
    above.distance() > ratio * third.distance() || first.distance() > ratio * spacing
}

/// Extends `links` from candidates sorted by distance: first with those that are nearer to the node than to any link, so that
/// links lead in all directions, then with the nearest others. Leaves space for links that are added later.
pub fn choose(graph: &impl Graph, candidates: &[Found], mut links: Vec<Id>, level: u8) -> Vec<Id> {
    let max = graph.max_links(level);
    let (mut group, mut skipped) = (Group::new(graph, &links), Vec::with_capacity(candidates.len()));
    for candidate in candidates {
        if links.len() >= max * 3 / 4 {
            break;
        }
        group.extend(&[candidate.id()]);
        if (0..links.len()).any(|link| group.between(links.len(), link) < candidate.distance()) {
            group.pop();
            skipped.push(candidate.id());
        } else {
            links.push(candidate.id());
        }
    }
    skipped.truncate((max / 2).saturating_sub(links.len()));
    links.append(&mut skipped);
    links
}

/// Offers each neighbour a link to a node that is not reachable yet. If all decline, the first one has to accept.
///
/// The node may have to give up links of its own, to take over the displaced one. Returns their targets.
pub fn link_back(graph: &impl Graph, id: Id, neighbours: &[Id], level: u8) -> Vec<Id> {
    let accepted = neighbours.iter().filter(|neighbour| admit(graph, **neighbour, id, level, false)).count();
    let mut dropped = Vec::new();
    while accepted == 0 && neighbours.first().is_some_and(|first| !admit(graph, *first, id, level, true)) {
        let links = graph.links(id);
        let (kept, excess) = links.split_at(links.len().min(graph.max_links(level) - 1));
        if graph.replace_links(id, &links, kept) {
            dropped.extend(excess);
        }
    }
    dropped
}

/// Adds a link if there is space; true if it exists afterwards.
pub fn append_link(graph: &impl Graph, id: Id, target: Id, level: u8) -> bool {
    loop {
        let mut links = graph.links(id);
        let count = links.len();
        if links.contains(&target) || count >= graph.max_links(level) {
            return links.contains(&target);
        }
        links.push(target);
        if graph.replace_links(id, &links[..count], &links) {
            return true;
        }
    }
}

/// Links `owner` to `new`, in place of its least useful link if necessary. Unless `must`, only if `new` is more useful.
fn admit(graph: &impl Graph, owner: Id, new: Id, level: u8, must: bool) -> bool {
    loop {
        if append_link(graph, owner, new, level) {
            return true;
        }
        let before = graph.links(owner);
        let Some((victim, has_detour)) = least_useful(graph, owner, &before, new, level, must) else { return false };
        // The new node takes the link over first, so that a crash in between loses nothing.
        let is_safe =
            has_detour || if graph.is_linkable(victim, level) { append_link(graph, new, victim, level) } else { must };
        if !is_safe {
            return false;
        }
        let links: Vec<Id> = before.iter().map(|link| if *link == victim { new } else { *link }).collect();
        if graph.replace_links(owner, &before, &links) {
            return true;
        }
    }
}

/// The link that `new` should replace, and whether another neighbour leads to its target.
///
/// A link is redundant if a nearer neighbour is closer to its target than the owner is. Detours thus consist of shorter links,
/// and two concurrent insertions cannot each rely on the link that the other drops.
fn least_useful(graph: &impl Graph, owner: Id, links: &[Id], new: Id, level: u8, must: bool) -> Option<(Id, bool)> {
    let ids = [&[owner, new], links].concat();
    let group = Group::new(graph, &ids);
    let between = |a: u32, b: u32| group.between(a as usize, b as usize);
    let id = |ranked: &Found| ids[ranked.id() as usize];
    let mut ranked: Vec<Found> =
        (1..ids.len() as u32).map(|position| Found::new(between(0, position), position)).collect();
    ranked.sort_unstable();
    let (mut redundant, mut onward) = (None, Vec::new());
    for (rank, link) in ranked.iter().enumerate().rev() {
        let mut closer = ranked[..rank].iter().filter(|other| between(other.id(), link.id()) < link.distance());
        if id(link) == new {
            if !must && closer.next().is_some() {
                return None;
            }
            continue;
        }
        for other in closer {
            redundant.get_or_insert(id(link));
            graph.read_links(id(other), &mut onward);
            if onward.contains(&id(link)) && graph.is_linkable(id(other), level) {
                return Some((id(link), true));
            }
        }
    }
    let farthest = ranked.iter().rev().map(id).find(|link| !must || *link != new);
    redundant.or(farthest).filter(|victim| *victim != new).map(|victim| (victim, false))
}
