//! Tests whether text is an interval, without the error that the input function would raise.

use crate::pg_sys;
use std::ffi::CString;

/// The size of the work buffer in `interval_in`.
const BUFFER_BYTES: usize = 256;

/// Whether text is a finite interval in PostgreSQL's or ISO 8601 syntax.
pub fn is_valid(text: CString) -> bool {
    let mut buffer = [0; BUFFER_BYTES];
    let mut fields = [std::ptr::null_mut(); pg_sys::MAXDATEFIELDS as usize];
    let mut types = [0; pg_sys::MAXDATEFIELDS as usize];
    let (mut count, mut found) = (0, 0);
    let mut value = pg_sys::pg_itm_in::default();
    let capacity = pg_sys::MAXDATEFIELDS as i32;
    // SAFETY: the buffer and the arrays have the sizes that are passed. The last function may write to the string, which is owned.
    unsafe {
        let (fields, types) = (fields.as_mut_ptr(), types.as_mut_ptr());
        let split = pg_sys::ParseDateTime(
            text.as_ptr(),
            buffer.as_mut_ptr(),
            BUFFER_BYTES,
            fields,
            types,
            capacity,
            &mut count,
        );
        let range = pg_sys::INTERVAL_FULL_RANGE as i32;
        let is_delta = split == 0 && pg_sys::DecodeInterval(fields, types, count, range, &mut found, &mut value) == 0;
        let mut text = text.into_bytes_with_nul();
        let is_delta = is_delta || pg_sys::DecodeISO8601Interval(text.as_mut_ptr().cast(), &mut found, &mut value) == 0;
        is_delta && found == pg_sys::DTK_DELTA as i32
    }
}
