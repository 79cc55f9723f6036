//! Sorting values of one type by PostgreSQL's own comparison.

use crate::pg::pg_sys::submodules::ffi::pg_guard_ffi_boundary;
use crate::pg::pg_sys::{self, Datum};
use crate::pg::server::process::yield_cpu;
use std::ffi::{c_int, c_void};

type Comparator = unsafe extern "C-unwind" fn(Datum, Datum, pg_sys::SortSupport) -> c_int;

// The functions themselves: the bindings have wrappers, with addresses of their own.
unsafe extern "C-unwind" {
    fn ssup_datum_unsigned_cmp(a: Datum, b: Datum, support: pg_sys::SortSupport) -> c_int;
    fn ssup_datum_signed_cmp(a: Datum, b: Datum, support: pg_sys::SortSupport) -> c_int;
    fn ssup_datum_int32_cmp(a: Datum, b: Datum, support: pg_sys::SortSupport) -> c_int;
    fn ProcessInterrupts();
}

/// Comparisons of keys after which interrupts are served.
const STEP: usize = 4096;

/// Serves interrupts where an ERROR may leave by a jump.
///
/// # Safety
/// Neither the caller nor who calls it, up to the next guard, may own anything.
unsafe fn serve_interrupts() {
    // SAFETY: the caller's promise.
    unsafe {
        if pg_sys::InterruptPending != 0 {
            ProcessInterrupts();
        }
    }
}

/// A value with its place in the order in which it came.
#[derive(Debug, Clone, Copy)]
#[repr(C)]
pub struct IndexedDatum {
    /// The value.
    pub datum: Datum,
    /// Its place.
    pub place: u32,
    /// Values with a lesser key are less.
    key: u64,
}

impl IndexedDatum {
    pub fn new(datum: Datum, place: u32) -> Self {
        Self { datum, place, key: 0 }
    }
}

/// Sorts values; equal ones stay in the order of their places. Says of each whether it equals the one before.
///
/// # Safety
/// `operator` must be the less-than or greater-than operator of a btree order of the values' type, and the values must be valid.
pub unsafe fn sort(values: &mut [IndexedDatum], operator: pg_sys::Oid, collation: pg_sys::Oid, equal: &mut [bool]) {
    // SAFETY: the caller's promise. The comparison runs in C's frames and in those of `compare`, which own nothing.
    unsafe {
        let mut support = pg_sys::SortSupportData {
            ssup_cxt: pg_sys::CurrentMemoryContext,
            ssup_collation: collation,
            abbreviate: true,
            ..Default::default()
        };
        pg_sys::PrepareSortSupportFromOrderingOp(operator, &mut support);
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
                serve_interrupts();
                *equal = before.key == value.key && (decisive || compare_datums(before, value, &mut support) == 0);
            }
        });
    }
}

/// Gives values the keys that PostgreSQL itself sorts by, if there are such. Returns whether values with the same key are equal.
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
            // SAFETY: nothing here owns anything.
            unsafe { serve_interrupts() };
            let word = match converter {
                // SAFETY: the caller's promise.
                Some(convert) => unsafe { convert(value.datum, &mut *support) },
                None => value.datum,
            };
            let word = if short { word.value() as i32 as i64 as u64 } else { word.value() as u64 };
            value.key = (if unsigned { word } else { word ^ 1 << 63 }) ^ reverse;
        }
    };
    // SAFETY: what raises an error owns nothing.
    unsafe { pg_guard_ffi_boundary(&mut find) };
    converter.is_none()
}

/// # Safety
/// The values must be valid and of the type that the support is for.
unsafe fn compare_datums(a: &IndexedDatum, b: &IndexedDatum, support: pg_sys::SortSupport) -> i32 {
    // SAFETY: the caller's promise.
    unsafe {
        let order = (*support).comparator.map_or(0, |comparator| comparator(a.datum, b.datum, support));
        if (*support).ssup_reverse { -order.signum() } else { order }
    }
}

unsafe extern "C-unwind" fn compare(a: *const c_void, b: *const c_void, support: *mut c_void) -> i32 {
    // SAFETY: `sort` passes its values and its support.
    unsafe {
        serve_interrupts();
        let (a, b) = (&*a.cast::<IndexedDatum>(), &*b.cast::<IndexedDatum>());
        match compare_datums(a, b, support.cast()) {
            0 => a.place.cmp(&b.place) as i32,
            order => order,
        }
    }
}
