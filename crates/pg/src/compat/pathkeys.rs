//! The direction of a pathkey, which is a B-tree strategy until 17 and a comparison type since 18.

use crate::pg_sys::{self, PathKey};

pub fn is_descending(key: &PathKey) -> bool {
    #[cfg(feature = "pg18")]
    return key.pk_cmptype == pg_sys::CompareType::COMPARE_GT;
    #[cfg(not(feature = "pg18"))]
    return key.pk_strategy == pg_sys::BTGreaterStrategyNumber as i32;
}
