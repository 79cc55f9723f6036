//! The SQL functions of `sparsevec`, which `sparsevec.sql` declares.

use super::arguments::Value;
use super::functions::{comparisons, norm, normalized, parse_typmod};
use super::stored::{check_same_dimensions, checked, sparse_value};
use crate::pg::fmgr::internal::Message;
use crate::pg::pg_sys::Oid;
use orochi_vectors::distance::Op;
use orochi_vectors::sparse::Sparse;
use orochi_vectors::sparse_io::{self, SparseBuf};
use pgrx::datum::Internal;
use pgrx::prelude::*;
use std::ffi::{CStr, CString};

fn pair<'a>(a: Value<'a>, b: Value<'a>) -> (Sparse<'a>, Sparse<'a>) {
    let (a, b) = (a.sparse(), b.sparse());
    check_same_dimensions(a.dimensions as usize, b.dimensions as usize);
    (a, b)
}

fn sum(op: Op, a: Value, b: Value) -> f64 {
    let (a, b) = pair(a, b);
    f64::from(a.sum(op, b))
}

#[pg_extern(sql = false)]
fn sparsevec_in(text: &CStr, _type: Oid, typmod: i32) -> Internal {
    sparse_value(checked(sparse_io::parse(&text.to_string_lossy())).view(), typmod)
}

#[pg_extern(sql = false)]
fn sparsevec_out(a: Value<'_>) -> CString {
    CString::new(sparse_io::print(a.sparse())).unwrap_or_default()
}

#[pg_extern(sql = false)]
fn sparsevec_recv(message: Message, _type: Oid, typmod: i32) -> Internal {
    sparse_value(checked(sparse_io::receive(&message.0)).view(), typmod)
}

#[pg_extern(sql = false)]
fn sparsevec_send(a: Value<'_>) -> Vec<u8> {
    sparse_io::send(a.sparse())
}

#[pg_extern(sql = false)]
fn sparsevec_typmod_in(modifiers: Array<&CStr>) -> i32 {
    parse_typmod(sparse_io::TYPE, sparse_io::MAX_DIMENSIONS, &modifiers)
}

#[pg_extern(sql = false)]
fn sparsevec_sized(a: Value<'_>, typmod: i32) -> Internal {
    sparse_value(a.sparse(), typmod)
}

#[pg_extern(sql = false)]
fn sparsevec_l2_distance(a: Value<'_>, b: Value<'_>) -> f64 {
    sum(Op::Square, a, b).sqrt()
}

#[pg_extern(sql = false)]
fn sparsevec_l2_squared_distance(a: Value<'_>, b: Value<'_>) -> f64 {
    sum(Op::Square, a, b)
}

#[pg_extern(sql = false)]
fn sparsevec_inner_product(a: Value<'_>, b: Value<'_>) -> f64 {
    sum(Op::Product, a, b)
}

#[pg_extern(sql = false)]
fn sparsevec_negative_inner_product(a: Value<'_>, b: Value<'_>) -> f64 {
    -sum(Op::Product, a, b)
}

#[pg_extern(sql = false)]
fn sparsevec_cosine_distance(a: Value<'_>, b: Value<'_>) -> f64 {
    let (a, b) = pair(a, b);
    a.cosine_distance(b)
}

#[pg_extern(sql = false)]
fn sparsevec_l1_distance(a: Value<'_>, b: Value<'_>) -> f64 {
    sum(Op::Absolute, a, b)
}

#[pg_extern(sql = false)]
fn sparsevec_norm(a: Value<'_>) -> f64 {
    norm(a.sparse().values)
}

#[pg_extern(sql = false)]
fn sparsevec_l2_normalize(a: Value<'_>) -> Internal {
    let a = a.sparse();
    sparse_value(checked(SparseBuf::with_values(a, normalized(a.values))).view(), -1)
}

#[pg_extern(sql = false)]
fn sparsevec_cmp(a: Value<'_>, b: Value<'_>) -> i32 {
    a.sparse().compare(b.sparse()) as i32
}

comparisons!(sparsevec_cmp; sparsevec_lt <, sparsevec_le <=, sparsevec_eq ==, sparsevec_ne !=, sparsevec_ge >=, sparsevec_gt >);
