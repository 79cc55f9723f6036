"""Scans that return rows filter whole vectors, and skip the clauses that zone maps prove."""

import pytest

from harness import settings
from harness.differential import check_same
from harness.session import ok
from harness.vectorized import PARALLEL, configure, nodes

pytestmark = [pytest.mark.slow, pytest.mark.skipif(not settings.COLUMNAR, reason="about columnar tables")]

FILTERS = ("t ILIKE '%ROOM 17'", "round(n * 1.19) = 7 AND id > 1024", "(k, n) < (90, 5)", "id BETWEEN 1025 AND 9216 AND k % 50 = 0",
           "loose IS NOT NULL AND f >= 0 AND sqrt(n) > 9.98", "id % 100 > 1 AND id < 30000", "10 / (id - 40000) > 1")


@pytest.mark.parametrize("way", [{}, PARALLEL], ids=["serial", "parallel"])
def test_same_rows_as_a_heap(session, way):
    configure(session, way)
    for condition in FILTERS:
        check_same(session, f"SELECT * FROM $t WHERE {condition}")
        check_same(session, f"SELECT count(*) FROM $t WHERE {condition}")


def test_parameters_limits_and_changes(session):
    for sql in ("SELECT ARRAY(SELECT n FROM $t WHERE k + g = 70 * g) FROM generate_series(1, 3) g", "SELECT id FROM $t WHERE 10 / (9 - id) > 0 LIMIT 2",
                "UPDATE $t SET n = n + 1 WHERE n * 2 = 3 RETURNING *", "ALTER TABLE $t ADD late int DEFAULT 4", "SELECT * FROM $t WHERE k + late = 9"):
        check_same(session, sql)


def test_consecutive_queries_get_their_workers(session):
    configure(session, {**PARALLEL, "max_parallel_workers": 2})
    for _ in range(20):
        assert [node["Workers Launched"] for node in nodes(session, "SELECT sum(k) FROM v", analyze=True) if node["Node Type"] == "Gather"] == [2]
    ok(session, "BEGIN; SELECT sum(k) FROM v; DROP TABLE v; COMMIT")
