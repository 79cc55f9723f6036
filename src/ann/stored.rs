//! Datums of the vector types. A dense payload is the number of dimensions, two zero bytes and the elements.

use crate::pg::error::OrochiError;
use crate::pg::pg_sys::Datum;
use crate::pg::types::varlena;
use orochi_vectors::element::Element;
use orochi_vectors::sparse::Sparse;
use orochi_vectors::text::{self, Fault};
use pgrx::datum::Internal;

/// Bytes before the elements.
const HEAD: usize = 4;

/// Raises a fault with the SQLSTATE that pgvector uses for it.
pub fn raise(fault: Fault) -> ! {
    let what = fault.to_string();
    match fault {
        Fault::Syntax { detail, .. } => OrochiError::InvalidText { what, detail },
        Fault::Range { .. } => OrochiError::OutOfRange { what },
        Fault::TooLong { .. } => OrochiError::LimitExceeded { what },
        _ => OrochiError::InvalidData { what },
    }
    .raise()
}

/// Returns the value or raises the fault.
pub fn checked<T>(result: Result<T, Fault>) -> T {
    result.unwrap_or_else(|fault| raise(fault))
}

/// Reports a stored value whose length does not match its header.
pub fn corrupted(type_name: &str) -> ! {
    OrochiError::InvalidData { what: format!("a value of type {type_name} is corrupted") }.raise()
}

/// Raises an error unless two operands have the same dimensions.
pub fn check_same_dimensions(a: usize, b: usize) {
    if a != b {
        raise(Fault::Different(a, b));
    }
}

/// The elements of a dense payload.
pub fn elements<E: Element>(payload: &[u8]) -> &[E] {
    valid_elements(payload).unwrap_or_else(|| corrupted(E::TYPE))
}

#[inline]
pub fn valid_elements<E: Element>(payload: &[u8]) -> Option<&[E]> {
    let (head, rest) = payload.split_at_checked(HEAD)?;
    let dimensions = usize::from(u16::from_le_bytes([head[0], head[1]]));
    bytemuck::try_cast_slice::<u8, E>(rest).ok().filter(|elements| elements.len() == dimensions)
}

/// The elements in the payload of a `vector`, `halfvec` or `bit`.
pub fn raw_elements(payload: &[u8]) -> &[u8] {
    payload.get(HEAD..).unwrap_or_default()
}

/// Returns a datum whose SQL type pgrx does not know.
pub fn returned(datum: Datum) -> Internal {
    super::search::settings::declare_on_first_value();
    Internal::from(Some(datum))
}

/// A dense result. Its dimensions are checked against the type's limit, and against `typmod` unless that is -1.
pub fn value<E: Element>(elements: &[E], typmod: i32) -> Internal {
    checked(text::check_dimensions(E::TYPE, text::MAX_DIMENSIONS, elements.len()));
    checked(text::check_typmod(elements.len(), typmod));
    let head = (elements.len() as u16).to_le_bytes();
    returned(varlena::value(&[&head, &[0, 0], bytemuck::cast_slice(elements)]))
}

/// Like [`value`], from numbers that still have to be validated and rounded.
pub fn value_of<E: Element>(numbers: impl Iterator<Item = f32>, typmod: i32) -> Internal {
    value(&Vec::<E>::from_iter(numbers.map(|number| checked(text::element(number)))), typmod)
}

/// Like [`value`], for `sparsevec`.
pub fn sparse_value(vector: Sparse, typmod: i32) -> Internal {
    checked(text::check_typmod(vector.dimensions as usize, typmod));
    returned(varlena::value(&[bytemuck::cast_slice(&vector.to_words())]))
}
