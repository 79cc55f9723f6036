//! Converts single values to and from text.

use crate::pg::pg_sys::{self, Datum, Oid};
use pgrx::datum::DatumWithOid;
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

/// An array of a type whose delimiter is a comma, as an argument for SPI.
pub fn input_array<'a, 'b>(element: Oid, values: impl Iterator<Item = Option<&'a str>>) -> DatumWithOid<'b> {
    let mut text = String::new();
    for value in values {
        match value {
            None => text.push_str("NULL,"),
            Some(value) if !value.contains(['"', '\\']) => text.extend(["\"", value, "\","]),
            Some(value) => text.extend(["\"", &value.replace('\\', "\\\\").replace('"', "\\\""), "\","]),
        }
    }
    text.pop();
    // SAFETY: the datum comes from the input function of its type.
    unsafe {
        let kind = pg_sys::get_array_type(element);
        DatumWithOid::new(input(kind, &format!("{{{text}}}")), kind)
    }
}
