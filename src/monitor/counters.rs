//! Counters in shared memory: totals since the server started.

use crate::pg::server::shmem::Area;
use std::sync::atomic::{AtomicU64, Ordering};

/// Defines the counters once: variant, metric name, help text.
macro_rules! counters {
    ($($variant:ident => $name:literal, $help:literal;)+) => {
        /// Something that Orochi counts.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        #[repr(usize)]
        pub enum Counter {
            $(#[doc = $help] $variant,)+
        }

        impl Counter {
            /// Every counter, in order of definition.
            pub const ALL: &'static [Counter] = &[$(Counter::$variant),+];

            /// Name of the metric.
            pub fn name(self) -> &'static str {
                match self { $(Counter::$variant => $name),+ }
            }

            /// What is counted, as a sentence.
            pub fn help(self) -> &'static str {
                match self { $(Counter::$variant => $help),+ }
            }
        }
    };
}

counters! {
    StripesWritten => "stripes_written_total", "Stripes written by statements and by compaction.";
    RowsInsertedStripe => "rows_inserted_stripe_total", "Rows written directly to stripes, including those rolled back.";
    RowsInsertedRowStore => "rows_inserted_row_store_total", "Rows written to row stores.";
    RowsMoved => "rows_moved_total", "Rows that compaction moved from row stores into stripes.";
    StripesScanned => "stripes_scanned_total", "Stripes read by scans.";
    StripesSkipped => "stripes_skipped_total", "Stripes pruned by zone maps.";
    VectorsScanned => "vectors_scanned_total", "Vectors of up to 1,024 rows decoded by scans.";
    VectorsSkipped => "vectors_skipped_total", "Vectors pruned by zone maps.";
    SharedCacheHits => "shared_cache_hits_total", "Lookups of a compressed value served by the shared cache.";
    SharedCacheMisses => "shared_cache_misses_total", "Lookups of a compressed value that missed the shared cache.";
    AnchorsCreated => "anchors_created_total", "Lock tuples created when a stripe row is first locked or updated.";
    MoverRuns => "mover_runs_total", "Compaction steps, including those of columnar_compact.";
    MoverErrors => "mover_errors_total", "Background compaction steps that failed.";
    WritesDelayed => "writes_delayed_total", "Statements delayed by backpressure.";
    WriteDelayMilliseconds => "write_delay_milliseconds_total", "Time for which backpressure delayed statements.";
    CopyWorkersStarted => "copy_workers_started_total", "Parallel workers started by COPY.";
    Merges => "merges_total", "Stripe merges.";
    VectorAggregations => "vector_aggregations_total", "VectorAggregate executions, counting each parallel worker.";
    AggregateSpillBytes => "aggregate_spill_bytes_total", "Bytes that VectorAggregate spilled to temporary files.";
    VectorJoins => "vector_joins_total", "VectorJoin hash table builds, counting each parallel worker.";
    JoinSpillBytes => "join_spill_bytes_total", "Bytes that VectorJoin spilled to temporary files.";
    VectorTopNs => "vector_top_ns_total", "VectorTopN executions, for ORDER BY with LIMIT and for DISTINCT ON.";
    JoinedSubqueries => "joined_subqueries_total", "Queries whose correlated aggregates were decorrelated into joins.";
    TuplesPacked => "tuples_packed_total", "Tuples moved from the end of a file so that VACUUM can truncate it.";
    IndexesSlimmed => "indexes_slimmed_total", "Bloated row store indexes that were rebuilt.";
    MarksFolded => "marks_folded_total", "Tombstones folded into delete bitmaps.";
    BulkTombstones => "bulk_tombstones_total", "Bulk tombstones written by large UPDATE and DELETE statements.";
    ChunksMade => "chunks_made_total", "Hypertable chunks created.";
    RemoteStatements => "remote_statements_total", "Statements sent to other nodes.";
    StandbyReads => "standby_reads_total", "Standbys on which this node's queries began to read, counted for each query.";
    StandbyReadFallbacks => "standby_read_fallbacks_total", "Primaries that this node's multi-node queries read despite orochi.standby_reads, counted for each query.";
    DistributedTransactions => "distributed_transactions_total", "Two-phase commits coordinated by this node.";
    DistributedTransactionsRecovered => "distributed_transactions_recovered_total", "In-doubt prepared transactions resolved on this node.";
    S3ReadRequests => "s3_read_requests_total", "S3 requests for vectors of cold stripes, without retries.";
    S3ReadBytes => "s3_read_bytes_total", "Bytes requested from S3 for vectors of cold stripes.";
    Reclusterings => "reclusterings_total", "Groups of neighboring stripes that were reclustered.";
    PipelineMessagesProcessed => "pipeline_messages_processed_total", "Messages that pipelines have written to their targets or to the dead letters.";
    DistributedQueries => "distributed_queries_total", "Statements on distributed or reference tables coordinated by this node.";
    ExecutorFailures => "executor_failures_total", "Distributed queries that failed or were canceled during execution.";
    ShardsAccessed => "shards_accessed_total", "Shards on this node that statements read or wrote, after shard pruning.";
    QueriesPlanned => "queries_planned_total", "Queries planned on this server, on any kind of table.";
}

const COUNT: usize = Counter::ALL.len();

/// What Orochi has counted since the server started.
pub static AREA: Area<Counters> = Area::new(c"orochi counters");

/// The shared values, indexed by [`Counter`].
pub struct Counters([AtomicU64; COUNT]);

impl Default for Counters {
    fn default() -> Self {
        Self(std::array::from_fn(|_| AtomicU64::new(0)))
    }
}

/// Adds to a counter. Does nothing where the library is not preloaded.
#[inline]
pub fn add(counter: Counter, n: u64) {
    if let Some(shared) = AREA.get() {
        shared.0[counter as usize].fetch_add(n, Ordering::Relaxed);
    }
}

/// Value of a counter, or None where the library is not preloaded.
pub fn value(counter: Counter) -> Option<u64> {
    AREA.get().map(|shared| shared.0[counter as usize].load(Ordering::Relaxed))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_unique_and_counters_end_in_total() {
        let mut names: Vec<_> = Counter::ALL.iter().map(|counter| counter.name()).collect();
        assert!(names.iter().all(|name| name.ends_with("_total")));
        names.sort_unstable();
        names.dedup();
        assert_eq!(names.len(), COUNT);
    }

    #[test]
    fn variants_index_the_table() {
        assert!(Counter::ALL.iter().enumerate().all(|(index, counter)| *counter as usize == index));
    }
}
