//! The names of objects, in the database encoding. `None` if the object does not exist.

use crate::pg::pg_sys::{self, AttrNumber, Oid};
use std::ffi::{CStr, CString, c_char};

/// # Safety
/// `name` must be null or a C string.
unsafe fn owned(name: *const c_char) -> Option<CString> {
    // SAFETY: `name` is not null here, and is copied at once.
    (!name.is_null()).then(|| unsafe { CStr::from_ptr(name) }.to_owned())
}

pub fn relation(relation: Oid) -> Option<CString> {
    // SAFETY: the lookup returns null or a palloc'd C string.
    unsafe { owned(pg_sys::get_rel_name(relation)) }
}

pub fn schema(schema: Oid) -> Option<CString> {
    // SAFETY: the lookup returns null or a palloc'd C string.
    unsafe { owned(pg_sys::get_namespace_name(schema)) }
}

pub fn function(function: Oid) -> Option<CString> {
    // SAFETY: the lookup returns null or a palloc'd C string.
    unsafe { owned(pg_sys::get_func_name(function)) }
}

pub fn column(relation: Oid, column: AttrNumber) -> Option<CString> {
    // SAFETY: the lookup returns null or a palloc'd C string.
    unsafe { owned(pg_sys::get_attname(relation, column, true)) }
}

/// A name for a message; empty for a missing object.
pub fn display(name: Option<CString>) -> String {
    name.unwrap_or_default().to_string_lossy().into_owned()
}
