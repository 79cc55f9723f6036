//! Parses the output of range and multirange types, with a caller's parser for the bounds.

use crate::ffi::externs::guarded;
use crate::pg_sys::{self, Datum, Oid, RangeBound, RangeType, TypeCacheEntry};
use crate::{catalog, compat};
use std::ffi::{CStr, CString, c_void};

guarded! {
    /// Sorts and merges ranges into a multirange (utils/multirangetypes.h).
    fn make_multirange(kind: Oid, range: *mut TypeCacheEntry, count: i32, ranges: *mut *mut RangeType) -> *mut c_void;
}

/// The type of the bounds; `None` unless `kind` is a range or multirange type.
pub fn bound_type(kind: Oid) -> Option<Oid> {
    Some(catalog::range_subtype(range_type(kind))).filter(|bound| *bound != Oid::INVALID)
}

fn range_type(kind: Oid) -> Oid {
    Some(catalog::multirange_range(kind)).filter(|range| *range != Oid::INVALID).unwrap_or(kind)
}

/// `None` if the text is not in the format of the type's output function.
///
/// # Safety
/// `parse_bound` must return values of the [`bound_type`] of `kind`.
pub unsafe fn parse(kind: Oid, text: &CStr, parse_bound: &mut dyn FnMut(&CStr) -> Datum) -> Option<Datum> {
    let range = range_type(kind);
    // SAFETY: a catalog lookup, whose result lives as long as the process.
    let cached = unsafe { pg_sys::lookup_type_cache(range, pg_sys::TYPECACHE_RANGE_INFO as i32) };
    let mut next_range = |rest: &mut &[u8]| {
        let is_empty = *rest == b"empty";
        if is_empty {
            *rest = b"(,)";
        }
        let (opening, (lower, _), (upper, closing)) = (*rest.split_off_first()?, next_bound(rest)?, next_bound(rest)?);
        let mut bound = |text: Option<CString>, inclusive, lower| {
            let val = text.as_deref().map_or(Datum::null(), &mut *parse_bound);
            RangeBound { val, infinite: text.is_none(), inclusive, lower }
        };
        let bounds = [bound(lower, opening == b'[', true), bound(upper, closing == b']', false)];
        // SAFETY: finite bounds come from `parse_bound`, so they have the range's subtype.
        Some(unsafe { compat::range::make_range(cached, bounds, is_empty) })
    };
    if range == kind {
        return next_range(&mut text.to_bytes()).map(Datum::from);
    }
    let (mut rest, mut ranges) = (text.to_bytes().strip_circumfix(b"{", b"}")?, Vec::new());
    while !rest.is_empty() {
        ranges.push(next_range(&mut rest)?);
        rest = rest.strip_prefix(b",").unwrap_or(rest);
    }
    // SAFETY: the ranges have the multirange's range type.
    Some(unsafe { make_multirange(kind, cached, ranges.len() as i32, ranges.as_mut_ptr()) }.into())
}

/// Consumes a bound, which is `None` if it is infinite, and the delimiter after it.
fn next_bound(rest: &mut &[u8]) -> Option<(Option<CString>, u8)> {
    let (mut text, mut is_finite, mut in_quotes) = (Vec::new(), false, false);
    loop {
        match *rest.split_off_first()? {
            end @ (b',' | b')' | b']') if !in_quotes => {
                return Some((is_finite.then_some(CString::new(text).ok()?), end));
            }
            b'"' if !in_quotes || !rest.starts_with(b"\"") => in_quotes = !in_quotes,
            b'"' | b'\\' => text.push(*rest.split_off_first()?),
            byte => text.push(byte),
        }
        is_finite = true;
    }
}
