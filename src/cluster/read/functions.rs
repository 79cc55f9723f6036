//! Which functions and types are the same on every node.

use crate::cluster::parameters::is_portable;
use crate::workers::EXTENSION;
use pgrx::pg_sys::{self, Oid};
use std::ffi::CStr;

const TIMES: [Oid; 4] = [pg_sys::DATEOID, pg_sys::TIMESTAMPOID, pg_sys::TIMESTAMPTZOID, pg_sys::INTERVALOID];

/// Whether a function gives on other nodes what it gives here: the immutable ones of PostgreSQL and of Orochi do, and those that depend on nothing but the
/// time zone, which nodes are told.
pub fn is_the_same(function: Oid) -> bool {
    let is_built_in = function.to_u32() < pg_sys::FirstGenbkiObjectId;
    // SAFETY: a look into the catalog, for a function of the query.
    match unsafe { pg_sys::func_volatile(function) } as u8 {
        pg_sys::PROVOLATILE_IMMUTABLE => is_built_in || is_ours(pg_sys::ProcedureRelationId, function),
        pg_sys::PROVOLATILE_STABLE => is_built_in && needs_only_the_zone(function),
        _ => false,
    }
}

/// Whether a type's values are the same text everywhere.
pub fn has_same_text(kind: Oid) -> bool {
    is_portable(kind) || is_ours(pg_sys::TypeRelationId, kind)
}

fn is_ours(catalog: Oid, object: Oid) -> bool {
    // SAFETY: looks into the catalog, by a terminated name.
    unsafe {
        let extension = pg_sys::getExtensionOfObject(catalog, object);
        extension != pg_sys::InvalidOid && extension == pg_sys::get_extension_oid(EXTENSION.as_ptr(), true)
    }
}

/// Fields of times, and casts, comparisons and sums of them.
fn needs_only_the_zone(function: Oid) -> bool {
    let (mut arguments, mut count) = (std::ptr::null_mut(), 0);
    // SAFETY: the function exists, so it has a name; the array is a copy with so many types.
    let (result, name, arguments) = unsafe {
        let result = pg_sys::get_func_signature(function, &mut arguments, &mut count);
        (result, CStr::from_ptr(pg_sys::get_func_name(function)), std::slice::from_raw_parts(arguments, count as usize))
    };
    let of_times = !arguments.is_empty() && arguments.iter().all(|kind| TIMES.contains(kind));
    [c"date_trunc", c"date_part", c"extract"].contains(&name)
        || of_times && name != c"age" && (TIMES.contains(&result) || result == pg_sys::BOOLOID)
}
