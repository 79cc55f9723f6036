//! Converts single values to and from text.

use crate::pg::pg_sys::{self, Datum, Oid};
use std::ffi::{CStr, CString};

/// # Safety
/// The value must have this type.
pub unsafe fn output(kind: Oid, value: Datum) -> String {
    let mut function = Oid::INVALID;
    // SAFETY: the type's own output function returns a terminated string.
    unsafe {
        pg_sys::getTypeOutputInfo(kind, &mut function, &mut false);
        CStr::from_ptr(pg_sys::OidOutputFunctionCall(function, value)).to_string_lossy().into_owned()
    }
}

pub fn input(kind: Oid, text: &str) -> Datum {
    let (mut function, mut parameter, text) = (Oid::INVALID, Oid::INVALID, CString::new(text).unwrap_or_default());
    // SAFETY: an input function accepts or rejects any terminated string.
    unsafe {
        pg_sys::getTypeInputInfo(kind, &mut function, &mut parameter);
        pg_sys::OidInputFunctionCall(function, text.as_ptr().cast_mut(), parameter, -1)
    }
}
