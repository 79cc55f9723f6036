//! `sum` and `avg` of vectors.

use super::stored::{check_same_dimensions, elements, value_of};
use crate::pg::error::OrochiError;
use crate::pg::fmgr::aggregate_state::{datum, get, keep};
use crate::pg::fmgr::frame;
use crate::pg::pg_sys::FunctionCallInfo;
use crate::pg::types::varlena;
use half::f16;
use orochi_vectors::element::Element;
use pgrx::datum::Internal;
use pgrx::prelude::*;

/// The row count and the element-wise sums.
#[derive(Clone)]
struct Sums {
    count: u64,
    sums: Vec<f64>,
}

impl Sums {
    fn add(&mut self, count: u64, numbers: impl ExactSizeIterator<Item = f64>) {
        check_same_dimensions(self.sums.len(), numbers.len());
        self.count += count;
        self.sums.iter_mut().zip(numbers).for_each(|(sum, number)| *sum += number);
    }
}

/// The transition function: `(state, vector)`.
///
/// # Safety
/// Must be called with the frame of such a function, for vectors with such elements.
unsafe fn add<E: Element>(info: FunctionCallInfo) -> Internal {
    // SAFETY: the state is NULL or what this function returned, and the vector is read only if it is not NULL.
    unsafe {
        let state = get::<Sums>(info, 0);
        if frame::argument(info, 1).isnull {
            return Internal::from(state.map(datum));
        }
        let elements = elements::<E>(varlena::argument(info, 1));
        let state = state.unwrap_or_else(|| keep(info, Sums { count: 0, sums: vec![0.0; elements.len()] }));
        state.add(1, elements.iter().map(|element| f64::from(element.get())));
        Internal::from(Some(datum(state)))
    }
}

/// The result: the sums, divided by the number of vectors if it is the average.
///
/// # Safety
/// As for [`add`].
unsafe fn result<E: Element>(info: FunctionCallInfo, average: bool) -> Internal {
    // SAFETY: the first argument is the state that `add` returned.
    let Some(state) = (unsafe { get::<Sums>(info, 0) }) else { return Internal::from(None) };
    let by = if average { state.count as f64 } else { 1.0 };
    let numbers: Vec<f32> = state.sums.iter().map(|sum| (sum / by) as f32).collect();
    if numbers.iter().any(|number| !E::of(*number).get().is_finite()) {
        OrochiError::FloatOverflow.raise();
    }
    value_of::<E>(numbers.into_iter(), -1)
}

#[pg_extern(sql = false)]
fn vector_accumulate(info: FunctionCallInfo) -> Internal {
    // SAFETY: declared with these arguments, as all that follow.
    unsafe { add::<f32>(info) }
}

#[pg_extern(sql = false)]
fn halfvec_accumulate(info: FunctionCallInfo) -> Internal {
    // SAFETY: as above.
    unsafe { add::<f16>(info) }
}

#[pg_extern(sql = false)]
fn vector_sum_result(info: FunctionCallInfo) -> Internal {
    // SAFETY: as above.
    unsafe { result::<f32>(info, false) }
}

#[pg_extern(sql = false)]
fn halfvec_sum_result(info: FunctionCallInfo) -> Internal {
    // SAFETY: as above.
    unsafe { result::<f16>(info, false) }
}

#[pg_extern(sql = false)]
fn vector_avg_result(info: FunctionCallInfo) -> Internal {
    // SAFETY: as above.
    unsafe { result::<f32>(info, true) }
}

#[pg_extern(sql = false)]
fn halfvec_avg_result(info: FunctionCallInfo) -> Internal {
    // SAFETY: as above.
    unsafe { result::<f16>(info, true) }
}

#[pg_extern(sql = false)]
fn vector_sums_merge(info: FunctionCallInfo) -> Internal {
    // SAFETY: declared with two states of this kind.
    unsafe {
        let (state, other) = (get::<Sums>(info, 0), get::<Sums>(info, 1));
        let Some(other) = other else { return Internal::from(state.map(datum)) };
        Internal::from(Some(datum(match state {
            Some(state) => {
                state.add(other.count, other.sums.iter().copied());
                state
            }
            None => keep(info, other.clone()),
        })))
    }
}

#[pg_extern(sql = false)]
fn vector_sums_serialize(info: FunctionCallInfo) -> Option<Vec<u8>> {
    // SAFETY: declared with a state of this kind.
    let state = unsafe { get::<Sums>(info, 0) }?;
    Some(state.count.to_le_bytes().into_iter().chain(state.sums.iter().flat_map(|sum| sum.to_le_bytes())).collect())
}

#[pg_extern(sql = false)]
fn vector_sums_deserialize(bytes: &[u8], _state: Internal, info: FunctionCallInfo) -> Internal {
    let (words, _) = bytes.as_chunks::<8>();
    let Some((count, sums)) = words.split_first() else { return Internal::from(None) };
    let sums = sums.iter().map(|sum| f64::from_le_bytes(*sum)).collect();
    // SAFETY: called for an aggregate.
    Internal::from(Some(datum(unsafe { keep(info, Sums { count: u64::from_le_bytes(*count), sums }) })))
}
