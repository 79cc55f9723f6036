"""Materialized CTEs that are stored as batches, compared with heaps."""

import pytest

from harness import settings
from harness.differential import check_same
from harness.session import ok
from harness.vectorized import PARALLEL, SMALL, check_no_files, configure, nodes

pytestmark = [pytest.mark.slow, pytest.mark.skipif(not settings.COLUMNAR, reason="about columnar tables")]

PRODUCERS = ["SELECT *, 7::int8 AS r FROM $t", "SELECT *, rank() OVER (PARTITION BY k ORDER BY id) AS r FROM $t",
             "SELECT *, id::int8 AS r FROM $t WHERE id % 97 = 0 ORDER BY -id", "SELECT *, 1 AS r FROM $t WHERE id % 2 = 5"]
ALL_COLUMNS = "count(*), sum(n), min(f), max(s), max(pad), count(absent), bool_or(b), max(u::text), sum((j ->> 'a')::int), max(constant || r), sum(r + 1)"
CONSUMERS = [
    f"SELECT k, {ALL_COLUMNS} FROM c GROUP BY k",
    "SELECT count(*) FROM c",
    "SELECT a.s, count(*), sum(b.n) FROM c a JOIN c b ON a.id = b.id + 97 WHERE a.k = 1 AND b.pad < 'c' GROUP BY 1",
    # A row-based scan after, before, and interleaved with vectorized ones.
    "SELECT * FROM c WHERE (SELECT max(id) FROM c) > 0",
    "SELECT * FROM c WHERE id > (SELECT avg(id) FROM c)",
    "SELECT a.id, (SELECT pad FROM c WHERE id = a.id + 1940 LIMIT 1) FROM c a JOIN $t b USING (id) WHERE b.id % 970 = 0",
    "SELECT g, (SELECT sum(n) FROM c WHERE k = g), (SELECT count(*) FROM c JOIN $t t USING (id) WHERE t.k = g) FROM generate_series(0, 3) g",
    ", d AS MATERIALIZED (SELECT k, n * 2 AS n FROM c WHERE b) SELECT k, sum(n) FROM (TABLE d UNION ALL SELECT k, n FROM c) x GROUP BY 1",
    "SELECT id, lag(pad) OVER (ORDER BY id) FROM c",
    "SELECT sum(1 / (id - 970)) FROM c",
]


def create(session, mode):
    for table, method in (("v", "columnar"), ("h", "heap")):
        ok(session, f"""DROP TABLE {table}; CREATE TABLE {table} USING {method} AS SELECT g AS id, nullif(g % 5, 3) AS k, nullif('s' || g % 11, 's3') AS s,
            repeat(md5(g::text), g % 7) AS pad, CASE g WHEN 7 THEN 'NaN' WHEN 3000 THEN 1e40 ELSE round(g / 7.0, g % 4) END AS n, g / 4::real AS f,
            NULL::text AS absent, 'x'::text AS constant, nullif(g % 3, 0) = 1 AS b, md5(g::text)::uuid AS u, jsonb_build_object('a', g % 9) AS j
            FROM generate_series(1, 6000) g; ANALYZE {table}""")
    configure(session, mode)


@pytest.mark.parametrize("mode", [{}, SMALL, PARALLEL], ids=["serial", "spilled", "parallel"])
def test_results(session, mode):
    create(session, mode)
    for producer in PRODUCERS:
        for consumer in CONSUMERS:
            check_same(session, f"WITH c AS MATERIALIZED ({producer}) {consumer}")
    check_same(session, "SELECT (WITH c AS MATERIALIZED (SELECT * FROM $t WHERE k = g) SELECT sum(id) FROM c) FROM generate_series(0, 3) g")
    check_no_files(session)


def test_batches_are_smaller_than_tuples(session):
    create(session, {"work_mem": "'64kB'", "temp_file_limit": "0"})
    sql = "WITH c AS MATERIALIZED (SELECT id, s FROM v) SELECT (SELECT count(s) FROM c), (SELECT sum(id) FROM c)"
    scans = [node for node in nodes(session, sql, True) if node["Node Type"] == "CTE Scan" or node.get("Relation Name") == "v"]
    assert [node["Actual Rows"] for node in scans] == [6000] * 3


@pytest.mark.gate
def test_volatile_producer_runs_once(session):
    create(session, {})
    check_same(session, "WITH c AS (SELECT id, random() r FROM $t) SELECT count(*) FROM c a JOIN c b USING (id, r)")
