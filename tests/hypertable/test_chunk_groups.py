"""One ColumnarScan of many compressed chunks returns what a plain table does."""

import re
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

from harness import process, settings
from harness.session import ok

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension")

PARALLEL = "SET parallel_setup_cost = 0; SET parallel_tuple_cost = 0; SET min_parallel_table_scan_size = 0; SET orochi.processors = 3"
GROUPED = [
    "SELECT * FROM {0}",
    "SELECT r::text FROM {0} r WHERE v < 3",
    "SELECT count(*), count(v), min(at), max(v) FROM {0}",
    "SELECT upper(note), sum(v), count(DISTINCT v) FROM {0} WHERE at BETWEEN 150 AND 1050 GROUP BY 1",
    "SELECT DISTINCT note FROM {0}",
    "SELECT count(*) FROM {0} WHERE at > current_setting('test.cutoff')::int",
    "SELECT * FROM {0} ORDER BY v DESC NULLS LAST, at LIMIT 30",
    "SELECT k, count(*) FROM {0} JOIN keys ON k = v GROUP BY k",
    "SELECT k, (SELECT sum(at / k) FROM {0} WHERE v > k) FROM keys",
    "SELECT count(*) FROM (SELECT v FROM {0} UNION ALL SELECT id FROM {0}) u WHERE v IS NULL",
    "SELECT DISTINCT ON (note) * FROM {0} ORDER BY note, at DESC",
    "SELECT at, lag(v) OVER (ORDER BY at) FROM {0}",
]
SEPARATE = ["SELECT * FROM {0} WHERE id = 700", "SELECT * FROM {0} WHERE at = (SELECT 700)", "SELECT * FROM {0} WHERE v = 1 FOR SHARE"]


@pytest.fixture(name="session")
def twelve_chunks(server, database):
    with closing(server.connect(database)) as session:
        ok(session, """SET orochi.chunk_scan_threshold = 3; SET test.cutoff = 450; CREATE TABLE keys AS SELECT generate_series(1, 4) AS k;
            CREATE TABLE plain AS SELECT 0 AS gone, i AS at, i AS id, nullif(i % 17, 5) AS v, 'n' || i / 70 AS note FROM generate_series(0, 1199) i;
            CREATE TABLE t AS TABLE plain; CREATE INDEX ON t (id); SELECT orochi.create_hypertable('t', 'at', 100, migrate_data => true)""")
        ok(session, "SELECT orochi.compress_chunk(c) FROM orochi.show_chunks('t') c; ANALYZE t, keys")
        yield session


def groups(session, query):
    return [int(size) for size in re.findall(r"Chunks: (\d+)", str(ok(session, "EXPLAIN " + query)))]


def compare(session):
    for query in GROUPED + SEPARATE:
        assert sorted(ok(session, query.format("t")), key=str) == sorted(ok(session, query.format("plain")), key=str), query


def chunk_at(session, at):
    return ok(session, f"SELECT tableoid::regclass FROM t WHERE at = {at}")[0][0]


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("mode", ["SELECT", PARALLEL, f"{PARALLEL}; SET parallel_leader_participation = off", f"{PARALLEL}; SET max_parallel_workers = 0",
                                  "SET orochi.enable_vectorized_execution = off"], ids=["serial", "parallel", "workers", "leader", "rows"])
def test_results(session, mode):
    ok(session, mode)
    assert [query for query in GROUPED + SEPARATE if groups(session, query.format("t"))] == GROUPED
    assert ok(session, "SELECT count(DISTINCT tableoid), count(DISTINCT (tableoid, ctid)) FROM t") == [("12", "1200")]
    compare(session)
    ok(session, f"SELECT orochi.decompress_chunk('{chunk_at(session, 700)}'), orochi.set_chunk_access_method('t', 'columnar')")
    for table in ("t", "plain"):
        ok(session, f"ALTER TABLE {table} DROP gone, ADD added text DEFAULT 'old'")
        ok(session, f"""INSERT INTO {table} SELECT i, i, 1, 'late', 'new' FROM generate_series(1200, 1499, 10) i;
            DELETE FROM {table} WHERE at < 100 OR v = 9; UPDATE {table} SET v = 20 WHERE v = 8""")
    assert sorted(groups(session, "TABLE t")) == [3, 4, 7]
    compare(session)


@pytest.mark.slow
def test_parallel_rescan(session):
    ok(session, f"{PARALLEL}; SET enable_material = off; SET orochi.enable_vectorized_execution = off")
    query = "SELECT k, n FROM keys LEFT JOIN (SELECT sum(v) n FROM {}) s ON true ORDER BY k"
    assert re.search(r"Gather[^']*loops=4", str(ok(session, "EXPLAIN ANALYZE " + query.format("t"))))
    assert ok(session, query.format("t")) == ok(session, query.format("plain"))


@pytest.mark.slow
def test_constraints_of_one_chunk(session):
    ok(session, f"""UPDATE t SET note = NULL WHERE at = 900; ALTER TABLE {chunk_at(session, 0)} ADD CHECK (note < 'n2');
        ALTER TABLE {chunk_at(session, 100)} ALTER note SET NOT NULL""")
    assert ok(session, "SELECT count(*) FROM t WHERE note = 'n9' UNION ALL SELECT count(*) FROM t WHERE note IS NULL") == [("70",), ("1",)]


@pytest.mark.slow
def test_cursor(session):
    ok(session, "BEGIN; DECLARE c CURSOR FOR TABLE t; MOVE 502 c")
    row = ok(session, "FETCH RELATIVE -200 FROM c")
    assert row and ok(session, "DELETE FROM t WHERE CURRENT OF c RETURNING *") == row


@pytest.mark.slow
def test_cached_plan_locks_and_follows_its_chunks(server, database, session):
    chunk, expected = chunk_at(session, 500), ok(session, "PREPARE p AS SELECT sum(v) FROM t; EXECUTE p")
    assert ok(session, f"EXECUTE p; SELECT count(*) FROM pg_locks WHERE relation = '{chunk}'::regclass AND pid = pg_backend_pid()") == [("1",)]
    with ThreadPoolExecutor() as pool, closing(server.connect(database)) as other:
        ok(other, f"BEGIN; SELECT orochi.decompress_chunk('{chunk}')")
        total = pool.submit(ok, session, "SELECT sum(v) FROM t")
        process.wait_until(lambda: ok(other, f"SELECT FROM pg_locks WHERE relation = '{chunk}'::regclass AND NOT granted"), 60, "the query waits")
        ok(other, "COMMIT")
        assert total.result() == expected
    assert ok(session, "EXECUTE p") == expected
