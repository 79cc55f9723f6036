"""What planning, lookups, scans and ANALYZE download, the caches, and what policies leave alone."""

import json
import re

import pytest

from harness import process, settings
from harness.cold import cold_tier

pytestmark = [pytest.mark.once, pytest.mark.skipif(not settings.COLUMNAR, reason="about columnar chunks")]
ROWS, COLUMNS, CHUNKS = settings.size((130_000, 3, 10), (1_000_000, 20, 100))
COLUMN = "SELECT bit_xor(c1) FROM wide"


@pytest.fixture(scope="module")
def shared(installation):
    with cold_tier(installation, {"orochi.stripe_row_limit": ROWS // 5, "max_parallel_workers_per_gather": 0}) as tier:
        tier.create_wide(ROWS, COLUMNS)
        tier.create_chunks("daily", CHUNKS)
        tier.expected = tier.value(f"SELECT bit_xor(hashint8extended(i, 1)) FROM generate_series(1, {ROWS}) i")
        yield tier


@pytest.fixture
def cold(shared):
    shared.restart()
    return shared


def explained(cold, query):
    """Requests, bytes and cache hits of all nodes."""
    plan = str(cold.sql(f"EXPLAIN (ANALYZE) {query}"))
    return [sum(map(int, re.findall(rf"S3 {name}: (\d+)", plan))) for name in ("Requests", "Bytes", "Cache Hits")]


def test_planning_makes_no_request(cold):
    for query in (f"SELECT * FROM wide WHERE id > {ROWS - 5}", "SELECT * FROM wide WHERE i < 3", "SELECT * FROM wide a JOIN wide b ON a.id = b.i",
                  "SELECT max(id) FROM wide", "SELECT word, count(*) FROM daily JOIN wide USING (id) WHERE word > 'f' GROUP BY word"):
        cold.sql(f"EXPLAIN {query}")
    assert cold.value("SELECT count(*) FROM daily") == str(CHUNKS * 1000)
    cold.sql("BEGIN; SELECT orochi.move_chunk_to_tier('wide', 'frozen')")
    assert cold.value(f"SELECT count(c0) FROM wide WHERE i > {ROWS}") == "0"
    assert cold.sqlstate(COLUMN) == "55000"
    assert not cold.proxy.chunk_requests()


def test_lookup_reads_one_vector_of_each_column(cold):
    counts = explained(cold, "SELECT * FROM wide WHERE id = 7919")
    assert cold.value("SELECT c2 = hashint8extended(1, 2) FROM wide WHERE id = 7919") == "t"
    assert 0 < cold.proxy.bytes_requested() < (COLUMNS + 2) * 9000
    if cold.session.server_version >= 180000:
        assert counts == [COLUMNS + 2, cold.proxy.bytes_requested(), 0]


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("cache_mb", [128, 1, 0])
def test_scan_reads_one_column(shared, cache_mb):
    shared.restart(object_cache_mb=cache_mb)
    assert shared.value(COLUMN) == shared.expected
    assert shared.proxy.bytes_requested() < 1.1 * 8 * ROWS and len(shared.proxy.chunk_requests()) < ROWS / 1024 / 2


@pytest.mark.slow
def test_index_range_takes_few_requests(cold):
    cold.sql("SET enable_seqscan = off; SET enable_sort = off")
    assert cold.value("SELECT bit_xor(c1) FROM (SELECT c1 FROM wide ORDER BY i DESC) s") == cold.expected
    assert cold.proxy.bytes_requested() < 1.3 * 8 * ROWS and len(cold.proxy.chunk_requests()) < ROWS / 1024


def test_limit_and_zone_maps_restrict_prefetching(cold):
    cold.sql("SET enable_indexscan = off; SET enable_bitmapscan = off; SELECT word FROM daily LIMIT 1")
    assert len(cold.proxy.chunk_requests()) == 1
    assert explained(cold, "SELECT max(word) FROM daily WHERE id BETWEEN 2000 AND 4999")[0] == 3
    assert explained(cold, f"{COLUMN} WHERE i BETWEEN 2100 AND 5000")[1] < 4 * 9000


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("query", ["SELECT sum(length(word)) FROM daily", "SELECT word FROM daily",
                                   "SET enable_partitionwise_aggregate = on; SELECT at, max(word) FROM daily GROUP BY at"])
def test_prefetch_across_chunks(cold, query):
    """The third chunk's response is withheld until later chunks have been requested."""
    def chunks():
        return len({request.line for request in cold.proxy.chunk_requests()})
    overlapped = []

    def hold(_line):
        if chunks() >= 3 and not overlapped:
            try:
                process.wait_until(lambda: chunks() >= 6, 20, "later chunks are requested")
            finally:
                overlapped.append(chunks() >= 6)
    cold.proxy.intercept = hold
    cold.sql(query)
    assert overlapped and all(overlapped) and chunks() == CHUNKS


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("workers", [0, 2])
def test_explain_matches_the_requests(cold, workers):
    cold.sql(f"SET max_parallel_workers_per_gather = {workers}; SET parallel_setup_cost = 0; SET min_parallel_table_scan_size = 0")
    assert explained(cold, COLUMN) == [len(cold.proxy.chunk_requests()), cold.proxy.bytes_requested(), 0]
    requests, size, hits = explained(cold, COLUMN)
    assert (requests, size) == (0, 0) and hits >= ROWS / 1024


def test_costs_include_latency(cold):
    def cost(query):
        return json.loads(cold.value(f"EXPLAIN (FORMAT JSON) {query}"))[0]["Plan"]["Total Cost"]
    queries = (COLUMN, "SELECT * FROM wide WHERE id = 5", "SELECT count(*) FROM wide")
    before = list(map(cost, queries))
    cold.sql("SET orochi.cold_request_cost = 0")
    scan, lookup, count = (old - cost(query) for old, query in zip(before, queries, strict=True))
    assert scan > 200 and lookup > 200 and count == 0


@pytest.mark.slow
def test_analyze_samples_vectors(cold):
    """Local rows keep their share of the sample."""
    cold.sql(f"BEGIN; INSERT INTO wide (i) SELECT 0 FROM generate_series(1, {ROWS // 10}); SET default_statistics_target = 30; ANALYZE wide")
    assert cold.proxy.bytes_requested() < 0.15 * 8 * COLUMNS * ROWS
    assert float(cold.value("SELECT reltuples FROM pg_class WHERE relname = 'wide'")) == pytest.approx(1.1 * ROWS)
    assert 0.05 < float(cold.value("SELECT null_frac FROM pg_stats WHERE tablename = 'wide' AND attname = 'c0'")) < 0.14


@pytest.mark.slow
def test_disk_cache(shared):
    def downloaded(megabytes):
        shared.restart(object_disk_cache_mb=megabytes)
        assert shared.value(COLUMN) == shared.expected
        return shared.proxy.bytes_requested()
    directory = shared.server.data / "pg_stat_tmp" / "orochi_cache"
    everything = downloaded(64)
    assert everything > 0 and downloaded(64) == 0
    damaged, truncated, *_ = directory.iterdir()
    damaged.write_bytes(damaged.read_bytes()[::-1])
    truncated.write_bytes(b"")
    assert 0 < downloaded(64) < everything
    downloaded(1)
    shared.sql("SELECT bit_xor(c0) FROM wide")
    assert 0 < sum(file.stat().st_size for file in directory.iterdir()) <= 2**20
    (directory / "foreign").touch()
    assert downloaded(0) == everything and [file.name for file in directory.iterdir()] == ["foreign"]
    shared.restart(object_disk_cache_mb=1, object_disk_cache_directory="PG_VERSION/cache")
    assert shared.value(COLUMN) == shared.expected
    shared.await_health("warn", "disk cache")


def tiers(cold, table):
    return cold.value(f"SELECT string_agg(tier, ' ' ORDER BY chunk::text) FROM orochi.tier_status('{table}')")


@pytest.mark.slow
def test_compression_leaves_cold_stripes(cold):
    cold.create_chunks("late", 3, "hot")
    cold.sql("SELECT orochi.move_chunk_to_tier('late_20200101', 'cold'), orochi.move_chunk_to_tier('late_20200102', 'frozen')")
    cold.sql("INSERT INTO late VALUES ('2020-01-01', -1), ('2020-01-02', -1); SET LOCAL orochi.read_frozen = on; DELETE FROM late WHERE id % 2 = 0")
    job = cold.value("SELECT orochi.add_compression_policy('late', INTERVAL '7 days', initial_start => now() + INTERVAL '1 day')")
    cold.restart()
    cold.sql(f"CALL orochi.run_job({job})")
    cold.sql("CALL orochi.columnar_compact('late_20200102')")
    assert tiers(cold, "late") == "cold frozen warm" and not cold.proxy.chunk_requests()
    cold.sql("SELECT orochi.move_chunk_to_tier('late_20200102', 'frozen')")
    assert cold.value("SET orochi.read_frozen = on; SELECT sum(id) FROM late") == str(1500**2 - 2)


@pytest.mark.slow
@pytest.mark.parametrize("tier", ["hot", "warm"])
def test_policy_by_last_access(cold, tier):
    """Of four old chunks, one is scanned, one is read by index and one is written."""
    table = f"idle_{tier}"
    cold.create_chunks(table, 4, tier)
    cold.sql(f"CREATE INDEX ON {table} (id)")
    job = cold.value(f"SELECT orochi.set_idle_tiering_policy('{table}', min_idle => '30 days', initial_start => now() + INTERVAL '1 day')")

    def run():
        cold.sql("SELECT pg_stat_force_next_flush()")
        cold.sql(f"CALL orochi.run_job({job})")
        return tiers(cold, table).split()
    assert run() == [tier] * 4
    cold.sql("UPDATE orochi_internal.chunk_access SET accessed_at = accessed_at - INTERVAL '31 days'")
    cold.sql(f"VACUUM ANALYZE {table}")
    cold.sql(f"""SELECT max(word) FROM {table} WHERE at = '2020-01-01'; INSERT INTO {table} VALUES ('2020-01-03');
        SET LOCAL enable_seqscan = off; SELECT * FROM {table} WHERE id = 1500""")
    assert run() == [tier, tier, tier, "cold"]
    assert cold.sqlstate(f"SELECT orochi.set_idle_tiering_policy('{table}', min_idle => '-1 day')") == "22023"


@pytest.mark.slow
def test_idle_policy_on_every_node(cluster):
    cluster.query("CREATE TABLE idle (device int, at date NOT NULL)")
    try:
        cluster.query("SELECT orochi.create_distributed_table('idle', 'device', 3)")
        cluster.query("SELECT orochi.create_hypertable('idle', 'at')")
        cluster.query("SELECT orochi.set_idle_tiering_policy('idle', '1 hour', cold_threshold_days => 5, initial_start => now() + INTERVAL '1 day')")
        for node in (1, 2, 3):
            thresholds = cluster.scalar("SELECT config -> 'thresholds' FROM orochi.jobs WHERE config ? 'thresholds'", node=node)
            assert json.loads(thresholds) == {"min_idle_seconds": 3600, "cold_threshold_days": 5}
    finally:
        cluster.query("DROP TABLE idle")


@pytest.mark.slow
def test_json_query_downloads_only_its_subcolumns(cold):
    cold.sql("CREATE TABLE docs USING columnar AS SELECT jsonb_build_object('n', i, 'body', md5(i::text)) AS doc FROM generate_series(1, 20000) i")
    cold.sql("CALL orochi.columnar_compact('docs')")
    whole = "SELECT sum(hashtext(doc::text)) FROM docs"
    expected = cold.value(whole)
    cold.sql("SELECT orochi.move_chunk_to_tier('docs', 'cold')")
    cold.restart()
    assert cold.value("SELECT sum((doc ->> 'n')::int) FROM docs") == "200010000"
    assert 0 < cold.proxy.bytes_requested() < 50_000
    assert cold.value(whole) == expected
    cold.sql("SELECT orochi.move_chunk_to_tier('docs', 'warm')")
    assert cold.value(whole) == expected
    cold.sql("DROP TABLE docs")
