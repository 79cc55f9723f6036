"""Aggregations stay vectorized if their target list or HAVING clause has a subquery."""

import pytest

from harness import settings
from harness.differential import check_same
from harness.session import ok
from harness.vectorized import PARALLEL, SMALL, configure, nodes

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="about the vectorized executor")

HASHED = "SELECT d, count(*) AS c FROM $t GROUP BY d HAVING min(k) NOT IN (SELECT number FROM labels)"
VECTORIZED = [
    HASHED,
    "SELECT loose, sum(n), (SELECT number FROM labels WHERE name = loose) FROM $t GROUP BY 1",
    "SELECT loose, (SELECT name FROM labels WHERE number = min(k)), ARRAY(SELECT sum(n) + number FROM labels ORDER BY 1) FROM $t GROUP BY 1",
    "SELECT count(*) > ALL (SELECT number FROM labels), min(k) IN (SELECT number FROM labels) FROM $t",
    "SELECT loose FROM $t GROUP BY 1 HAVING count(*) = 471 OR EXISTS (SELECT FROM labels WHERE name = loose)",
    "SELECT k % 90, k % 90 IN (SELECT number FROM labels), count(*) FROM $t GROUP BY 1",
    "SELECT d, (SELECT 1 / min(k)) FROM $t GROUP BY 1",
    "SELECT d, (SELECT 1 / min(k)) FROM $t GROUP BY 1 HAVING min(k) > 0",
    f"SELECT count(*), sum(c), sum(b.n) FROM ({HASHED}) a JOIN $t b USING (d) WHERE b.id < 200",
    f"{HASHED} ORDER BY 2, 1 LIMIT 7",
    "SELECT d, min(k) IN (SELECT number FROM labels) FROM $t GROUP BY 1 ORDER BY 2 DESC, 1 LIMIT 50",
    "SELECT b, sum(c) FROM (SELECT count(*) AS c, min(k) IN (SELECT number FROM labels) AS b FROM $t GROUP BY d) s GROUP BY 1",
    """SELECT g, (SELECT sum(c) FROM (SELECT count(*) AS c FROM $t GROUP BY d HAVING min(k) IN (SELECT number FROM labels WHERE number < g)) s)
        FROM (VALUES (30), (0), (9)) x (g)""",
]
OTHERS = [
    "SELECT loose, (SELECT name FROM labels WHERE number = grouping(loose)), (SELECT loose), count(*) FROM $t GROUP BY ROLLUP (loose)",
    "SELECT (SELECT k % 3), count(*) FROM $t GROUP BY 1 HAVING (SELECT k % 3) + count(*) > 0",
    "SELECT (SELECT k % 3) + 1, sum(k) FROM $t GROUP BY (SELECT k % 3)",
    "SELECT k IN (SELECT number FROM labels), count(*) FROM $t GROUP BY 1",
    "SELECT sum((SELECT k)), count(*) FILTER (WHERE k IN (SELECT number FROM labels)) FROM $t",
]


@pytest.mark.slow(unless="^serial$")
@pytest.mark.parametrize("mode", [{}, PARALLEL, SMALL], ids=["serial", "parallel", "spilling"])
def test_subqueries_above_groups(session, mode):
    ok(session, "CREATE TABLE labels USING heap AS SELECT g AS number, 'x' || g AS name FROM generate_series(0, 40) g; ANALYZE labels")
    configure(session, mode)
    for sql in VECTORIZED:
        assert "Aggregate" not in [node["Node Type"] for node in nodes(session, sql.replace("$t", "v"))], sql
    for sql in VECTORIZED + OTHERS:
        ok(session, f"EXPLAIN VERBOSE {sql.replace('$t', 'v')}")
        check_same(session, sql)
