//! A query vector: its estimated distances from nodes, and lower bounds of the exact ones.

use super::beam::Target;
use super::codec::{Codec, decode_sparse, exact_distance, norm, sparse_distance, transform};
use super::graph::{Found, Graph, Id};
use super::signature::Screen;
use super::widening::exact_space;
use crate::distance::quantizer;
use crate::space::{Metric, ROUNDING, Space, cosine_bound};

/// Standard deviations of the quantization error that [`l2_bound`] allows for.
const SIGMAS: f64 = 6.0;

pub struct Query {
    /// For comparison with codes.
    coarse: Prepared,
    /// For comparison with the exact vectors of wide nodes.
    exact: Prepared,
    screen: Option<Screen>,
}

impl Query {
    /// Without a usable key all rows are equally far, and any vector will do.
    pub fn new(codec: &Codec, key: Option<&[u8]>, has_signatures: bool) -> Self {
        let vector = |zero_bytes| key.and_then(|key| codec.exact(key)).unwrap_or_else(|| vec![0; zero_bytes]);
        let dense = |space: Space| Prepared::Exact(space, vector(space.bytes()));
        let only = |exact: Prepared| Self { coarse: exact.clone(), exact, screen: None };
        match codec {
            Codec::Exact(space) => only(dense(*space)),
            Codec::Sparse { metric, .. } => only(Prepared::Sparse(*metric, vector(8))),
            Codec::Quantized { space, center, .. } => {
                let rotated = key.and_then(|key| transform(*space, center, key));
                let rotated = rotated.as_ref().unwrap_or(center);
                Self {
                    coarse: Prepared::Quantized(space.metric, quantizer::Query::new(rotated)),
                    exact: dense(exact_space(*space)),
                    screen: has_signatures.then(|| Screen::new(space.metric, rotated)),
                }
            }
        }
    }

    /// A lower bound of the SQL operator's result for a node's row. It is certain if it exceeds `radius`, and else very likely.
    pub fn lower_bound(&self, graph: &impl Graph, id: Id, radius: f64) -> f64 {
        let (mut bound, mut is_wide) = (f64::NEG_INFINITY, false);
        graph.read_codes(&[id], |_, code| {
            (bound, is_wide) = (self.coarse.likely_bound(code), graph.codec().is_wide(code));
            if bound > radius {
                bound = self.coarse.lower_bound(code);
            }
        });
        if is_wide { self.exact_bound(graph, id).unwrap_or(bound) } else { bound }
    }

    /// A certain lower bound for each node. Exact vectors are read only for nodes that may be within `radius`.
    pub fn certain_bounds(&self, graph: &impl Graph, ids: &[Id], radius: f64) -> Vec<f64> {
        let (mut bounds, mut wide) = (Vec::with_capacity(ids.len()), Vec::new());
        graph.read_codes(ids, |id, code| {
            let bound = self.coarse.lower_bound(code);
            if bound <= radius && graph.codec().is_wide(code) {
                wide.push((bounds.len(), id));
            }
            bounds.push(bound);
        });
        for (position, id) in wide {
            bounds[position] = self.exact_bound(graph, id).unwrap_or(bounds[position]);
        }
        bounds
    }

    fn exact_bound(&self, graph: &impl Graph, id: Id) -> Option<f64> {
        graph.exact(id).map(|exact| self.exact.lower_bound(&exact))
    }
}

impl Target for Query {
    #[inline]
    fn measure(&self, graph: &impl Graph, ids: &[Id], out: &mut Vec<Found>) {
        let (codec, mut imprecise) = (graph.codec(), Vec::new());
        graph.peek_codes(ids, |id, code| {
            let estimate = self.coarse.distance(code);
            if codec.is_wide(code) && !codec.is_precise(estimate, code, code) {
                imprecise.push(out.len());
            }
            out.push(Found::new(estimate - self.coarse.allowance(code), id));
        });
        for position in imprecise {
            let id = out[position].id();
            if let Some(exact) = graph.exact(id) {
                out[position] = Found::new(self.exact.distance(&exact), id);
            }
        }
    }

    fn screen(&self) -> Option<&Screen> {
        self.screen.as_ref()
    }
}

#[derive(Clone)]
enum Prepared {
    Exact(Space, Vec<u8>),
    Quantized(Metric, quantizer::Query),
    /// A sparse code with all elements.
    Sparse(Metric, Vec<u8>),
}

impl Prepared {
    /// The estimated distance; for L2 and cosine, its square.
    #[inline(always)]
    fn distance(&self, code: &[u8]) -> f32 {
        match self {
            Self::Exact(space, query) => exact_distance(*space, query, code),
            Self::Quantized(Metric::InnerProduct, query) => -query.dot(code),
            Self::Quantized(Metric::L1, query) => query.l1(code),
            Self::Quantized(_, query) => query.l2_squared(code),
            Self::Sparse(metric, query) => sparse_distance(*metric, query, code),
        }
    }

    /// How far the estimate for a near node may be too high. Subtracting it keeps a narrow node among wide ones in the search.
    #[inline(always)]
    fn allowance(&self, code: &[u8]) -> f32 {
        let Self::Quantized(metric, query) = self else { return 0.0 };
        let error = quantizer::error(code);
        match metric {
            Metric::InnerProduct => 2.0 * error * query.norm() / (code.len() as f32).sqrt(),
            Metric::L1 => error * (code.len() as f32).sqrt(),
            _ => 1.5 * error * error,
        }
    }

    /// Tighter than [`Self::lower_bound`], but probabilistic.
    fn likely_bound(&self, code: &[u8]) -> f64 {
        match self {
            Self::Quantized(Metric::Cosine, query) => cosine_bound(l2_bound(query, code)),
            Self::Quantized(Metric::L2, query) => l2_bound(query, code),
            _ => self.lower_bound(code),
        }
    }

    /// A lower bound of the SQL operator's result.
    fn lower_bound(&self, code: &[u8]) -> f64 {
        match self {
            Self::Exact(space, query) => space.lower_bound(query, code),
            Self::Quantized(Metric::InnerProduct, query) => query.negative_dot_bound(code),
            Self::Quantized(Metric::L1, query) => query.l1_bound(code),
            Self::Quantized(Metric::Cosine, query) => cosine_bound(query.l2_bound(code)),
            Self::Quantized(_, query) => query.l2_bound(code),
            Self::Sparse(metric, query) => {
                let (estimate, omitted) = (f64::from(self.distance(code)), f64::from(decode_sparse(code).1));
                let estimate = estimate - ROUNDING * estimate.abs();
                match metric {
                    Metric::InnerProduct => {
                        estimate - omitted * norm(Metric::L2, decode_sparse(query).0.values.iter().copied())
                    }
                    Metric::L1 => estimate - omitted,
                    Metric::Cosine => cosine_bound(estimate.sqrt() - omitted),
                    _ => estimate.sqrt() - omitted,
                }
            }
        }
    }
}

/// A probabilistic lower bound of the L2 distance. The quantization error of a rotated vector has a random direction, so only a
/// small part of it points towards the query. A violation could cost a row its place, but not put rows out of order.
fn l2_bound(query: &quantizer::Query, code: &[u8]) -> f64 {
    let (squared, error) = (f64::from(query.l2_squared(code)), f64::from(quantizer::error(code)));
    let projected = error * SIGMAS / (code.len() as f64).sqrt();
    let likely = (squared * (1.0 - ROUNDING) - error * error - 2.0 * projected * squared.sqrt()).sqrt();
    // `max` ignores the NaN that a negative radicand gives.
    query.l2_bound(code).max(likely - f64::from(query.error()))
}
