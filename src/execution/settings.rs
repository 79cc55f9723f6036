//! Settings of the vectorized executor, with the reasons for their defaults.

use crate::pg::server::guc::{boolean, int, text};
use orochi_simd::Level;
use pgrx::guc::{GucContext, GucEnum, GucFlags, GucSetting, PostgresGucEnum};
use std::ffi::c_void;

/// Highest SIMD instruction set that the kernels may use.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PostgresGucEnum)]
pub enum SimdLevel {
    /// The default: the best that the CPU supports.
    #[name = c"auto"]
    Auto,
    /// Up to AVX-512.
    #[name = c"avx512"]
    Avx512,
    /// Up to AVX2.
    #[name = c"avx2"]
    Avx2,
    /// Supported by every CPU of the architecture.
    #[name = c"baseline"]
    Baseline,
}

/// Lower it for benchmarks, or on CPUs that throttle under wide SIMD instructions.
static SIMD_LEVEL: GucSetting<SimdLevel> = GucSetting::<SimdLevel>::new(SimdLevel::Auto);
static ENABLE_COLUMNAR_SCAN: GucSetting<bool> = GucSetting::<bool>::new(true);
/// Off, because loading the library must not change an application's plans.
static ENABLE_HEAP_SCAN: GucSetting<bool> = GucSetting::<bool>::new(false);
static ENABLE_VECTORIZED_EXECUTION: GucSetting<bool> = GucSetting::<bool>::new(true);
static ENABLE_PARALLEL_QUERY: GucSetting<bool> = GucSetting::<bool>::new(true);
/// Vectorized scans rarely saturate more CPUs. `max_parallel_workers_per_gather` (default 2) is usually the tighter limit.
static PARALLEL_WORKERS: GucSetting<i32> = GucSetting::<i32>::new(4);

static QUERY_MEMORY_MB: GucSetting<i32> = GucSetting::<i32>::new(-1);

/// Defines the settings. Called once, from `_PG_init`.
pub fn init() {
    int(text(c"orochi.query_memory_mb", c"Memory that the vectorized nodes of all sessions may use beyond the default work_mem.", c"-1 selects a quarter of the memory that shared_buffers leaves. Sessions in which work_mem is set do not use it."), &QUERY_MEMORY_MB, -1..=i32::MAX, GucContext::Sighup, GucFlags::UNIT_MB);
    boolean(
        text(
            c"orochi.enable_columnar_scan",
            c"Enables the planner's use of columnar scans.",
            c"When off, columnar tables are read row by row, and columnstore indexes are not used.",
        ),
        &ENABLE_COLUMNAR_SCAN,
        GucContext::Userset,
    );
    boolean(
        text(
            c"orochi.enable_heap_scan",
            c"Enables vectorized scans of heap tables in all queries.",
            c"When off, only queries on columnar tables, hypertables or tables with a columnstore index use them.",
        ),
        &ENABLE_HEAP_SCAN,
        GucContext::Userset,
    );
    boolean(
        text(
            c"orochi.enable_vectorized_execution",
            c"Enables the planner's use of vectorized operators.",
            c"When off, PostgreSQL's row-at-a-time operators process columnar tables.",
        ),
        &ENABLE_VECTORIZED_EXECUTION,
        GucContext::Userset,
    );
    crate::pg::server::define_enum(
        (
            c"orochi.simd_level",
            c"Highest SIMD instruction set to use.",
            c"The best one that the CPU supports is used, up to this level.",
        ),
        &SIMD_LEVEL,
        GucContext::Userset,
        Some(assign_simd_level),
    );
    boolean(
        text(
            c"orochi.enable_parallel_query",
            c"Enables the planner's use of parallel columnar scans.",
            c"Does not affect index scans or scans of other tables.",
        ),
        &ENABLE_PARALLEL_QUERY,
        GucContext::Userset,
    );
    int(
        text(
            c"orochi.parallel_workers",
            c"Maximum number of parallel workers per columnar scan.",
            c"Also limited by max_parallel_workers_per_gather.",
        ),
        &PARALLEL_WORKERS,
        1..=64,
        GucContext::Userset,
        GucFlags::default(),
    );
}

extern "C-unwind" fn assign_simd_level(value: i32, _extra: *mut c_void) {
    orochi_simd::limit(match SimdLevel::from_ordinal(value) {
        SimdLevel::Baseline => Level::Baseline,
        SimdLevel::Avx2 => Level::Avx2,
        SimdLevel::Auto | SimdLevel::Avx512 => Level::Avx512,
    });
}

/// `orochi.enable_columnar_scan`.
pub fn enable_columnar_scan() -> bool {
    ENABLE_COLUMNAR_SCAN.get()
}

/// `orochi.enable_heap_scan`.
#[inline]
pub fn enable_heap_scan() -> bool {
    ENABLE_HEAP_SCAN.get()
}

/// `orochi.enable_vectorized_execution`.
pub fn enable_vectorized_execution() -> bool {
    ENABLE_VECTORIZED_EXECUTION.get()
}

/// `orochi.enable_parallel_query`.
pub fn enable_parallel_query() -> bool {
    ENABLE_PARALLEL_QUERY.get()
}

/// `orochi.query_memory_mb`; `None` if it depends on the machine.
pub fn query_memory_bytes() -> Option<usize> {
    usize::try_from(QUERY_MEMORY_MB.get()).ok().map(|megabytes| megabytes << 20)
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
