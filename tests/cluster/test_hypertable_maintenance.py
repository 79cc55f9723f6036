"""Sizes and concurrent index builds of distributed hypertables."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from harness import process
from harness.session import ok, perform

pytestmark = pytest.mark.slow
NODES = (1, 2, 3)
INSERT = "INSERT INTO metered.m SELECT i, DATE '{}-01-01' + i % 2 * 30, i FROM generate_series(1, 100) i"
INDEXES = "SELECT DISTINCT indisvalid FROM pg_partition_tree('metered.m') LEFT JOIN pg_index ON indrelid = relid"


@pytest.fixture
def owner(cluster):
    cluster.query("CREATE ROLE metered LOGIN; CREATE SCHEMA AUTHORIZATION metered")
    session = cluster.connect(2, user="metered")
    ok(session, """CREATE TABLE m (gone int, k int, at date NOT NULL, v int); ALTER TABLE m DROP gone;
        SELECT orochi.create_distributed_table('m', 'k', 4), orochi.create_hypertable('m', 'at', create_default_indexes => false)""")
    ok(session, INSERT.format(2020))
    yield session
    session.close()
    cluster.query("DROP SCHEMA metered CASCADE; DROP ROLE metered")


def test_sizes_cover_all_nodes(cluster, owner):
    ok(owner, "CREATE TABLE one AS TABLE m; CREATE TABLE r AS TABLE m; SELECT orochi.create_distributed_table('one', NULL), orochi.create_reference_table('r')")
    ok(owner, "VACUUM ANALYZE m, one, r")
    parts = [int(cluster.scalar("SELECT sum(total_bytes) FROM orochi.local_shards('metered.m') s, orochi.chunks_detailed_size(s)", node=node))
             for node in NODES]
    for node in NODES:
        assert cluster.scalar("SELECT orochi.hypertable_size('metered.m')", node=node) == str(sum(parts))
        assert [cluster.scalar(f"SELECT orochi.approximate_row_count('metered.{table}')", node=node) for table in ("m", "one", "r")] == ["100"] * 3
    assert ok(owner, "SELECT sum(bytes) FROM orochi.shard_status('m')") == [(str(sum(parts)),)]
    assert ok(owner, "SELECT result[1] FROM orochi.run_on_nodes($$SELECT orochi.hypertable_size('m')$$)") == [(str(size),) for size in parts[::2]]


def test_index_build_with_new_chunks(cluster, owner):
    old = cluster.connect(3, options={"orochi.consistent_reads": "off"})
    ok(old, "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1")
    waiting = "SELECT FROM pg_locks WHERE locktype = 'virtualxid' AND NOT granted"
    with ThreadPoolExecutor() as pool:
        built = pool.submit(ok, owner, "CREATE UNIQUE INDEX CONCURRENTLY ON m (abs(v), k, at)")
        try:
            process.wait_until(lambda: built.done() or cluster.query(waiting, node=3), 60, "the build waits")
            cluster.query("SET statement_timeout = '60s'; " + INSERT.format(2021))
            assert not cluster.query("SELECT object FROM orochi.health() WHERE object ~ 'abs'")
        finally:
            old.close()
        built.result()
    assert [cluster.query(INDEXES, node=node) for node in NODES] == [[("t",)]] * 3
    for year, count in (2020, 0), (2021, 0), (2022, 100):
        assert perform(owner, INSERT.format(year) + " ON CONFLICT (abs(v), k, at) DO NOTHING").status == f"INSERT 0 {count}"


def test_failed_index_build(cluster, owner):
    assert perform(owner, "CREATE UNIQUE INDEX CONCURRENTLY u ON m (k)").error[0] == "0A000"
    ok(owner, "INSERT INTO m SELECT * FROM m WHERE k = 7")
    assert perform(owner, "CREATE UNIQUE INDEX CONCURRENTLY u ON m (k, at)").error[0] == "23505"
    ok(owner, "DROP INDEX CONCURRENTLY u")
    assert [cluster.query(INDEXES, node=node) for node in NODES] == [[(None,)]] * 3
