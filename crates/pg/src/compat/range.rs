//! What differs in range types.

use crate::pg_sys;

/// Builds a range from its lower and upper bound.
///
/// # Safety
/// `range` must have its range information, and finite bounds must have its subtype.
pub(crate) unsafe fn make_range(
    range: *mut pg_sys::TypeCacheEntry,
    [mut lower, mut upper]: [pg_sys::RangeBound; 2],
    is_empty: bool,
) -> *mut pg_sys::RangeType {
    // SAFETY: the bounds are copied. Without an error context, invalid ones raise an error.
    unsafe {
        #[cfg(feature = "pg15")]
        return pg_sys::make_range(range, &mut lower, &mut upper, is_empty);
        #[cfg(not(feature = "pg15"))]
        pg_sys::make_range(range, &mut lower, &mut upper, is_empty, std::ptr::null_mut())
    }
}
