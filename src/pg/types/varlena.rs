//! Byte access to varlena values.

use crate::pg::fmgr::frame;
use crate::pg::pg_sys::{self, Datum, FunctionCallInfo};

/// Length of the header that all values have which are neither short nor compressed.
const HEADER: usize = 4;

/// The bytes behind the header of an argument, at an address that divides by four; decompressed and fetched if need be.
///
/// # Safety
/// `info` must be the frame of a call whose argument is of a type of variable length, and not null.
pub unsafe fn argument<'a>(info: FunctionCallInfo, number: usize) -> &'a [u8] {
    // SAFETY: the caller's promise.
    unsafe { bytes(frame::argument(info, number).value) }
}

/// The same of a value.
///
/// # Safety
/// `value` must be one of variable length.
pub unsafe fn bytes<'a>(value: Datum) -> &'a [u8] {
    // SAFETY: the caller's promise. What comes back has the long header, whose length counts itself, and lives as long as the value or the current memory.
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

/// A value that consists of some pieces, in the current memory context.
pub fn value(pieces: &[&[u8]]) -> Datum {
    let len = HEADER + pieces.iter().map(|piece| piece.len()).sum::<usize>();
    // SAFETY: the memory has the length that the header says, and each piece goes behind the one before.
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
