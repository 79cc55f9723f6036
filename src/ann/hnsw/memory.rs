//! A graph in memory: what an index is built as, as long as it fits.

use super::graph::{Graph, Id, NONE, admit, level, links_of, room};
use crate::ann::space::Space;

/// A row's place, as its table's access method knows it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Tid {
    pub block: u32,
    pub offset: u16,
}

/// What is known of a vector in one layer.
#[derive(Debug, Clone)]
pub struct Node {
    pub tid: Tid,
    pub level: u8,
    /// The node of the same vector in the layer below.
    pub below: Id,
    /// In the lowest layer: the next one of those with the same vector, which have no links of their own.
    pub same: Id,
    pub links: Vec<Id>,
}

/// Nodes and their vectors.
#[derive(Debug)]
pub struct Memory {
    pub space: Space,
    m: usize,
    width: usize,
    pub nodes: Vec<Node>,
    /// Words, so that elements lie where they can.
    vectors: Vec<u32>,
    /// A node of the highest layer.
    pub entry: Option<(Id, u8)>,
}

impl Memory {
    pub fn new(space: Space, m: usize, width: usize) -> Self {
        Self { space, m, width, nodes: Vec::new(), vectors: Vec::new(), entry: None }
    }

    /// Words that a vector takes.
    fn words(&self) -> usize {
        self.space.bytes().div_ceil(4)
    }

    pub fn bytes_of(&self, id: Id) -> &[u8] {
        let start = id as usize * self.words();
        &bytemuck::cast_slice(&self.vectors[start..start + self.words()])[..self.space.bytes()]
    }

    /// Bytes that all of it takes, and those of one more vector.
    pub fn size(&self) -> usize {
        (self.nodes.len() + 2) * (self.words() * 4 + size_of::<Node>() + 8 * self.m)
    }

    fn push(&mut self, vector: &[u8], node: Node) -> Id {
        let id = self.nodes.len() as Id;
        let mut bytes = vector.to_vec();
        bytes.resize(4 * self.words(), 0);
        self.vectors.extend(bytes.as_chunks::<4>().0.iter().map(|word| u32::from_ne_bytes(*word)));
        self.nodes.push(node);
        id
    }

    /// Adds a vector, which has to be as [`Space::stored`] gives it.
    pub fn add(&mut self, vector: &[u8], tid: Tid, random: f64) {
        let top = level(random, self.m);
        let empty = Node { tid, level: 0, below: NONE, same: NONE, links: Vec::new() };
        let mut layers = vec![Vec::new(); usize::from(top) + 1];
        if let Some(entry) = self.entry {
            let links = links_of(self, vector, entry, top, self.m, self.width);
            if let Some(nearest) = links.nearest.filter(|nearest| self.bytes_of(nearest.id) == vector) {
                let next = self.nodes.len() as Id;
                let same = std::mem::replace(&mut self.nodes[nearest.id as usize].same, next);
                self.push(vector, Node { same, ..empty });
                return;
            }
            layers = links.layers;
        }
        let mut below = NONE;
        for (layer, links) in layers.into_iter().enumerate() {
            let id = self.push(vector, Node { level: layer as u8, below, links: links.clone(), ..empty.clone() });
            self.link_back(id, &links, room(layer as u8, self.m));
            below = id;
        }
        if self.entry.is_none_or(|(_, level)| top > level) {
            self.entry = Some((below, top));
        }
    }

    /// Has the neighbours of a new node lead to it: the nearest, which is the first, if no other does.
    fn link_back(&mut self, id: Id, neighbours: &[Id], most: usize) {
        let mut is_linked = false;
        for (rank, neighbour) in neighbours.iter().enumerate().rev() {
            let links = &self.nodes[*neighbour as usize].links;
            let admission = admit(self, *neighbour, links, id, most, rank == 0 && !is_linked);
            is_linked |= admission.links.contains(&id);
            let own = &mut self.nodes[id as usize].links;
            own.extend(admission.handed_over.filter(|_| own.len() < most));
            self.nodes[*neighbour as usize].links = admission.links;
        }
    }
}

impl Graph for Memory {
    fn links(&self, id: Id) -> Vec<Id> {
        self.nodes[id as usize].links.clone()
    }
    fn below(&self, id: Id) -> Id {
        self.nodes[id as usize].below
    }
    fn is_live(&self, _: Id) -> bool {
        true
    }
    fn distance(&self, vector: &[u8], id: Id) -> f32 {
        self.space.part(vector, self.bytes_of(id))
    }
    fn vector(&self, id: Id) -> Vec<u8> {
        self.bytes_of(id).to_vec()
    }
    fn between(&self, a: &[u8], b: &[u8]) -> f32 {
        self.space.part(a, b)
    }
}

#[cfg(test)]
mod unit {
    use super::super::graph::{Found, descend, search};
    use super::*;
    use crate::ann::space::Metric;

    /// The places of rows by some nodes of the lowest layer, the nearest first.
    fn rows(memory: &Memory, found: &[Found]) -> Vec<Tid> {
        let chain = |found: &Found| {
            std::iter::successors(Some(found.id), |id| {
                Some(memory.nodes[*id as usize].same).filter(|same| *same != NONE)
            })
        };
        found.iter().flat_map(chain).map(|id| memory.nodes[id as usize].tid).collect()
    }

    struct Random(u64);
    impl Random {
        fn next(&mut self) -> f64 {
            self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            (self.0 >> 11) as f64 / (1u64 << 53) as f64
        }
    }

    fn vector(random: &mut Random, dimensions: usize) -> Vec<u8> {
        (0..dimensions).flat_map(|_| (random.next() as f32).to_ne_bytes()).collect()
    }

    fn recall(metric: Metric, dimensions: u16, clusters: bool) -> f64 {
        let space = Space { metric, half: false, dimensions };
        let (mut random, mut memory) = (Random(7), Memory::new(space, 16, 64));
        let mut stored = Vec::new();
        for number in 0..3000u32 {
            let mut one = vector(&mut random, dimensions.into());
            if clusters && number % 3 == 0 {
                one = vector(&mut Random(u64::from(number % 30)), dimensions.into());
            }
            let one = space.stored(&one).unwrap();
            memory.add(&one, Tid { block: number, offset: 1 }, random.next());
            stored.push(one);
        }
        let mut hits = 0;
        for _ in 0..50 {
            let query = space.stored(&vector(&mut random, dimensions.into())).unwrap();
            let mut exact: Vec<f32> = stored.iter().map(|one| space.part(&query, one)).collect();
            exact.sort_by(f32::total_cmp);
            let found = search(&memory, &query, &descend(&memory, &query, memory.entry.unwrap(), 0), 64);
            let rows = rows(&memory, &found);
            hits +=
                rows.iter().take(10).filter(|tid| space.part(&query, &stored[tid.block as usize]) <= exact[9]).count();
        }
        hits as f64 / 500.0
    }

    /// With few links and vectors of very different lengths, most nodes would be nobody's choice.
    #[test]
    fn every_node_leads_to_all() {
        let space = Space { metric: Metric::L2, half: false, dimensions: 24 };
        let (mut random, mut memory) = (Random(3), Memory::new(space, 3, 16));
        for number in 0..2000u32 {
            let length = (1 + number % 7 * (number % 5)) as f32;
            let one: Vec<u8> = (0..24).flat_map(|_| ((random.next() as f32 - 0.5) * length).to_ne_bytes()).collect();
            memory.add(&one, Tid { block: number, offset: 1 }, random.next());
        }
        for id in (0..memory.nodes.len() as Id).filter(|id| memory.nodes[*id as usize].level == 0).step_by(97) {
            let found = search(&memory, memory.bytes_of(id), &[Found { distance: 0.0, id }], 4000);
            assert_eq!(found.len(), 2000, "from {id}");
        }
    }

    #[test]
    fn the_nearest_are_found() {
        for (metric, least) in
            [(Metric::L2, 0.95), (Metric::Cosine, 0.95), (Metric::L1, 0.95), (Metric::InnerProduct, 0.9)]
        {
            let found = recall(metric, 16, false);
            assert!(found >= least, "{metric:?}: {found}");
        }
        assert!(recall(Metric::L2, 8, true) >= 0.95, "with a third of all vectors among ten places");
    }
}
