//! The candidates of a scan: from the graph, and from a sequential pass over the nodes if a complete scan needs most of them.

use super::insert::checked_key;
use super::layout::Header;
use super::options::Options;
use super::pages::Pages;
use crate::ann::indexed::vector_bytes;
use crate::ann::search::{Candidate, Effort, Filter, Mode, Scope, Search, Work, settings};
use crate::pg::{Rel, check_for_interrupts};
use orochi_vectors::hnsw::beam::{Beam, Target};
use orochi_vectors::hnsw::graph::{Found, Graph, Id, NONE};
use orochi_vectors::hnsw::node_set::NodeSet;
use orochi_vectors::hnsw::query::Query;
use std::collections::BinaryHeap;
use std::ops::Range;

/// Rounds grow with the number of candidates so far, up to this size.
const MAX_WIDTH: usize = 1000;
/// A complete scan follows the graph until it has visited at least one in this many nodes.
const GRAPH_SHARE: usize = 3;
/// Most sequential passes of a scan, even if that takes more than its memory limit.
const MAX_PASSES: usize = 16;
/// Pages that one round of a sweep reads.
const SWEEP_PAGES: usize = 64;

/// A long search visits most near nodes well before it expands them. After this many rounds a scan with an INCLUDE filter
/// therefore also tests visited nodes, `PREVIEW_RATIO` for each one that it expands.
const ROUNDS_BEFORE_PREVIEW: usize = 4;
const PREVIEW_RATIO: usize = 2;

/// Where further nodes come from.
enum Stage {
    Graph(Box<Beam>),
    /// The rest of the last sequential pass, and whether it left nodes out.
    Sequential(std::vec::IntoIter<Found>, bool),
    /// The pages that a [sweep](Scope::is_sweep) has yet to read.
    Sweep(std::vec::IntoIter<Range<Id>>),
    Finished,
}

pub struct Scan {
    pages: Pages<'static>,
    query: Query,
    stage: Stage,
    nodes: usize,
    ef_search: usize,
    /// Nodes that have been considered as candidates. Rows never move between nodes, so none is returned twice.
    taken: NodeSet,
    /// The sum of the widths of all rounds.
    total_width: usize,
}

impl Search for Scan {
    fn start(index: Rel<'static>, key: Option<&[u8]>) -> Self {
        let (pages, ef_search) = (Pages::open(index), settings::ef_search());
        let key = key.map(|key| checked_key(key, pages.dimensions));
        let query = Query::new(pages.codec(), key, pages.layout.has_signatures());
        let meta = pages.meta();
        let beam = match meta.entry() {
            Some(entry) => Beam::for_query(&pages, &query, entry, ef_search),
            None => Beam::new([]),
        };
        let (stage, nodes) = (Stage::Graph(Box::new(beam)), meta.nodes as usize);
        Self { pages, query, stage, nodes, ef_search, taken: NodeSet::new(), total_width: 0 }
    }

    fn mode() -> Mode {
        settings::hnsw_mode()
    }

    fn advance(&mut self, scope: Scope, filter: &mut Filter, out: &mut Vec<Candidate>) -> bool {
        if scope.is_sweep {
            return self.sweep(scope.radius, filter, out);
        }
        let width = self.ef_search.max(self.total_width / 8).min(MAX_WIDTH);
        let mut payload = vec![0; self.pages.layout.payload.len()];
        let mut nodes = self.next_nodes(width);
        if Self::mode() == Mode::Off {
            nodes.truncate(width);
        }
        if let Stage::Graph(beam) = &mut self.stage
            && filter.is_active()
            && self.total_width >= ROUNDS_BEFORE_PREVIEW * self.ef_search
        {
            beam.preview(&self.pages, &self.query, PREVIEW_RATIO * width, &mut nodes);
        }
        self.total_width += width;
        nodes.iter().for_each(|found| self.pages.prefetch_links(found.id()));
        for found in nodes {
            self.take(found.id(), scope.radius, filter, &mut payload, out);
        }
        !matches!(self.stage, Stage::Finished)
    }

    fn effort(index: Rel, tuples: f64) -> Effort {
        let (m, rows) = (Options::of(index).m as f64, settings::ef_search() as f64);
        let code_bytes = vector_bytes(index) as f64 / 4.0;
        let visit = |nodes: f64| Work { pages: nodes, bytes: nodes * code_bytes };
        Effort { first: visit((m * (tuples.ln() + rows / 2.0)).min(tuples)), rows, per_row: visit(m / 2.0) }
    }
}

impl Scan {
    fn next_nodes(&mut self, width: usize) -> Vec<Found> {
        if let Stage::Graph(beam) = &mut self.stage {
            let is_complete = || Self::mode() == Mode::Complete;
            let max_visited = || {
                let share = if is_complete() { self.nodes / GRAPH_SHARE } else { 0 };
                settings::max_scan_tuples().max(share).min(settings::scan_memory() / size_of::<Found>())
            };
            let found = if beam.visited == 0 || beam.visited < max_visited() {
                beam.next_round(&self.pages, &self.query, width)
            } else if is_complete() {
                Vec::new()
            } else {
                beam.drain(&self.pages, &self.query, width)
            };
            if !found.is_empty() {
                return found;
            }
            self.stage = if is_complete() { Stage::Sequential(Vec::new().into_iter(), true) } else { Stage::Finished };
        }
        if matches!(&self.stage, Stage::Sequential(rest, true) if rest.as_slice().is_empty()) {
            self.stage = self.sequential_pass();
        }
        match &mut self.stage {
            Stage::Sequential(rest, _) if !rest.as_slice().is_empty() => rest.take(width).collect(),
            stage => {
                *stage = Stage::Finished;
                Vec::new()
            }
        }
    }

    /// Finds the nearest nodes that have not been taken, as many as memory allows.
    fn sequential_pass(&self) -> Stage {
        let capacity = (settings::scan_memory() / size_of::<Found>()).max(self.nodes / MAX_PASSES);
        let (mut nearest, mut has_more, mut measured) = (BinaryHeap::new(), false, Vec::new());
        for ids in self.pages.node_pages() {
            check_for_interrupts();
            let is_wanted = |id, node: &[u8]| (!self.taken.contains(id) && Header::of(node).has_row()).then_some(id);
            self.query.measure(&self.pages, &self.pages.read_page(ids, is_wanted), &mut measured);
            for found in measured.drain(..) {
                nearest.push(found);
                has_more |= nearest.len() > capacity && nearest.pop().is_some();
            }
        }
        let mut nearest = nearest.into_vec();
        nearest.sort_unstable();
        Stage::Sequential(nearest.into_iter(), has_more)
    }

    /// Appends the remaining rows of the next pages, in physical order. False after the last page.
    fn sweep(&mut self, radius: f64, filter: &mut Filter, out: &mut Vec<Candidate>) -> bool {
        let mut remaining = match std::mem::replace(&mut self.stage, Stage::Finished) {
            Stage::Sweep(remaining) => remaining,
            _ => Vec::from_iter(self.pages.node_pages()).into_iter(),
        };
        let (payload, mut payloads) = (&self.pages.layout.payload, Vec::new());
        for ids in remaining.by_ref().take(SWEEP_PAGES) {
            check_for_interrupts();
            payloads.clear();
            let rows = self.pages.read_page(ids, |id, node| {
                let header = Some(Header::of(node)).filter(|header| header.has_row() && !self.taken.contains(id))?;
                let start = payloads.len();
                payloads.extend_from_slice(&node[payload.clone()]);
                Some((id, header.tid(), start..payloads.len()))
            });
            // The filter runs without the buffer lock.
            let rows = rows
                .into_iter()
                .filter_map(|(id, tid, payload)| filter.passes(&payloads[payload]).then_some((id, tid)));
            let (ids, tids): (Vec<_>, Vec<_>) = rows.unzip();
            let bounds = self.query.certain_bounds(&self.pages, &ids, radius);
            out.extend(bounds.into_iter().zip(tids).map(|(bound, tid)| Candidate { bound, tid }));
        }
        let has_more = remaining.len() > 0;
        self.stage = Stage::Sweep(remaining);
        has_more
    }

    /// Appends the rows of a node and its twins that pass the filter.
    fn take(&mut self, mut id: Id, radius: f64, filter: &mut Filter, payload: &mut [u8], out: &mut Vec<Candidate>) {
        while id != NONE && self.taken.insert(id) {
            check_for_interrupts();
            let header = self.pages.read_node(id, |node| {
                payload.copy_from_slice(&node[self.pages.layout.payload.clone()]);
                Header::of(node)
            });
            if header.has_row() && filter.passes(payload) {
                out.push(Candidate { bound: self.query.lower_bound(&self.pages, id, radius), tid: header.tid() });
            }
            id = header.next_twin;
        }
    }
}
