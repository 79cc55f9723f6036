"""Aggregations that the processes of a parallel plan do together, so that each gives a part of the groups: plans, and results beside a heap's."""

from functools import partial

import pytest

from harness import settings, vectorized
from harness.session import ok, perform
from harness.vectorized import PARALLEL, check_cancel, check_no_files, check_timeouts, configure

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="the node aggregates columnar tables only")

#: Rows that leave a worker are made to look dear, and giving groups to another process cheap.
SETTINGS = {**PARALLEL, "parallel_tuple_cost": 1, "cpu_operator_cost": 0.0001}
#: Keys of which rows lie together, of which they do not, of which there are few and many, with NULLs.
KEYS = ("id", "k", "t", "n", "f", "d, loose", "id / 10", "loose", "k, t, n", "nullif(k % 100, 7)")
AGGREGATES = "count(*), sum(n), avg(n), min(t), max(d), sum(k), round(avg(f)::numeric, 3), count(loose), bool_or(id > 7)"
#: Aggregations that are done together, and a check of them.
together, check = partial(vectorized.together, "VectorAggregate"), partial(vectorized.check_together, "VectorAggregate")


def summed(keys, having="true"):
    """All groups by some keys, in few rows."""
    return f"SELECT count(*), sum(hashtext(s::text)::int8) FROM (SELECT {keys}, {AGGREGATES} FROM {{0}} GROUP BY {keys} HAVING {having}) s"


@pytest.mark.slow(unless="^loose-64MB$")
@pytest.mark.once
@pytest.mark.parametrize("memory", ("64kB", "64MB"))
@pytest.mark.parametrize("keys", KEYS)
def test_groups(session, keys, memory):
    """Groups of all kinds, in memory and in files."""
    configure(session, {"work_mem": f"'{memory}'", "hash_mem_multiplier": 1})
    check(session, summed(keys))
    check(session, summed(keys, "sum(n) > 70 AND count(*) % 2 = 1"))
    check_no_files(session)


def test_equal_values(session):
    """Values that are equal are one group, whatever their bits."""
    check(session, "SELECT count(*), sum(c) FROM (SELECT (k % 3 - 1) * f * 0 AS zero, count(*) AS c FROM {0} GROUP BY 1) s")
    check(session, "SELECT count(*), sum(c) FROM (SELECT CASE WHEN k % 2 = 0 THEN n ELSE n::text::numeric * 1.0 END AS n, count(*) AS c FROM {0} GROUP BY 1) s")


def test_distinct_and_joins(session):
    """What stands above is divided, too."""
    check(session, "SELECT count(*), sum(k) FROM (SELECT DISTINCT k, d FROM {0}) s")
    check(session, "SELECT count(*), sum(s.n) FROM {0} a JOIN (SELECT k, sum(n) AS n FROM {0} GROUP BY k) s ON a.id = s.k")


@pytest.mark.slow
def test_processes(session):
    """Workers may stay away, and the leader."""
    for values in ({"max_parallel_workers": 0}, {"max_parallel_workers": 1, "parallel_leader_participation": "off"}, {"max_parallel_workers": 8}):
        configure(session, values)
        check(session, summed("k"))


def test_number_of_workers(session):
    """No more processes than there are processors, and no more workers than either setting says."""
    configure(session, {"max_parallel_workers_per_gather": 4})
    for values, workers in (({}, 4), ({"orochi.parallel_workers": 3}, 3), ({"orochi.processors": 3}, 2),
                            ({"parallel_leader_participation": "off"}, 3),
                            ({"parallel_leader_participation": "on", "orochi.processors": 1}, None)):
        configure(session, values)
        planned = [node.get("Workers Planned") for node in vectorized.nodes(session, "SELECT sum(n) FROM v")]
        assert max(filter(None, planned), default=None) == workers, values


def test_number_of_workers_of_partitions(session):
    """Partitions that are read one after the other get no more workers than one table."""
    ok(session, "CREATE TABLE parts (id int8, n int8) PARTITION BY RANGE (id)")
    for number in range(9):
        ok(session, f"CREATE TABLE parts_{number} PARTITION OF parts FOR VALUES FROM ({number * 9000}) TO ({number * 9000 + 9000}) USING columnar")
    ok(session, "INSERT INTO parts SELECT i, i % 7 FROM generate_series(0, 80999) i; ANALYZE parts")
    configure(session, {"max_parallel_workers_per_gather": 8})
    for values, workers in (({"orochi.processors": 3}, 2), ({"enable_parallel_append": "off"}, 2), ({"orochi.processors": 1}, None)):
        configure(session, values)
        for sql in ("SELECT sum(n) FROM parts", "SELECT n, count(*) FROM parts GROUP BY n", "SELECT count(*) FROM (SELECT n FROM parts UNION ALL SELECT id FROM v) u"):
            planned = [node.get("Workers Planned") for node in vectorized.nodes(session, sql)]
            assert max(filter(None, planned), default=None) == workers, (values, sql)
        assert ok(session, "SELECT count(*), sum(n) FROM parts") == [("81000", "242994")]


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("memory", ("64kB", "64MB"))
def test_left_early_and_again(session, memory):
    """A query that does not read all groups ends; a Gather that starts over groups anew."""
    configure(session, {"work_mem": f"'{memory}'", "hash_mem_multiplier": 1, "enable_material": "off", "enable_memoize": "off"})
    for limit in (0, 1, 700):
        assert len(ok(session, f"SELECT k, sum(n) FROM v GROUP BY k LIMIT {limit}")) == limit
    check(session, """SELECT x.k, s.* FROM (VALUES (1), (2), (3)) x(k) LEFT JOIN LATERAL
                      (SELECT count(*) AS c, sum(n) AS n FROM (SELECT k, sum(n) AS n FROM {0} GROUP BY k) g OFFSET 0) s ON s.c > x.k ORDER BY 1""")
    assert not session.notices
    check_no_files(session)


@pytest.mark.slow
def test_trouble(server, session):
    """An error, a cancellation and the end of the time end all processes."""
    assert perform(session, "SELECT k, sum(1 / (id - 4322)) FROM v GROUP BY k").error[0] == "22012"
    check_timeouts(session, summed("k").format("v"), ({}, {"work_mem": "'64kB'", "hash_mem_multiplier": 1}))
    check_cancel(server, session, summed("k").format("v"), ok(session, summed("k").format("h")))
