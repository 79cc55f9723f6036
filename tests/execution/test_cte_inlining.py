"""A CTE with several references is inlined if that is cheaper and cannot change the result."""

import pytest

from harness import settings
from harness.differential import check_same
from harness.session import ok
from harness.vectorized import configure, nodes

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="about columnar tables")

#: Makes the small tables expensive enough for a second plan.
SETTINGS = {"cpu_tuple_cost": 1}
SELF_JOIN = "SELECT count(*), sum(a.x) FROM c a JOIN c b ON a.k = b.k WHERE a.k < 900"
GROUPED = "SELECT k, sum(n) AS x FROM $t GROUP BY k"


def is_inlined(session, sql, table="v"):
    return all(node["Node Type"] != "CTE Scan" for node in nodes(session, sql.replace("$t", table)))


def test_inlined(session):
    for sql in (f"WITH c AS (SELECT k, n AS x FROM $t) {SELF_JOIN}", f"WITH c AS ({GROUPED} UNION ALL {GROUPED}) {SELF_JOIN} AND b.k < 900",
                f"WITH c AS ({GROUPED} HAVING sum(n) <> 0) {SELF_JOIN} AND a.x / b.x > 0.5",
                "WITH c AS (SELECT id, k FROM $t WHERE n > 1) SELECT count(*) FROM $t WHERE id IN (SELECT k FROM c) AND k IN (SELECT id FROM c)"):
        assert is_inlined(session, sql) and not is_inlined(session, sql, "h"), sql
        check_same(session, sql)


def test_explicit_choices_hold(session):
    assert not is_inlined(session, f"WITH c AS MATERIALIZED ({GROUPED}) {SELF_JOIN}")
    assert is_inlined(session, f"WITH c AS ({GROUPED}) {SELF_JOIN}")
    configure(session, {"orochi.enable_cte_inlining": "off"})
    assert not is_inlined(session, f"WITH c AS ({GROUPED}) {SELF_JOIN}")


def test_nondeterministic_ctes_run_once(session):
    ok(session, "CREATE FUNCTION opaque(int) RETURNS int STABLE LANGUAGE plpgsql AS 'BEGIN RETURN $1; END'")
    for body in ("k, random() FROM $t", "k, n FROM $t LIMIT 50000", "DISTINCT ON (k) k, n FROM $t", "k, row_number() OVER (PARTITION BY k) FROM $t",
                 "k, sum(f) FROM $t GROUP BY k", "k, (array_agg(n))[1] FROM $t GROUP BY k", "k, n FROM $t TABLESAMPLE bernoulli (90)", "k, opaque(k) FROM $t"):
        assert not is_inlined(session, f"WITH c (k, x) AS (SELECT {body}) {SELF_JOIN}"), body


def test_filters_still_guard_predicates(session):
    """Each query would divide by zero if its predicate ran before the CTE's more expensive filter."""
    guard = "FROM $t WHERE abs(abs(abs(abs(k - 7)))) > 0"
    plain = f"WITH c AS (SELECT k, k AS x {guard})"
    for sql in (f"{plain} {SELF_JOIN} AND 100 / (a.x - 7) > 0",
                f"WITH c AS (SELECT k, 100 / (k - 7) AS x {guard}) {SELF_JOIN} AND a.x > 0",
                f"WITH c AS (SELECT k, count(*) AS x {guard} GROUP BY k) {SELF_JOIN} AND 100 / (a.k - 7) > 0",
                f"{plain} SELECT count(*) FROM (SELECT 100 / (k - 7) AS y FROM c UNION ALL SELECT k FROM c) s WHERE y > 0",
                f"{plain}, d AS (SELECT 100 / (k - 7) AS y FROM c JOIN c b USING (k)) SELECT count(*) FROM d WHERE y > 0",
                f"{plain} SELECT count(*) FROM c WHERE k = 5 AND k IN (SELECT 100 / (k - 7) FROM c)",
                f"{plain} {SELF_JOIN} AND (SELECT 100 / (a.k - 7)) > 0"):
        check_same(session, sql)


def test_joins_still_guard_outputs(session):
    """Placeholders of outer joins and sort keys can be evaluated below the join that removes the zero divisor."""
    cte = "WITH c AS (SELECT a.k, coalesce(100 / (a.id - 7), 0) AS x FROM $t a JOIN $t b USING (id) WHERE b.f <> 1)"
    for sql in (f"{cte} SELECT sum(a.x), count(b.k) FROM $t o LEFT JOIN c a ON a.k = o.k LEFT JOIN c b ON b.k = o.id",
                f"{cte} SELECT a.x FROM c a JOIN c b USING (k) ORDER BY 1 LIMIT 5"):
        check_same(session, sql)


@pytest.mark.slow
def test_chains(session):
    chain = """WITH source AS (SELECT * FROM $t), renamed AS (SELECT id::int, k, n::int AS x, upper(t) AS t FROM source WHERE k <> 7),
        totals AS (SELECT x, count(*) AS c FROM renamed GROUP BY x)
        SELECT r.x, sum(c) FROM renamed r LEFT JOIN totals USING (x) JOIN source s ON s.id = r.k WHERE 100 / (r.k - 7) = 0 GROUP BY 1"""
    for table in "vh":
        ok(session, f"CREATE VIEW {table}_mart AS {chain.replace('$t', table)}")
    for sql in (chain, "SELECT * FROM $t_mart", f"CREATE TABLE $t_copy AS {chain}", f"INSERT INTO $t_copy {chain} RETURNING *"):
        assert is_inlined(session, sql), sql
        check_same(session, sql)
    assert not is_inlined(session, f"WITH s AS (SELECT * FROM $t LIMIT 50000), c AS (SELECT k, n AS x FROM s) {SELF_JOIN}")


@pytest.mark.slow
def test_materialized_ctes_skip_unused_columns(session):
    cte = "WITH s AS (SELECT *, n AS x FROM $t), c AS MATERIALIZED (SELECT * FROM s), d AS (SELECT * FROM c)"
    sql = f"{cte} SELECT count(*), sum(a.x) FROM d a FULL JOIN c b USING (k) WHERE k < 900"
    assert "loose" not in str(ok(session, "EXPLAIN " + sql.replace("$t", "v")))
    check_same(session, sql)
    check_same(session, f"{cte} SELECT d, (SELECT d.t) FROM d WHERE k < 9")


@pytest.mark.slow
def test_prefix_operators_in_analyzed_expressions(session):
    for sql in (f"WITH c AS ({GROUPED}) {SELF_JOIN} AND -a.x < 0", "SELECT count(*) FROM $t a JOIN $t b ON a.id = b.id AND -a.f < @b.f",
                "SELECT id FROM $t a WHERE id = 5 AND n >= (SELECT avg(n) FROM $t b WHERE b.k = a.k AND ~b.k < 0)"):
        check_same(session, sql)
