//! PostgreSQL's cost constants and planner switches.

use crate::pg_sys;

macro_rules! settings {
    ($($name:ident: $type:ty,)*) => {$(
        #[inline]
        pub fn $name() -> $type {
            // SAFETY: copies a setting, which only this process's main thread changes.
            unsafe { pg_sys::$name }
        }
    )*};
}

settings! {
    cpu_operator_cost: f64,
    cpu_tuple_cost: f64,
    seq_page_cost: f64,
    random_page_cost: f64,
    parallel_setup_cost: f64,
    jit_above_cost: f64,
    max_parallel_workers_per_gather: i32,
    parallel_leader_participation: bool,
    enable_hashjoin: bool,
    enable_indexscan: bool,
    enable_nestloop: bool,
    enable_partitionwise_aggregate: bool,
    enable_partitionwise_join: bool,
    enable_seqscan: bool,
    enable_sort: bool,
}

/// Rounds a row estimate to a finite integer of at least 1.
pub fn clamp_rows(rows: f64) -> f64 {
    // SAFETY: arithmetic that accepts any number.
    unsafe { pg_sys::clamp_row_est(rows) }
}
