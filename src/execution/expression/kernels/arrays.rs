//! Length, subscripts, membership and containment of one-dimensional arrays without NULLs.

use super::{Kernel, kernel};
use crate::pg::catalog::BuiltinType;
use crate::pg::catalog::collation::equal_by_bytes;
use crate::pg::pg_sys::{self, Oid};
use orochi_kernels::batch::same_bytes;

/// Containment compares all pairs without checking for interrupts.
const MAX_PAIRS: usize = 1 << 16;

/// The layout of an element type whose values are equal if their bytes are.
#[derive(Clone, Copy, PartialEq)]
pub enum Element {
    Integer(usize),
    Text,
}

impl Element {
    pub fn of_array(array_type: Oid, collation: Oid) -> Option<Self> {
        match array_type {
            pg_sys::INT2ARRAYOID => Some(Self::Integer(2)),
            pg_sys::INT4ARRAYOID | pg_sys::DATEARRAYOID => Some(Self::Integer(4)),
            pg_sys::INT8ARRAYOID | pg_sys::TIMESTAMPARRAYOID | pg_sys::TIMESTAMPTZARRAYOID => Some(Self::Integer(8)),
            pg_sys::TEXTARRAYOID | pg_sys::VARCHARARRAYOID => {
                equal_by_bytes(collation, BuiltinType::Text.oid()).then_some(Self::Text)
            }
            _ => None,
        }
    }
}

/// A 32-bit field of the array header: dimensions, data offset, element type, then length and lower bound.
#[inline(always)]
fn header(array: &[u8], field: usize) -> Option<i32> {
    array.as_chunks().0.get(field).map(|bytes| i32::from_le_bytes(*bytes))
}

#[inline(always)]
fn length(array: &[u8]) -> Option<usize> {
    match header(array, 0)? {
        0 => Some(0),
        1 => Some(header(array, 3)? as usize),
        _ => None,
    }
}

/// The contents of the elements, given the content of an array.
#[inline(always)]
pub fn elements(array: &[u8], element: Element) -> Option<impl ExactSizeIterator<Item = &[u8]> + Clone> {
    let (count, mut offset) = (length(array).filter(|_| header(array, 1) == Some(0))?, 20);
    Some((0..count).map(move |_| {
        let rest = array.get(offset..).unwrap_or_default();
        if let Element::Integer(width) = element {
            offset += width;
            return rest.get(..width).unwrap_or_default();
        }
        let content = orochi_encoding::varlena_content(rest).unwrap_or_default();
        let header_len = if rest.first().is_some_and(|byte| byte & 1 == 1) { 1 } else { 4 };
        offset += (header_len + content.len()).next_multiple_of(4);
        content
    }))
}

#[inline(always)]
fn integer(bytes: &[u8]) -> i64 {
    match *bytes {
        [a, b] => i16::from_le_bytes([a, b]).into(),
        [a, b, c, d] => i32::from_le_bytes([a, b, c, d]).into(),
        _ => bytes.first_chunk().map_or(0, |word| i64::from_le_bytes(*word)),
    }
}

pub fn of_function(function: u32, array_type: Oid, collation: Oid) -> Option<Kernel> {
    match function {
        pg_sys::F_CARDINALITY | pg_sys::F_ARRAY_LENGTH => kernel(move |arguments| {
            let is_total = function == pg_sys::F_CARDINALITY;
            let arrays = arguments.strings(0).filter(|_| is_total || arguments.constant_word(1) == Some(1))?;
            arguments.map_words(|row| match arrays.get(row) {
                array if !is_total && header(array, 0)? == 0 => arguments.null(row),
                array => Some(length(array)? as i64),
            })
        }),
        pg_sys::F_ARRAYCONTAINS | pg_sys::F_ARRAYCONTAINED | pg_sys::F_ARRAYOVERLAP => {
            let (element, container) =
                (Element::of_array(array_type, collation)?, usize::from(function == pg_sys::F_ARRAYCONTAINED));
            kernel(move |arguments| {
                let (containers, others) = (arguments.strings(container)?, arguments.strings(1 - container)?);
                arguments.map_truth(|row| {
                    let members = elements(containers.get(row), element)?;
                    let mut wanted = elements(others.get(row), element)
                        .filter(|wanted| wanted.len() * members.len() <= MAX_PAIRS)?;
                    let is_member = |value| members.clone().any(|member| same_bytes(member, value));
                    Some(if function == pg_sys::F_ARRAYOVERLAP { wanted.any(is_member) } else { wanted.all(is_member) })
                })
            })
        }
        _ => None,
    }
}

/// `value = ANY (array)`, or `value <> ALL (array)` if negated. These are not strict: nothing is in an empty array.
pub fn membership(element: Element, is_negated: bool) -> Option<Kernel> {
    kernel(move |arguments| {
        let (words, texts, arrays) = (arguments.words(0), arguments.strings(0), arguments.strings(1)?);
        let (null_values, null_arrays) = (arguments.columns[0].null_rows(), arguments.columns[1].null_rows());
        arguments.map_truth(|row| {
            if null_arrays.contains(row) {
                return arguments.null(row);
            }
            let mut members = elements(arrays.get(row), element)?;
            let is_member = match (&words, &texts) {
                _ if null_values.contains(row) && members.len() > 0 => return arguments.null(row),
                (Some(words), _) => members.any(|member| integer(member) == words.get(row)),
                (_, Some(texts)) => members.any(|member| same_bytes(member, texts.get(row))),
                _ => return None,
            };
            Some(is_member != is_negated)
        })
    })
}

pub fn subscript(element: Element) -> Option<Kernel> {
    kernel(move |arguments| {
        let (arrays, subscripts) = (arguments.strings(0)?, arguments.words(1)?);
        let get = |row| {
            let array = arrays.get(row);
            let index = subscripts.get(row) - i64::from(header(array, 4).unwrap_or(1));
            elements(array, element)?.nth(index as usize).or_else(|| arguments.null(row))
        };
        match element {
            Element::Text => arguments.map_strings(|row, output| output.push(get(row)?)),
            Element::Integer(_) => arguments.map_words(|row| get(row).map(integer)),
        }
    })
}
