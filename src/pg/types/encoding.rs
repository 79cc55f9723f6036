//! Conversion between the database encoding and other encodings.

use crate::pg::{pg_sys, server};
use std::ffi::{CString, c_int};

fn number(name: &str) -> Option<c_int> {
    let name = CString::new(name).ok()?;
    // SAFETY: the function behind SQL's, which takes a terminated name.
    let number = unsafe {
        pgrx::direct_function_call::<c_int>(pg_sys::PG_char_to_encoding, &[Some(pg_sys::Datum::from(name.as_ptr()))])?
    };
    // Without characters there is nothing to convert.
    (number >= 0 && number != pg_sys::pg_enc::PG_SQL_ASCII as c_int).then_some(number)
}

/// Whether PostgreSQL has conversions from an encoding.
pub fn is_known(name: &str) -> bool {
    number(name).is_some()
}

/// The length of a character by its first byte. The four-byte characters of GB18030 count as two pairs.
pub fn character_lengths(name: &str) -> [u8; 256] {
    let Some(encoding) = number(name) else { return [1; 256] };
    std::array::from_fn(|first| {
        let character = [first as u8, 0xa1];
        // SAFETY: the encoding is valid, and none looks at more than two bytes.
        unsafe { pg_sys::pg_encoding_mblen(encoding, character.as_ptr().cast()) }.clamp(1, 4) as u8
    })
}

/// Converts text from an encoding that [`is_known`], or returns the offset of the first invalid byte.
pub fn to_utf8(name: &str, text: &[u8]) -> Result<String, usize> {
    const UTF8: c_int = pg_sys::pg_enc::PG_UTF8 as c_int;
    const MAX_CONVERSION_GROWTH: usize = 4;
    let mut output = vec![0_u8; text.len() * MAX_CONVERSION_GROWTH + 1];
    let (Some(encoding), Ok(capacity)) = (number(name), c_int::try_from(output.len())) else { return Err(0) };
    let mut convert = || {
        // SAFETY: a catalog lookup, within a transaction.
        let function = unsafe { pg_sys::FindDefaultConversionProc(encoding, UTF8) };
        if function == pg_sys::InvalidOid {
            return Err(0);
        }
        let (from, length, to) = (text.as_ptr().cast_mut(), text.len() as c_int, output.as_mut_ptr());
        // SAFETY: both lengths are those of the buffers, and the input is only read.
        let read = unsafe {
            pg_sys::pg_do_encoding_conversion_buf(function, encoding, UTF8, from, length, to, capacity, true)
        };
        let converted = std::ffi::CStr::from_bytes_until_nul(&output).ok().filter(|_| read == length);
        converted.map(|text| text.to_string_lossy().into_owned()).ok_or(read as usize)
    };
    if server::in_transaction() { convert() } else { server::transaction(convert) }
}
