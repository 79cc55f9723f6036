"""The server-wide memory budget of vectorized nodes, and JIT with default settings."""

import re
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from harness import process, settings
from harness.session import ok, perform
from harness.vectorized import metric, nodes

pytestmark = [pytest.mark.slow, pytest.mark.skipif(not settings.COLUMNAR, reason="about columnar tables")]

BUDGET_MB = 400
QUERIES = ("SELECT count(*), max(n) FROM (SELECT count(*) AS n FROM big GROUP BY label, k) g",
           "SELECT count(*) FROM big a JOIN big b USING (k) WHERE a.label <= b.label",
           "SELECT sum(n), max(label) FROM (SELECT label, rank() OVER (PARTITION BY k % 1000 ORDER BY k) AS n FROM big) w")


@pytest.fixture
def loaded(make_server):
    server = make_server(config={"orochi.query_memory_mb": BUDGET_MB, "orochi.cache_size_mb": 1, "max_parallel_workers_per_gather": 0})
    server.query("CREATE EXTENSION IF NOT EXISTS orochi")
    server.query("CREATE TABLE big USING columnar AS SELECT g * 7919::int8 % 1000003 AS k, md5(g::text) AS label FROM generate_series(1, 1000000) g")
    return server


def spills(session, sql):
    return any(node.get("Disk Usage") for node in nodes(session, sql, analyze=True))


def test_only_the_default_work_mem_borrows(loaded):
    session = loaded.connect()
    for sql in QUERIES:
        assert not spills(session, sql), sql
        ok(session, "SET work_mem = '4MB'")
        assert spills(session, sql), sql
        ok(session, "RESET work_mem")
    observer = loaded.connect()
    for ending in ("COMMIT", "SELECT 1 / 0", "SELECT pg_terminate_backend(pg_backend_pid())"):
        session = loaded.connect()
        ok(session, "BEGIN; DECLARE c CURSOR FOR SELECT count(*) FROM big GROUP BY label; FETCH c")
        assert metric(observer, "query_memory_used_bytes") > 0
        if "terminate" in ending:
            ok(observer, f"SELECT pg_terminate_backend({session.get_backend_pid()})")
        else:
            perform(session, ending)
            ok(session, "ROLLBACK")
        process.wait_until(lambda: metric(observer, "query_memory_used_bytes") == 0, 30, "the memory is returned")


def test_thirty_sessions_stay_within_the_budget(loaded):
    observer, sessions = loaded.connect(), [loaded.connect() for _ in range(30)]
    expected = [ok(observer, sql) for sql in QUERIES]
    files = [Path(f"/proc/{session.get_backend_pid()}/status") for session in sessions]

    def resident_mb():
        return sum(int(re.search(r"RssAnon:\s*(\d+)", file.read_text())[1]) for file in files) / 1024

    idle, peak, borrowed = resident_mb(), 0, 0
    with ThreadPoolExecutor(len(sessions)) as pool:
        running = [pool.submit(ok, session, QUERIES[number % 3]) for number, session in enumerate(sessions)]
        while not all(query.done() for query in running):
            peak, borrowed = max(peak, resident_mb() - idle), max(borrowed, metric(observer, "query_memory_used_bytes") / 2**20)
            time.sleep(0.02)
    assert [query.result() for query in running] == expected * 10
    print(f"borrowed {borrowed:.0f} MB, resident {peak:.0f} MB")
    assert BUDGET_MB / 2 < borrowed <= BUDGET_MB
    # Each session also has the 8 MB that work_mem guarantees, and its scan buffers and catalog caches.
    assert peak < BUDGET_MB + 16 * len(sessions)


def test_jit_is_left_to_row_plans(session):
    if ok(session, "SELECT pg_jit_available()") == [("f",)]:
        pytest.skip("the server has no JIT provider")
    ok(session, "SET jit_above_cost = 10")
    for table, is_compiled in (("h", True), ("v", False)):
        assert (("JIT:",) in ok(session, f"EXPLAIN SELECT d, sum(n) FROM {table} GROUP BY d")) == is_compiled
