//! Searching a graph, and choosing links, wherever its nodes are.

use std::cmp::{Ordering, Reverse};
use std::collections::{BinaryHeap, HashSet};
use std::hash::{BuildHasherDefault, Hasher};

/// Number of a node.
pub type Id = u32;
/// No node.
pub const NONE: Id = Id::MAX;
/// Layers above the lowest that there are at most.
pub const MAX_LEVEL: u8 = 15;

/// Nodes that are kept on the way down to the lowest layer. With few a search ends in the wrong one of several clusters, of which it finds no way out:
/// with 8 one in 25 does so among 20,000 clustered rows, and 16 compare a tenth more vectors.
const BEAM: usize = 16;

/// A node at some distance from what is looked for.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Found {
    pub distance: f32,
    pub id: Id,
}

impl Eq for Found {}
impl PartialOrd for Found {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}
impl Ord for Found {
    fn cmp(&self, other: &Self) -> Ordering {
        self.distance.total_cmp(&other.distance).then(self.id.cmp(&other.id))
    }
}

/// Where nodes are kept.
pub trait Graph {
    /// The nodes that a node is linked to.
    fn links(&self, id: Id) -> Vec<Id>;
    /// The node of the same vector one layer further down.
    fn below(&self, id: Id) -> Id;
    /// Whether rows may be found by it, and links lead to it.
    fn is_live(&self, id: Id) -> bool;
    fn distance(&self, vector: &[u8], id: Id) -> f32;
    fn vector(&self, id: Id) -> Vec<u8>;
    /// Between two vectors that were taken out.
    fn between(&self, a: &[u8], b: &[u8]) -> f32;
    /// Called between steps of a search, so that it can be cancelled.
    fn breathe(&self) {}
}

/// Numbers of nodes are hashes that are good enough once they are spread.
#[derive(Default)]
struct Spread(u64);

impl Hasher for Spread {
    fn finish(&self) -> u64 {
        self.0
    }
    fn write(&mut self, bytes: &[u8]) {
        bytes.iter().for_each(|byte| self.write_u32(u32::from(*byte)));
    }
    fn write_u32(&mut self, id: u32) {
        self.0 = (self.0 ^ u64::from(id)).wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(29);
    }
}

/// The `width` nearest nodes of a layer that lead on from `entries`, the nearest first.
pub fn search(graph: &impl Graph, vector: &[u8], entries: &[Found], width: usize) -> Vec<Found> {
    let mut seen: HashSet<Id, BuildHasherDefault<Spread>> = entries.iter().map(|entry| entry.id).collect();
    let mut open: BinaryHeap<Reverse<Found>> = entries.iter().copied().map(Reverse).collect();
    let mut best: BinaryHeap<Found> = entries.iter().copied().collect();
    while let Some(Reverse(next)) = open.pop() {
        if best.len() >= width && best.peek().is_some_and(|worst| next > *worst) {
            break;
        }
        graph.breathe();
        for id in graph.links(next.id) {
            if !seen.insert(id) {
                continue;
            }
            let found = Found { distance: graph.distance(vector, id), id };
            if best.len() < width || best.peek().is_some_and(|worst| found < *worst) {
                open.push(Reverse(found));
                best.push(found);
                if best.len() > width {
                    best.pop();
                }
            }
        }
    }
    best.into_sorted_vec()
}

/// Goes from the entry of the graph down to a layer, always on to the nearest nodes, and returns where it gets there.
pub fn descend(graph: &impl Graph, vector: &[u8], (entry, level): (Id, u8), to: u8) -> Vec<Found> {
    let mut at = vec![Found { distance: graph.distance(vector, entry), id: entry }];
    for _ in to..level {
        at = down(graph, vector, &search(graph, vector, &at, BEAM));
    }
    at
}

/// The same nodes one layer further down. What has gone from there meanwhile is left out, unless it is all.
pub fn down(graph: &impl Graph, vector: &[u8], found: &[Found]) -> Vec<Found> {
    let below = found.iter().map(|found| graph.below(found.id)).filter(|id| *id != NONE);
    // A node above may lead to one whose vector is another one by now.
    below.map(|id| Found { distance: graph.distance(vector, id), id }).collect()
}

/// Chooses up to `most` of some nodes, the nearest first, to link a vector to: those that are nearer to it than to any that was chosen before, so that
/// links lead in all directions; then the nearest of the others.
pub fn choose(graph: &impl Graph, candidates: &[Found], most: usize) -> Vec<Id> {
    if candidates.len() <= most {
        return candidates.iter().map(|found| found.id).collect();
    }
    let (mut chosen, mut others): (Vec<(Id, Vec<u8>)>, Vec<Id>) = (Vec::with_capacity(most), Vec::new());
    for candidate in candidates {
        if chosen.len() == most {
            break;
        }
        let vector = graph.vector(candidate.id);
        if chosen.iter().all(|(_, other)| graph.between(&vector, other) > candidate.distance) {
            chosen.push((candidate.id, vector));
        } else {
            others.push(candidate.id);
        }
    }
    let room = most - chosen.len();
    chosen.into_iter().map(|(id, _)| id).chain(others.into_iter().take(room)).collect()
}

/// The links of a new vector in each of its layers, from the lowest, and its nearest neighbour.
pub struct Links {
    pub layers: Vec<Vec<Id>>,
    pub nearest: Option<Found>,
}

/// Finds what a vector in the layers up to `level` is to be linked to.
pub fn links_of(graph: &impl Graph, vector: &[u8], entry: (Id, u8), level: u8, m: usize, width: usize) -> Links {
    let top = level.min(entry.1);
    let mut at = descend(graph, vector, entry, top);
    let mut layers = vec![Vec::new(); usize::from(level) + 1];
    let mut nearest = None;
    for layer in (0..=top).rev() {
        let found = search(graph, vector, &at, width);
        let live: Vec<Found> = found.iter().filter(|found| graph.is_live(found.id)).copied().collect();
        layers[usize::from(layer)] = choose(graph, &live, m);
        nearest = live.first().copied();
        if layer > 0 {
            at = down(graph, vector, &found);
        }
    }
    Links { layers, nearest }
}

/// Links that a node may have.
pub fn room(level: u8, m: usize) -> usize {
    if level == 0 { 2 * m } else { m }
}

/// The links of a node when `new` ones come to those that it has.
pub fn relinked(graph: &impl Graph, id: Id, links: &[Id], new: &[Id], most: usize) -> Vec<Id> {
    let mut all: Vec<Id> = links.to_vec();
    all.extend(new.iter().filter(|new| **new != id && !links.contains(new)));
    if all.len() <= most {
        return all;
    }
    let vector = graph.vector(id);
    let mut candidates: Vec<Found> =
        all.into_iter().map(|id| Found { distance: graph.distance(&vector, id), id }).collect();
    candidates.sort_unstable();
    choose(graph, &candidates, most)
}

/// What becomes of a node's links when another one asks to be among them.
#[derive(Debug, PartialEq, Eq)]
pub struct Admission {
    pub links: Vec<Id>,
    /// A link that has made room, and that the newcomer has to take over.
    pub handed_over: Option<Id>,
}

/// Lets `new` be among the links of a node; unless it `must`, only if it is better than one of them.
///
/// A link goes only if one that stays leads on to the same node, so that all that could be reached still can.
pub fn admit(graph: &impl Graph, id: Id, links: &[Id], new: Id, most: usize, must: bool) -> Admission {
    let mut ranked = relinked(graph, id, links, &[new], most);
    let Some(worst) = links.iter().copied().chain([new]).find(|link| *link != id && !ranked.contains(link)) else {
        return Admission { links: ranked, handed_over: None };
    };
    if worst == new && !must {
        return Admission { links: ranked, handed_over: None };
    }
    ranked.push(worst);
    let spare: Vec<Id> = ranked.iter().rev().copied().filter(|link| *link != new).take(most.div_ceil(4)).collect();
    let mut with_detour = None;
    for link in &ranked {
        let behind = graph.links(*link);
        let found = spare.iter().take(with_detour.unwrap_or(usize::MAX)).position(|spare| behind.contains(spare));
        with_detour = found.filter(|_| graph.is_live(*link)).or(with_detour);
        if with_detour == Some(0) {
            break;
        }
    }
    let going = spare.get(with_detour.unwrap_or(0)).copied();
    ranked.retain(|link| Some(*link) != going);
    Admission { links: ranked, handed_over: going.filter(|going| with_detour.is_none() && graph.is_live(*going)) }
}

/// The level of a new vector, for a random number between 0 and 1: each layer has one in `m` of the vectors of the one below.
pub fn level(random: f64, m: usize) -> u8 {
    let level = -random.max(f64::MIN_POSITIVE).ln() / (m as f64).ln();
    (level as u8).min(MAX_LEVEL)
}
