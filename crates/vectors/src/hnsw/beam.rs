//! Resumable beam search.

use super::graph::{Entry, Found, Graph, Id};
use super::node_set::NodeSet;
use super::signature::{self, Screen};
use crate::space::Metric;
use std::cmp::Reverse;
use std::collections::BinaryHeap;

/// An adaptive round also expands the nodes whose estimates exceed that of its last result by at most this fraction.
const LOOKAHEAD: f32 = 0.06;
/// Its width grows by at most this factor.
const MAX_GROWTH: usize = 4;
const MAX_DESCENT_WIDTH: usize = 512;
/// Screened nodes that are read together, so that their cache misses overlap.
const READ_BATCH: usize = 4;
const INITIAL_CAPACITY: usize = 512;

/// The vector whose neighbours a search looks for.
pub trait Target {
    /// Appends nodes with their distances, in the given order.
    fn measure(&self, graph: &impl Graph, ids: &[Id], out: &mut Vec<Found>);

    /// Present if the search should use signatures.
    fn screen(&self) -> Option<&Screen> {
        None
    }
}

/// A search of one layer. Each round returns the nearest nodes that earlier rounds have not returned.
pub struct Beam {
    seen: NodeSet,
    /// Nodes that have just been reached.
    fresh: Vec<Id>,
    screened: Screened,
    uses_signatures: bool,
    /// Nodes that the last round found too far. Most searches never need them in order.
    overflow: Vec<Reverse<Found>>,
    /// Those of earlier rounds.
    reserve: BinaryHeap<Reverse<Found>>,
    /// Those that [`Self::preview`] has returned.
    previewed: BinaryHeap<Reverse<Found>>,
    is_adaptive: bool,
    /// Number of nodes reached.
    pub visited: usize,
}

impl Beam {
    pub fn new(entries: impl IntoIterator<Item = Id>) -> Self {
        let (mut seen, mut fresh) = (NodeSet::new(), Vec::with_capacity(64));
        fresh.extend(entries.into_iter().filter(|id| seen.insert(*id)));
        let (screened, overflow, reserve, previewed) = Default::default();
        Self {
            seen,
            fresh,
            screened,
            uses_signatures: true,
            overflow,
            reserve,
            previewed,
            is_adaptive: false,
            visited: 0,
        }
    }

    /// A search of layer 0 whose rounds widen where many nodes are almost equally far, since distances then guide it poorly.
    pub fn for_query(graph: &impl Graph, target: &impl Target, entry: Entry, width: usize) -> Self {
        // The largest inner products can lie in regions that are far apart, so such a search starts from more nodes.
        let is_scattered = graph.codec().metric() == Metric::InnerProduct;
        let mut beam = Self::new([]);
        let starts = descent_width(if is_scattered { MAX_GROWTH * width } else { width });
        // Unless vectors are normalized, poor nodes can separate those regions, and only a wide descent crosses them.
        let is_wide = is_scattered && graph.codec().may_vary_in_norm(&graph.codes(&[entry.0]));
        let upper_width = if is_wide { (MAX_GROWTH * width).min(MAX_DESCENT_WIDTH) } else { starts };
        let mut descent = beam.descend(graph, target, entry, upper_width);
        if is_wide {
            descent.layers.iter_mut().for_each(|nearest| nearest.truncate(starts));
        }
        beam.restart(descent.entries(graph, 0));
        if is_scattered {
            let mut around: Vec<Id> = beam.fresh.iter().flat_map(|id| graph.links(*id)).collect();
            beam.seen.insert_all(&mut around);
            beam.fresh.append(&mut around);
        }
        Self { is_adaptive: true, ..beam }
    }

    /// Begins another search, reusing the buffers.
    fn restart(&mut self, entries: impl Iterator<Item = Id>) {
        self.seen.clear();
        self.fresh.clear();
        self.fresh.extend(entries.filter(|id| self.seen.insert(*id)));
        self.screened.clear();
        self.overflow.clear();
        self.reserve.clear();
        self.previewed.clear();
        self.visited = 0;
    }

    fn descend(&mut self, graph: &impl Graph, target: &impl Target, entry: Entry, width: usize) -> Descent {
        let mut descent = Descent { entry, layers: vec![Vec::new(); usize::from(entry.1) + 1] };
        for level in (1..=entry.1).rev() {
            self.restart(descent.entries(graph, level));
            descent.layers[usize::from(level)] = self.next_round(graph, target, width);
        }
        descent
    }

    /// The next `width` of the nodes visited so far, nearest first.
    pub fn drain(&mut self, graph: &impl Graph, target: &impl Target, width: usize) -> Vec<Found> {
        self.stop_screening(graph, target);
        self.take_measured(width)
    }

    /// Appends the nearest visited nodes that have not been returned yet, without expanding them. Later rounds return them again.
    pub fn preview(&mut self, graph: &impl Graph, target: &impl Target, count: usize, out: &mut Vec<Found>) {
        self.stop_screening(graph, target);
        self.reserve.extend(self.overflow.drain(..));
        for found in std::iter::from_fn(|| self.reserve.pop()).take(count) {
            self.previewed.push(found);
            out.push(found.0);
        }
    }

    fn stop_screening(&mut self, graph: &impl Graph, target: &impl Target) {
        let (Screened { near, far, .. }, mut measured) = (std::mem::take(&mut self.screened), Vec::new());
        let mut ids: Vec<Id> = near.into_iter().chain(far).map(|found| found.0.id()).collect();
        ids.sort_unstable();
        ids.chunks(graph.m()).for_each(|ids| target.measure(graph, ids, &mut measured));
        self.overflow.extend(measured.into_iter().map(Reverse));
        self.uses_signatures = false;
    }

    fn take_measured(&mut self, count: usize) -> Vec<Found> {
        self.reserve.extend(self.overflow.drain(..));
        let mut nearest = Vec::with_capacity(count);
        let next =
            || if self.previewed.peek() > self.reserve.peek() { self.previewed.pop() } else { self.reserve.pop() };
        nearest.extend(std::iter::from_fn(next).take(count).map(|found| found.0));
        nearest
    }

    /// The next `width` nodes, nearest first; fewer if no more are reachable.
    ///
    /// A round that has widened returns up to a quarter more, which often saves a query with that LIMIT its second round.
    pub fn next_round(&mut self, graph: &impl Graph, target: &impl Target, width: usize) -> Vec<Found> {
        let (least, capacity, lookahead) = match graph.codec().metric() {
            _ if !self.is_adaptive => (width, width, 0.0),
            // Inner products have no natural zero, so their ratios say less.
            Metric::InnerProduct => (2 * width, MAX_GROWTH * width, LOOKAHEAD),
            _ => (width, MAX_GROWTH * width, LOOKAHEAD),
        };
        let mut round = Round { best: self.take_measured(capacity), cursor: 0, width: least, capacity, lookahead };
        let screen = target.screen().filter(|_| self.uses_signatures);
        self.screened.near.extend(self.screened.far.drain(..));
        self.overflow.reserve(16 * width);
        let mut measured = Vec::with_capacity(64);
        loop {
            self.visited += self.fresh.len();
            if let Some(screen) = screen {
                self.screened.add(graph, screen, &self.fresh, round.horizon());
                while self.screened.measure(graph, target, round.frontier(), &mut measured) {
                    round.add(graph, &mut measured, &mut self.overflow);
                }
            } else {
                target.measure(graph, &self.fresh, &mut measured);
                round.add(graph, &mut measured, &mut self.overflow);
            }
            let Some(next) = round.next() else { break };
            round.best[round.cursor] = next.expanded();
            graph.read_links(next.id(), &mut self.fresh);
            if let Some(runner_up) = round.next() {
                graph.prefetch_links(runner_up.id());
            }
            self.seen.insert_all(&mut self.fresh);
        }
        self.fresh.clear();
        self.overflow.extend(round.best.drain(round.cursor.min(width + width / 4)..).map(Reverse));
        round.best
    }
}

/// The nearest nodes of a round so far.
struct Round {
    /// Sorted.
    best: Vec<Found>,
    /// Everything before this position is expanded.
    cursor: usize,
    width: usize,
    capacity: usize,
    lookahead: f32,
}

impl Round {
    /// The distance beyond which nodes do not matter.
    #[inline]
    fn horizon(&self) -> f32 {
        let distance = |count: usize| self.best.get(count - 1).map_or(f32::INFINITY, |found| found.distance());
        let last = distance(self.width);
        // `min` ignores NaN.
        (last + self.lookahead * last.abs()).min(distance(self.capacity)).min(f32::INFINITY)
    }

    /// The node to expand next, at which it leaves the cursor.
    #[inline]
    fn next(&mut self) -> Option<Found> {
        while self.best.get(self.cursor)?.is_expanded() {
            self.cursor += 1;
        }
        Some(self.best[self.cursor]).filter(|next| self.cursor < self.width || next.distance() <= self.horizon())
    }

    /// The distance below which a node would be expanded next.
    #[inline]
    fn frontier(&mut self) -> f32 {
        self.next().map_or_else(|| self.horizon(), Found::distance)
    }

    #[inline]
    fn add(&mut self, graph: &impl Graph, measured: &mut Vec<Found>, overflow: &mut Vec<Reverse<Found>>) {
        let horizon = self.horizon();
        for found in measured.drain(..) {
            if found.distance() > horizon || self.best.get(self.capacity - 1).is_some_and(|worst| found > *worst) {
                overflow.push(Reverse(found));
                continue;
            }
            if self.best.len() == self.capacity {
                overflow.extend(self.best.pop().map(Reverse));
            }
            let position = self.best.partition_point(|other| *other < found);
            if position <= self.cursor {
                graph.prefetch_links(found.id());
                self.cursor = position;
            }
            self.best.insert(position, found);
        }
    }
}

/// Nodes of which only the signatures have been read, with the resulting bounds.
#[derive(Default)]
struct Screened {
    near: BinaryHeap<Reverse<Found>>,
    /// Those that were beyond the horizon.
    far: Vec<Reverse<Found>>,
    /// The most by which a bound has exceeded the distance. Similar vectors have similar errors, so all bounds are lowered by it.
    slack: f32,
    signatures: Vec<u64>,
    bounds: Vec<Found>,
}

impl Screened {
    /// Also allocates what a short search needs, which is cheaper than growing step by step.
    fn clear(&mut self) {
        self.near.clear();
        self.near.reserve(INITIAL_CAPACITY);
        self.far.clear();
        self.far.reserve(INITIAL_CAPACITY);
        self.slack = 0.0;
    }

    #[inline]
    fn add(&mut self, graph: &impl Graph, screen: &Screen, ids: &[Id], horizon: f32) {
        self.signatures.clear();
        graph.read_signatures(ids, &mut self.signatures);
        signature::bounds(screen, ids, &self.signatures, &mut self.bounds);
        for bound in self.bounds.drain(..) {
            match bound.distance() > horizon + self.slack {
                true => self.far.push(Reverse(bound)),
                false => self.near.push(Reverse(bound)),
            }
        }
    }

    /// Fills `out` with a few nodes that may be within a distance; false if there are none.
    #[inline]
    fn measure(&mut self, graph: &impl Graph, target: &impl Target, limit: f32, out: &mut Vec<Found>) -> bool {
        let (mut ids, mut bounds, mut count) = ([0; READ_BATCH], [0.0; READ_BATCH], 0);
        while count < READ_BATCH
            && let Some(&Reverse(next)) = self.near.peek()
            && next.distance() <= limit + self.slack
        {
            self.near.pop();
            (ids[count], bounds[count]) = (next.id(), next.distance());
            count += 1;
        }
        if count == 0 {
            return false;
        }
        target.measure(graph, &ids[..count], out);
        let excess = out.iter().zip(bounds).map(|(found, bound)| bound - found.distance()).fold(0.0, f32::max);
        if excess > self.slack {
            self.slack = excess;
            self.near.extend(self.far.drain(..));
        }
        true
    }
}

/// Searches the upper layers on behalf of a search of the given width.
pub fn descend(graph: &impl Graph, target: &impl Target, entry: Entry, width: usize) -> Descent {
    Beam::new([]).descend(graph, target, entry, descent_width(width))
}

/// A purely greedy descent often ends in the wrong one of several clusters.
fn descent_width(width: usize) -> usize {
    (width / 8).clamp(2, 32)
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
        Beam::new(self.entries(graph, level))
    }

    fn entries(&self, graph: &impl Graph, level: u8) -> impl Iterator<Item = Id> {
        let from_above = self.nearest(level + 1).iter().filter_map(|found| graph.below(found.id()));
        let start = if level == 0 { graph.root(self.entry) } else { (level == self.entry.1).then_some(self.entry.0) };
        from_above.chain(start)
    }
}
