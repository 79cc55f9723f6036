//! Conversion between the database encoding and other encodings.

use crate::{pg_sys, server};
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

pub fn database_is_utf8() -> bool {
    // SAFETY: returns a variable that is set when the session starts.
    unsafe { pg_sys::GetDatabaseEncoding() == pg_sys::pg_enc::PG_UTF8 as c_int }
}

/// Converts from the database encoding. Raises an error for a character that UTF-8 lacks.
pub fn database_to_utf8(text: &[u8]) -> std::borrow::Cow<'_, [u8]> {
    let start = text.as_ptr().cast();
    // SAFETY: the result is either the argument, or a terminated copy.
    unsafe {
        let converted = pg_sys::pg_server_to_any(start, text.len() as c_int, pg_sys::pg_enc::PG_UTF8 as c_int);
        if converted.cast_const() == start {
            text.into()
        } else {
            std::ffi::CStr::from_ptr(converted).to_bytes().to_vec().into()
        }
    }
}

/// The name of a column in UTF-8.
pub(crate) fn utf8_name(attribute: &pg_sys::FormData_pg_attribute) -> String {
    let name: Vec<_> = attribute.attname.data.iter().map(|byte| *byte as u8).take_while(|byte| *byte != 0).collect();
    String::from_utf8_lossy(&database_to_utf8(&name)).into_owned()
}

/// UTF-8 as a message that is valid in the database encoding.
pub fn message(text: &[u8]) -> CString {
    let is_utf8 = database_is_utf8();
    let bytes =
        text.iter().filter(|byte| **byte != 0).map(|byte| if is_utf8 || byte.is_ascii() { *byte } else { b'?' });
    CString::new(bytes.collect::<Vec<_>>()).unwrap_or_default()
}

/// The longest beginning of a text in the database encoding that has whole characters and at most `limit` bytes.
pub fn clip(text: &[u8], limit: usize) -> &[u8] {
    let limit = limit.min(text.len()) as i32;
    // SAFETY: the function reads at most the given length, which is within `text`.
    let length = unsafe { pg_sys::pg_mbcliplen(text.as_ptr().cast(), limit, limit) };
    &text[..length as usize]
}
