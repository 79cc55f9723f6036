//! Lower bounds that let an exact search skip most rows. Free of PostgreSQL.
//!
//! Values are passed as their varlena payloads, at any alignment.

use super::distance::quantizer::{self, Query, code_bytes};
use super::distance::{Op, SAFE_SQUARED_NORMS, rounding_error, sum};
use super::space::Metric;
use half::f16;
use half::slice::HalfFloatSliceExt;

/// Bytes of a payload before the elements.
const HEAD: usize = 4;
/// Shorter vectors are cheap enough to compare exactly.
const MIN_DIMENSIONS: usize = 32;

/// A SQL distance function for which there are bounds.
#[derive(Debug, Clone, Copy)]
pub struct DistanceFunction {
    metric: Metric,
    is_half: bool,
}

impl DistanceFunction {
    /// Recognizes a function by its symbol in this library.
    pub fn of_symbol(symbol: &str) -> Option<Self> {
        let (type_name @ ("vector" | "halfvec"), function) = symbol.split_once('_')? else { return None };
        let metric = match function.strip_suffix("_wrapper")? {
            "l2_distance" => Metric::L2,
            "negative_inner_product" => Metric::InnerProduct,
            "cosine_distance" => Metric::Cosine,
            "l1_distance" => Metric::L1,
            _ => return None,
        };
        Some(Self { metric, is_half: type_name == "halfvec" })
    }

    fn floats(self, payload: &[u8]) -> Vec<f32> {
        let elements = payload.get(HEAD..).unwrap_or_default();
        match self.is_half {
            true => elements.as_chunks().0.iter().copied().map(f16::from_ne_bytes).collect::<Vec<_>>().to_f32_vec(),
            false => elements.as_chunks().0.iter().copied().map(f32::from_ne_bytes).collect(),
        }
    }

    /// `None` if bounds would not pay off.
    pub fn prepare(self, query: &[u8]) -> Option<Bounds> {
        let vector = Some(self.floats(query)).filter(|vector| vector.len() >= MIN_DIMENSIONS)?;
        Some(Bounds {
            function: self,
            dimensions: vector.len(),
            inverse_norm: inverse_norm(&vector),
            query: Query::new(&vector),
        })
    }
}

/// NaN if cosine distances of the vector cannot be bounded.
fn inverse_norm(vector: &[f32]) -> f32 {
    let squared = sum(Op::Product, vector, vector);
    if SAFE_SQUARED_NORMS.contains(&squared) { squared.sqrt().recip() } else { f32::NAN }
}

/// Codes of consecutive rows, which serve every distance function of their type.
pub struct CodeBlock {
    dimensions: usize,
    codes: Vec<u8>,
    /// `None` for NULL.
    inverse_norms: Vec<Option<f32>>,
}

impl CodeBlock {
    pub fn memory(&self) -> usize {
        self.codes.len() + size_of_val(self.inverse_norms.as_slice())
    }
}

/// A distance function with its query vector.
pub struct Bounds {
    function: DistanceFunction,
    dimensions: usize,
    inverse_norm: f32,
    query: Query,
}

impl Bounds {
    /// Quantizes rows; `None` unless all have the dimensions of the query.
    pub fn encode<'a>(&self, rows: impl ExactSizeIterator<Item = Option<&'a [u8]>>) -> Option<CodeBlock> {
        let (dimensions, size) = (self.dimensions, code_bytes(self.dimensions));
        let (mut codes, mut inverse_norms) = (vec![0; rows.len() * size], vec![None; rows.len()]);
        for ((payload, code), norm) in rows.zip(codes.chunks_exact_mut(size)).zip(&mut inverse_norms) {
            let Some(payload) = payload else { continue };
            let vector = Some(self.function.floats(payload)).filter(|vector| vector.len() == dimensions)?;
            quantizer::encode(&vector, code);
            *norm = Some(inverse_norm(&vector));
        }
        Some(CodeBlock { dimensions, codes, inverse_norms })
    }

    /// Whether a row's distance is certain to be greater than `cutoff`, NaN or NULL.
    #[inline]
    pub fn is_beyond(&self, block: &CodeBlock, row: usize, cutoff: f64) -> bool {
        let Some(inverse_norm) = block.inverse_norms[row] else { return true };
        // The function must get to raise its error.
        if block.dimensions != self.dimensions {
            return false;
        }
        let size = code_bytes(self.dimensions);
        let code = &block.codes[row * size..][..size];
        let bound = match self.function.metric {
            Metric::L2 => self.query.l2_bound(code),
            Metric::L1 => self.query.l1_bound(code),
            Metric::Cosine => {
                let scale = f64::from(self.inverse_norm) * f64::from(inverse_norm);
                1.0 + self.query.negative_dot_bound(code) * scale - 2.0 * rounding_error(self.dimensions)
            }
            _ => self.query.negative_dot_bound(code),
        };
        bound > cutoff
    }
}
