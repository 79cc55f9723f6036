"""Rewrites and vectorized plans keep the row order that a statement observes, and what a cursor needs. Compared with heaps."""

import pytest

from harness import settings
from harness.session import ok, perform
from harness.vectorized import configure, metric

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="the planner looks for columnar tables only")

#: Each has the columns k and n, and a defined order.
SOURCES = {
    "view": "newest",
    "columnar": "(SELECT k, n FROM $t ORDER BY k, n DESC LIMIT 50)",
    "nested": "(SELECT * FROM (SELECT k, n FROM $t WHERE n < 50 ORDER BY k DESC, n DESC) i WHERE n > 3)",
    "cte": "shared",
    "values": "(VALUES " + ", ".join(f"({n % 7}, {n * 37 % 101})" for n in range(60)) + ")",
    "function": "(SELECT g % 20, g FROM generate_series(50, 1, -1) g)",
    "target_list": "(SELECT g % 20, g FROM (SELECT generate_series(50, 1, -1) g) i)",
    "union": "((SELECT * FROM newest WHERE n < 20) UNION ALL (SELECT * FROM prices ORDER BY n))",
}
WITH = "WITH shared AS (SELECT k, n FROM $t WHERE n < 50 ORDER BY n DESC), other AS (TABLE shared)"
MATCH = "FROM $s WHERE s.k = o.k AND s.n <= o.n"
INNER = (
    f"SELECT sum((SELECT n {MATCH} LIMIT 1)) FROM $t o",
    "SELECT sum((SELECT n FROM $s WHERE s.k = o.k OFFSET 1 LIMIT 1)) FROM $t o WHERE n < 150",
    f"SELECT sum((SELECT n {MATCH} ORDER BY k LIMIT 1)) FROM $t o",
    f"SELECT n, (SELECT array_agg(n) {MATCH}) FROM $t o ORDER BY n",
    f"SELECT sum(l.n) FROM $t o, LATERAL (SELECT n {MATCH} LIMIT 2) l",
    f"SELECT * FROM $t o, LATERAL (SELECT json_agg(n) {MATCH}) l ORDER BY n",
)
VALUES = ("(SELECT sum(n) FROM $t i WHERE i.k = s.k AND k % 3 > 0)", "(SELECT max(n) FROM $t i WHERE i.k = s.k AND k > 3)",
          "(SELECT n FROM $t i WHERE i.k = s.k AND k > 3 ORDER BY n DESC LIMIT 1)", "k IN (SELECT k FROM $t WHERE k > 3)")
OUTER = (
    "SELECT n, $v FROM $s",
    "SELECT sum(n), count(v) FROM (SELECT n, $v v FROM $s OFFSET 30) x",
    "SELECT ARRAY(SELECT $v FROM $s)",
    "SELECT string_agg(n || ':' || v, ',') FROM (SELECT n, $v v FROM $s) x",
    "SELECT DISTINCT ON (k) n, $v FROM $s ORDER BY k",
    "SELECT row_number() OVER (), n, $v FROM $s ORDER BY 1",
)
SORTED = "(SELECT * FROM $t ORDER BY k DESC, n DESC) s"
VECTORIZED = (
    f"SELECT DISTINCT ON (k) n FROM {SORTED} ORDER BY k DESC",
    f"SELECT n FROM {SORTED} ORDER BY k DESC LIMIT 70",
    f"SELECT n, lag(n) OVER (PARTITION BY k) FROM {SORTED} ORDER BY n",
    f"SELECT k, array_agg(n), string_agg(n::text, ','), json_agg(n) FROM {SORTED} GROUP BY k ORDER BY k DESC",
    "SELECT DISTINCT k FROM (SELECT * FROM $t ORDER BY k) s LIMIT 5",
    "SELECT k, count(*) FROM (SELECT * FROM $t ORDER BY k) s GROUP BY k LIMIT 5",
    f"SELECT * FROM {SORTED} LEFT JOIN prices USING (n)",
    f"SELECT array_agg(n) FROM {SORTED} WHERE NOT EXISTS (SELECT FROM prices WHERE n = s.n)",
    f"SELECT * FROM {SORTED} LEFT JOIN generate_series(17, k + n % 2) g ON true",
    f"SELECT array_agg(g) FROM (SELECT generate_series(17, k) g FROM {SORTED}) x",
    "SELECT array_agg(n) FROM (SELECT n, rank() OVER (PARTITION BY k ORDER BY n) r FROM $t) w WHERE r > 1",
    "SELECT array_agg(n) FROM (SELECT DISTINCT ON (k) n FROM $t ORDER BY k DESC, n) d",
    f"(SELECT 1 FROM $t UNION SELECT 1 FROM $t) UNION ALL SELECT n FROM {SORTED}",
)


def connect(server, database, rows):
    session = server.connect(database)
    configure(session, {"jit": "off", "max_parallel_workers_per_gather": 0, "cpu_tuple_cost": 2})
    ok(session, f"""CREATE TABLE h USING heap AS SELECT g * 7 % 20 AS k, g AS n FROM generate_series(1, {rows}) g; CREATE TABLE v USING columnar AS TABLE h;
        CREATE TABLE prices USING heap AS SELECT * FROM h WHERE n <= 50; CREATE VIEW newest AS SELECT * FROM prices ORDER BY n DESC; ANALYZE h, v, prices""")
    ok(session, "CALL orochi.columnar_compact('v')")
    return session


@pytest.fixture(name="session")
def session_with_tables(server, database):
    session = connect(server, database, 160)
    yield session
    session.close()


def enlarge(session):
    """Makes the rewrites of the inner side cheaper than subplans."""
    ok(session, """INSERT INTO h SELECT g * 7 % 20, g FROM generate_series(161, 800) g; INSERT INTO v SELECT * FROM h WHERE n > 160;
        INSERT INTO prices SELECT * FROM h WHERE n BETWEEN 51 AND 200; ANALYZE h, v, prices; SET cpu_tuple_cost = 0.1""")
    ok(session, "CALL orochi.columnar_compact('v')")


def differing(session, queries):
    return [sql for sql in queries if ok(session, sql.replace("$t", "v")) != ok(session, sql.replace("$t", "h"))]


def over(source, queries):
    return [f"{WITH} {sql}".replace("$s", f"{source} s (k, n)") for sql in queries]


@pytest.mark.slow(unless="view|values")
@pytest.mark.parametrize("source", [*SOURCES, "prices"])
def test_inner_side(session, source):
    enlarge(session)
    queries = [sql for sql in INNER if source in SOURCES or "ORDER BY k" not in sql]
    before = metric(session, "joined_subqueries_total")
    assert not differing(session, over(SOURCES.get(source, source), queries))
    # A join can keep the order by chance.
    assert metric(session, "joined_subqueries_total") == before


@pytest.mark.slow(unless="values")
@pytest.mark.parametrize("source", SOURCES)
def test_outer_side(session, source):
    assert not differing(session, over(SOURCES[source], [sql.replace("$v", value) for sql in OUTER for value in VALUES]))


@pytest.mark.slow(unless="4MB")
@pytest.mark.parametrize("memory", ["4MB", "64kB"])
def test_vectorized_paths(server, database, memory):
    session = connect(server, database, 10_000)
    ok(session, f"SET work_mem = '{memory}'")
    assert not differing(session, VECTORIZED)
    session.close()


def test_unobserved_order_is_rewritten(session):
    enlarge(session)
    top = "LATERAL (SELECT n FROM $t i WHERE i.k = s.n ORDER BY n DESC LIMIT 3) l"
    for sql in (f"SELECT sum({VALUES[2]}) FROM newest s", f"SELECT n, {VALUES[1]} FROM newest s ORDER BY n",
                f"SELECT k, {VALUES[1]} FROM generate_series(1, 200) s (k) ORDER BY k LIMIT 190",
                "SELECT sum((SELECT max(n) FROM newest s WHERE s.k = o.k)) FROM $t o",
                f"SELECT s.n, l.n FROM prices s, {top}", f"SELECT s.n, l.n FROM prices s LEFT JOIN {top} ON true ORDER BY s.n"):
        before = metric(session, "joined_subqueries_total")
        assert not differing(session, [sql])
        assert metric(session, "joined_subqueries_total") > before, sql


def test_cursors(session):
    queries = [f"SELECT n, {value} FROM prices s" for value in VALUES]
    queries += [f"SELECT n FROM prices s WHERE n < {VALUES[1]}", f"SELECT n, {VALUES[1]} FROM $t s",
                "WITH c AS (TABLE $t) SELECT n FROM c WHERE n < (SELECT max(n) FROM c)"]
    for query in queries:
        for opening in (f"DECLARE c CURSOR FOR {query}", f"DECLARE c NO SCROLL CURSOR FOR {query}", f"DECLARE c SCROLL CURSOR FOR {query}",
                        f"DO $$ DECLARE c refcursor := 'c'; BEGIN OPEN c FOR {query}; END $$"):
            for action in "FETCH PRIOR FROM c", f"DELETE FROM {'prices' if 'prices' in query else '$t'} WHERE CURRENT OF c RETURNING n":
                outcomes = []
                for table in "hv":
                    outcomes.append(perform(session, f"BEGIN; {opening}; MOVE 3 IN c; {action}".replace("$t", table)))
                    ok(session, "ROLLBACK")
                assert outcomes[0].error or outcomes[0] == outcomes[1], (opening, action)
