//! Sorting values of one type by PostgreSQL's own comparison.

use super::comparator::prepare_support;
use crate::executor::interrupts::check_unguarded;
use crate::pg_sys::submodules::ffi::pg_guard_ffi_boundary;
use crate::pg_sys::{self, Datum};
use crate::server::process::yield_cpu;
use std::ffi::{c_int, c_void};

type Comparator = unsafe extern "C-unwind" fn(Datum, Datum, pg_sys::SortSupport) -> c_int;

// The functions themselves: the bindings have wrappers, with addresses of their own.
unsafe extern "C-unwind" {
    fn ssup_datum_unsigned_cmp(a: Datum, b: Datum, support: pg_sys::SortSupport) -> c_int;
    fn ssup_datum_signed_cmp(a: Datum, b: Datum, support: pg_sys::SortSupport) -> c_int;
    fn ssup_datum_int32_cmp(a: Datum, b: Datum, support: pg_sys::SortSupport) -> c_int;
}

/// Comparisons between interrupt checks.
const STEP: usize = 4096;

/// A value with its position in the input.
#[derive(Debug, Clone, Copy)]
#[repr(C)]
pub struct IndexedDatum {
    /// The value.
    pub datum: Datum,
    pub place: u32,
    /// Values with a lesser key are less.
    key: u64,
}

impl IndexedDatum {
    pub fn new(datum: Datum, place: u32) -> Self {
        Self { datum, place, key: 0 }
    }
}

/// A stable sort. Sets each flag of `equal` if the value equals its predecessor.
///
/// # Safety
/// `operator` must be the less-than or greater-than operator of a btree order of the values' type, and the values must be valid.
pub unsafe fn sort(values: &mut [IndexedDatum], operator: pg_sys::Oid, collation: pg_sys::Oid, equal: &mut [bool]) {
    // SAFETY: the values have the operator's type. Errors of the comparator jump only over C frames and `compare`, which own nothing.
    unsafe {
        let mut support = prepare_support(operator, collation, true);
        // Most comparisons are of keys: a call of the type's own costs many times as much.
        let decisive = find_keys(values, &mut support);
        let mut compared = 0usize;
        values.sort_unstable_by(|a, b| {
            compared += 1;
            if compared.is_multiple_of(STEP) {
                yield_cpu();
            }
            (a.key, a.place).cmp(&(b.key, b.place))
        });
        if !decisive {
            let argument = (&raw mut support).cast::<c_void>();
            for alike in values.chunk_by_mut(|a, b| a.key == b.key).filter(|alike| alike.len() > 1) {
                pg_sys::qsort_arg(
                    alike.as_mut_ptr().cast(),
                    alike.len(),
                    size_of::<IndexedDatum>(),
                    Some(compare),
                    argument,
                );
            }
        }
        pg_guard_ffi_boundary(|| {
            for ([before, value], equal) in values.array_windows().zip(equal.iter_mut().skip(1)) {
                check_unguarded();
                *equal = before.key == value.key && (decisive || compare_datums(before, value, &mut support) == 0);
            }
        });
    }
}

/// Computes the abbreviated or integer keys, if the type has any. Returns whether equal keys imply equal values.
///
/// # Safety
/// The values must be valid and of the type that the support is for.
unsafe fn find_keys(values: &mut [IndexedDatum], support: &mut pg_sys::SortSupportData) -> bool {
    let is = |function: Comparator| support.comparator.is_some_and(|own| std::ptr::fn_addr_eq(own, function));
    let (signed, short) = (is(ssup_datum_signed_cmp), is(ssup_datum_int32_cmp));
    let unsigned = is(ssup_datum_unsigned_cmp);
    let reverse = if support.ssup_reverse { u64::MAX } else { 0 };
    let converter = support.abbrev_converter;
    if converter.is_some() {
        support.comparator = support.abbrev_full_comparator;
    }
    if !(signed || short || unsigned) {
        return false;
    }
    let mut find = || {
        for value in values.iter_mut() {
            // SAFETY: the closure runs within the guard below, and only borrows.
            unsafe { check_unguarded() };
            let word = match converter {
                // SAFETY: the datum has the type that the support was prepared for.
                Some(convert) => unsafe { convert(value.datum, &mut *support) },
                None => value.datum,
            };
            let word = if short { word.value() as i32 as i64 as u64 } else { word.value() as u64 };
            value.key = (if unsigned { word } else { word ^ 1 << 63 }) ^ reverse;
        }
    };
    // SAFETY: the closure only borrows, so an error may jump over it.
    unsafe { pg_guard_ffi_boundary(&mut find) };
    converter.is_none()
}

/// # Safety
/// The values must be valid and of the type that the support is for.
unsafe fn compare_datums(a: &IndexedDatum, b: &IndexedDatum, support: pg_sys::SortSupport) -> i32 {
    // SAFETY: both datums have the type that the support was prepared for.
    unsafe {
        let order = (*support).comparator.map_or(0, |comparator| comparator(a.datum, b.datum, support));
        if (*support).ssup_reverse { -order.signum() } else { order }
    }
}

unsafe extern "C-unwind" fn compare(a: *const c_void, b: *const c_void, support: *mut c_void) -> i32 {
    // SAFETY: `sort` passes its values and its support.
    unsafe {
        check_unguarded();
        let (a, b) = (&*a.cast::<IndexedDatum>(), &*b.cast::<IndexedDatum>());
        match compare_datums(a, b, support.cast()) {
            0 => a.place.cmp(&b.place) as i32,
            order => order,
        }
    }
}
