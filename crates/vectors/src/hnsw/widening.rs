//! Exact vectors for the nodes whose codes are too coarse.
//!
//! Every code records its error. A row that has several neighbours within a small multiple of that error becomes a *wide* node,
//! which also stores its exact vector. So does a sparse vector that exceeds its code. Whatever the data and its order, a region
//! that the codes cannot resolve thus has only a few narrow nodes, and the others are linked and searched by exact distance.

use super::beam::Target;
use super::codec::{Codec, KEY_HEADER, decode_sparse, elements, encode_sparse, link_distance, sparse_distance};
use super::graph::{Found, Graph, Id};
use crate::distance::quantizer;
use crate::space::{Metric, Space};
use std::borrow::Cow;
use std::cell::OnceCell;

/// An estimate is precise if it is this many times the sum of both codes' errors.
const RESOLUTION: f32 = 8.0;
/// This many unresolved neighbours make a row wide. Fewer are near-duplicates, which reranking puts in order.
const CROWD: usize = 3;

/// The space of exact vectors. Normalising in half precision would lose digits.
pub(super) fn exact_space(space: Space) -> Space {
    Space { half: space.half && space.metric != Metric::Cosine, ..space }
}

impl Codec {
    /// The exact vector of a key; `None` if it has no code either.
    pub fn exact(&self, key: &[u8]) -> Option<Vec<u8>> {
        match self {
            Self::Exact(_) => self.encode(key),
            Self::Quantized { space, .. } if space.metric != Metric::Cosine => Some(key[KEY_HEADER..].to_vec()),
            Self::Quantized { space, .. } => Some(bytemuck::cast_slice(&elements(*space, key)?).to_vec()),
            Self::Sparse { metric, .. } => encode_sparse(*metric, None, key),
        }
    }

    /// Size of an exact vector; `None` if it varies.
    pub fn exact_bytes(&self) -> Option<usize> {
        match self {
            Self::Exact(space) => Some(space.bytes()),
            Self::Quantized { space, .. } => Some(exact_space(*space).bytes()),
            Self::Sparse { .. } => None,
        }
    }

    pub fn is_exact_size(&self, bytes: usize) -> bool {
        self.exact_bytes().map_or(bytes > 0 && bytes.is_multiple_of(8), |size| size == bytes)
    }

    /// Whether the node of a code should have an exact vector.
    #[inline(always)]
    pub fn is_wide(&self, code: &[u8]) -> bool {
        match self {
            Self::Exact(_) => false,
            Self::Quantized { .. } => quantizer::is_marked(code),
            Self::Sparse { .. } => decode_sparse(code).1 > 0.0,
        }
    }

    /// A copy of a code for a wide or narrow node. Only quantized codes can be either.
    pub fn with_width(&self, code: &[u8], is_wide: bool) -> Vec<u8> {
        let mut code = code.to_vec();
        if let Self::Quantized { .. } = self {
            quantizer::mark(&mut code, is_wide);
        }
        code
    }

    /// Whether the errors of two codes are small compared with their estimated distance.
    pub(super) fn is_precise(&self, estimate: f32, a: &[u8], b: &[u8]) -> bool {
        match self {
            // The size of an inner product says nothing about the gaps between ranks.
            Self::Quantized { space, .. } => {
                space.metric != Metric::InnerProduct && estimate >= resolution(*space, a, b)
            }
            _ => false,
        }
    }

    /// Whether two quantized vectors are too close together for their codes.
    pub fn is_unresolved(&self, a: &[u8], b: &[u8]) -> bool {
        let Self::Quantized { space, codes, .. } = self else { return false };
        let distance = if space.metric == Metric::L1 { codes.l1(a, b) } else { codes.l2_squared(a, b) };
        distance < resolution(*space, a, b)
    }

    /// Whether exact vectors exist that would improve an estimate. A narrow sparse code is its own exact vector.
    #[inline(always)]
    fn can_refine(&self, estimate: f32, a: &[u8], b: &[u8]) -> bool {
        match self {
            Self::Sparse { .. } => self.is_wide(a) || self.is_wide(b),
            _ => {
                self.is_wide(b)
                    && self.is_wide(a)
                    && !self.is_precise(estimate, a, b)
                    && (self.metric() != Metric::InnerProduct || self.is_unresolved(a, b))
            }
        }
    }

    fn between_exact(&self, a: &[u8], b: &[u8]) -> f32 {
        match self {
            Self::Exact(space) => link_distance(*space, a, b),
            Self::Quantized { space, .. } => link_distance(exact_space(*space), a, b),
            Self::Sparse { metric, .. } => sparse_distance(*metric, a, b),
        }
    }
}

/// The least L1 distance, or else squared L2 distance, that two codes resolve.
fn resolution(space: Space, a: &[u8], b: &[u8]) -> f32 {
    let radius = RESOLUTION * (quantizer::error(a) + quantizer::error(b));
    radius * if space.metric == Metric::L1 { f32::from(space.dimensions).sqrt() } else { radius }
}

fn exact_of(graph: &impl Graph, id: Id) -> Option<Cow<'_, [u8]>> {
    graph.exact(id).or_else(|| matches!(graph.codec(), Codec::Sparse { .. }).then(|| graph.codes(&[id]).into()))
}

/// A vector that is being linked.
pub struct Point<'a> {
    /// In its wide form if there is an exact vector.
    code: Vec<u8>,
    exact: Option<Cow<'a, [u8]>>,
}

impl<'a> Point<'a> {
    pub fn new(codec: &Codec, code: &[u8], exact: Option<&'a [u8]>) -> Self {
        Self { code: codec.with_width(code, exact.is_some()), exact: exact.map(Cow::Borrowed) }
    }

    pub fn of_node(graph: &'a impl Graph, id: Id) -> Self {
        Self { code: graph.codes(&[id]), exact: exact_of(graph, id) }
    }

    /// Whether it has to become a wide node, given its neighbours in order of distance.
    pub fn needs_widening(&self, graph: &impl Graph, neighbours: &[Found]) -> bool {
        let codec = graph.codec();
        let Codec::Quantized { .. } = codec else { return codec.is_wide(&self.code) };

        let (ids, mut crowd): (Vec<Id>, _) = (neighbours.iter().take(2 * CROWD).map(|found| found.id()).collect(), 0);
        graph.read_codes(&ids, |_, code| {
            if codec.is_unresolved(&self.code, code) {
                crowd += if codec.is_wide(code) { CROWD } else { 1 };
            }
        });
        crowd >= CROWD
    }

    /// A neighbour that the index cannot tell from this vector.
    pub fn twin(&self, graph: &impl Graph, neighbours: &[Found]) -> Option<Id> {
        let codec = graph.codec();
        let estimate = codec.between(&self.code, &self.code);
        let own_distances = [estimate, self.exact.as_ref().map_or(estimate, |exact| codec.between_exact(exact, exact))];
        neighbours.iter().filter(|other| own_distances.contains(&other.distance())).map(|other| other.id()).find(|id| {
            codec.with_width(&graph.codes(&[*id]), codec.is_wide(&self.code)) == self.code
                && graph.exact(*id).is_none_or(|exact| Some(&*exact) == self.exact.as_deref())
        })
    }
}

impl Target for Point<'_> {
    #[inline]
    fn measure(&self, graph: &impl Graph, ids: &[Id], out: &mut Vec<Found>) {
        let (codec, mut imprecise) = (graph.codec(), Vec::new());
        graph.read_codes(ids, |id, code| {
            let estimate = codec.between(&self.code, code);
            if codec.can_refine(estimate, &self.code, code) {
                imprecise.push(out.len());
            }
            out.push(Found::new(estimate, id));
        });
        let Some(own) = &self.exact else { return };
        for position in imprecise {
            let id = out[position].id();
            if let Some(exact) = exact_of(graph, id) {
                out[position] = Found::new(codec.between_exact(own, &exact), id);
            }
        }
    }
}

/// Read on first use.
type LazyExact<'a> = OnceCell<Option<Cow<'a, [u8]>>>;

/// Copies of a few nodes, for comparison with each other.
pub struct Group<'a, G> {
    graph: &'a G,
    code_bytes: usize,
    codes: Vec<u8>,
    members: Vec<(Id, LazyExact<'a>)>,
}

impl<'a, G: Graph> Group<'a, G> {
    pub fn new(graph: &'a G, ids: &[Id]) -> Self {
        let (code_bytes, capacity) = (graph.codec().bytes(), graph.max_links(0) + 2);
        let (codes, members) = (Vec::with_capacity(capacity * code_bytes), Vec::with_capacity(capacity));
        let mut group = Self { graph, code_bytes, codes, members };
        group.extend(ids);
        group
    }

    pub fn extend(&mut self, ids: &[Id]) {
        self.graph.read_codes(ids, |id, code| {
            self.codes.extend_from_slice(code);
            self.members.push((id, OnceCell::new()));
        });
    }

    pub fn pop(&mut self) {
        self.members.pop();
        self.codes.truncate(self.members.len() * self.code_bytes);
    }

    /// The distance between the members at two positions.
    #[inline(always)]
    pub fn between(&self, a: usize, b: usize) -> f32 {
        let (codec, code) =
            (self.graph.codec(), |position| &self.codes[position * self.code_bytes..][..self.code_bytes]);
        let estimate = codec.between(code(a), code(b));
        if codec.can_refine(estimate, code(a), code(b)) { self.refine(a, b).unwrap_or(estimate) } else { estimate }
    }

    fn refine(&self, a: usize, b: usize) -> Option<f32> {
        let exact = |position: usize| {
            let (id, exact) = &self.members[position];
            exact.get_or_init(|| exact_of(self.graph, *id)).as_deref()
        };
        Some(self.graph.codec().between_exact(exact(a)?, exact(b)?))
    }
}
