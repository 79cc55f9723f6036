//! The sizes of a table's files, in bytes. `None` if it has been dropped.

use crate::pg_sys::{self, Oid};

/// With its indexes and TOAST relation.
pub fn total(table: Oid) -> Option<i64> {
    // SAFETY: the function takes an OID and returns a bigint or null.
    unsafe { pgrx::direct_function_call(pg_sys::pg_total_relation_size, &[Some(table.into())]) }
}

pub fn indexes(table: Oid) -> Option<i64> {
    // SAFETY: the function takes an OID and returns a bigint or null.
    unsafe { pgrx::direct_function_call(pg_sys::pg_indexes_size, &[Some(table.into())]) }
}
