"""Correlated subqueries: which are planned as joins, with groups or with lateral subqueries.

That their results are a heap's is what sql/subqueries.sql, test_query_fuzz.py and test_tpch.py show.
"""

import pytest

from harness import settings
from harness.session import ok, perform
from harness.vectorized import configure, metric

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="the planner looks for columnar tables only")

#: A subquery for each of 2,000 rows, which reads 20,000 without an index.
MANY = "SELECT count(*), sum(o.id) FROM o WHERE o.n < (SELECT avg(n) FROM v WHERE v.k = o.k)"


@pytest.fixture(name="session")
def session_with_tables(server, database):
    """A session with the columnar table v, the heap h, which is the same, and o, whose rows ask for groups."""
    session = server.connect(database)
    rows = "SELECT g AS id, g % 500 AS k, (g % 90)::numeric(8,2) AS n, g % 7 AS z, (g % 40) / 3.0::float8 AS f, 't' || g % 11 AS t FROM generate_series(1, 20000) g"
    ok(session, f"CREATE TABLE v USING columnar AS {rows}; CREATE TABLE h USING heap AS {rows}; CREATE TABLE o USING heap AS SELECT * FROM h WHERE id <= 2000; ANALYZE v, h, o")
    yield session
    session.close()


def joined(session, sql):
    """Whether a query is planned as a join, not with subplans."""
    return "SubPlan" not in str(ok(session, f"EXPLAIN {sql}"))


def test_planned(session):
    """Subqueries that give the same for all keys at once, wherever they stand."""
    for sql in (MANY, "SELECT id, (SELECT count(*) FROM v WHERE o.k = v.k AND v.z > 3) FROM o", "SELECT * FROM o WHERE (SELECT max(t) FROM v WHERE v.k = o.k AND v.z = o.z) LIKE 't%'",
                "SELECT * FROM (SELECT id, (SELECT 1 + sum(z) FROM v WHERE v.k = o.k) AS s FROM o) x WHERE s > 7", "WITH w AS MATERIALIZED (" + MANY + ") SELECT * FROM w",
                "SELECT * FROM o WHERE k IN (SELECT k FROM h WHERE n > (SELECT avg(n) FROM v WHERE v.k = h.k))", "CREATE TEMP TABLE made AS " + MANY,
                "SELECT * FROM o WHERE n > (SELECT avg(v.n) FROM v JOIN h ON v.id = h.id WHERE v.k = o.k AND h.t IN ('t1', 't2') AND h.f BETWEEN 1 AND 2 * 3)"):
        assert joined(session, sql), sql


def test_every_kind_and_clause(session):
    """Nothing is left to a subplan. sql/decorrelation.sql compares the results of such queries."""
    count = "SELECT count(*) FROM v WHERE v.k"
    steps = "WITH RECURSIVE r (k) AS (SELECT 1 UNION ALL SELECT k + 1 FROM r WHERE k < 400)"
    queries = (
        f"SELECT k, sum(n), ({count} = o.k) FROM o GROUP BY k",
        f"SELECT k FROM o GROUP BY k HAVING count(*) < ({count} < o.k) ORDER BY ({count} = max(o.id))",
        f"SELECT k, z, ({count} = o.k) FROM o GROUP BY ROLLUP (k, z)",
        "SELECT k FROM o GROUP BY k ORDER BY (SELECT avg(f) FROM v WHERE v.k = o.k) LIMIT 5",
        f"SELECT rank() OVER (ORDER BY id), ({count} = w.k) FROM v w",
        f"{steps} SELECT k, ({count} = r.k) FROM r",
        f"{steps} SELECT id, (SELECT count(*) FROM r WHERE r.k < v.z) FROM v",
        "SELECT * FROM o WHERE n >= ALL (SELECT n FROM v WHERE z = 1)",
        "SELECT k FROM o GROUP BY k HAVING count(*) >= ALL (SELECT count(*) FROM v GROUP BY id)",
        "SELECT CASE WHEN z > 1 THEN (SELECT sum(z * k) FROM v WHERE v.k = o.k) END, EXISTS (SELECT FROM v WHERE v.k = o.k AND v.id > o.id + 9) FROM o",
        "SELECT k FROM o GROUP BY k HAVING EXISTS (SELECT FROM v WHERE v.k = o.k AND v.id > max(o.id))",
        "SELECT t < ANY (SELECT t FROM v WHERE v.k = o.k) FROM o",
        "SELECT * FROM o WHERE (k, z) NOT IN (SELECT k, z FROM v WHERE v.t = o.t)",
        "SELECT (SELECT t FROM v WHERE v.id = o.id), ARRAY(SELECT t FROM v WHERE v.k = o.k ORDER BY id) FROM o",
        f"SELECT ({count} = o.k AND v.n > (SELECT avg(n) FROM v w WHERE w.z = o.z AND EXISTS ({count} = w.k HAVING max(v.id) > o.id))) FROM o",
        f"SELECT ({count} = o.k AND v.z < h.z) FROM o JOIN h ON h.id = o.id + 1",
        f"SELECT 5 IN ({count} = o.k UNION SELECT z FROM v WHERE v.id = o.id) FROM o",
        f"SELECT ({count} < s.k) FROM (SELECT * FROM o ORDER BY n LIMIT 900) s ORDER BY id",
    )
    assert not [sql for sql in queries if not joined(session, sql)]


@pytest.mark.slow
def test_lookup_needs_no_further_privileges(session):
    lookup = "SELECT (SELECT t FROM v WHERE v.id = o.id) FROM o WHERE id < 100"
    ok(session, "GRANT SELECT (id, t) ON v, o TO pg_monitor; SET ROLE pg_monitor")
    assert joined(session, lookup) and len(ok(session, lookup)) == 99
    assert perform(session, lookup.replace("v.id = o.id", "v.id = o.id AND v.z < o.z")).error[0] == "42501"
    ok(session, "RESET ROLE; REVOKE EXECUTE ON FUNCTION orochi_internal.has_single_row FROM PUBLIC; SET ROLE pg_monitor")
    assert len(ok(session, lookup)) == 99


def test_not_planned(session):
    """Subqueries that could give something else, or nothing but an error; those that are cheaper as they are; and all if the setting says so."""
    subquery = "SELECT * FROM o WHERE n < ({})"
    fallible = [f"SELECT {what} FROM v WHERE v.k = o.k" for what in ("max(10 / (z - 3))", "sum(f)")]
    fallible += [f"SELECT avg(n) FROM v WHERE {condition}" for condition in ("v.k = o.k AND 10 / (z - 3) > 1", "v.k + 1 = o.k")]
    infallible = [f"SELECT {what} FROM v WHERE v.k = o.k" for what in ("max(n) FILTER (WHERE v.z < o.z)", "min(v.n + o.n)")]
    infallible += [f"SELECT avg(n) FROM v WHERE {rest}" for rest in ("v.k = o.k OR v.k = 7", "v.k = o.k HAVING count(*) > 1", "v.k = o.k GROUP BY v.k",
                                                                       "v.k = o.k LIMIT 0")]
    assert not [sql for sql in fallible + infallible if not joined(session, subquery.format(sql))]
    # These may fail for the keys that the query skips.
    without = [subquery.format(sql) + rest for sql in fallible for rest in (" OR z = 1", " LIMIT 1000")]
    without += [subquery.format(f"SELECT {rest}") for rest in ("avg(n) FROM h WHERE h.k = o.k",
                                                                "avg(n) FROM v TABLESAMPLE system (50) WHERE v.k = o.k", "avg(n) FROM v WHERE v.k = o.k AND random() < 2")]
    without += [subquery.format("SELECT avg(n) FROM v WHERE v.k = o.k") + " FOR UPDATE", "DELETE FROM o WHERE n < (SELECT avg(n) FROM v WHERE v.k = o.k)"]
    for sql in without:
        assert not joined(session, sql), sql
    configure(session, {"orochi.enable_joined_subqueries": "off"})
    assert not joined(session, MANY)


@pytest.mark.slow
def test_form(session):
    """Groups for many rows; for few a lateral subquery, computed only for rows that other conditions leave."""
    assert any("Group Key" in line for line, in ok(session, f"EXPLAIN {MANY}"))
    few = "SELECT * FROM o WHERE id = 7 AND n < (SELECT avg(n) FROM v WHERE v.k = o.k)"
    plan = [line for line, in ok(session, f"EXPLAIN {few}")]
    assert not any("Group Key" in line or "SubPlan" in line for line in plan) and any("Nested Loop" in line for line in plan), plan
    assert ok(session, few) == ok(session, few.replace("FROM v", "FROM h v"))


@pytest.mark.slow
def test_groups_of_a_key(session):
    """A row meets one group at the most, also where it is known by a unique index of all columns."""
    ok(session, "CREATE TABLE p USING columnar AS SELECT id, k, n FROM h; CREATE UNIQUE INDEX ON p (id, k); ANALYZE p")
    plan = ok(session, "EXPLAIN SELECT * FROM p WHERE n < (SELECT avg(n) FROM v WHERE v.id = p.id AND v.k = p.k)")
    rows = [int(line.split("rows=")[1].split()[0]) for line, in plan if "rows=" in line]
    assert max(rows) <= 20_000, plan


@pytest.mark.slow
def test_restricted(session):
    """Only groups are made whose keys the query may ask for, where one of its tables says which."""
    ok(session, "CREATE TABLE few USING heap AS SELECT * FROM o WHERE id <= 100; ANALYZE few")
    asks = "SELECT count(*), sum(v.id) FROM v, few WHERE v.id = few.id AND few.z < 4 AND v.n <= (SELECT avg(n) FROM v w WHERE w.id = few.id)"
    configure(session, {"enable_nestloop": "off"})
    plan = [line for line, in ok(session, f"EXPLAIN {asks}")]
    assert sum(" on few" in line for line in plan) == 2 and any("Group Key" in line for line in plan), plan
    assert ok(session, asks) == ok(session, asks.replace("v w", "h w").replace("FROM v,", "FROM h v,"))


@pytest.mark.slow
def test_counted(session):
    """The metric counts plans, the result is that of the subplan."""
    before = metric(session, "joined_subqueries_total")
    result = ok(session, MANY)
    assert metric(session, "joined_subqueries_total") == before + 1
    configure(session, {"orochi.enable_joined_subqueries": "off"})
    assert ok(session, MANY) == result and metric(session, "joined_subqueries_total") == before + 1


def test_names_of_columns(session):
    """EXPLAIN and views show the query with names that can be read."""
    ok(session, f"CREATE VIEW asks AS {MANY}")
    assert "SubPlan" not in str(ok(session, "EXPLAIN (VERBOSE) SELECT * FROM asks"))
    assert "grouped" not in ok(session, "SELECT pg_get_viewdef('asks')")[0][0]


def test_generic_plans(session):
    """A prepared query is planned both ways, too, and planned again when a table has changed."""
    ok(session, "CREATE INDEX ON h (k)")
    ok(session, "SET plan_cache_mode = force_generic_plan; PREPARE asks(int) AS SELECT count(*) FROM o WHERE z < $1 AND n < (SELECT avg(n) FROM v WHERE v.k = o.k AND v.z <> $1)")
    of = "SELECT count(*) FROM o WHERE z < {0} AND n < (SELECT avg(n) FROM h v WHERE v.k = o.k AND v.z <> {0})"
    for number in (3, 5):
        assert ok(session, f"EXECUTE asks({number})") == ok(session, of.format(number))
    assert joined(session, "EXECUTE asks(3)")
    ok(session, "ALTER TABLE v ALTER n TYPE int; ALTER TABLE h ALTER n TYPE int")
    assert ok(session, "EXECUTE asks(4)") == ok(session, of.format(4))
