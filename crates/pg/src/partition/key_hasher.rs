//! Hashes a value as hash partitioning by one column does.

use crate::fmgr::function::Callable;
use crate::pg_sys::{self, Datum, Oid};

/// Valid as long as the memory context in which it was created.
pub struct KeyHasher {
    function: Callable,
    collation: Oid,
}

impl KeyHasher {
    pub fn new(extended_hash_function: Oid, collation: Oid) -> Self {
        Self { function: Callable::lookup(extended_hash_function), collation }
    }

    /// # Safety
    /// The function must be an extended hash function for the type of `key`.
    #[inline]
    pub unsafe fn remainder(&mut self, key: Option<Datum>, modulus: usize) -> usize {
        let (mut is_null, mut key) = (key.is_none(), key.unwrap_or(Datum::null()));
        // SAFETY: each array has the one element that is announced, and the function accepts the key's type.
        let hash = unsafe {
            pg_sys::compute_partition_hash_value(
                1,
                self.function.raw(),
                &raw mut self.collation,
                &raw mut key,
                &raw mut is_null,
            )
        };
        (hash % modulus as u64) as usize
    }
}
