//! The names of objects, in the database encoding. `None` if the object does not exist.

use crate::pg_sys::{self, AttrNumber, Oid};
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

pub fn constraint(constraint: Oid) -> Option<CString> {
    // SAFETY: the lookup returns null or a palloc'd C string.
    unsafe { owned(pg_sys::get_constraint_name(constraint)) }
}

/// An unused relation name of the form `stem_detail_suffix`, truncated and numbered as necessary.
pub fn choose_relation(schema: Oid, stem: &CStr, detail: Option<&CStr>, suffix: &CStr) -> CString {
    let detail = detail.map_or(std::ptr::null(), CStr::as_ptr);
    // SAFETY: the arguments are C strings, of which the second may be null, and so is the result.
    unsafe { CStr::from_ptr(pg_sys::ChooseRelationName(stem.as_ptr(), detail, suffix.as_ptr(), schema, false)) }
        .to_owned()
}

/// A name as an SQL identifier.
pub fn quoted(name: &CStr) -> String {
    // SAFETY: the function returns its argument or a new C string.
    unsafe { CStr::from_ptr(pg_sys::quote_identifier(name.as_ptr())) }.to_string_lossy().into_owned()
}
