"""A worker has to save more than its start and its first scan of a table cost."""

import json

import pytest

from harness import settings
from harness.session import ok
from harness.vectorized import PARALLEL, configure, nodes

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="about columnar tables")

QUERY = "SELECT sum(a), max(b) FROM t"
ROWS = "INSERT INTO t SELECT i, i % 1000 FROM generate_series(1, 200000) i"


def is_parallel(session):
    return any(node["Node Type"] == "Gather" for node in nodes(session, QUERY))


def cost(session):
    return json.loads(ok(session, f"EXPLAIN (FORMAT JSON) {QUERY}")[0][0])[0]["Plan"]["Total Cost"]


def saving(session):
    """What a worker without a setup cost saves."""
    ok(session, "ANALYZE t")
    configure(session, {**PARALLEL, "max_parallel_workers_per_gather": 0})
    serial = cost(session)
    configure(session, {"max_parallel_workers_per_gather": 1})
    assert is_parallel(session)
    return serial - cost(session)


def test_short_scans_stay_serial(session):
    ok(session, "CREATE TABLE t (a int, b int) USING columnar")
    ok(session, ROWS)
    saved = saving(session)
    for share, expected in [(0.4, True), (0.75, False)]:
        configure(session, {"parallel_setup_cost": saved * share})
        assert is_parallel(session) == expected, share


def test_partitions_are_not_charged_one_by_one(session):
    ok(session, "CREATE TABLE t (a int, b int) PARTITION BY HASH (a)")
    for number in range(8):
        ok(session, f"CREATE TABLE t{number} PARTITION OF t FOR VALUES WITH (MODULUS 8, REMAINDER {number}) USING columnar")
    ok(session, ROWS)
    configure(session, {"parallel_setup_cost": saving(session) * 0.4})
    assert is_parallel(session)
