"""Joins whose table the processes of a parallel plan build together: plans, results beside a heap's, and what may happen to one of the processes."""

import threading
from functools import partial

import pytest

from harness import settings, vectorized
from harness.session import ok, perform
from harness.vectorized import PARALLEL, SMALL, check_cancel, check_no_files, check_timeouts, configure, nodes

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="the node joins columnar tables only")

#: A table that each process would build for itself is made to look dear.
SETTINGS = {**PARALLEL, "cpu_operator_cost": 0.05}
KINDS = ("JOIN", "LEFT JOIN", "RIGHT JOIN", "FULL JOIN")
CONDITIONS = ("a.id = b.k", "a.loose || a.id / 5 = b.loose || b.k / 5", "a.k = b.k + 100 AND a.id <> b.id", "a.t = b.t AND a.d = b.d", "a.n = b.n AND a.k = b.id", "a.f = b.f AND a.id > 20", "a.loose = b.loose AND a.id = b.id + 50")
CHECK = "SELECT count(*), count(a.id), count(b.id), sum(a.id), sum(b.id), sum(b.n), sum(a.n), sum(hashtext(b.t)::int8), sum(hashtext(b.loose)::int8), min(b.d), max(b.f)"
#: Joins that are done together, and a check of them.
together, check = partial(vectorized.together, "VectorJoin"), partial(vectorized.check_together, "VectorJoin")


def test_planned(session):
    """EXPLAIN names such a join as PostgreSQL does, and says how many rows all processes have put into the table."""
    lines = [line for line, in ok(session, "EXPLAIN SELECT count(*) FROM v a JOIN v b ON a.id = b.k")]
    assert any("Parallel Custom Scan (VectorJoin)" in line for line in lines), lines
    for leader in ("on", "off"):
        ok(session, f"SET parallel_leader_participation = {leader}")
        found, = together(session, "SELECT count(*) FROM v a JOIN v b ON a.id = b.k", analyze=True)
        assert found["Build Rows"] == int(ok(session, "SELECT count(*) FROM v")[0][0]) and found["Peak Memory Usage"] > 0


@pytest.mark.slow
@pytest.mark.once
@pytest.mark.parametrize("memory", ("64kB", "64MB"))
@pytest.mark.parametrize("condition", CONDITIONS)
def test_every_kind(session, condition, memory):
    """Each kind of join, by keys of all kinds, with NULLs among them, in memory and in files."""
    configure(session, {"work_mem": f"'{memory}'", "hash_mem_multiplier": 1})
    for kind in KINDS:
        check(session, f"{CHECK} FROM {{0}} a {kind} (SELECT * FROM {{0}} WHERE id % 3 > 0) b ON {condition}")
    for word in ("EXISTS", "NOT EXISTS"):
        check(session, f"SELECT count(*), sum(a.id), sum(a.n) FROM {{0}} a WHERE {word} (SELECT 1 FROM {{0}} b WHERE b.id % 7 > 2 AND {condition})")


@pytest.mark.slow
def test_numerics_of_other_forms(session):
    """Processes hold the numerics, and the texts, that they read in different ways; together they are put into one."""
    for name, method in (("w", "columnar"), ("g", "heap")):
        ok(session, f"CREATE TABLE {name} (id int8, n numeric, t text) USING {method}")
        for part in range(6):
            value = ("i / 100.0", "i", "i / 8.0", "'NaN'::numeric", "i::numeric ^ 9", "NULL")[part]
            text = ("'same'", "'x' || i", "repeat('y', i % 400)", "NULL", "'z' || i % 900", "''")[part]
            ok(session, f"INSERT INTO {name} SELECT i, {value}, {text} FROM generate_series({part * 2000}, {part * 2000 + 1999}) i")
            if method == "columnar":
                ok(session, f"CALL orochi.columnar_compact('{name}')")
        ok(session, f"ANALYZE {name}")
    for keys in ("a.id = b.id", "a.n = b.n", "a.t = b.t AND a.id = b.id"):
        sql = f"SELECT count(*), sum(b.n) FILTER (WHERE b.n <> 'NaN'), sum(length(b.t)), sum(hashtext(b.t)::int8), sum(hashtext(b.n::text)::int8) FROM {{0}} a RIGHT JOIN {{0}} b ON {keys}"
        assert together(session, sql.format("w")), sql
        assert ok(session, sql.format("w")) == ok(session, sql.format("g")), sql


@pytest.mark.slow
def test_without_workers(session):
    """Workers that do not come are not waited for."""
    configure(session, {"max_parallel_workers": 0})
    for kind in KINDS:
        check(session, f"{CHECK} FROM {{0}} a {kind} {{0}} b ON a.k = b.id")
    configure(session, {"max_parallel_workers": 1, "parallel_leader_participation": "off"})
    check(session, f"{CHECK} FROM {{0}} a FULL JOIN {{0}} b ON a.k = b.id")


@pytest.mark.slow
def test_leader_apart(session):
    """The leader need not take part."""
    configure(session, {"parallel_leader_participation": "off"})
    for kind in KINDS:
        check(session, f"{CHECK} FROM {{0}} a {kind} {{0}} b ON a.k = b.id")


@pytest.mark.slow
def test_several(session):
    """A table may be built of what another such join gives, on either side."""
    check(session, f"{CHECK} FROM {{0}} a JOIN (SELECT c.* FROM {{0}} c RIGHT JOIN {{0}} d ON c.id = d.k) b ON a.id = b.k")
    check(session, f"{CHECK} FROM ({{0}} a FULL JOIN {{0}} c ON a.id = c.k) LEFT JOIN {{0}} b ON a.k = b.id")


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("memory", ("64kB", "64MB"))
def test_left_early(session, memory):
    """A query that does not read all pairs ends, also when workers have more to give than there is room for."""
    configure(session, {"work_mem": f"'{memory}'", "hash_mem_multiplier": 1})
    for kind in KINDS:
        for limit in (0, 1, 700):
            sql = f"SELECT a.t, b.t FROM v a {kind} v b ON a.k = b.id LIMIT {limit}"
            assert together(session, sql) and len(ok(session, sql)) == limit
    assert not session.notices
    check_no_files(session)


@pytest.mark.slow
@pytest.mark.parametrize("memory", ("64kB", "64MB"))
def test_rescans(session, memory):
    """A Gather that starts over builds the table anew."""
    configure(session, {"work_mem": f"'{memory}'", "hash_mem_multiplier": 1, "enable_material": "off", "enable_memoize": "off"})
    sql = """SELECT x.k, s.* FROM (VALUES (1), (2), (3)) x(k) LEFT JOIN LATERAL
             (SELECT count(*) AS c, sum(a.id) AS i, sum(b.n) AS n FROM {0} a FULL JOIN {0} b ON a.k = b.id WHERE coalesce(a.id, 0) % 5 > 1 OFFSET 0) s ON s.c > x.k ORDER BY 1"""
    check(session, sql)
    check(session, "SELECT x.k, (SELECT count(*) FROM (SELECT a.id FROM {0} a RIGHT JOIN {0} b ON a.k = b.id OFFSET x.k) s) FROM (VALUES (1), (7), (3)) x(k)")


def test_error_in_a_worker(session):
    """An error of any process ends the query, and the others."""
    for place in ("b.id", "a.id"):
        for memory in ("64kB", "64MB"):
            ok(session, f"SET work_mem = '{memory}'")
            sql = f"SELECT count(*) FROM v a RIGHT JOIN (SELECT * FROM v) b ON a.k = b.k AND 1 / ({place} - 4322) < 2"
            assert perform(session, sql).error[0] == "22012"
            sql = f"SELECT count(*) FROM (SELECT * FROM v WHERE 1 / (id - 4322) < 2) a JOIN (SELECT * FROM v WHERE 1 / (id - 4322) < 2) b ON a.k = b.id"
            assert perform(session, sql).error[0] == "22012"
    check(session, f"{CHECK} FROM {{0}} a JOIN {{0}} b ON a.k = b.id")
    check_no_files(session)


def test_temp_file_limit(session):
    """The limit of temporary files holds for each process; nothing is left of them."""
    configure(session, {"work_mem": "'64kB'", "hash_mem_multiplier": 1, "temp_file_limit": "'300kB'"})
    assert perform(session, f"{CHECK} FROM v a JOIN v b ON a.k = b.id").error[0] == "53400"
    check_no_files(session)


def test_statement_timeout(session):
    """A join ends within its time, wherever it is."""
    sql = f"{CHECK} FROM v a FULL JOIN v b ON a.k = b.id"
    check_timeouts(session, sql, ({}, {**SMALL, "max_parallel_workers_per_gather": 2}))


def test_cancel(server, session):
    """Cancelling leaves nothing behind, and the session goes on."""
    sql = CHECK + " FROM {0} a FULL JOIN {0} b ON a.k = b.id"
    check_cancel(server, session, sql.format("v"), ok(session, sql.format("h")))


@pytest.mark.slow
def test_many_at_once(server, session):
    """Sessions that take workers from each other all get their rows."""
    sql = f"{CHECK} FROM {{0}} a FULL JOIN {{0}} b ON a.k = b.id"
    expected = ok(session, sql.format("h"))
    found = []

    def ask():
        other = server.connect(session.info.dbname)
        configure(other, SETTINGS)
        found.extend(ok(other, sql.format("v")) for _ in range(5))
        other.close()

    threads = [threading.Thread(target=ask) for _ in range(6)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert found == [expected] * 30


def test_settings(session):
    """Two settings say whether scans are parallel, and how many workers they have at most."""
    sql = "SELECT count(*) FROM v a JOIN v b ON a.id = b.k"
    configure(session, {"max_parallel_workers_per_gather": 8})
    workers = lambda: [node["Workers Planned"] for node in nodes(session, sql) if "Workers Planned" in node]
    before, = workers()
    configure(session, {"orochi.parallel_workers": 1})
    assert workers() == [1] and before > 1
    configure(session, {"orochi.enable_parallel_query": "off"})
    assert not workers()
