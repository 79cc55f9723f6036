"""Set operations as aggregations, and batches through subqueries with filters and projections."""

import itertools

import pytest

from harness import settings
from harness.differential import check_same
from harness.session import ok, perform
from harness.vectorized import PARALLEL, SMALL, configure, nodes

pytestmark = [pytest.mark.slow, pytest.mark.skipif(not settings.COLUMNAR, reason="about columnar tables")]

OPERATIONS = ("UNION", "INTERSECT", "EXCEPT", "INTERSECT ALL", "EXCEPT ALL")


@pytest.mark.gate
@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("way", [{}, PARALLEL, SMALL], ids=["default", "parallel", "spilling"])
def test_same_rows_as_a_heap(session, way):
    configure(session, way)
    for operation in OPERATIONS:
        sql = f"SELECT k % 900, loose FROM $t WHERE id < 9000 {operation} SELECT id % 700, nullif(loose, 'x3') FROM $t WHERE n < 9"
        kinds = {node.get("Custom Plan Provider", node["Node Type"]) for node in nodes(session, sql.replace("$t", "v"))}
        assert "VectorAggregate" in kinds and "SetOp" not in kinds, sql
        check_same(session, sql)
        check_same(session, f"{sql} ORDER BY 2 DESC, 1 LIMIT 20")


def test_nesting_and_outer_references(session):
    for first, second in itertools.product((*OPERATIONS, "UNION ALL"), repeat=2):
        check_same(session, f"""WITH c AS MATERIALIZED (SELECT k % 30 AS x FROM $t WHERE id < 100)
            SELECT g, (SELECT (count(*), sum(x))::text FROM ((SELECT x + g AS x FROM c {first} SELECT id % 20 FROM $t WHERE k < 30 * g)
                       {second} (VALUES (g * 5), (NULL), (7))) s) FROM generate_series(1, 2) g""")


def test_predicates_do_not_see_removed_rows(session):
    for operation in ("EXCEPT SELECT 0", "INTERSECT SELECT 1::int8", "INTERSECT (SELECT 1 LIMIT 1)"):
        check_same(session, f"SELECT * FROM (SELECT k % 5 AS x FROM $t {operation}) s WHERE 10 / x > 2")


def test_ineligible_forms(session):
    for sql in ("SELECT FROM $t INTERSECT SELECT FROM $t", "SELECT (k % 3)::money FROM $t UNION SELECT 1::money",
                "SELECT (k % 3, 1) FROM $t EXCEPT SELECT (1, 1)",
                "WITH RECURSIVE r(x) AS (SELECT k % 3 FROM $t UNION SELECT (x + 1) % 9 FROM r) TABLE r"):
        check_same(session, sql)


def test_privileges_of_views_and_branches(session):
    ok(session, "CREATE VIEW both_keys AS SELECT k FROM v INTERSECT SELECT k FROM h; GRANT SELECT ON v TO pg_monitor; SET ROLE pg_monitor")
    for sql in ("TABLE both_keys", "SELECT k FROM v EXCEPT SELECT k FROM h"):
        assert perform(session, sql).error[0] == "42501", sql


def test_subquery_expressions_follow_parameters(session):
    for source in ("SELECT k, t FROM $t OFFSET 0", "SELECT k, t FROM $t WHERE id < 50 UNION ALL SELECT k, max(t) FROM $t GROUP BY k"):
        check_same(session, f"""SELECT g, s.* FROM generate_series(1, 3) g, LATERAL (
            SELECT ARRAY[k % g]::text, count(*), max(t) FROM ({source}) i WHERE k % 7 = g AND (k, t) > (g, 'a') GROUP BY 1) s""")
