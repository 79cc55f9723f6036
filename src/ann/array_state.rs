//! pgvector's building blocks for user-defined averages. Their state is a `double precision[]`: the count, then the sums.
//!
//! The built-in `avg` uses the cheaper in-memory state of `aggregates.rs`.

use super::arguments::{NumberArray, Value};
use super::stored::{check_same_dimensions, checked, value_of};
use crate::pg::error::OrochiError;
use half::f16;
use orochi_vectors::element::Element;
use orochi_vectors::text;
use pgrx::datum::Internal;
use pgrx::prelude::*;

fn split(state: &[f64]) -> (f64, &[f64]) {
    let Some((count, sums)) = state.split_first() else {
        OrochiError::InvalidData { what: "the state of a vector average must start with a count".into() }.raise()
    };
    checked(text::check_dimensions("vector", text::MAX_DIMENSIONS, sums.len().max(1)));
    (*count, sums)
}

fn combine((a_count, a): (f64, &[f64]), (b_count, b): (f64, &[f64])) -> Vec<f64> {
    let mut state = vec![a_count + b_count];
    if a.is_empty() || b.is_empty() {
        state.extend(a.iter().chain(b));
    } else {
        check_same_dimensions(a.len(), b.len());
        state.extend(a.iter().zip(b).map(|(a, b)| a + b));
    }
    if state.iter().any(|sum| sum.is_infinite()) {
        OrochiError::FloatOverflow.raise();
    }
    state
}

fn accumulate<E: Element>(state: &[f64], vector: &[E]) -> Vec<f64> {
    let numbers: Vec<f64> = vector.iter().map(|element| element.get().into()).collect();
    combine(split(state), (1.0, &numbers))
}

fn average<E: Element>(state: &[f64]) -> Internal {
    match split(state) {
        (0.0, _) => Internal::from(None),
        (count, sums) => value_of::<E>(sums.iter().map(|sum| (sum / count) as f32), -1),
    }
}

#[pg_extern(sql = false)]
fn vector_accum(state: NumberArray, a: Value<'_>) -> Vec<f64> {
    accumulate::<f32>(&state.0, a.dense())
}

#[pg_extern(sql = false)]
fn vector_avg(state: NumberArray) -> Internal {
    average::<f32>(&state.0)
}

#[pg_extern(sql = false)]
fn halfvec_accum(state: NumberArray, a: Value<'_>) -> Vec<f64> {
    accumulate::<f16>(&state.0, a.dense())
}

#[pg_extern(sql = false)]
fn halfvec_avg(state: NumberArray) -> Internal {
    average::<f16>(&state.0)
}

#[pg_extern(sql = false)]
fn vector_combine(a: NumberArray, b: NumberArray) -> Vec<f64> {
    combine(split(&a.0), split(&b.0))
}
