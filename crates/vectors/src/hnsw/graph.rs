//! Resumable beam search, over a graph in memory or on pages.

use super::codec::Codec;
use super::node_set::NodeSet;
use std::cmp::Reverse;
use std::collections::BinaryHeap;

/// A node's number, below [`MAX_NODES`].
pub type Id = u32;
pub const NONE: Id = Id::MAX;
pub const MAX_NODES: u32 = 1 << 31;
pub const MAX_LEVEL: u8 = 15;
/// The CPU's own prefetcher follows longer codes.
pub const PREFETCH_BYTES: usize = 512;

/// The node at which searches start, and its layer.
pub type Entry = (Id, u8);

/// Storage of nodes. Other processes may change it between any two calls.
pub trait Graph {
    fn codec(&self) -> &Codec;
    /// The index option `m`.
    fn m(&self) -> usize;
    /// Replaces the contents of `out` with a node's links.
    fn read_links(&self, id: Id, out: &mut Vec<Id>);
    /// Visits the codes of nodes in the given order. `visit` must not access the graph.
    fn read_codes(&self, ids: &[Id], visit: impl FnMut(Id, &[u8]));
    /// The node of the same vector in the next lower layer.
    fn below(&self, id: Id) -> Option<Id>;
    /// Whether a node belongs to a layer and is not being removed.
    fn is_linkable(&self, id: Id, level: u8) -> bool;
    /// Atomically replaces a node's links if they still are `expected`.
    fn replace_links(&self, id: Id, expected: &[Id], links: &[Id]) -> bool;
    /// Adds `id` to the chain of rows that have the code of `head`; false if that is being removed.
    fn chain(&self, head: Id, id: Id) -> bool;
    /// Announces that a node's links will probably be read soon.
    fn prefetch_links(&self, id: Id);

    fn links(&self, id: Id) -> Vec<Id> {
        let mut links = Vec::with_capacity(self.max_links(0) + 1);
        self.read_links(id, &mut links);
        links
    }

    /// The concatenated codes of nodes.
    fn codes(&self, ids: &[Id]) -> Vec<u8> {
        let mut codes = Vec::with_capacity(ids.len() * self.codec().bytes());
        self.read_codes(ids, |_, code| codes.extend_from_slice(code));
        codes
    }

    fn max_links(&self, level: u8) -> usize {
        if level == 0 { 2 * self.m() } else { self.m() }
    }

    /// The entry's node in layer 0, from which every other one is reachable.
    fn root(&self, (entry, level): Entry) -> Option<Id> {
        (0..level).try_fold(entry, |id, _| self.below(id))
    }
}

/// A node with its distance, packed so that integers compare by distance. The lowest bit marks expanded nodes in a [`Beam`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Found(i64);

/// Maps between the bits of a float and an integer with the same order.
#[inline]
fn ordered(bits: i32) -> i32 {
    bits ^ ((bits >> 31) as u32 >> 1) as i32
}

impl Found {
    #[inline]
    pub fn new(distance: f32, id: Id) -> Self {
        Self(i64::from(ordered(distance.to_bits() as i32)) << 32 | i64::from(id << 1))
    }

    #[inline]
    pub fn id(self) -> Id {
        self.0 as u32 >> 1
    }

    #[inline]
    pub fn distance(self) -> f32 {
        f32::from_bits(ordered((self.0 >> 32) as i32) as u32)
    }

    #[inline]
    fn is_expanded(self) -> bool {
        self.0 & 1 == 1
    }
}

/// A search of one layer. Each round returns the nearest nodes that earlier rounds have not returned.
pub struct Beam {
    seen: NodeSet,
    /// Nodes whose distances have not been computed yet.
    fresh: Vec<Id>,
    /// Nodes that the last round found too far. Most searches never need them in order.
    overflow: Vec<Reverse<Found>>,
    /// Those of earlier rounds.
    reserve: BinaryHeap<Reverse<Found>>,
    /// Those that [`Self::preview`] has returned.
    previewed: BinaryHeap<Reverse<Found>>,
    /// Number of distances computed.
    pub visited: usize,
}

impl Beam {
    pub fn new(entries: impl IntoIterator<Item = Id>) -> Self {
        let (mut seen, mut fresh) = (NodeSet::new(), Vec::with_capacity(64));
        fresh.extend(entries.into_iter().filter(|id| seen.insert(*id)));
        Self { seen, fresh, overflow: Vec::new(), reserve: BinaryHeap::new(), previewed: BinaryHeap::new(), visited: 0 }
    }

    /// The next `width` of the nodes visited so far, nearest first.
    pub fn drain(&mut self, width: usize) -> Vec<Found> {
        self.reserve.extend(self.overflow.drain(..));
        let mut nearest = Vec::with_capacity(width);
        let next =
            || if self.previewed.peek() > self.reserve.peek() { self.previewed.pop() } else { self.reserve.pop() };
        nearest.extend(std::iter::from_fn(next).take(width).map(|found| found.0));
        nearest
    }

    /// Appends the nearest visited nodes that have not been returned yet, without expanding them. Later rounds return them again.
    pub fn preview(&mut self, count: usize, out: &mut Vec<Found>) {
        self.reserve.extend(self.overflow.drain(..));
        for found in std::iter::from_fn(|| self.reserve.pop()).take(count) {
            self.previewed.push(found);
            out.push(found.0);
        }
    }

    /// The next `width` nodes, nearest first; fewer if no more are reachable.
    pub fn next_round(&mut self, graph: &impl Graph, distance: &impl Fn(&[u8]) -> f32, width: usize) -> Vec<Found> {
        let mut best = self.drain(width);
        self.overflow.reserve(16 * width);
        let mut measured = Vec::with_capacity(64);
        // Everything before this position is expanded.
        let mut cursor = 0;
        loop {
            self.visited += self.fresh.len();
            graph.read_codes(&self.fresh, |id, code| measured.push(Found::new(distance(code), id)));
            for found in measured.drain(..) {
                if best.len() == width {
                    let worst = best[width - 1];
                    self.overflow.push(Reverse(found.max(worst)));
                    if found > worst {
                        continue;
                    }
                    best.pop();
                }
                let position = best.partition_point(|other| *other < found);
                if position <= cursor {
                    graph.prefetch_links(found.id());
                }
                best.insert(position, found);
                cursor = cursor.min(position);
            }
            while cursor < best.len() && best[cursor].is_expanded() {
                cursor += 1;
            }
            let Some(next) = best.get_mut(cursor) else { break };
            next.0 |= 1;
            graph.read_links(next.id(), &mut self.fresh);
            if let Some(runner_up) = best[cursor..].iter().find(|found| !found.is_expanded()) {
                graph.prefetch_links(runner_up.id());
            }
            self.seen.insert_all(&mut self.fresh);
        }
        self.fresh.clear();
        best
    }
}

/// Searches the upper layers on behalf of a search of the given width.
pub fn descend(graph: &impl Graph, distance: &impl Fn(&[u8]) -> f32, entry: Entry, width: usize) -> Descent {
    let mut descent = Descent { entry, layers: vec![Vec::new(); usize::from(entry.1) + 1] };
    for level in (1..=entry.1).rev() {
        // A purely greedy descent often ends in the wrong one of several clusters.
        let width = (width / 8).clamp(2, 32);
        descent.layers[usize::from(level)] = descent.beam(graph, level).next_round(graph, distance, width);
    }
    descent
}

/// The nearest nodes of each upper layer.
pub struct Descent {
    entry: Entry,
    layers: Vec<Vec<Found>>,
}

impl Descent {
    pub fn nearest(&self, level: u8) -> &[Found] {
        self.layers.get(usize::from(level)).map_or(&[], Vec::as_slice)
    }

    /// A search of a layer that starts where the descent entered it, and in layer 0 also at the root.
    pub fn beam(&self, graph: &impl Graph, level: u8) -> Beam {
        let from_above = self.nearest(level + 1).iter().filter_map(|found| graph.below(found.id()));
        let start = if level == 0 { graph.root(self.entry) } else { (level == self.entry.1).then_some(self.entry.0) };
        Beam::new(from_above.chain(start))
    }
}
