"""A rewritten subquery neither fails nor does much work where PostgreSQL's lazy plan would not.

The schema `plain` has heaps, which PostgreSQL plans alone. `indexed` has the same heaps with columnstore indexes,
and `columnar` the same rows in columnar tables.
"""

import json
import socket
import struct

import pytest

from harness import settings
from harness.querygen_work import pairs_visited, plan_nodes
from harness.session import blocks, ok, perform
from harness.vectorized import configure, metric

pytestmark = [pytest.mark.slow, pytest.mark.skipif(not settings.COLUMNAR, reason="compares Orochi's plans with PostgreSQL's")]

#: User 1490 has two addresses, and those above 750 have no visits.
TABLES = {
    "users": ("SELECT g AS id, 'user ' || 1000 + g AS name, g > 1480 AS is_new, g % 25 AS team FROM generate_series(1, 1500) g", "id"),
    "addresses": ("SELECT g AS owner, 'city ' || g % 50 AS city FROM generate_series(1, 1490) g UNION ALL SELECT 1490, 'second'", None),
    "visits": ("SELECT g % 750 + 1 AS owner, g AS at, 'Web' AS channel FROM generate_series(1, 3000) g", None),
    "orders": ("SELECT g AS id, g / 8 + 1 AS owner, g % 97 AS product, 'Paid' AS status FROM generate_series(0, 11999) g", "id"),
}
CITY = "(SELECT city FROM addresses WHERE owner = u.id)"
COUNT = "(SELECT count(*) FROM visits WHERE owner = u.id)"
#: Each fails only for late users.
FALLIBLE = (CITY, f"100 / {COUNT}", "(SELECT 100 / count(*) FROM visits WHERE owner = u.id)",
            "(SELECT sum(100 / (owner - 700)) FROM visits WHERE owner = u.id)")
KINDS = ("indexed", "columnar")


@pytest.fixture(name="schemas", scope="module")
def database_with_schemas(shared_server):
    shared_server.create_database("lazy_subqueries")
    session = shared_server.connect("lazy_subqueries")
    for schema in ("plain", *KINDS):
        ok(session, f"CREATE SCHEMA {schema}; SET search_path = {schema}")
        for table, (rows, key) in TABLES.items():
            ok(session, f"CREATE TABLE {table} USING {'columnar' if schema == 'columnar' else 'heap'} AS {rows}")
            if key:
                ok(session, f"ALTER TABLE {table} ADD PRIMARY KEY ({key})")
        ok(session, "CREATE INDEX ON orders (owner)")
        ok(session, f"VACUUM ANALYZE {', '.join(TABLES)}")
    ok(session, "SET search_path = indexed")
    for table in TABLES:
        columns = ok(session, f"SELECT string_agg(attname, ', ') FROM pg_attribute WHERE attrelid = '{table}'::regclass AND attnum > 0")[0][0]
        ok(session, f"CREATE INDEX ON {table} USING columnstore ({columns})")
    session.close()
    yield "lazy_subqueries"
    shared_server.query("DROP DATABASE lazy_subqueries WITH (FORCE)")


@pytest.fixture(name="session")
def serial_session(server, schemas):
    session = server.connect(schemas)
    configure(session, {"max_parallel_workers_per_gather": 0, "jit": "off"})
    yield session
    session.close()


def in_schema(session, schema, sql):
    ok(session, f"SET search_path = {schema}, public")
    return perform(session, sql)


def is_rewritten(session, schema, sql):
    before = metric(session, "joined_subqueries_total")
    assert not in_schema(session, schema, f"EXPLAIN {sql}").error, sql
    return metric(session, "joined_subqueries_total") > before


def differing(session, kind, statements):
    """The statements whose outcome is not PostgreSQL's. They must succeed there."""
    found = []
    for sql in statements:
        expected = in_schema(session, "plain", sql)
        assert not expected.error, f"{sql}: {expected}"
        if in_schema(session, kind, sql) != expected:
            found.append(sql)
    return "\n".join(found)


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.gate
def test_lateral_joins(session, kind):
    """An aggregate's row survives a RIGHT or FULL JOIN without left rows."""
    own = "users u JOIN LATERAL (SELECT count(*) AS n FROM visits WHERE owner = u.id) own ON own.n > {}"
    totals = ("(SELECT count(*) AS n FROM visits)", "(SELECT max(at) AS n FROM visits GROUP BY channel)")
    joins = [f"{own.format(least)} {join} JOIN LATERAL {total} t ON {condition}"
             for least in (3, 100) for join in ("", "LEFT", "RIGHT", "FULL") for total in totals for condition in ("true", "t.n = u.id * 10")]
    joins += [f"({own.format(3)}) {join} JOIN (VALUES (1), (0)) t (n) ON t.n = u.id" for join in ("LEFT", "RIGHT", "FULL")]
    # A heap takes a scan for each user, and one join is enough to compare them all.
    ok(session, "SET search_path = plain; CREATE TEMP TABLE counts AS SELECT u.id, (SELECT count(*) FROM visits WHERE owner = u.id) AS n FROM users u")
    for source in joins:
        sql = f"SELECT count(*), sum(u.id), sum(own.n), sum(t.n) FROM {source}"
        reference = sql.replace("LATERAL (SELECT count(*) AS n FROM visits WHERE owner = u.id) own ON", "counts own ON own.id = u.id AND")
        assert in_schema(session, kind, sql) == in_schema(session, "plain", reference), sql


@pytest.mark.parametrize("kind", KINDS)
def test_rows_beyond_a_limit_raise_no_errors(session, kind):
    forms = (
        "SELECT name, {} FROM users u ORDER BY name LIMIT 50",
        "SELECT name, {} FROM users u ORDER BY name, id LIMIT 40 OFFSET 10",
        "SELECT id, {} FROM users u ORDER BY id LIMIT 100",
        "SELECT id FROM users u WHERE {} IS NOT NULL ORDER BY id LIMIT 100",
        "SELECT id, l.x FROM users u, LATERAL (SELECT {} AS x) l ORDER BY id LIMIT 100",
        "SELECT * FROM (SELECT name, {} FROM users u) s ORDER BY name LIMIT 50",
        "WITH page AS (SELECT name, {} FROM users u ORDER BY name LIMIT 50) SELECT * FROM page ORDER BY name",
        "SELECT id, {} FROM users u GROUP BY id ORDER BY id LIMIT 100",
        "SELECT min(id) FROM users u WHERE {} IS NOT NULL",
        "SELECT * FROM (SELECT row_number() OVER (ORDER BY id) AS n, {} FROM users u) s WHERE n <= 100 ORDER BY n",
        "SELECT EXISTS (SELECT FROM (SELECT * FROM users ORDER BY id) u WHERE {} IS NOT NULL)",
    )
    statements = [form.format(value) for form in forms for value in FALLIBLE]
    statements += [f"SELECT id, l.x FROM users u, LATERAL {value} l (x) ORDER BY id LIMIT 100" for value in FALLIBLE[2:]]
    assert not (found := differing(session, kind, statements)), found


@pytest.mark.parametrize("kind", KINDS)
def test_pages_are_still_joined_and_fail_for_their_own_rows(session, kind):
    page = f"SELECT name, {CITY} FROM users u ORDER BY name {{}} LIMIT 500"
    assert is_rewritten(session, kind, page.format("ASC"))
    assert not differing(session, kind, [page.format("ASC")])
    assert in_schema(session, kind, page.format("DESC")).error[0] == "21000"
    assert in_schema(session, kind, f"SELECT name, {CITY} FROM users u").error[0] == "21000"


def early_queries(kind):
    """Queries whose first rows are those of the first users. A columnar table has no order of its own."""
    forms = ["SELECT ({})::text FROM users u ORDER BY id", "SELECT id::text FROM users u WHERE {} IS NOT NULL ORDER BY u.id"]
    forms += ["SELECT ({})::text FROM users u"] if kind == "indexed" else []
    return [form.format(value) for form in forms for value in FALLIBLE]


@pytest.mark.parametrize("kind", KINDS)
def test_functions_that_stop_early_raise_no_errors(session, kind):
    bodies = (
        "plpgsql AS $$ DECLARE x text; BEGIN {} INTO x; RETURN x; END $$",
        "plpgsql AS $$ DECLARE x text; BEGIN FOR x IN {} LOOP EXIT; END LOOP; RETURN x; END $$",
        "sql STABLE AS $$ {} $$",
    )
    function = "CREATE OR REPLACE FUNCTION pg_temp.first_row() RETURNS text LANGUAGE {}; SELECT pg_temp.first_row()"
    statements = [function.format(body.format(sql)) for body in bodies for sql in early_queries(kind)]
    statements += [f"DECLARE c NO SCROLL CURSOR FOR {sql}; FETCH 5 FROM c" for sql in early_queries(kind)]
    assert not (found := differing(session, kind, statements)), found


def execute_with_row_limit(server, database, schema, sql, limit):
    """The DataRow and ErrorResponse messages that follow an Execute message with a row limit."""
    def message(kind, body):
        return kind + struct.pack("!i", len(body) + 4) + body

    def until_ready():
        found = []
        while True:
            kind, length = struct.unpack("!ci", stream.read(5))
            body = stream.read(length - 4)
            if kind == b"Z":
                return found
            if kind in b"DE":
                found.append((kind, body))

    with socket.create_connection(("127.0.0.1", server.port)) as connection, connection.makefile("rb") as stream:
        connection.sendall(message(b"", struct.pack("!i", 3 << 16) + f"user\0postgres\0database\0{database}\0search_path\0{schema}\0\0".encode()))
        assert not until_ready()
        connection.sendall(message(b"P", b"\0" + sql.encode() + b"\0\0\0") + message(b"B", bytes(8))
                           + message(b"E", b"\0" + struct.pack("!i", limit)) + message(b"S", b""))
        found = until_ready()
        connection.sendall(message(b"X", b""))
        return found


@pytest.mark.parametrize("kind", KINDS)
def test_row_limit_of_the_protocol_raises_no_errors(server, schemas, kind):
    for sql in early_queries(kind):
        expected = execute_with_row_limit(server, schemas, "plain", sql, 5)
        assert [message for message, _ in expected] == [b"D"] * 5, sql
        assert execute_with_row_limit(server, schemas, kind, sql, 5) == expected, sql


@pytest.mark.parametrize("kind", KINDS)
def test_reports_are_joined_for_any_reader(server, schemas, session, kind):
    """Either nothing can fail, or PostgreSQL runs all subqueries before its first row, or the outputs are computed last."""
    for sql in (f"SELECT id, {COUNT} FROM users u", f"SELECT id FROM users u WHERE team * 2 > 3 AND {COUNT} > 3",
                "SELECT name, (SELECT sum(at * 2) FROM visits WHERE owner = u.id) FROM users u ORDER BY name",
                f"SELECT id, 1 + {COUNT} FROM users u", f"SELECT id, 1 + {COUNT} FROM users u ORDER BY id"):
        before = metric(session, "joined_subqueries_total")
        found = execute_with_row_limit(server, schemas, kind, sql, 0)
        assert metric(session, "joined_subqueries_total") > before, sql
        assert sorted(found) == sorted(execute_with_row_limit(server, schemas, "plain", sql, 0)), sql


@pytest.mark.parametrize("kind", KINDS)
def test_other_rewrites_stop_as_early(session, kind):
    assert not differing(session, kind, [
        "WITH c AS (SELECT id, 100 / (id - 11000) AS x FROM orders) SELECT count(*) FROM (SELECT FROM c a, c b WHERE a.x <= b.x LIMIT 3) s",
        "SELECT a.owner, sum(100 / (a.owner - 1400)) FROM orders a JOIN orders b USING (owner) GROUP BY 1 ORDER BY 1 LIMIT 3",
        "(SELECT id FROM orders WHERE 100 / (id - 11000) < 1 ORDER BY id LIMIT 9) UNION (SELECT id FROM users ORDER BY id LIMIT 9) ORDER BY 1 LIMIT 3",
    ])


LOOKUP = "(SELECT count(DISTINCT product) FROM orders WHERE owner = u.id)"


@pytest.mark.parametrize("kind", KINDS)
def test_lookups_that_may_not_run_are_kept(session, kind):
    previous = "SELECT id FROM orders p WHERE p.id < o.id AND lower(status) = 'paid' AND upper(status) = 'PAID' ORDER BY id DESC LIMIT 1"
    ok(session, "SET plan_cache_mode = force_generic_plan")
    ok(session, f"SET search_path = {kind}; PREPARE page(int) AS SELECT {LOOKUP} FROM users u ORDER BY id DESC LIMIT $1")
    ok(session, f"PREPARE recent(int) AS SELECT {LOOKUP} FROM users u WHERE id > $1")
    queries = (
        f"SELECT CASE WHEN is_new THEN {LOOKUP} END FROM users u",
        f"SELECT coalesce(nullif(team, 3), {LOOKUP}) FROM users u",
        f"SELECT count(*) FROM users u WHERE NOT is_new OR {LOOKUP} > 3",
        f"SELECT sum({LOOKUP}) FILTER (WHERE is_new) FROM users u",
        f"SELECT CASE WHEN is_new THEN n END FROM (SELECT is_new, {LOOKUP} AS n FROM users u) s",
        f"SELECT {LOOKUP} FROM users u WHERE id + team < 20",
        f"SELECT id FROM users u WHERE {LOOKUP} = 8 ORDER BY id LIMIT 5",
        f"SELECT id, ({previous}) FROM orders o WHERE id > 11500",
        f"SELECT o.id, l.id FROM orders o, LATERAL ({previous}) l WHERE o.id > 11500",
        "EXECUTE page(20)",
        "EXECUTE recent(1480)",
    )
    assert not [sql for sql in queries if is_rewritten(session, kind, sql)]


@pytest.mark.parametrize("kind", KINDS)
def test_lookups_for_all_rows_are_joined(session, kind):
    assert is_rewritten(session, kind, "SELECT sum((SELECT max(product) FROM orders p WHERE p.owner = o.owner)) FROM orders o")


@pytest.mark.parametrize("kind", KINDS)
def test_pairs_are_limited_to_the_branch(session, kind):
    """Without an index, each call scans the table. A join with all keys would compare 75 times as many pairs."""
    sql = "SELECT id, CASE WHEN is_new THEN (SELECT count(*) FROM visits WHERE at < u.id) END FROM users u ORDER BY id"
    assert not differing(session, kind, [sql])

    def most_rows(node):
        own = (node["Actual Rows"] + node.get("Rows Removed by Join Filter", 0)) * node["Actual Loops"]
        return max([own, *map(most_rows, node.get("Plans", []))])

    assert most_rows(json.loads(ok(session, f"EXPLAIN (ANALYZE, TIMING off, FORMAT json) {sql}")[0][0])[0]["Plan"]) <= 20 * 3000


def test_documents_are_not_fetched_for_all_keys(session):
    ok(session, """SET search_path = public;
        CREATE TABLE documents (id int PRIMARY KEY, body text); ALTER TABLE documents ALTER body SET STORAGE external;
        INSERT INTO documents SELECT g, repeat(md5(g::text), 400) FROM generate_series(1, 1500) g; ANALYZE documents""")
    for subquery in ("left(body, 20) FROM documents d WHERE d.id = u.id", "count(*) FROM documents d WHERE d.id = u.id AND body LIKE '%x%'"):
        for condition in ("team = 3", "team < 3"):
            sql = f"SELECT (SELECT {subquery}) FROM users u WHERE {condition}"
            counts = []
            for schema in ("plain", *KINDS):
                ok(session, f"SET search_path = {schema}, public")
                counts.append(blocks(session, sql))
            assert max(counts) <= 2 * counts[0], (sql, counts)


@pytest.mark.parametrize("kind", KINDS)
def test_many_cheap_subqueries_are_planned_once(session, kind):
    """The planner evaluates an immutable function in each form that it plans."""
    ok(session, "CREATE FUNCTION pg_temp.noted() RETURNS int IMMUTABLE LANGUAGE plpgsql AS $$ BEGIN RAISE NOTICE 'planned'; RETURN 3; END $$")
    for table, column in ("orders", "product"), ("visits", "at"):
        outputs = ", ".join(f"(SELECT count(*) FROM {table} WHERE owner = u.id AND {column} > {number})" for number in range(80))
        outcome = in_schema(session, kind, f"EXPLAIN SELECT {outputs} FROM users u WHERE team = pg_temp.noted()")
        # PostgreSQL's own plan may come first.
        assert not outcome.error and len(outcome.notices) <= 2, outcome


JOINS_ALL_PAIRS = pytest.mark.xfail(reason="a correlated IN on columnar tables joins all rows with equal values, and then groups them", strict=True)


@pytest.mark.parametrize("kind", ["indexed", pytest.param("columnar", marks=JOINS_ALL_PAIRS)])
def test_correlated_in_stops_at_its_first_match(session, kind):
    """Each team has 60 users, and the second of them is a match at the latest."""
    sql = "SELECT sum(id) FROM users u WHERE team IN (SELECT team FROM users x WHERE x.id <> u.id) OR is_new"
    assert in_schema(session, kind, sql) == in_schema(session, "plain", sql)
    plan = in_schema(session, kind, f"EXPLAIN (ANALYZE, FORMAT JSON) {sql}")
    assert pairs_visited(plan_nodes(plan.rows), ()) < 10 * 1500
