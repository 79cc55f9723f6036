//! Casts among arrays, `vector`, `halfvec` and `sparsevec`.

use super::arguments::{NumberArray, Value};
use super::stored::{checked, sparse_value, value_of};
use half::f16;
use orochi_vectors::element::Element;
use orochi_vectors::sparse::Sparse;
use orochi_vectors::sparse_io::SparseBuf;
use orochi_vectors::text;
use pgrx::datum::Internal;
use pgrx::prelude::*;

fn narrowed(array: NumberArray) -> impl ExactSizeIterator<Item = f32> {
    array.0.into_iter().map(|number| number as f32)
}

fn numbers<E: Element>(a: Value) -> impl ExactSizeIterator<Item = f32> {
    a.dense::<E>().iter().map(|element| element.get())
}

fn to_sparse(numbers: impl ExactSizeIterator<Item = f32>, typmod: i32) -> Internal {
    sparse_value(checked(SparseBuf::new(numbers.len(), (1..).zip(numbers))).view(), typmod)
}

fn to_dense<E: Element>(a: Sparse, typmod: i32) -> Internal {
    // Checked before allocating: a sparse vector can have a billion dimensions.
    checked(text::check_dimensions(E::TYPE, text::MAX_DIMENSIONS, a.dimensions as usize));
    let mut entries = a.entries().peekable();
    let number = |index| entries.next_if(|entry| entry.0 == index).map_or(0.0, |entry| entry.1);
    value_of::<E>((0..a.dimensions).map(number), typmod)
}

#[pg_extern(sql = false)]
fn array_to_vector(array: NumberArray, typmod: i32) -> Internal {
    value_of::<f32>(narrowed(array), typmod)
}

#[pg_extern(sql = false)]
fn array_to_halfvec(array: NumberArray, typmod: i32) -> Internal {
    value_of::<f16>(narrowed(array), typmod)
}

#[pg_extern(sql = false)]
fn array_to_sparsevec(array: NumberArray, typmod: i32) -> Internal {
    to_sparse(narrowed(array), typmod)
}

#[pg_extern(sql = false)]
fn vector_to_halfvec(a: Value<'_>, typmod: i32) -> Internal {
    value_of::<f16>(numbers::<f32>(a), typmod)
}

#[pg_extern(sql = false)]
fn halfvec_to_vector(a: Value<'_>, typmod: i32) -> Internal {
    value_of::<f32>(numbers::<f16>(a), typmod)
}

#[pg_extern(sql = false)]
fn vector_to_sparsevec(a: Value<'_>, typmod: i32) -> Internal {
    to_sparse(numbers::<f32>(a), typmod)
}

#[pg_extern(sql = false)]
fn sparsevec_to_vector(a: Value<'_>, typmod: i32) -> Internal {
    to_dense::<f32>(a.sparse(), typmod)
}

#[pg_extern(sql = false)]
fn vector_to_float4(a: Value<'_>) -> Vec<f32> {
    numbers::<f32>(a).collect()
}

#[pg_extern(sql = false)]
fn halfvec_to_sparsevec(a: Value<'_>, typmod: i32) -> Internal {
    to_sparse(numbers::<f16>(a), typmod)
}

#[pg_extern(sql = false)]
fn sparsevec_to_halfvec(a: Value<'_>, typmod: i32) -> Internal {
    to_dense::<f16>(a.sparse(), typmod)
}

#[pg_extern(sql = false)]
fn halfvec_to_float4(a: Value<'_>) -> Vec<f32> {
    numbers::<f16>(a).collect()
}
