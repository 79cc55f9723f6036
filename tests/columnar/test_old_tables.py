"""A table that has used many more row numbers than it has rows is estimated and read like a young one."""

import contextlib
import re
import struct

import pytest

from harness import settings
from harness.damage import without_checksums
from harness.session import blocks, ok

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="about row numbers")
#: Empty virtual blocks between two loads.
GAP = 200_000


@pytest.fixture(name="session")
def old_table(make_server):
    """The columnar table c and the heap h have the same 8,100 rows: in a sparse sorted stripe, a dense one and the row store."""
    server = make_server(config={"orochi.mover_enabled": "off", "autovacuum": "off", "max_parallel_workers_per_gather": 0})
    without_checksums(server)
    server.query("CREATE TABLE c (id int) USING columnar; SELECT orochi.columnar_set_options('c', order_by => 'id DESC')")
    file = server.data / server.scalar("SELECT pg_relation_filepath('c')")
    for first in (0, 3000):
        server.psql(f"INSERT INTO c SELECT generate_series({first}, {first + 2999}); CALL orochi.columnar_compact('c')")
        server.stop()
        metapage = bytearray(file.read_bytes())
        struct.pack_into("<I", metapage, 32, struct.unpack_from("<I", metapage, 32)[0] + GAP)
        file.write_bytes(metapage)
        server.start()
    with contextlib.closing(server.connect()) as session:
        ok(session, """INSERT INTO c SELECT generate_series(6000, 8999); DELETE FROM c WHERE id % 10 = 0;
            CREATE TABLE h USING heap AS SELECT id FROM generate_series(0, 8999) id WHERE id % 10 <> 0""")
        yield session


def estimate(session, source):
    return int(re.search(r"rows=(\d+)", ok(session, f"EXPLAIN SELECT * FROM {source}")[0][0])[1])


def test_statistics_and_scans_match_a_heap(session):
    ok(session, "ANALYZE c, h")
    statistics = "SELECT reltuples, n_distinct, histogram_bounds::text FROM pg_stats JOIN pg_class ON relname = tablename WHERE relname = %s"
    assert ok(session, statistics, ("c",)) == ok(session, statistics, ("h",))
    ok(session, "CREATE INDEX ON c USING brin (id); SET enable_seqscan = off")
    for clause in ("TABLESAMPLE bernoulli (100)", "TABLESAMPLE system (100)", "WHERE ctid >= '(0,1)'", "WHERE id > 2000"):
        assert sorted(ok(session, f"SELECT id FROM c {clause}")) == sorted(ok(session, f"SELECT id FROM h {clause}")), clause
        assert blocks(session, f"SELECT id FROM c {clause}") < GAP / 4, clause


@pytest.mark.slow
def test_estimate_follows_a_load(session):
    ok(session, "VACUUM ANALYZE c")
    ok(session, "INSERT INTO c SELECT generate_series(1, 100000)")
    assert estimate(session, "c") == pytest.approx(108_100, rel=0.1)


@pytest.mark.slow
def test_old_partition_does_not_displace_the_others(session):
    ok(session, """CREATE TABLE parent (id int) PARTITION BY RANGE (id); ALTER TABLE parent ATTACH PARTITION c FOR VALUES FROM (0) TO (10000);
        CREATE TABLE young PARTITION OF parent DEFAULT USING columnar; INSERT INTO young SELECT NULL FROM generate_series(1, 8100); ANALYZE parent""")
    (rows, nulls), = ok(session, "SELECT reltuples, null_frac FROM pg_stats JOIN pg_class ON relname = tablename WHERE relname = 'parent'")
    assert (float(rows), float(nulls)) == pytest.approx((16_200, 0.5), rel=0.1)


@pytest.mark.slow
def test_maintenance_skips_empty_blocks(session):
    def page_reads():
        ok(session, "SELECT pg_stat_force_next_flush()")
        return int(ok(session, "SELECT tidx_blks_hit FROM pg_statio_user_tables WHERE relname = 'c'")[0][0])
    before = page_reads()
    ok(session, "CREATE UNIQUE INDEX CONCURRENTLY ON c (id)")
    ok(session, "CALL orochi.columnar_compact('c')")
    assert page_reads() - before < GAP / 4
    assert float(ok(session, "SELECT value FROM orochi.metrics() WHERE name = 'mover_runs_total'")[0][0]) < 100
    ok(session, "SET enable_seqscan = off")
    assert ok(session, "SELECT id FROM c WHERE id > 0 ORDER BY id") == ok(session, "TABLE h ORDER BY id")
