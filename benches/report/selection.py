"""The published figures: which benchmarks run, with which arguments, and how their results are described."""

from dataclasses import dataclass

from benches.report.extract import Extractor, mean_query, recorded, recorded_ratio, worst_query

#: The names of the peers' sides in a race.
DUCKDB, CLICKHOUSE = "DuckDB 2", "ClickHouse 2"


@dataclass(frozen=True)
class Figure:
    """A row of a table. Higher is better for a unit that ends in /s."""

    title: str
    unit: str
    peer: str | None
    extract: Extractor
    in_readme: bool = False


@dataclass(frozen=True)
class Benchmark:
    name: str
    title: str
    #: Braces name an option or a detail of the result, so that the text describes the actual run. {count} is the number of queries.
    method: str
    figures: list[Figure]
    arguments: str = ""
    #: Further arguments at full size, most of which shorten the run.
    full_arguments: str = ""
    #: Further arguments of a preview, which only shows that everything runs.
    small_arguments: str = ""
    in_chart: bool = False

    def arguments_at(self, size: str) -> list[str]:
        return self.arguments.split() + (self.full_arguments if size == "full" else self.small_arguments).split()


RACE = " {count} queries, best of {runs}, with a timeout of {timeout:g} s and {tuning}."

#: By heading. Other pages link to the headings.
SECTIONS = {
    "Columnstore indexes": [
        Benchmark("columnstore", "Columnstore indexes", "TPC-H at scale factor {scale:g} on heaps with B-trees on keys and dates, with and without a "
                  "columnstore index on all columns. The tables are vacuumed. Then 1% of the rows are updated at random, and nothing is vacuumed or "
                  "refreshed." + RACE, [
            Figure("TPC-H with columnstore indexes, mean query", "ms", "Heap", mean_query("heap", "index"), in_readme=True),
            Figure("TPC-H with columnstore indexes after scattered updates, mean query", "relative time", "Heap", recorded_ratio("scattered: index to heap")),
            Figure("Size of the columnstore indexes", "MB", "Their heaps", recorded("size", 1e-6)),
        ], "--defaults", "--rounds 2", "--queries 1,6"),
    ],
    "Queries": [
        Benchmark("tpch", "TPC-H", "Scale factor {scale:g}. Columnar tables and heaps have indexes on keys and dates." + RACE, [
            Figure("TPC-H, mean query", "ms", "DuckDB", mean_query(DUCKDB), in_readme=True),
            Figure("TPC-H, mean query", "ms", "Heap", mean_query("heap"), in_readme=True),
        ], full_arguments="--timeout 15", in_chart=True),
        Benchmark("tpcds", "TPC-DS", "Scale factor {scale:g}. Columnar tables have primary keys." + RACE, [
            Figure("TPC-DS, mean query", "ms", "DuckDB", mean_query(DUCKDB), in_readme=True),
            Figure("TPC-DS, worst query", "ms", "DuckDB", worst_query(DUCKDB)),
        ], "--no-heap", small_arguments="--scale 0.01 --queries 3,7,42", in_chart=True),
        Benchmark("wide", "Web analytics", "{rows:,} generated page views of 100 columns, without indexes." + RACE, [
            Figure("Web analytics, mean query", "ms", "DuckDB", mean_query(DUCKDB)),
        ], "--no-heap", small_arguments="--rows 5000", in_chart=True),
        Benchmark("applications", "Applications", "A star schema of {rows:,} sales, large joins, log search and the queries of BI tools, on generated data. "
                  "Connecting is not timed, and DuckDB keeps its connection." + RACE, [
            Figure("Applications, mean query", "ms", "DuckDB", mean_query(DUCKDB)),
            Figure("Applications, mean query in a new connection", "ms", "DuckDB", mean_query(DUCKDB, "first run")),
            Figure("Applications, worst query", "ms", "DuckDB", worst_query(DUCKDB)),
        ], full_arguments="--rounds 2", small_arguments="--rows 30000 --rounds 0", in_chart=True),
        Benchmark("json", "JSON", "{rows:,} generated events in one `jsonb` column, and in ClickHouse's JSON type. "
                  "No side has a sort order, an index or type hints." + RACE, [
            Figure("JSON, mean query", "ms", "ClickHouse", mean_query(CLICKHOUSE)),
        ], full_arguments="--rounds 2"),
    ],
    "Mixed workload": [
        Benchmark("htap", "HTAP", "{clients} sessions run order-entry transactions while one runs analytical queries on the same tables, which start with "
                  "{orders:,} orders of about ten lines. Each side runs for {turns} × {seconds} s, with `fsync`, autovacuum and compaction on.", [
            Figure("Analytics during transactions", "queries/s", "Heap", recorded("queries"), in_readme=True),
            Figure("Transactions during analytics", "transactions/s", "Heap", recorded("transactions"), in_readme=True),
        ]),
        Benchmark("in-use", "Reports under updates", "A GROUP BY reads a columnar table of {rows:,} rows while pgbench updates 1,000 random rows per second. "
                  "Its CPU time is averaged over {seconds} s, with default compaction and autovacuum, and without parallel query.", [
            Figure("A report under updates", "CPU ms", "Unchanged columnar table", recorded("GROUP BY on the primary", 1e3)),
        ], "--only reports", small_arguments="--seconds 4"),
    ],
    "Size": [
        Benchmark("size", "Size", "Compacted columnar tables without indexes, and DuckDB's database file. TPC-H has scale factor {scale:g}. "
                  "The time series has {rows:,} rows, which Orochi segments by host and orders by time.", [
            Figure("Size of TPC-H", "MB", "DuckDB", recorded("TPC-H", 1e-6), in_readme=True),
            Figure("Size of a time series", "MB", "DuckDB", recorded("TSBS", 1e-6)),
        ], small_arguments="--scale 0.01 --rows 20000"),
    ],
    "Small statements": [
        Benchmark("writes", "Single rows", "4 clients run prepared statements on {rows:,} rows for {seconds} s per side, "
                  "one row per transaction, with `fsync` and compaction on.", [
            Figure("Columnar SELECT by primary key", "rows/s", "Heap", recorded("select"), in_readme=True),
            Figure("Columnar single-row INSERT", "rows/s", "Heap", recorded("insert")),
            Figure("Columnar UPDATE by primary key", "rows/s", "Heap", recorded("update")),
        ], "--only select,insert,update", "--seconds 20 --turn 5", "--rows 20000 --seconds 1 --turn 1"),
        Benchmark("lookups", "Lookups", "A prepared statement fetches 20 scattered rows through a B-tree, from {narrow_rows:,} rows of 5 columns or "
                  "{wide_rows:,} rows of 40. The columnar caches have their default sizes.", [
            Figure("Columnar lookup of 20 narrow rows", "CPU ms", "Heap", recorded("20 rows of 5 columns", 1e3)),
            Figure("Columnar lookup of 20 wide rows", "CPU ms", "Heap", recorded("20 rows of 40 columns", 1e3)),
        ], "--only narrow,wide"),
        Benchmark("overhead", "Overhead", "The cost of preloading Orochi for a transaction like pgbench's, counted by Callgrind in a single-user backend.", [
            Figure("A transaction on heaps", "instructions", "Plain PostgreSQL", recorded("transaction")),
        ], "--only transaction", "--repetitions 1000", "--repetitions 20"),
    ],
    "Time series": [
        Benchmark("series", "Hypertables", "{rows:,} rows shaped like those of the Time Series Benchmark Suite, in columnar chunks of {chunks} hours. "
                  "Both kinds of chunks have an index on host and time." + RACE, [
            Figure("Whole-table queries, mean query", "ms", "DuckDB", mean_query(DUCKDB, kind="whole")),
            Figure("Selective queries, mean query", "ms", "Heap chunks", mean_query("heap", kind="selective")),
        ], "--chunks 6 --heap-chunks", "--rounds 10 --timeout 2", "--rows 20000"),
        Benchmark("continuous-aggregates", "Continuous aggregates", "An hourly rollup by device of about {rows:,} rows in columnar chunks. Best of 5.", [
            Figure("Dashboard query on a continuous aggregate", "ms", "Raw rows", recorded("columnar dashboard")),
        ], full_arguments="--rows 10000000", small_arguments="--rows 240000"),
    ],
    "Cluster": [
        Benchmark("order-entry", "Order entry", "Prepared transactions in the shape of TPC-C, each within one warehouse, which is the distribution key. "
                  "A routed client connects to the node that has its warehouse, and an unrouted one to another node. 6 clients run "
                  "{turns} × {transactions:,} transactions each, with `fsync` on. The figure is the CPU time of all servers per transaction.", [
            Figure("Order entry on three nodes, routed clients", "CPU ms", "One plain server", recorded("prepared, owner", 1e3), in_readme=True),
            Figure("Order entry on three nodes, unrouted clients", "CPU ms", "One plain server", recorded("prepared, another node", 1e3), in_readme=True),
        ], "--only prepared"),
        Benchmark("cluster-speed", "pgbench and COPY", "Scale {scale}, prepared statements and `fsync` on. 8 clients, spread over the nodes, run for "
                  "{seconds} s per side. pgbench's tables have no common distribution key, so most of its transactions write on several nodes, "
                  "and its figure measures two-phase commit. COPY loads {rows:,} rows of two integers, and its best run counts.", [
            Figure("pgbench on three nodes, two-phase commit", "transactions/s", "One plain server", recorded("full"), in_readme=True),
            Figure("Read-only pgbench on three nodes", "transactions/s", "One plain server", recorded("select")),
            Figure("COPY on three nodes", "s", "One plain server", recorded("copy")),
        ], "--only select,full,copy", "--seconds 30 --turn 10"),
        Benchmark("cluster", "Distributed TPC-H", "Scale factor {scale:g}, in columnar tables with primary keys. "
                  "Orders and line items are co-located, and the others are reference tables." + RACE, [
            Figure("TPC-H on three nodes, mean query", "ms", "Orochi on one server", mean_query("plain", "cluster")),
        ], full_arguments="--rounds 2"),
    ],
    "Failover": [
        Benchmark("failover", "Failover", "Three nodes with standbys serve 8 clients, with `fsync` off. In each of {rounds} rounds, a simulated machine is "
                  "killed, frozen or partitioned. The time runs until all shards accept writes. No acknowledged write was lost.", [
            Figure("Failover, median", "s", None, recorded("lost machine, median"), in_readme=True),
            Figure("Failover, longest", "s", None, recorded("lost machine, longest")),
        ], "--faults kill freeze partition --overload 0", "--rounds 6", "--rounds 2"),
    ],
    "Vector search": [
        Benchmark("ann", "HNSW", "{heading}. The texts are definitions from WordNet (Princeton University). One client, which shares a CPU with its backend, "
                  "asks for the 10 nearest rows by cosine distance. Indexes have default options. Rates are interpolated between values of `ef_search`.", [
            Figure("HNSW search at recall 0.95", "queries/s", "pgvector", recorded("hnsw queries/s at recall 0.95"), in_readme=True),
            Figure("HNSW search at recall 0.99", "queries/s", "pgvector", recorded("hnsw queries/s at recall 0.99")),
            Figure("HNSW build", "s", "pgvector", recorded("hnsw build, seconds")),
        ], "--indexes hnsw --parts search", small_arguments="--rows 1000"),
    ],
    "Ingestion": [
        Benchmark("pipelines", "Pipelines", "{rows:,} rows into a {target} table with `fsync` on, best of {runs}.", [
            Figure("Pipeline from a CSV file", "s", "COPY of CSV", recorded("CSV")),
        ], full_arguments="--runs 2"),
        Benchmark("mirror", "Mirrors", "pgbench's tables at scale {scale}, with `fsync` on. The backlog has {transactions:,} transactions. Best of {runs}.", [
            Figure("A mirror's initial copy", "s", "Piped COPY", recorded("copy")),
            Figure("A mirror's catch-up", "s", "Subscription into heaps", recorded("catch-up")),
        ], "copy catch_up", "--runs 1"),
    ],
}
BENCHMARKS = [benchmark for section in SECTIONS.values() for benchmark in section]
