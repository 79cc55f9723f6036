//! Every setting (GUC) of Orochi, with its unit, bounds, context and default, and the reason for them.
//!
//! Contexts: `Userset` for what concerns one session's statements, `Sighup` for what the background workers
//! obey. Nothing needs a restart. The prefix `orochi` is reserved, so a misspelt setting is an error rather than
//! a placeholder that nobody reads.

use crate::simd::{self, Level};
use pgrx::guc::{GucContext, GucEnum, GucFlags, GucRegistry, GucSetting, PostgresGucEnum};
use std::ffi::{CStr, c_void};
use std::sync::OnceLock;
use std::thread::available_parallelism;
use std::time::Duration;

/// Block compression that goes on top of a stripe's encodings.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PostgresGucEnum)]
pub enum Compression {
    /// Encodings only.
    #[name = c"none"]
    None,
    /// Fast in both directions.
    #[name = c"lz4"]
    Lz4,
    /// Smaller, slower to write; obeys `orochi.compression_level`; the default.
    #[name = c"zstd"]
    Zstd,
}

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

/// Statements of up to this many rows are small writes, for which a stripe would cost more than it saves.
static ROW_STORE_ROWS: GucSetting<i32> = GucSetting::<i32>::new(1_000);
/// 150,000 rows are 147 vectors: directories stay small, and a point lookup decodes one vector all the same.
static STRIPE_ROW_LIMIT: GucSetting<i32> = GucSetting::<i32>::new(150_000);
/// Enough for a full stripe of some 50 columns; a backend shares it among the tables it loads.
static WRITE_BUFFER_MB: GucSetting<i32> = GucSetting::<i32>::new(64);
/// Two workers beside the session, which reads and splits lines: most of a load is then done at once, and a default server, with eight
/// worker processes for everything, keeps the greater part of them.
static COPY_WORKERS: GucSetting<i32> = GucSetting::<i32>::new(2);
/// Numbers and what repeats are encoded, so that compression is left with texts, of which ZSTD makes much less than LZ4.
static COMPRESSION: GucSetting<Compression> = GucSetting::<Compression>::new(Compression::Zstd);
/// ZSTD's own default.
static COMPRESSION_LEVEL: GucSetting<i32> = GucSetting::<i32>::new(3);
/// Holds the directories of some thousand stripes and the decoded vectors of an OLTP working set.
static CACHE_SIZE_MB: GucSetting<i32> = GucSetting::<i32>::new(64);
/// Grows with the buffer pool, by which people say how much memory there is.
static SHARED_CACHE_MB: GucSetting<i32> = GucSetting::<i32>::new(-1);
/// A day: some hundred chunks hold most of what is asked for, and a chunk's indexes fit in memory.
static CHUNK_TIME_INTERVAL_HOURS: GucSetting<i32> = GucSetting::<i32>::new(24);
/// The numbers of shards that a table may have.
pub const SHARD_COUNTS: std::ops::RangeInclusive<i32> = 1..=1024;
/// Enough to spread over a dozen nodes, and few enough for plans that look at all of them.
static DEFAULT_SHARD_COUNT: GucSetting<i32> = GucSetting::<i32>::new(32);
/// Nodes admit as many sessions as their max_connections say, so that is where the number comes from.
static MAX_NODE_CONNECTIONS: GucSetting<i32> = GucSetting::<i32>::new(0);
/// A wrong sum is worse than a slower one.
static CONSISTENT_READS: GucSetting<bool> = GucSetting::<bool>::new(true);
static ENABLE_DDL_PROPAGATION: GucSetting<bool> = GucSetting::<bool>::new(true);
/// A dump that lacks rows is found out when it is needed.
static DUMP_OWN_SHARDS: GucSetting<bool> = GucSetting::<bool>::new(false);
/// A month of runs tells what is usual for a job.
static JOB_HISTORY_DAYS: GucSetting<i32> = GucSetting::<i32>::new(30);
/// Half of the worker processes that a server has by default.
static MAX_RUNNING_JOBS: GucSetting<i32> = GucSetting::<i32>::new(4);
/// What is written to again is mostly of the last day.
static HOT_THRESHOLD_HOURS: GucSetting<i32> = GucSetting::<i32>::new(24);
static WARM_THRESHOLD_DAYS: GucSetting<i32> = GucSetting::<i32>::new(7);
/// A quarter: what is older is read now and then.
static COLD_THRESHOLD_DAYS: GucSetting<i32> = GucSetting::<i32>::new(90);
/// Statements fail on what is frozen, so somebody has to ask for it.
static FROZEN_THRESHOLD_DAYS: GucSetting<i32> = GucSetting::<i32>::new(-1);
static MOVER_ENABLED: GucSetting<bool> = GucSetting::<bool>::new(true);
/// A second keeps the row store short and costs an idle database one cheap look.
static MOVER_NAPTIME_MS: GucSetting<i32> = GucSetting::<i32>::new(1_000);
/// Eight vectors: enough for the encodings to pay, and deleted well within the lock target.
static MOVER_BATCH_ROWS: GucSetting<i32> = GucSetting::<i32>::new(8_192);
/// Leaves room below the 50 ms that the mover may hold row locks.
static MOVER_LOCK_TARGET_MS: GucSetting<i32> = GucSetting::<i32>::new(30);
/// Detection, signal and restart then fit in 10 seconds.
static WORKER_HEARTBEAT_TIMEOUT_MS: GucSetting<i32> = GucSetting::<i32>::new(5_000);
/// Lowered to compare, and on processors that are slowed down by their widest registers.
static SIMD_LEVEL: GucSetting<SimdLevel> = GucSetting::<SimdLevel>::new(SimdLevel::Auto);
/// What has been frozen is to be left alone by reports that forget to limit their time.
static READ_FROZEN: GucSetting<bool> = GucSetting::<bool>::new(false);
static ENABLE_COLUMNAR_SCAN: GucSetting<bool> = GucSetting::<bool>::new(true);
static ENABLE_VECTORIZED_EXECUTION: GucSetting<bool> = GucSetting::<bool>::new(true);
static ENABLE_JOINED_SUBQUERIES: GucSetting<bool> = GucSetting::<bool>::new(true);
static ENABLE_PARALLEL_QUERY: GucSetting<bool> = GucSetting::<bool>::new(true);
/// A scan of batches keeps few processors busy for long; `max_parallel_workers_per_gather`, 2 by default, is the lower limit unless it is raised.
static PARALLEL_WORKERS: GucSetting<i32> = GucSetting::<i32>::new(4);
/// 0: as many as the operating system says.
static PROCESSORS: GucSetting<i32> = GucSetting::<i32>::new(0);
/// More than the mover handles in a minute or so: it cannot keep up, or something holds it back.
static BACKLOG_WARN_ROWS: GucSetting<i32> = GucSetting::<i32>::new(10_000_000);

/// Longer than most reports and dumps take.
static OLD_SNAPSHOT_WARN_MS: GucSetting<i32> = GucSetting::<i32>::new(3_600_000);
/// Twice what is warned about: writers are slowed down when nobody has seen to the warning.
static BACKLOG_LIMIT_ROWS: GucSetting<i32> = GucSetting::<i32>::new(20_000_000);

/// Name and descriptions of a setting.
struct Text {
    name: &'static CStr,
    short: &'static CStr,
    long: &'static CStr,
}

const fn text(name: &'static CStr, short: &'static CStr, long: &'static CStr) -> Text {
    Text { name, short, long }
}

fn int(
    text: Text,
    setting: &'static GucSetting<i32>,
    bounds: std::ops::RangeInclusive<i32>,
    context: GucContext,
    unit: GucFlags,
) {
    let (low, high) = bounds.into_inner();
    GucRegistry::define_int_guc(text.name, text.short, text.long, setting, low, high, context, unit);
}

fn boolean(text: Text, setting: &'static GucSetting<bool>, context: GucContext) {
    GucRegistry::define_bool_guc(text.name, text.short, text.long, setting, context, GucFlags::default());
}

/// Defines every setting but those that subsystems define themselves. Once, in `_PG_init`.
pub fn init() {
    define_storage();
    define_execution();
    define_hypertables();
    define_cluster();
    define_tiers();
    define_mover();
    define_workers();
    // Sessions then need not ask the operating system.
    found_processors();
}

fn define_storage() {
    use GucContext::Userset;
    let plain = GucFlags::default();
    int(
        text(
            c"orochi.row_store_rows",
            c"Rows of a statement that go to the row store before stripes are written.",
            c"0 writes every row of an INSERT or COPY into stripes.",
        ),
        &ROW_STORE_ROWS,
        0..=1_000_000,
        Userset,
        plain,
    );
    int(
        text(c"orochi.stripe_row_limit", c"Rows at which a stripe is closed.", c"Stripes also close by size."),
        &STRIPE_ROW_LIMIT,
        1_000..=1_000_000,
        Userset,
        plain,
    );
    int(
        text(
            c"orochi.write_buffer_mb",
            c"Memory for rows that wait to be written as stripes.",
            c"All tables that a session writes to share it.",
        ),
        &WRITE_BUFFER_MB,
        1..=4_096,
        Userset,
        GucFlags::UNIT_MB,
    );
    int(
        text(
            c"orochi.copy_workers",
            c"Parallel workers that a COPY into a columnar table may use.",
            c"They are taken from max_parallel_workers. 0 means that COPY does all by itself.",
        ),
        &COPY_WORKERS,
        0..=64,
        Userset,
        plain,
    );
    GucRegistry::define_enum_guc(
        c"orochi.compression",
        c"Block compression of new stripes.",
        c"Encodings such as dictionaries and bit-packing apply in any case.",
        &COMPRESSION,
        Userset,
        plain,
    );
    int(
        text(
            c"orochi.compression_level",
            c"Level of ZSTD compression of new stripes.",
            c"Higher is smaller and slower to write. Other compressions have no levels.",
        ),
        &COMPRESSION_LEVEL,
        1..=19,
        Userset,
        plain,
    );
    int(
        text(
            c"orochi.cache_size_mb",
            c"Memory of a session for stripe directories and decoded vectors.",
            c"The least recently used go first.",
        ),
        &CACHE_SIZE_MB,
        1..=65_536,
        Userset,
        GucFlags::UNIT_MB,
    );
    // A session that defines such a setting is ended.
    if crate::pg::server::preloading() {
        int(
            text(
                c"orochi.shared_cache_mb",
                c"Shared memory for decoded vectors of which single rows are read.",
                c"-1 is an eighth of shared_buffers.",
            ),
            &SHARED_CACHE_MB,
            -1..=1_048_576,
            GucContext::Postmaster,
            GucFlags::UNIT_MB,
        );
    }
}

fn define_execution() {
    use GucContext::Userset;
    boolean(
        text(
            c"orochi.read_frozen",
            c"Lets statements read frozen chunks.",
            c"When off, reading their values is an error. What is passed over by its time or its bounds does not count.",
        ),
        &READ_FROZEN,
        Userset,
    );
    boolean(
        text(
            c"orochi.enable_columnar_scan",
            c"Enables the planner's use of columnar scans.",
            c"When off, columnar tables are read row by row.",
        ),
        &ENABLE_COLUMNAR_SCAN,
        Userset,
    );
    boolean(
        text(
            c"orochi.enable_vectorized_execution",
            c"Enables the planner's use of operators that work on batches of rows.",
            c"When off, rows of columnar tables are aggregated one by one, by PostgreSQL's own operators.",
        ),
        &ENABLE_VECTORIZED_EXECUTION,
        Userset,
    );
    boolean(
        text(
            c"orochi.enable_joined_subqueries",
            c"Enables the planner's use of joins in place of correlated aggregates.",
            c"When off, an aggregate that depends on a row of the query around it is computed for each such row.",
        ),
        &ENABLE_JOINED_SUBQUERIES,
        Userset,
    );
    crate::pg::server::define_enum(
        (
            c"orochi.simd_level",
            c"Instructions that loops over columns may use.",
            c"They use the best that the processor has, but none above this level.",
        ),
        &SIMD_LEVEL,
        Userset,
        Some(assign_simd_level),
    );
    boolean(
        text(
            c"orochi.enable_parallel_query",
            c"Enables the planner's use of columnar scans that parallel workers share.",
            c"When off, only other tables' scans and index scans are divided among workers.",
        ),
        &ENABLE_PARALLEL_QUERY,
        Userset,
    );
    int(
        text(
            c"orochi.parallel_workers",
            c"Most parallel workers that are planned for a scan of a columnar table.",
            c"max_parallel_workers_per_gather limits them, too.",
        ),
        &PARALLEL_WORKERS,
        1..=64,
        Userset,
        GucFlags::default(),
    );
    int(
        text(
            c"orochi.processors",
            c"Processors that a parallel scan of a columnar table may count on.",
            c"No more processes are planned for it. 0 means those that the operating system gives to the server.",
        ),
        &PROCESSORS,
        0..=1024,
        Userset,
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

fn define_tiers() {
    let ages = [
        (
            text(
                c"orochi.hot_threshold_hours",
                c"Hours for which tiering policies leave a chunk alone.",
                c"They count from the end of the chunk's time, whatever the other thresholds say.",
            ),
            &HOT_THRESHOLD_HOURS,
            0,
        ),
        (
            text(
                c"orochi.warm_threshold_days",
                c"Days after which tiering policies make a chunk columnar.",
                c"They count from the end of the chunk's time.",
            ),
            &WARM_THRESHOLD_DAYS,
            0,
        ),
        (
            text(
                c"orochi.cold_threshold_days",
                c"Days after which tiering policies move a chunk to the object store.",
                c"-1 means never.",
            ),
            &COLD_THRESHOLD_DAYS,
            -1,
        ),
        (
            text(
                c"orochi.frozen_threshold_days",
                c"Days after which tiering policies freeze a chunk.",
                c"-1 means never.",
            ),
            &FROZEN_THRESHOLD_DAYS,
            -1,
        ),
    ];
    for (text, setting, least) in ages {
        int(text, setting, least..=1_000_000, GucContext::Userset, GucFlags::default());
    }
}

fn define_hypertables() {
    int(
        text(
            c"orochi.chunk_time_interval_hours",
            c"Hours that a chunk of a new hypertable spans.",
            c"It counts when create_hypertable() is called without an interval.",
        ),
        &CHUNK_TIME_INTERVAL_HOURS,
        1..=87_600,
        GucContext::Userset,
        GucFlags::default(),
    );
    int(
        text(
            c"orochi.job_history_days",
            c"Days after which a job's runs are forgotten.",
            c"Older ones are deleted from orochi.job_runs when the job has run again.",
        ),
        &JOB_HISTORY_DAYS,
        1..=36_500,
        GucContext::Sighup,
        GucFlags::default(),
    );
    int(
        text(
            c"orochi.max_running_jobs",
            c"Jobs that run at the same time in a database.",
            c"Each needs one of max_worker_processes. The last free place is kept for an owner who has no job running.",
        ),
        &MAX_RUNNING_JOBS,
        1..=1_000,
        GucContext::Sighup,
        GucFlags::default(),
    );
}

fn define_cluster() {
    boolean(
        text(
            c"orochi.consistent_reads",
            c"Has queries that read several nodes see all of a distributed transaction or nothing of it.",
            c"When off, each node takes a snapshot of its own when it is asked.",
        ),
        &CONSISTENT_READS,
        GucContext::Userset,
    );
    boolean(
        text(
            c"orochi.enable_ddl_propagation",
            c"Has all nodes execute statements about schemas, types, functions, views, roles and rights.",
            c"When off, they are for the node that takes them. Statements about distributed tables are for all in any case.",
        ),
        &ENABLE_DDL_PROPAGATION,
        GucContext::Userset,
    );
    boolean(
        text(
            c"orochi.dump_own_shards",
            c"Lets pg_dump write the shards of this node though others lie elsewhere.",
            c"When off, it fails rather than write a part of a distributed table.",
        ),
        &DUMP_OWN_SHARDS,
        GucContext::Userset,
    );
    int(
        text(
            c"orochi.default_shard_count",
            c"Shards of a new distributed table.",
            c"It counts when create_distributed_table() is called without a number.",
        ),
        &DEFAULT_SHARD_COUNT,
        SHARD_COUNTS,
        GucContext::Userset,
        GucFlags::default(),
    );
    int(
        text(
            c"orochi.max_node_connections",
            c"Connections that sessions of this server have to another node at a time.",
            c"Further sessions wait. 0: the nodes' share of half of max_connections.",
        ),
        &MAX_NODE_CONNECTIONS,
        0..=10_000,
        GucContext::Sighup,
        GucFlags::default(),
    );
}

fn define_mover() {
    use GucContext::Sighup;
    boolean(
        text(
            c"orochi.mover_enabled",
            c"Moves rows from the row store into stripes in the background.",
            c"When off, the row store grows until the mover is enabled again.",
        ),
        &MOVER_ENABLED,
        Sighup,
    );
    int(
        text(
            c"orochi.mover_naptime_ms",
            c"Time between two runs of the mover in a database.",
            c"A run that leaves work is followed at once.",
        ),
        &MOVER_NAPTIME_MS,
        10..=3_600_000,
        Sighup,
        GucFlags::UNIT_MS,
    );
    int(
        text(
            c"orochi.mover_batch_rows",
            c"Largest number of rows that the mover moves in one transaction.",
            c"The batch shrinks when deleting its rows takes longer than orochi.mover_lock_target_ms.",
        ),
        &MOVER_BATCH_ROWS,
        64..=1_000_000,
        Sighup,
        GucFlags::default(),
    );
    int(
        text(
            c"orochi.mover_lock_target_ms",
            c"Time for which the mover may hold row locks.",
            c"The batch size adapts to it.",
        ),
        &MOVER_LOCK_TARGET_MS,
        1..=10_000,
        Sighup,
        GucFlags::UNIT_MS,
    );
    int(
        text(
            c"orochi.backlog_warn_rows",
            c"Rows waiting in the row store of a table above which health() warns.",
            c"A backlog that keeps growing means that the mover is off, held back or too slow.",
        ),
        &BACKLOG_WARN_ROWS,
        1..=i32::MAX,
        Sighup,
        GucFlags::default(),
    );
    int(
        text(
            c"orochi.backlog_limit_rows",
            c"Rows waiting in the row store of a table above which statements that write to it are delayed.",
            c"The delay of a statement grows to 100 ms at twice the limit. 0 means no limit.",
        ),
        &BACKLOG_LIMIT_ROWS,
        0..=i32::MAX,
        Sighup,
        GucFlags::default(),
    );
}

fn define_workers() {
    int(
        text(
            c"orochi.old_snapshot_warn_ms",
            c"Age above which health() warns of what keeps deleted rows.",
            c"These are transactions, prepared ones included, replication slots, and queries on standbys.",
        ),
        &OLD_SNAPSHOT_WARN_MS,
        1_000..=i32::MAX,
        GucContext::Sighup,
        GucFlags::UNIT_MS,
    );
    int(
        text(
            c"orochi.worker_heartbeat_timeout_ms",
            c"Time without a sign of life after which a background worker is restarted.",
            c"A worker gives a sign of life every second, whatever it does.",
        ),
        &WORKER_HEARTBEAT_TIMEOUT_MS,
        2_000..=600_000,
        GucContext::Sighup,
        GucFlags::UNIT_MS,
    );
}

/// A setting whose lower bound is not negative, as a size.
fn size(setting: &GucSetting<i32>) -> usize {
    usize::try_from(setting.get()).unwrap_or(0)
}

fn mebibytes(setting: &GucSetting<i32>) -> usize {
    size(setting) << 20
}

fn milliseconds(setting: &GucSetting<i32>) -> Duration {
    Duration::from_millis(size(setting) as u64)
}

/// `orochi.row_store_rows`: rows of a statement that go to the row store first.
pub fn row_store_rows() -> usize {
    size(&ROW_STORE_ROWS)
}

/// `orochi.stripe_row_limit`: rows at which a stripe is closed.
pub fn stripe_row_limit() -> usize {
    size(&STRIPE_ROW_LIMIT)
}

/// `orochi.write_buffer_mb`, in bytes.
pub fn write_buffer_bytes() -> usize {
    mebibytes(&WRITE_BUFFER_MB)
}

/// `orochi.chunk_time_interval_hours`: hours that a chunk of a new hypertable spans.
pub fn chunk_time_interval_hours() -> i32 {
    CHUNK_TIME_INTERVAL_HOURS.get()
}

/// `orochi.default_shard_count`: shards of a new distributed table.
pub fn default_shard_count() -> i32 {
    DEFAULT_SHARD_COUNT.get()
}

/// `orochi.consistent_reads`: queries that read several nodes see all of a distributed transaction or nothing of it.
pub fn consistent_reads() -> bool {
    CONSISTENT_READS.get()
}

/// `orochi.enable_ddl_propagation`: all nodes execute statements about what tables use, and who may use it.
pub fn ddl_propagation() -> bool {
    ENABLE_DDL_PROPAGATION.get()
}

/// `orochi.dump_own_shards`: pg_dump may write a part of a distributed table.
pub fn dump_own_shards() -> bool {
    DUMP_OWN_SHARDS.get()
}

/// `orochi.max_node_connections`: connections of sessions to another node; 0 leaves it to what nodes admit.
pub fn max_node_connections() -> u32 {
    MAX_NODE_CONNECTIONS.get().unsigned_abs()
}

/// `orochi.copy_workers`: parallel workers that a COPY may use; 0 means none.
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

/// `orochi.enable_columnar_scan`.
pub fn enable_columnar_scan() -> bool {
    ENABLE_COLUMNAR_SCAN.get()
}

/// `orochi.enable_vectorized_execution`.
pub fn enable_vectorized_execution() -> bool {
    ENABLE_VECTORIZED_EXECUTION.get()
}

/// `orochi.enable_joined_subqueries`.
pub fn enable_joined_subqueries() -> bool {
    ENABLE_JOINED_SUBQUERIES.get()
}

/// `orochi.enable_parallel_query`.
pub fn enable_parallel_query() -> bool {
    ENABLE_PARALLEL_QUERY.get()
}

/// `orochi.parallel_workers`.
pub fn parallel_workers() -> i32 {
    PARALLEL_WORKERS.get()
}

/// `orochi.processors`; those of the machine, if it is 0.
pub fn processors() -> i32 {
    match PROCESSORS.get() {
        0 => found_processors(),
        count => count,
    }
}

/// Processors that this process may run on.
fn found_processors() -> i32 {
    static FOUND: OnceLock<i32> = OnceLock::new();
    *FOUND.get_or_init(|| available_parallelism().map_or(1, |count| count.get().try_into().unwrap_or(i32::MAX)))
}

/// `orochi.mover_enabled`.
pub fn mover_enabled() -> bool {
    MOVER_ENABLED.get()
}

/// `orochi.old_snapshot_warn_ms`.
pub fn old_snapshot_warn() -> Duration {
    milliseconds(&OLD_SNAPSHOT_WARN_MS)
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

/// `orochi.worker_heartbeat_timeout_ms`.
pub fn worker_heartbeat_timeout() -> Duration {
    milliseconds(&WORKER_HEARTBEAT_TIMEOUT_MS)
}

#[cfg(any(test, feature = "pg_test"))]
#[pgrx::pg_schema]
#[allow(clippy::expect_used, reason = "a test may stop at the first surprise")]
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
        assert!(mover_enabled() && enable_columnar_scan());
        assert_eq!((mover_naptime(), mover_lock_target()), (Duration::from_secs(1), Duration::from_millis(30)));
        assert_eq!((mover_batch_rows(), backlog_warn_rows()), (8_192, 10_000_000));
        assert_eq!(backlog_limit_rows(), 20_000_000);
        assert_eq!(worker_heartbeat_timeout(), Duration::from_secs(5));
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
        set("orochi.enable_columnar_scan", "off");
        assert_eq!((row_store_rows(), stripe_row_limit()), (0, 1_000));
        assert_eq!((write_buffer_bytes(), cache_size_bytes()), (1 << 30, 2 << 20));
        assert_eq!((compression(), compression_level()), (Compression::Zstd, 19));
        assert!(!enable_columnar_scan() && copy_workers() == 0);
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
