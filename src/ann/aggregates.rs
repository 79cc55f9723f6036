//! `sum` and `avg` of vectors.

use super::arguments::Value;
use super::stored::{check_same_dimensions, value_of};
use crate::pg::error::OrochiError;
use crate::pg::fmgr::frame::Frame;
use crate::pg::fmgr::internal::State;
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

fn add<E: Element>(state: State<Sums>, vector: Option<Value>) -> Internal {
    let Some(elements) = vector.map(Value::dense::<E>) else { return state.into() };
    let create = || Sums { count: 0, sums: vec![0.0; elements.len()] };
    state.update(create, |sums| sums.add(1, elements.iter().map(|element| f64::from(element.get()))))
}

/// The result: the sums, divided by the number of vectors if it is the average.
fn result<E: Element>(mut state: State<Sums>, average: bool) -> Internal {
    let Some(state) = state.get() else { return Internal::from(None) };
    let by = if average { state.count as f64 } else { 1.0 };
    let numbers: Vec<f32> = state.sums.iter().map(|sum| (sum / by) as f32).collect();
    if numbers.iter().any(|number| !E::of(*number).get().is_finite()) {
        OrochiError::FloatOverflow.raise();
    }
    value_of::<E>(numbers.into_iter(), -1)
}

#[pg_extern(sql = false)]
fn vector_accumulate(state: State<Sums>, vector: Option<Value<'_>>) -> Internal {
    add::<f32>(state, vector)
}

#[pg_extern(sql = false)]
fn halfvec_accumulate(state: State<Sums>, vector: Option<Value<'_>>) -> Internal {
    add::<f16>(state, vector)
}

#[pg_extern(sql = false)]
fn vector_sum_result(state: State<Sums>) -> Internal {
    result::<f32>(state, false)
}

#[pg_extern(sql = false)]
fn halfvec_sum_result(state: State<Sums>) -> Internal {
    result::<f16>(state, false)
}

#[pg_extern(sql = false)]
fn vector_avg_result(state: State<Sums>) -> Internal {
    result::<f32>(state, true)
}

#[pg_extern(sql = false)]
fn halfvec_avg_result(state: State<Sums>) -> Internal {
    result::<f16>(state, true)
}

#[pg_extern(sql = false)]
fn vector_sums_merge(state: State<Sums>, mut other: State<Sums>) -> Internal {
    state.combine(other.get(), |other| other.clone(), |sums, other| sums.add(other.count, other.sums.iter().copied()))
}

#[pg_extern(sql = false)]
fn vector_sums_serialize(mut state: State<Sums>) -> Option<Vec<u8>> {
    let state = state.get()?;
    Some(state.count.to_le_bytes().into_iter().chain(state.sums.iter().flat_map(|sum| sum.to_le_bytes())).collect())
}

#[pg_extern(sql = false)]
fn vector_sums_deserialize(bytes: &[u8], _state: Internal, frame: Frame) -> Internal {
    let (words, _) = bytes.as_chunks::<8>();
    let Some((count, sums)) = words.split_first() else { return Internal::from(None) };
    let sums = sums.iter().map(|sum| f64::from_le_bytes(*sum)).collect();
    State::new(frame, Sums { count: u64::from_le_bytes(*count), sums }).into()
}
