"""How many rows the planner expects of joins and of common table expressions, where core's estimate is far off."""

import json

import pytest

from harness import settings
from harness.session import ok

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="queries of heaps alone keep core's estimates")

#: A calendar of two centuries; sales of five years; items of 40 brands, each of one class, which is of one category.
TABLES = """
    CREATE TABLE calendar (id int PRIMARY KEY, year int, month int, quarters_left int) USING {calendar};
    INSERT INTO calendar SELECT i, 1900 + i / 365, i % 365 / 31 + 1, 1000 - i / 91 FROM generate_series(0, 72999) i;
    CREATE TABLE sales (id int, day int, item int, customer int, price numeric(8, 2)) USING {sales};
    INSERT INTO sales SELECT i, 36500 + i * 7919 % 1825, i * 31 % 2000, i * 97 % 5000, i % 1000 / 4.0 FROM generate_series(1, 60000) i;
    CREATE TABLE items (id int PRIMARY KEY, brand int, class int, category int) USING {sales};
    INSERT INTO items SELECT i, i % 400, i % 400 / 4, i % 400 / 40 FROM generate_series(0, 1999) i;
    ANALYZE calendar, sales, items;
"""
JOINS = {
    "one year": "sales JOIN calendar c ON c.id = day WHERE year = 2001",
    "years": "sales JOIN calendar c ON c.id = day WHERE year IN (2001, 2003)",
    "a range": "sales JOIN calendar c ON c.id = day WHERE year >= 2002 AND year <= 2003",
    "a column that falls": "sales JOIN calendar c ON c.id = day WHERE quarters_left BETWEEN 592 AND 595",
    "the key itself": "sales JOIN calendar c ON c.id = day WHERE c.id BETWEEN 37000 AND 37099",
    "a column that says nothing": "sales JOIN calendar c ON c.id = day WHERE month = 3",
    "no condition": "sales JOIN calendar c ON c.id = day",
    "several columns": "items a JOIN (SELECT brand, class, category FROM items OFFSET 0) b USING (brand, class, category)",
}


def expected(connection, sql):
    """The rows that the planner expects."""
    return json.loads(ok(connection, f"EXPLAIN (FORMAT JSON) {sql}")[0][0])[0]["Plan"]["Plan Rows"]


def near(connection, sql):
    """How many times more or fewer rows are expected than there are."""
    rows = int(ok(connection, f"SELECT count(*) FROM ({sql}) s")[0][0])
    planned = expected(connection, sql)
    return max(rows, planned) / max(1, min(rows, planned))


@pytest.fixture(name="session", params=("columnar", "heap"))
def session_with_tables(server, database, request):
    """A session with the tables; those of the sales are columnar."""
    connection = server.connect(database)
    ok(connection, TABLES.format(calendar=request.param, sales="columnar"))
    yield connection
    connection.close()


@pytest.mark.slow(unless="^columnar-a range$")
@pytest.mark.parametrize("join", JOINS)
def test_joins(session, join):
    """Each join has about as many rows as are expected."""
    # Ten rows of 2,000 have the same brand: the planner takes one to match, and did take none.
    limit = 12 if join == "several columns" else 3
    assert near(session, f"SELECT * FROM {JOINS[join]}") < limit


@pytest.mark.slow(keep=1)
def test_scans_keep_their_estimates(session):
    """More rows are expected of the join, not of the table."""
    plan = json.loads(ok(session, "EXPLAIN (FORMAT JSON) SELECT * FROM " + JOINS["one year"])[0][0])[0]["Plan"]
    todo = [plan]
    while todo:
        node = todo.pop()
        todo += node.get("Plans", [])
        if node.get("Relation Name") == "calendar":
            assert 180 < node["Plan Rows"] < 730
            return
    raise AssertionError(plan)


@pytest.mark.slow
def test_common_table_expressions(session):
    """The values of a column put out by UNION ALL and groups are known."""
    cte = """WITH yearly AS MATERIALIZED (
                SELECT 'a' AS kind, customer, year, sum(price) AS total FROM sales JOIN calendar c ON c.id = day GROUP BY customer, year
                UNION ALL SELECT 'b', customer, year, sum(price) FROM sales JOIN calendar c ON c.id = day WHERE item < 1000 GROUP BY customer, year)"""
    whole = expected(session, f"{cte} SELECT * FROM yearly")
    assert whole / 3 < expected(session, f"{cte} SELECT * FROM yearly WHERE kind = 'a'") < whole / 1.5
    assert whole / 12 < expected(session, f"{cte} SELECT * FROM yearly WHERE year = 2002") < whole / 2
    assert near(session, f"{cte} SELECT * FROM yearly a JOIN yearly b USING (customer, kind, year)") < 12


@pytest.mark.slow
def test_subqueries_are_hashed_where_many_rows_ask(session):
    """EXISTS below OR runs once for many rows; of a few rows core chooses."""
    ok(session, "SET orochi.enable_joined_subqueries = off")
    sql = """SELECT count(*) FROM items i WHERE {} (EXISTS (SELECT FROM sales s WHERE s.item = i.id AND s.price > 200)
             OR EXISTS (SELECT FROM sales s WHERE s.customer = i.id AND s.price < 2))"""
    plan = "\n".join(line for line, in ok(session, "EXPLAIN " + sql.format("")))
    assert plan.count("hashed SubPlan") == 2
    plan = "\n".join(line for line, in ok(session, "EXPLAIN " + sql.format("i.id = 77 AND")))
    assert plan.count("hashed SubPlan") < 2
    joined = """SELECT count(*) FROM (SELECT DISTINCT item FROM sales) d JOIN items i ON i.id = d.item WHERE EXISTS (SELECT FROM sales s WHERE s.item = i.id AND s.price > 200)
             OR EXISTS (SELECT FROM sales s WHERE s.customer = i.id AND s.price < 2)"""
    plan = "\n".join(line for line, in ok(session, "EXPLAIN " + joined))
    assert plan.count("hashed SubPlan") == 2


@pytest.mark.slow
def test_heaps_alone(server, database):
    """Nothing is corrected where no table is columnar."""
    connection = server.connect(database)
    ok(connection, TABLES.format(calendar="heap", sales="heap"))
    assert near(connection, f"SELECT * FROM {JOINS['one year']}") > 10
    connection.close()


@pytest.mark.slow
def test_no_loops_through_all_pairs(session):
    """A join that has an equality does not compare each row with each, though few are expected."""
    ok(session, "SET enable_indexscan = off; SET enable_bitmapscan = off")
    sql = """WITH t AS MATERIALIZED (SELECT customer, sum(price) AS total FROM sales GROUP BY customer)
             SELECT count(*) FROM t a, t b WHERE a.customer = b.customer AND a.total > 10 AND b.total > 10 AND a.total <> 7 AND a.total / 3 < 100 AND b.total / 5 > 1 AND a.customer % 3 = 1 AND b.customer % 3 = 1"""
    assert not any("Nested Loop" in line for line, in ok(session, f"EXPLAIN {sql}"))


@pytest.mark.slow
def test_correlated_filters_and_popular_keys(session):
    ok(session, """CREATE TABLE films USING columnar AS SELECT g AS id, 'country ' || g % 40 AS country, 'language ' || g % 40 AS language, g % 7 AS day,
        CASE g % 2 WHEN 0 THEN 7 ELSE g % 2000 END AS item FROM generate_series(1, 40000) g; ANALYZE films""")
    correlated = "SELECT FROM films JOIN sales USING (id) WHERE country = 'country 1' AND language = 'language 1'"
    for sql in (correlated, "SELECT FROM films f JOIN sales USING (id) WHERE country = 'country 1' AND f.day = 1",
                "SELECT FROM films JOIN items i ON i.id = item WHERE brand = 7"):
        assert near(session, sql) < 5, sql
    ok(session, "ALTER TABLE films ENABLE ROW LEVEL SECURITY; CREATE POLICY p ON films USING (id > 0); SET ROLE pg_read_all_data")
    assert expected(session, correlated) < 100
