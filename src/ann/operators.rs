//! The functions behind the distance operators of `vector` and `halfvec`.
//!
//! An exact search calls one for each row, and pgrx's error guard costs more than the distance. So valid operands that are not
//! toasted take a path that raises nothing.

use super::stored;
use crate::pg::fmgr::export::export_function;
use crate::pg::fmgr::frame::{self, Frame};
use crate::pg::pg_sys::Datum;
use crate::pg::types::varlena;
use half::f16;
use orochi_vectors::distance::{Op, cosine_similarity, sum};
use orochi_vectors::element::Element;

/// # Safety
/// `call` must be that of a STRICT function with two arguments of variable length.
#[inline]
unsafe fn evaluate<E: Element>(call: Frame, distance: fn(&[E], &[E]) -> f64) -> Datum {
    let info = call.raw();
    // SAFETY: both arguments are varlena values that outlive the call. Nothing outside the guard raises or needs dropping.
    let result = unsafe {
        let plain = |number| varlena::plain_bytes(frame::argument(info, number).value).and_then(stored::valid_elements);
        match (plain(0), plain(1)) {
            (Some(a), Some(b)) if a.len() == b.len() => distance(a, b),
            _ => pgrx::pgrx_extern_c_guard(|| {
                let [a, b] = [0, 1].map(|number| stored::elements(varlena::argument(info, number)));
                stored::check_same_dimensions(a.len(), b.len());
                distance(a, b)
            }),
        }
    };
    result.to_bits().into()
}

/// Exports a function for each type, under the symbol that `#[pg_extern]` would give it.
macro_rules! operator {
    ($name:literal, $distance:expr) => {
        operator!("vector_", $name, f32, $distance);
        operator!("halfvec_", $name, f16, $distance);
    };
    ($prefix:literal, $name:literal, $element:ty, $distance:expr) => {
        export_function!(concat!($prefix, $name, "_wrapper"), |call| {
            // SAFETY: `vector.sql` declares the function STRICT, with two vectors.
            unsafe { evaluate::<$element>(call, $distance) }
        });
    };
}

operator!("l2_distance", |a, b| f64::from(sum(Op::Square, a, b)).sqrt());
operator!("negative_inner_product", |a, b| -f64::from(sum(Op::Product, a, b)));
operator!("cosine_distance", |a, b| 1.0 - cosine_similarity(a, b));
operator!("l1_distance", |a, b| f64::from(sum(Op::Absolute, a, b)));
