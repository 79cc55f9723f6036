//! Converts single values to and from text.

use crate::fmgr::function;
use crate::pg_sys::{self, Datum, Oid};
use pgrx::datum::DatumWithOid;
use std::ffi::CString;

/// # Safety
/// The value must have this type.
pub unsafe fn output(kind: Oid, value: Datum) -> String {
    // SAFETY: `value` has this type, and the text is copied before its memory context can be reset.
    unsafe { function::output(kind, value) }.to_string_lossy().into_owned()
}

pub fn input(kind: Oid, text: &str) -> Datum {
    function::input(kind, &CString::new(text).unwrap_or_default())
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
