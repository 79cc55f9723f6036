"""Scans that collapse runs of equal keys for min, max and DISTINCT, and cached selective scans, compared with heaps."""

import pytest

from harness import settings
from harness.differential import check_same
from harness.session import ok
from harness.vectorized import PARALLEL, SMALL, configure, nodes

pytestmark = [pytest.mark.slow, pytest.mark.skipif(not settings.COLUMNAR, reason="about columnar tables")]

ROWS = """SELECT g AS id, 'host ' || g / 70 % 300 AS host, (g / 500)::int2 AS k2, g / 33 AS k4, g / 1024 * 5000000000 AS k8, g / 900 % 2 = 0 AS b,
    md5((g / 200)::text)::uuid AS u, (g / 300)::float8 AS f, round(g / 400, 2) AS n, nullif(g / 600, 40) AS nullable,
    (hashint4(g) % 30000)::int2 AS x2, hashint4(g) AS x4, hashint8extended(g, 1) AS x8, date '2000-01-01' + hashint4(g) % 900 AS d,
    timestamptz '2024-01-01' + g * interval '1 s' AS time, CASE WHEN g NOT BETWEEN 30000 AND 33000 THEN -g END AS gaps FROM generate_series(1, 40000) g"""
QUERIES = [
    *(f"SELECT {keys}, max(time), min(x2), min(x4), max(x4), max(x8), min(d) FROM $t GROUP BY {keys}"
      for keys in ("host", "k2", "k4", "k8", "b", "u", "f", "n", "nullable", "d", "host, k2, b", "k4 % 7", "k2, k2 + 1")),
    "SELECT DISTINCT host, b FROM $t",
    "SELECT k2, min(k2), max(gaps), min(gaps) FROM $t GROUP BY k2",
    "SELECT host, k2, max(x4), min(k2) FROM $t GROUP BY CUBE (host, k2)",
    "SELECT min(x4), max(x8) FROM $t WHERE id > 2500",
    *(f"SELECT host, max(x4) FROM $t WHERE {condition} GROUP BY host" for condition in ("id > 2500", "x4 < 0", "id % 3 = 0", "host <> 'host 20'", "b")),
    *(f"SELECT host, max(x4), {other} FROM $t GROUP BY host"
      for other in ("count(*)", "max(x4 % 10)", "min(x2) FILTER (WHERE x4 > 0)", "count(DISTINCT x4)", "max(f)", "min(x4::oid)")),
    "SELECT host FROM $t GROUP BY host HAVING min(x2) > -29500",
    "SELECT c.* FROM $t c JOIN (SELECT host, max(time) AS time FROM $t GROUP BY host) m USING (host, time)",
    "SELECT * FROM (SELECT k4, max(x4) FROM $t GROUP BY k4) m JOIN generate_series(5, 900, 7) k4 USING (k4)",
    "SELECT * FROM generate_series(0, 30000, 9000) g, LATERAL (SELECT k2, max(x4) FROM $t WHERE id > g GROUP BY k2) m",
    "SELECT k, min(a), max(b) FROM (SELECT k4 AS k, x4 AS a, x4 AS b FROM $t UNION ALL SELECT k4, k4, id FROM $t) s GROUP BY k",
    "SELECT host FROM $t EXCEPT ALL SELECT host FROM $t WHERE id > 5000",
]


@pytest.fixture(autouse=True)
def tables(session):
    for table, method in (("v", "columnar"), ("h", "heap")):
        ok(session, f"DROP TABLE {table}; CREATE TABLE {table} USING {method} AS {ROWS}; ANALYZE {table}")


def change(session, sql):
    for table in ("v", "h"):
        ok(session, sql.replace("$t", table))


def collapsed(session, sql):
    return sum(node.get("Vectors Collapsed", 0) for node in nodes(session, sql, analyze=True))


def test_only_long_runs_without_counts_are_collapsed(session):
    for key in ("host", "k2", "k8", "b", "u", "f"):
        assert collapsed(session, f"SELECT max(time) FROM v GROUP BY {key}") >= 39, key
    assert collapsed(session, "SELECT max(time), count(*) FROM v GROUP BY host") == 0
    assert collapsed(session, "SELECT max(time) FROM v GROUP BY d") == 0


@pytest.mark.parametrize("mode", [{}, SMALL, PARALLEL], ids=["serial", "spilled", "parallel"])
def test_results(session, mode):
    configure(session, mode)
    for sql in QUERIES:
        check_same(session, sql)
    change(session, "DELETE FROM $t WHERE id % 3000 < 80; UPDATE $t SET x4 = 2147483647 WHERE id % 7001 = 0; ALTER TABLE $t ADD added int DEFAULT 7")
    for sql in (*QUERIES, "SELECT added, max(x4) FROM $t GROUP BY added", "SELECT host, max(added) FROM $t GROUP BY host"):
        check_same(session, sql)


def test_partitions_of_both_kinds(session):
    ok(session, """DROP TABLE v; CREATE TABLE v (dropped int, LIKE h) PARTITION BY RANGE (id); ALTER TABLE v DROP dropped;
        CREATE TABLE v1 PARTITION OF v FOR VALUES FROM (0) TO (20000) USING columnar;
        CREATE TABLE v2 PARTITION OF v FOR VALUES FROM (20000) TO (21000) USING heap;
        CREATE TABLE v3 PARTITION OF v DEFAULT USING columnar; INSERT INTO v SELECT * FROM h; ANALYZE v""")
    assert collapsed(session, "SELECT max(time) FROM v GROUP BY host") > 30
    for sql in QUERIES:
        check_same(session, sql)


def test_repeated_lookups_follow_changes(session):
    for statement in ("SELECT", "DELETE FROM $t WHERE id = 5010", "UPDATE $t SET n = -n WHERE id = 5020", "ALTER TABLE $t ALTER x4 TYPE int8",
                      "VACUUM FULL $t"):
        change(session, statement)
        for columns in ("*", "sum(n), sum(x2), min(host), max(x4)", "n, host"):
            for first in (5000, 5100):
                check_same(session, f"SELECT {columns} FROM $t WHERE id BETWEEN {first} AND {first + 200} AND n <> 0")
