//! Resets parts of a session's state, as DISCARD does. Only within a transaction.

use super::random;
use crate::pg_sys::{self, Oid};
use pgrx::IntoDatum;

/// RESET ALL.
pub fn settings() {
    // SAFETY: takes no arguments, and SQL can run it at any point of a transaction.
    unsafe { pg_sys::ResetAllOptions() };
}

/// Releases those of the session and of the transaction.
pub fn advisory_locks() {
    // SAFETY: the lock method exists, and its locks protect no memory or relation.
    unsafe { pg_sys::LockReleaseAll(pg_sys::USER_LOCKMETHOD as pg_sys::LOCKMETHODID, true) };
}

/// Undoes `setseed()`.
pub fn random_seed() {
    let seed = random::number() as i64 as f64 / i64::MAX as f64;
    // SAFETY: `setseed` takes one double between -1 and 1.
    unsafe { pgrx::direct_function_call_as_datum(pg_sys::setseed, &[seed.into_datum()]) };
}

/// Whether the session has created its temporary schema, which nothing discards.
pub fn has_temporary_schema() -> bool {
    let (mut schema, mut toast_schema) = (Oid::INVALID, Oid::INVALID);
    // SAFETY: copies two variables of this process.
    unsafe { pg_sys::GetTempNamespaceState(&mut schema, &mut toast_schema) };
    schema != Oid::INVALID
}
