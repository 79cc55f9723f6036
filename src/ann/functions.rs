//! The SQL functions of `vector` and `halfvec`, and the distances of `bit`.

use super::arguments::Value;
use super::stored::{check_same_dimensions, checked, raise, returned, value, value_of};
use crate::pg::error::OrochiError;
use crate::pg::fmgr::internal::Message;
use crate::pg::pg_sys::{self, Oid};
use crate::pg::types::varlena;
use orochi_vectors::bits;
use orochi_vectors::distance::Op;
use orochi_vectors::element::Element;
use orochi_vectors::text::{self, Fault};
use pgrx::datum::Internal;
use pgrx::prelude::*;
use std::cmp::Ordering;
use std::ffi::{CStr, CString};

/// The btree order: by the first differing element, then by dimensions.
fn compare<E: Element>(a: &[E], b: &[E]) -> Ordering {
    a.iter().map(|a| a.get()).partial_cmp(b.iter().map(|b| b.get())).unwrap_or(Ordering::Equal)
}

/// The Euclidean norm, accumulated in 64 bits so that it cannot overflow.
pub fn norm<E: Element>(a: &[E]) -> f64 {
    a.iter().map(|element| f64::from(element.get())).fold(0.0, |sum, number| sum + number * number).sqrt()
}

/// The elements scaled to norm 1. A zero vector stays zero.
pub fn normalized<E: Element>(a: &[E]) -> impl Iterator<Item = f32> {
    let norm = norm(a);
    a.iter().map(move |element| if norm > 0.0 { (f64::from(element.get()) / norm) as f32 } else { 0.0 })
}

fn pair<'a, E: Element>(a: Value<'a>, b: Value<'a>) -> (&'a [E], &'a [E]) {
    let (a, b) = (a.dense(), b.dense());
    check_same_dimensions(a.len(), b.len());
    (a, b)
}

fn sum<E: Element>(op: Op, a: Value, b: Value) -> f64 {
    let (a, b) = pair(a, b);
    f64::from(E::sum(op, a, b))
}

fn binary_quantize<E: Element>(a: &[E]) -> Internal {
    let pack = |part: &[E]| {
        part.iter().enumerate().fold(0, |byte, (bit, element)| byte | u8::from(element.get() > 0.0) << (7 - bit))
    };
    let bytes: Vec<u8> = a.chunks(8).map(pack).collect();
    returned(varlena::value(&[&(a.len() as i32).to_ne_bytes(), &bytes]))
}

/// Like `substring`: positions count from 1, and those outside the vector are omitted.
fn subvector<E: Element>(a: &[E], start: i64, count: i64) -> Internal {
    let clamp = |position: i64| usize::try_from(position - 1).unwrap_or(0).min(a.len());
    value(a.get(clamp(start)..clamp(start + count)).unwrap_or_default(), -1)
}

fn elementwise<E: Element>(a: Value, b: Value, operator: impl Fn(f32, f32) -> f32) -> Internal {
    let (a, b) = pair::<E>(a, b);
    let results: Vec<E> = a.iter().zip(b).map(|(a, b)| E::of(operator(a.get(), b.get()))).collect();
    if results.iter().any(|result| !result.get().is_finite()) {
        OrochiError::FloatOverflow.raise();
    }
    value(&results, -1)
}

/// Raises an error on underflow, as the multiplication of `real` does.
fn multiply<E: Element>(a: f32, b: f32) -> f32 {
    if E::of(a * b).get() == 0.0 && a != 0.0 && b != 0.0 {
        OrochiError::OutOfRange { what: "value out of range: underflow".into() }.raise();
    }
    a * b
}

/// The dimensions that a declaration such as `vector(3)` gives.
pub fn parse_typmod(name: &str, limit: usize, modifiers: &Array<&CStr>) -> i32 {
    let only = modifiers.iter().next().flatten().filter(|_| modifiers.len() == 1);
    // SAFETY: a `CStr` is terminated.
    let dimensions = only.map_or(0, |text| unsafe { pg_sys::pg_strtoint32(text.as_ptr()) });
    if dimensions < 1 || dimensions as usize > limit {
        OrochiError::InvalidOption {
            what: format!("invalid type modifier for type {name}"),
            hint: format!("Specify between 1 and {limit} dimensions, as in {name}(3), or omit the modifier."),
        }
        .raise();
    }
    dimensions
}

/// Defines the comparison operators of a type from its btree support function.
macro_rules! comparisons {
    ($cmp:ident; $($name:ident $operator:tt),*) => {$(
        #[pg_extern(sql = false)]
        fn $name(a: Value<'_>, b: Value<'_>) -> bool {
            $cmp(a, b) $operator 0
        }
    )*};
}
pub(super) use comparisons;

/// Defines the functions of a dense type, which `vector.sql` declares.
macro_rules! functions {
    ($element:ty; $input:ident $output:ident $receive:ident $send:ident $typmod:ident $sized:ident
        $l2_squared:ident $inner:ident $spherical:ident
        $dims:ident $norm:ident $normalize:ident $quantize:ident $subvector:ident
        $add:ident $subtract:ident $multiply:ident $concat:ident
        $lt:ident $le:ident $eq:ident $ne:ident $ge:ident $gt:ident $cmp:ident) => {
        #[pg_extern(sql = false)]
        fn $input(text: &CStr, _type: Oid, typmod: i32) -> Internal {
            value(&checked(text::parse::<$element>(&text.to_string_lossy())), typmod)
        }

        #[pg_extern(sql = false)]
        fn $output(a: Value<'_>) -> CString {
            CString::new(text::print(a.dense::<$element>())).unwrap_or_default()
        }

        #[pg_extern(sql = false)]
        fn $receive(message: Message, _type: Oid, typmod: i32) -> Internal {
            let invalid = Fault::Binary { name: <$element>::TYPE };
            let Some(([high, low, 0, 0], rest)) = message.0.split_first_chunk::<4>() else { raise(invalid) };
            let (parts, rest) = rest.as_chunks::<{ size_of::<$element>() }>();
            if parts.len() != usize::from(u16::from_be_bytes([*high, *low])) || !rest.is_empty() {
                raise(invalid);
            }
            value_of::<$element>(parts.iter().map(|part| <$element>::from_be_bytes(*part).get()), typmod)
        }

        #[pg_extern(sql = false)]
        fn $send(a: Value<'_>) -> Vec<u8> {
            let elements = a.dense::<$element>();
            let head = (elements.len() as u16).to_be_bytes();
            head.into_iter().chain([0, 0]).chain(elements.iter().flat_map(|element| element.to_be_bytes())).collect()
        }

        #[pg_extern(sql = false)]
        fn $typmod(modifiers: Array<&CStr>) -> i32 {
            parse_typmod(<$element>::TYPE, text::MAX_DIMENSIONS, &modifiers)
        }

        #[pg_extern(sql = false)]
        fn $sized(a: Value<'_>, typmod: i32) -> Internal {
            value(a.dense::<$element>(), typmod)
        }

        #[pg_extern(sql = false)]
        fn $l2_squared(a: Value<'_>, b: Value<'_>) -> f64 {
            sum::<$element>(Op::Square, a, b)
        }

        #[pg_extern(sql = false)]
        fn $inner(a: Value<'_>, b: Value<'_>) -> f64 {
            sum::<$element>(Op::Product, a, b)
        }

        #[pg_extern(sql = false)]
        fn $spherical(a: Value<'_>, b: Value<'_>) -> f64 {
            sum::<$element>(Op::Product, a, b).clamp(-1.0, 1.0).acos() / std::f64::consts::PI
        }

        #[pg_extern(sql = false)]
        fn $dims(a: Value<'_>) -> i32 {
            a.dense::<$element>().len() as i32
        }

        #[pg_extern(sql = false)]
        fn $norm(a: Value<'_>) -> f64 {
            norm(a.dense::<$element>())
        }

        #[pg_extern(sql = false)]
        fn $normalize(a: Value<'_>) -> Internal {
            value_of::<$element>(normalized(a.dense::<$element>()), -1)
        }

        #[pg_extern(sql = false)]
        fn $quantize(a: Value<'_>) -> Internal {
            binary_quantize(a.dense::<$element>())
        }

        #[pg_extern(sql = false)]
        fn $subvector(a: Value<'_>, start: i32, count: i32) -> Internal {
            subvector(a.dense::<$element>(), start.into(), count.into())
        }

        #[pg_extern(sql = false)]
        fn $add(a: Value<'_>, b: Value<'_>) -> Internal {
            elementwise::<$element>(a, b, |a, b| a + b)
        }

        #[pg_extern(sql = false)]
        fn $subtract(a: Value<'_>, b: Value<'_>) -> Internal {
            elementwise::<$element>(a, b, |a, b| a - b)
        }

        #[pg_extern(sql = false)]
        fn $multiply(a: Value<'_>, b: Value<'_>) -> Internal {
            elementwise::<$element>(a, b, multiply::<$element>)
        }

        #[pg_extern(sql = false)]
        fn $concat(a: Value<'_>, b: Value<'_>) -> Internal {
            value(&[a.dense::<$element>(), b.dense()].concat(), -1)
        }

        #[pg_extern(sql = false)]
        fn $cmp(a: Value<'_>, b: Value<'_>) -> i32 {
            compare(a.dense::<$element>(), b.dense()) as i32
        }

        comparisons!($cmp; $lt <, $le <=, $eq ==, $ne !=, $ge >=, $gt >);
    };
}

functions! {
    f32; vector_in vector_out vector_recv vector_send vector_typmod_in vector_sized
    vector_l2_squared_distance vector_inner_product vector_spherical_distance
    vector_dims vector_norm vector_l2_normalize vector_binary_quantize vector_subvector
    vector_add vector_sub vector_mul vector_concat vector_lt vector_le vector_eq vector_ne vector_ge vector_gt vector_cmp
}

functions! {
    half::f16; halfvec_in halfvec_out halfvec_recv halfvec_send halfvec_typmod_in halfvec_sized
    halfvec_l2_squared_distance halfvec_inner_product halfvec_spherical_distance
    halfvec_dims halfvec_norm halfvec_l2_normalize halfvec_binary_quantize halfvec_subvector
    halfvec_add halfvec_sub halfvec_mul halfvec_concat halfvec_lt halfvec_le halfvec_eq halfvec_ne halfvec_ge halfvec_gt halfvec_cmp
}

fn bit_pair<'a>(a: Value<'a>, b: Value<'a>) -> (&'a [u8], &'a [u8]) {
    let ((a_length, a), (b_length, b)) = (a.bits(), b.bits());
    check_same_dimensions(a_length, b_length);
    (a, b)
}

#[pg_extern(sql = false)]
fn bit_hamming_distance(a: Value<'_>, b: Value<'_>) -> f64 {
    let (a, b) = bit_pair(a, b);
    f64::from(bits::hamming(a, b))
}

#[pg_extern(sql = false)]
fn bit_jaccard_distance(a: Value<'_>, b: Value<'_>) -> f64 {
    let (a, b) = bit_pair(a, b);
    bits::jaccard(a, b)
}

#[cfg(test)]
mod unit {
    use super::*;

    #[test]
    fn vectors_are_ordered_by_elements_then_length() {
        assert_eq!(compare(&[1.0f32, 2.0], &[1.0, 3.0]), Ordering::Less);
        assert_eq!(compare(&[1.0f32, 2.0], &[1.0]), Ordering::Greater);
        assert_eq!(compare(&[-0.0f32], &[0.0]), Ordering::Equal);
        assert!(orochi_vectors::distance::cosine_similarity(&[0.0f32], &[1.0]).is_nan());
    }
}
