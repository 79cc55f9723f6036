//! Settings of the vectorized executor, with the reasons for their defaults.

use crate::pg::server::guc::{boolean, int, text};
use crate::simd::{self, Level};
use pgrx::guc::{GucContext, GucEnum, GucFlags, GucSetting, PostgresGucEnum};
use std::ffi::c_void;

/// Instructions that loops over columns may use.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PostgresGucEnum)]
pub enum SimdLevel {
    /// The best that the processor has; the default.
    #[name = c"auto"]
    Auto,
    /// Up to AVX-512.
    #[name = c"avx512"]
    Avx512,
    /// Up to AVX2.
    #[name = c"avx2"]
    Avx2,
    /// What every processor of the architecture has.
    #[name = c"baseline"]
    Baseline,
}

/// Lowered to compare, and on processors that are slowed down by their widest registers.
static SIMD_LEVEL: GucSetting<SimdLevel> = GucSetting::<SimdLevel>::new(SimdLevel::Auto);
static ENABLE_COLUMNAR_SCAN: GucSetting<bool> = GucSetting::<bool>::new(true);
static ENABLE_VECTORIZED_EXECUTION: GucSetting<bool> = GucSetting::<bool>::new(true);
static ENABLE_PARALLEL_QUERY: GucSetting<bool> = GucSetting::<bool>::new(true);
/// A scan of batches keeps few processors busy for long; `max_parallel_workers_per_gather`, 2 by default, is the lower limit unless it is raised.
static PARALLEL_WORKERS: GucSetting<i32> = GucSetting::<i32>::new(4);

/// Defines the settings. Called once, from `_PG_init`.
pub fn init() {
    boolean(
        text(
            c"orochi.enable_columnar_scan",
            c"Enables the planner's use of columnar scans.",
            c"When off, columnar tables are read row by row.",
        ),
        &ENABLE_COLUMNAR_SCAN,
        GucContext::Userset,
    );
    boolean(
        text(
            c"orochi.enable_vectorized_execution",
            c"Enables the planner's use of operators that work on batches of rows.",
            c"When off, rows of columnar tables are aggregated one by one, by PostgreSQL's own operators.",
        ),
        &ENABLE_VECTORIZED_EXECUTION,
        GucContext::Userset,
    );
    crate::pg::server::define_enum(
        (
            c"orochi.simd_level",
            c"Instructions that loops over columns may use.",
            c"They use the best that the processor has, but none above this level.",
        ),
        &SIMD_LEVEL,
        GucContext::Userset,
        Some(assign_simd_level),
    );
    boolean(
        text(
            c"orochi.enable_parallel_query",
            c"Enables the planner's use of columnar scans that parallel workers share.",
            c"When off, only other tables' scans and index scans are divided among workers.",
        ),
        &ENABLE_PARALLEL_QUERY,
        GucContext::Userset,
    );
    int(
        text(
            c"orochi.parallel_workers",
            c"Most parallel workers that are planned for a scan of a columnar table.",
            c"max_parallel_workers_per_gather limits them, too.",
        ),
        &PARALLEL_WORKERS,
        1..=64,
        GucContext::Userset,
        GucFlags::default(),
    );
}

extern "C-unwind" fn assign_simd_level(value: i32, _extra: *mut c_void) {
    simd::limit(match SimdLevel::from_ordinal(value) {
        SimdLevel::Baseline => Level::Baseline,
        SimdLevel::Avx2 => Level::Avx2,
        SimdLevel::Auto | SimdLevel::Avx512 => Level::Avx512,
    });
}

/// `orochi.enable_columnar_scan`.
pub fn enable_columnar_scan() -> bool {
    ENABLE_COLUMNAR_SCAN.get()
}

/// `orochi.enable_vectorized_execution`.
pub fn enable_vectorized_execution() -> bool {
    ENABLE_VECTORIZED_EXECUTION.get()
}

/// `orochi.enable_parallel_query`.
pub fn enable_parallel_query() -> bool {
    ENABLE_PARALLEL_QUERY.get()
}

/// `orochi.parallel_workers`.
pub fn parallel_workers() -> i32 {
    PARALLEL_WORKERS.get()
}

#[cfg(any(test, feature = "pg_test"))]
#[pgrx::pg_schema]
#[allow(clippy::expect_used, reason = "a test may stop at the first surprise")]
mod tests {
    use super::*;
    use pgrx::prelude::*;

    #[pg_test]
    fn columnar_scan_follows_its_setting() {
        assert!(enable_columnar_scan());
        Spi::run("SET orochi.enable_columnar_scan = off").expect("SET");
        assert!(!enable_columnar_scan());
    }
}
