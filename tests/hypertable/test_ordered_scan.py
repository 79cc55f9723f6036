"""OrderedChunkScan returns what a plain table does, and reads only the chunks that it needs."""

import re
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest
from psycopg2 import errorcodes

from harness import process, settings
from harness.mirror import ROLE, attempt, mirror
from harness.session import ok

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension")

#: The time of day number {}, and the chunk interval.
TIMES = {
    "timestamptz": ("timestamptz '2024-01-01' + ({}) * interval '1 day'", "interval '4 days'"),
    "date": ("date '1999-12-10' + ({})", "interval '4 days'"),
    "smallint": ("(({}) - 32768)::smallint", "4"),
}
ORDERED = [
    "SELECT at FROM t ORDER BY at {order} LIMIT 100",
    "SELECT at FROM t WHERE v = 3 ORDER BY at {order} LIMIT 5 OFFSET 50",
    "SELECT * FROM t ORDER BY at {order}, id LIMIT 3",
    "SELECT * FROM t WHERE id % 90 = 1 ORDER BY at {order}, id LIMIT 1000",
    "SELECT id FROM shown WHERE at > {early} AND at < {late} AND v > 1 ORDER BY at {order}, id LIMIT 400",
    "WITH r AS (SELECT * FROM t WHERE v < 4) SELECT at, id + 1 FROM r ORDER BY 1 {order}, 2 LIMIT 10",
    "SELECT sum(id) FROM (SELECT id FROM t ORDER BY at {order} FETCH FIRST 2 ROWS WITH TIES) s",
    "SELECT at FROM (SELECT at FROM t ORDER BY at {order}) s LIMIT 70",
    "SELECT at FROM t JOIN keys ON k = v ORDER BY at {order} LIMIT 40",
    "SELECT id, k FROM t LEFT JOIN keys ON k = v ORDER BY at {order}, id LIMIT 10",
    "SELECT k, (SELECT id + k FROM t ORDER BY at {order}, id LIMIT 1) FROM keys ORDER BY k",
    "SELECT min(at), max(at) FROM t",
]
OTHERS = [
    "SELECT at FROM t WHERE false ORDER BY at {order} LIMIT 1",
    "SELECT at FROM t WHERE v = 1 AND v = 2 ORDER BY at {order} LIMIT 1",
    "SELECT t::text FROM t ORDER BY at {order}, id LIMIT 2",
    "SELECT at FROM keys LEFT JOIN t ON k = v ORDER BY at {order} LIMIT 3",
    "SELECT at FROM keys FULL JOIN t ON k = v ORDER BY at {order} LIMIT 3",
    "SELECT at, count(*) OVER () FROM t ORDER BY at {order} LIMIT 1",
    "SELECT at, generate_series(10, v) FROM t ORDER BY at {order} LIMIT 20",
    "SELECT at FROM t WHERE v IN (TABLE keys) ORDER BY at {order} LIMIT 30",
    "SELECT (SELECT at FROM t WHERE id > k * 100 ORDER BY at {order} LIMIT 1) FROM keys ORDER BY k",
    "SELECT v, count(*) FROM t WHERE at > {early} GROUP BY 1 ORDER BY 1",
]


def rows(kind):
    """Seventy rows a day, with a gap."""
    return f"""CREATE TABLE t (gone int, id int, at {kind}, v int); ALTER TABLE t DROP gone;
        INSERT INTO t SELECT i, {TIMES[kind][0].format("i / 70")}, i % 11 FROM generate_series(0, 2799) i WHERE i NOT BETWEEN 800 AND 1500;
        CREATE TABLE keys AS SELECT unnest('{{2, 7, 20}}'::int[]) AS k; CREATE VIEW shown AS TABLE t"""


def convert(session, kind):
    ok(session, f"SET orochi.chunk_scan_threshold = 4; SELECT orochi.create_hypertable('t', 'at', {TIMES[kind][1]}, migrate_data => true)")
    ok(session, "SELECT orochi.compress_chunk(c) FROM (SELECT c FROM orochi.show_chunks('t') c LIMIT 6) old")
    ok(session, "ANALYZE t, keys")


def queries(templates, kind):
    early, late = (TIMES[kind][0].format(day) for day in (3, 35))
    return [template.format(order=order, early=early, late=late) for template in templates for order in ("DESC", "ASC", "DESC NULLS LAST")]


def range_queries(session, query):
    return sum(map(int, re.findall(r"Range Queries: (\d+)", str(ok(session, "EXPLAIN ANALYZE " + query)))))


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("kind", TIMES)
def test_results(server, database, kind):
    with closing(server.connect(database)) as session:
        ok(session, rows(kind))
        expected = {query: ok(session, query) for query in queries(ORDERED + OTHERS, kind)}
        convert(session, kind)
        for query, result in expected.items():
            assert ok(session, query) == result, query
        assert [query for query in queries(ORDERED[:-1], kind) if "OrderedChunkScan" not in str(ok(session, "EXPLAIN VERBOSE " + query))] == []
        assert range_queries(session, f"SELECT * FROM t WHERE at <= {TIMES[kind][0].format(30)} ORDER BY at DESC LIMIT 10") == 1


@pytest.mark.slow
def test_cached_plans_and_concurrent_rewrite(server, database):
    with ThreadPoolExecutor() as pool, closing(server.connect(database)) as session, closing(server.connect(database)) as other:
        ok(session, rows("date"))
        convert(session, "date")
        ok(session, """SET plan_cache_mode = force_generic_plan; PREPARE p AS SELECT at FROM t WHERE at < $1 ORDER BY at DESC LIMIT 1;
            CREATE FUNCTION latest(day date) RETURNS date LANGUAGE plpgsql AS 'BEGIN RETURN (SELECT at FROM t WHERE at < day ORDER BY at DESC LIMIT 1); END'""")
        assert 1 <= range_queries(session, "EXECUTE p ('1999-12-12')") <= 2
        assert ok(session, "EXECUTE p (NULL)") == []
        assert ok(session, "SELECT latest('1999-12-12'), latest('2000-01-05')") == [("1999-12-11", "2000-01-04")]
        assert ok(session, "INSERT INTO t VALUES (0, '2001-01-01'); EXECUTE p ('infinity')") == [("2001-01-01",)]
        (chunk,), = ok(other, "BEGIN; SELECT orochi.decompress_chunk(c) FROM (SELECT c FROM orochi.show_chunks('t') c LIMIT 1) oldest")
        found = pool.submit(ok, session, "SELECT id FROM t WHERE id = 1 ORDER BY at DESC LIMIT 1")
        process.wait_until(lambda: ok(other, f"SELECT FROM pg_locks WHERE relation = '{chunk}'::regclass AND NOT granted"), 60, "the query waits")
        ok(other, "COMMIT")
        assert found.result() == [("1",)]


@pytest.mark.slow
def test_selective_join_uses_an_index(server, database):
    with closing(server.connect(database)) as session:
        ok(session, """CREATE TABLE t AS SELECT i AS id, i AS at FROM generate_series(0, 29999) i; CREATE INDEX ON t (id); CREATE TABLE keys AS SELECT 5 AS k;
            SELECT orochi.create_hypertable('t', 'at', 6000, migrate_data => true); ANALYZE t, keys; SET orochi.chunk_scan_threshold = 4""")
        assert [range_queries(session, f"SELECT * FROM t {join} keys ON k = id ORDER BY at DESC LIMIT 1") for join in ("JOIN", "LEFT JOIN")] == [0, 1]


@pytest.mark.slow
@pytest.mark.parametrize("shards", [0, 6])
def test_cluster_and_privileges(cluster, server, database, shards):
    with mirror(cluster, server.connect(database)) as db:
        db.define(f"{rows('date')}; GRANT SELECT (at) ON t TO {ROLE}; GRANT SELECT ON shown TO {ROLE}")
        if shards:
            ok(db.nodes[0], f"SELECT orochi.create_distributed_table('t', 'id', {shards}), orochi.create_reference_table('keys')")
        convert(db.nodes[0], "date")
        sessions = db.nodes if shards else db.nodes[:1]
        for session in sessions:
            ok(session, "SET orochi.chunk_scan_threshold = 4")
            for query in queries(ORDERED + OTHERS, "date"):
                assert ok(session, query) == ok(db.plain, query), query
            assert range_queries(session, "SELECT at FROM t ORDER BY at LIMIT 1") > 0
        script = [f"SET LOCAL ROLE {ROLE}", "SELECT at FROM t ORDER BY at LIMIT 2", "TABLE shown ORDER BY at, id LIMIT 2", "TABLE t ORDER BY at LIMIT 1"]
        for change in ("SELECT", "ALTER TABLE t ENABLE ROW LEVEL SECURITY; CREATE POLICY p ON t USING (id > 500)"):
            db.define(change)
            expected = attempt(db.plain, *script)
            assert expected.sqlstate == errorcodes.INSUFFICIENT_PRIVILEGE
            assert all(attempt(session, *script) == expected for session in sessions)


def test_error_in_nested_planning_leaves_a_cursor_scrollable(server, database):
    """The planner evaluates the function, whose own query fails while it is planned."""
    with closing(server.connect(database)) as session:
        ok(session, rows("date"))
        convert(session, "date")
        ok(session, """CREATE FUNCTION zero() RETURNS int IMMUTABLE LANGUAGE plpgsql AS $$
            BEGIN PERFORM 1 / 0 FROM t; RETURN 1; EXCEPTION WHEN division_by_zero THEN RETURN 0; END $$""")
        query = "SELECT at FROM t WHERE v > {} ORDER BY at LIMIT 100"
        assert "OrderedChunkScan" in str(ok(session, f"EXPLAIN {query.format('zero()')}"))
        explain = f"EXPLAIN (COSTS OFF) DECLARE c SCROLL CURSOR FOR {query}"
        assert ok(session, explain.format("zero()")) == ok(session, explain.format(0))
