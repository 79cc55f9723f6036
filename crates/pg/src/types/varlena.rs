//! Byte access to varlena values.

use crate::fmgr::frame;
use crate::pg_sys::{self, Datum, FunctionCallInfo};

/// The header size of an uncompressed value with a long header.
const HEADER: usize = 4;

/// The detoasted payload of an argument, aligned to four bytes.
///
/// # Safety
/// `info` must be a call frame in which this argument is a non-null varlena.
pub unsafe fn argument<'a>(info: FunctionCallInfo, number: usize) -> &'a [u8] {
    // SAFETY: the argument exists and is a non-null varlena.
    unsafe { bytes(frame::argument(info, number).value) }
}

/// The detoasted payload of a value, aligned to four bytes.
///
/// # Safety
/// `value` must be a varlena.
pub unsafe fn bytes<'a>(value: Datum) -> &'a [u8] {
    // SAFETY: a detoasted varlena has a long header, whose length includes itself. It lives as long as the value or the
    // current memory context.
    unsafe {
        let value = value.cast_mut_ptr::<pg_sys::varlena>();
        let value = if pgrx::varatt_is_4b_u(value) { value } else { pg_sys::pg_detoast_datum(value) };
        std::slice::from_raw_parts(value.cast::<u8>().add(HEADER), pgrx::varsize_any(value) - HEADER)
    }
}

/// The bytes of a value that needs no detoasting. Raises nothing.
///
/// # Safety
/// `value` must be of variable length, and outlive the result.
#[inline]
pub unsafe fn plain_bytes<'a>(value: Datum) -> Option<&'a [u8]> {
    let value = value.cast_mut_ptr::<pg_sys::varlena>();
    // SAFETY: the first byte tells the kind of header, and the length in a long one includes the header.
    unsafe {
        pgrx::varatt_is_4b_u(value)
            .then(|| std::slice::from_raw_parts(value.cast::<u8>().add(HEADER), pgrx::varsize_4b(value) - HEADER))
    }
}

/// Concatenates byte slices into a varlena in the current memory context.
pub fn value(pieces: &[&[u8]]) -> Datum {
    let len = HEADER + pieces.iter().map(|piece| piece.len()).sum::<usize>();
    // SAFETY: the allocation covers the header and the sum of the pieces, which are copied consecutively.
    unsafe {
        let value = pg_sys::palloc(len).cast::<u8>();
        pgrx::set_varsize_4b(value.cast(), len as i32);
        let mut end = value.add(HEADER);
        for piece in pieces {
            std::ptr::copy_nonoverlapping(piece.as_ptr(), end, piece.len());
            end = end.add(piece.len());
        }
        Datum::from(value)
    }
}

/// Whether a varlena is compressed or stored elsewhere.
///
/// # Safety
/// `value` must point to a varlena.
#[inline]
pub unsafe fn needs_detoasting(value: Datum) -> bool {
    // SAFETY: every varlena has at least one header byte.
    let header = unsafe { *value.cast_mut_ptr::<u8>() };
    header == 1 || header & 3 == 2
}
