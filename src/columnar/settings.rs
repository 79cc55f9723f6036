//! Settings of columnar storage and the mover, with the reasons for their defaults.

use crate::pg::server::guc::{boolean, int, mebibytes, milliseconds, size, text};
use pgrx::guc::{GucContext, GucFlags, GucRegistry, GucSetting, PostgresGucEnum};
use std::time::Duration;

/// Block compression, applied after a stripe's encodings.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PostgresGucEnum)]
pub enum Compression {
    /// Encodings only.
    #[name = c"none"]
    None,
    /// Fast compression and decompression.
    #[name = c"lz4"]
    Lz4,
    /// The default: a better ratio, but slower writes. Uses `orochi.compression_level`.
    #[name = c"zstd"]
    Zstd,
}

/// For smaller writes, a stripe's overhead outweighs its savings.
static ROW_STORE_ROWS: GucSetting<i32> = GucSetting::<i32>::new(1_000);
/// 150,000 rows are 147 vectors: directories stay small, and a point lookup still decodes only one vector.
static STRIPE_ROW_LIMIT: GucSetting<i32> = GucSetting::<i32>::new(150_000);
/// Fits a full stripe of about 50 columns.
static WRITE_BUFFER_MB: GucSetting<i32> = GucSetting::<i32>::new(64);
/// Two workers parallelize most of a load while the leader splits lines, and leave six of the default eight worker slots free.
static COPY_WORKERS: GucSetting<i32> = GucSetting::<i32>::new(2);
/// Encodings handle numbers and repeated values. That leaves strings, which ZSTD compresses much better than LZ4.
static COMPRESSION: GucSetting<Compression> = GucSetting::<Compression>::new(Compression::Zstd);
/// ZSTD's own default.
static COMPRESSION_LEVEL: GucSetting<i32> = GucSetting::<i32>::new(3);
/// Fits a few thousand stripe directories and the decoded vectors of an OLTP working set.
static CACHE_SIZE_MB: GucSetting<i32> = GucSetting::<i32>::new(64);
/// Outlasts the pauses between the queries of one report.
static CACHE_IDLE_TIMEOUT_MS: GucSetting<i32> = GucSetting::<i32>::new(5_000);
/// Scales with `shared_buffers`, as a proxy for available memory.
static SHARED_CACHE_MB: GucSetting<i32> = GucSetting::<i32>::new(-1);
static MOVER_ENABLED: GucSetting<bool> = GucSetting::<bool>::new(true);
/// Keeps the row store small, at the cost of one cheap poll per second in an idle database.
static MOVER_NAPTIME_MS: GucSetting<i32> = GucSetting::<i32>::new(1_000);
/// Eight vectors: large enough to encode well, and small enough to delete within the lock target.
static MOVER_BATCH_ROWS: GucSetting<i32> = GucSetting::<i32>::new(8_192);
/// Leaves a margin below the mover's 50 ms budget for row locks.
static MOVER_LOCK_TARGET_MS: GucSetting<i32> = GucSetting::<i32>::new(30);
/// Off, so that a query without a time predicate does not read frozen chunks by accident.
static READ_FROZEN: GucSetting<bool> = GucSetting::<bool>::new(false);
static ENABLE_JSON_SUBCOLUMNS: GucSetting<bool> = GucSetting::<bool>::new(true);
/// Over a minute of work for the mover, which suggests that it is overloaded or blocked.
static BACKLOG_WARN_ROWS: GucSetting<i32> = GucSetting::<i32>::new(10_000_000);
/// Twice the warning threshold, so that the warning precedes backpressure.
static BACKLOG_LIMIT_ROWS: GucSetting<i32> = GucSetting::<i32>::new(20_000_000);

/// Defines the settings. Called once, from `_PG_init`.
pub fn init() {
    int(
        text(
            c"orochi.row_store_rows",
            c"Rows that a statement writes to the row store before it switches to stripes.",
            c"0 writes every row of an INSERT or COPY into stripes.",
        ),
        &ROW_STORE_ROWS,
        0..=1_000_000,
        GucContext::Userset,
        GucFlags::default(),
    );
    int(
        text(
            c"orochi.stripe_row_limit",
            c"Maximum number of rows per stripe.",
            c"A size limit can close a stripe earlier.",
        ),
        &STRIPE_ROW_LIMIT,
        1_000..=1_000_000,
        GucContext::Userset,
        GucFlags::default(),
    );
    int(
        text(
            c"orochi.write_buffer_mb",
            c"Per-session memory for writing stripes.",
            c"Shared by all tables that the session writes to.",
        ),
        &WRITE_BUFFER_MB,
        1..=4_096,
        GucContext::Userset,
        GucFlags::UNIT_MB,
    );
    int(
        text(
            c"orochi.copy_workers",
            c"Maximum number of parallel workers per COPY into a columnar table.",
            c"They count against max_parallel_workers. 0 disables parallel COPY.",
        ),
        &COPY_WORKERS,
        0..=64,
        GucContext::Userset,
        GucFlags::default(),
    );
    GucRegistry::define_enum_guc(
        c"orochi.compression",
        c"Block compression method for new stripes.",
        c"Dictionary, bit-packing and other encodings always apply.",
        &COMPRESSION,
        GucContext::Userset,
        GucFlags::default(),
    );
    int(
        text(
            c"orochi.compression_level",
            c"Compression level for new stripes.",
            c"Applies only to zstd. Higher levels compress better and write more slowly.",
        ),
        &COMPRESSION_LEVEL,
        1..=19,
        GucContext::Userset,
        GucFlags::default(),
    );
    int(
        text(
            c"orochi.cache_size_mb",
            c"Size of the per-session columnar cache.",
            c"An LRU cache of stripe directories, decoded vectors and quantized embeddings.",
        ),
        &CACHE_SIZE_MB,
        1..=65_536,
        GucContext::Userset,
        GucFlags::UNIT_MB,
    );
    int(
        text(
            c"orochi.cache_idle_timeout_ms",
            c"Time without use after which a session frees the decoded data in its columnar cache.",
            c"0 keeps it until the session ends.",
        ),
        &CACHE_IDLE_TIMEOUT_MS,
        0..=i32::MAX,
        GucContext::Userset,
        GucFlags::UNIT_MS,
    );
    // Defining a PGC_POSTMASTER setting after startup is a FATAL error.
    if crate::pg::server::preloading() {
        int(
            text(
                c"orochi.shared_cache_mb",
                c"Size of the shared cache of decompressed vectors for lookups and repeated scans.",
                c"-1 uses 1/8 of shared_buffers. 0 disables it.",
            ),
            &SHARED_CACHE_MB,
            -1..=1_048_576,
            GucContext::Postmaster,
            GucFlags::UNIT_MB,
        );
    }
    boolean(
        text(
            c"orochi.read_frozen",
            c"Allows reading frozen chunks.",
            c"When off, reading frozen data is an error. Pruned chunks and stripes are not read.",
        ),
        &READ_FROZEN,
        GucContext::Userset,
    );
    boolean(
        text(
            c"orochi.enable_json_subcolumns",
            c"Stores frequent paths of jsonb columns as subcolumns in new stripes.",
            c"When off, new stripes store whole documents. Existing stripes are unaffected.",
        ),
        &ENABLE_JSON_SUBCOLUMNS,
        GucContext::Userset,
    );
    boolean(
        text(
            c"orochi.mover_enabled",
            c"Enables the background mover, which converts rows in the row store to stripes.",
            c"When off, the row store grows until the mover is enabled again.",
        ),
        &MOVER_ENABLED,
        GucContext::Sighup,
    );
    int(
        text(c"orochi.mover_naptime_ms", c"Delay between mover runs in a database.", c"Skipped while work remains."),
        &MOVER_NAPTIME_MS,
        10..=3_600_000,
        GucContext::Sighup,
        GucFlags::UNIT_MS,
    );
    int(
        text(
            c"orochi.mover_batch_rows",
            c"Maximum number of rows per mover transaction.",
            c"The batch shrinks when deleting its rows takes longer than orochi.mover_lock_target_ms.",
        ),
        &MOVER_BATCH_ROWS,
        64..=1_000_000,
        GucContext::Sighup,
        GucFlags::default(),
    );
    int(
        text(
            c"orochi.mover_lock_target_ms",
            c"Target duration of the mover's row locks.",
            c"The batch size adapts to it.",
        ),
        &MOVER_LOCK_TARGET_MS,
        1..=10_000,
        GucContext::Sighup,
        GucFlags::UNIT_MS,
    );
    int(
        text(
            c"orochi.backlog_warn_rows",
            c"Row store backlog of a table above which health() warns.",
            c"A growing backlog means that the mover is disabled, blocked or too slow.",
        ),
        &BACKLOG_WARN_ROWS,
        1..=i32::MAX,
        GucContext::Sighup,
        GucFlags::default(),
    );
    int(
        text(
            c"orochi.backlog_limit_rows",
            c"Row store backlog of a table above which writes are throttled.",
            c"The delay per statement reaches 100 ms at twice the limit. 0 disables backpressure.",
        ),
        &BACKLOG_LIMIT_ROWS,
        0..=i32::MAX,
        GucContext::Sighup,
        GucFlags::default(),
    );
}

/// `orochi.row_store_rows`.
pub fn row_store_rows() -> usize {
    size(&ROW_STORE_ROWS)
}

/// `orochi.stripe_row_limit`.
pub fn stripe_row_limit() -> usize {
    size(&STRIPE_ROW_LIMIT)
}

/// `orochi.write_buffer_mb`, in bytes.
pub fn write_buffer_bytes() -> usize {
    mebibytes(&WRITE_BUFFER_MB)
}

/// `orochi.copy_workers`; 0 disables parallel COPY.
pub fn copy_workers() -> usize {
    size(&COPY_WORKERS)
}

/// `orochi.compression`.
pub fn compression() -> Compression {
    COMPRESSION.get()
}

/// `orochi.compression_level`: 1 to 19.
pub fn compression_level() -> i32 {
    COMPRESSION_LEVEL.get()
}

/// `orochi.cache_size_mb`, in bytes.
pub fn cache_size_bytes() -> usize {
    mebibytes(&CACHE_SIZE_MB)
}

/// `orochi.cache_idle_timeout_ms`; zero disables it.
pub fn cache_idle_timeout() -> Duration {
    milliseconds(&CACHE_IDLE_TIMEOUT_MS)
}

/// `orochi.shared_cache_mb`, in bytes.
#[inline]
pub fn shared_cache_bytes() -> usize {
    let eighth = || (crate::pg::server::shared_buffers() / 8) >> 20;
    usize::try_from(SHARED_CACHE_MB.get()).unwrap_or_else(|_| eighth()) << 20
}

/// `orochi.read_frozen`.
pub fn read_frozen() -> bool {
    READ_FROZEN.get()
}

/// `orochi.enable_json_subcolumns`.
pub fn enable_json_subcolumns() -> bool {
    ENABLE_JSON_SUBCOLUMNS.get()
}

/// `orochi.mover_enabled`.
pub fn mover_enabled() -> bool {
    MOVER_ENABLED.get()
}

/// `orochi.mover_naptime_ms`.
pub fn mover_naptime() -> Duration {
    milliseconds(&MOVER_NAPTIME_MS)
}

/// `orochi.mover_batch_rows`.
pub fn mover_batch_rows() -> usize {
    size(&MOVER_BATCH_ROWS)
}

/// `orochi.mover_lock_target_ms`.
pub fn mover_lock_target() -> Duration {
    milliseconds(&MOVER_LOCK_TARGET_MS)
}

/// `orochi.backlog_warn_rows`.
pub fn backlog_warn_rows() -> u64 {
    size(&BACKLOG_WARN_ROWS) as u64
}

/// `orochi.backlog_limit_rows`; 0 means no limit.
pub fn backlog_limit_rows() -> u64 {
    size(&BACKLOG_LIMIT_ROWS) as u64
}

#[cfg(any(test, feature = "pg_test"))]
#[pgrx::pg_schema]
#[allow(clippy::expect_used, reason = "tests may panic")]
mod tests {
    use super::*;
    use pgrx::prelude::*;

    fn set(name: &str, value: &str) {
        Spi::run(&format!("SET {name} = {value}")).expect("SET");
    }

    #[pg_test]
    fn defaults() {
        assert_eq!((row_store_rows(), stripe_row_limit()), (1_000, 150_000));
        assert_eq!((write_buffer_bytes(), cache_size_bytes()), (64 << 20, 64 << 20));
        assert_eq!(copy_workers(), 2);
        assert_eq!((compression(), compression_level()), (Compression::Zstd, 3));
        assert!(mover_enabled());
        assert_eq!((mover_naptime(), mover_lock_target()), (Duration::from_secs(1), Duration::from_millis(30)));
        assert_eq!((mover_batch_rows(), backlog_warn_rows()), (8_192, 10_000_000));
        assert_eq!(backlog_limit_rows(), 20_000_000);
        assert_eq!(crate::workers::settings::worker_heartbeat_timeout(), Duration::from_secs(5));
    }

    #[pg_test]
    fn accessors_follow_the_settings() {
        set("orochi.row_store_rows", "0");
        set("orochi.stripe_row_limit", "1000");
        set("orochi.write_buffer_mb", "'1GB'");
        set("orochi.cache_size_mb", "2");
        set("orochi.copy_workers", "0");
        set("orochi.compression", "zstd");
        set("orochi.compression_level", "19");
        assert_eq!((row_store_rows(), stripe_row_limit()), (0, 1_000));
        assert_eq!((write_buffer_bytes(), cache_size_bytes()), (1 << 30, 2 << 20));
        assert_eq!((compression(), compression_level()), (Compression::Zstd, 19));
        assert_eq!(copy_workers(), 0);
    }

    #[pg_test(error = "999 is outside the valid range for parameter \"orochi.stripe_row_limit\" (1000 .. 1000000)")]
    fn bounds_are_checked() {
        set("orochi.stripe_row_limit", "999");
    }

    #[pg_test(error = "parameter \"orochi.mover_naptime_ms\" cannot be changed now")]
    fn worker_settings_come_from_the_file() {
        set("orochi.mover_naptime_ms", "10");
    }

    #[pg_test(error = "invalid configuration parameter name \"orochi.nothing\"")]
    fn the_prefix_is_reserved() {
        set("orochi.nothing", "1");
    }
}
