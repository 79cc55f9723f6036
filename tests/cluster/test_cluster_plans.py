"""What nodes are asked to do for a query, and that the answers are those of plain tables."""

import pytest

from harness.session import ok, perform

#: Made twice: plain in schema `whole` of the second node, and for the cluster in `spread`.
TABLES = """
    CREATE TABLE customers (id int PRIMARY KEY, name text, region int);
    CREATE TABLE orders (id bigint PRIMARY KEY, customer int, placed timestamptz, weight real, v vector(2), sum int);
    CREATE TABLE items (id bigint, number int, price numeric(10, 2), note varchar(20)) USING columnar;
    CREATE TABLE regions (id int PRIMARY KEY, label text);
    CREATE INDEX ON orders (customer);
    INSERT INTO customers SELECT i, 'customer ' || i, i % 5 FROM generate_series(1, 12000) i;
    INSERT INTO orders SELECT i, nullif(i % 1500, 7), timestamptz '2026-03-20' + i * interval '97 seconds', i % 8 / 4.0, ARRAY[i, i % 7]::vector, i % 3
        FROM generate_series(1, 12000) i;
    INSERT INTO items SELECT nullif(i / 4, 9), i % 4, i * 7 % 1009 / 4.0, 'note ' || i % 13 FROM generate_series(1, 16000) i;
    INSERT INTO regions SELECT i, 'region ' || i FROM generate_series(0, 6) i"""

#: Queries, each with a part of what nodes have to be asked for it.
QUERIES = [
    ("SELECT id, sum(price) FROM items GROUP BY id HAVING sum(price) > 950 ORDER BY 1", "HAVING (sum(price) >"),
    ("SELECT id, count(DISTINCT note), string_agg(note, ',' ORDER BY number DESC) FROM items GROUP BY id ORDER BY sum(price), id LIMIT 9 OFFSET 2", "LIMIT"),
    ("SELECT id, percentile_disc(0.5) WITHIN GROUP (ORDER BY price) + 0 * random() FROM items GROUP BY id ORDER BY 1", "WITHIN GROUP"),
    ("SELECT id, rank() OVER (ORDER BY sum(price) DESC) FROM items GROUP BY id ORDER BY 1 LIMIT 5", "GROUP BY 1"),
    ("SELECT id, sum, sum(customer) FROM orders o GROUP BY id, sum ORDER BY o.sum, id LIMIT 5", "LIMIT"),
    ("SELECT o.id, o.placed, sum(price) FROM orders o JOIN items USING (id) GROUP BY o.id ORDER BY 3 DESC, 1 LIMIT 5", "LIMIT"),
    ("SELECT i.id, count(*) FROM orders o LEFT JOIN items i USING (id) GROUP BY i.id ORDER BY 2 DESC, 1 LIMIT 5", "count(*)"),
    ("SELECT sum(customer) FROM orders WHERE id IN (SELECT id FROM items GROUP BY id HAVING sum(price) > 900)", "orochi_column_1)"),
    ("SELECT count(*), sum(total) FROM orders LEFT JOIN (SELECT id, sum(price) AS total FROM items GROUP BY id) t USING (id)", "LEFT JOIN (SELECT id AS"),
    ("SELECT r.id, r.label, count(*) FROM regions r JOIN customers c ON c.region = r.id GROUP BY r.id ORDER BY 1", "GROUP BY 1, 2"),
    ("SELECT label, count(c.id), avg(c.id + r.id) FROM regions r LEFT JOIN customers c ON region = r.id AND c.id % 5 > 0 GROUP BY 1 ORDER BY 1", "LEFT JOIN"),
    ("SELECT label, bool_or(price > 9) FROM items RIGHT JOIN regions r ON number = r.id GROUP BY 1 HAVING count(note) < 5 ORDER BY 1", "LEFT JOIN"),
    ("SELECT avg(weight), avg(weight::float8) FILTER (WHERE id < 0), bool_and(id > 0), bool_or(id = 77), every(id <> 5) FROM orders", "bool_or"),
    ("SELECT date_trunc('day', placed), placed::date, count(*) FROM orders GROUP BY 1, 2 ORDER BY 1", "GROUP BY 1, 2"),
    ("SELECT count(*) FROM orders WHERE extract(hour FROM placed + interval '1 day') = 2", "hour"),
    ("SELECT time_bucket('1 month', placed), count(*) FROM orders GROUP BY 1 ORDER BY 1", ".time_bucket"),
    ("SELECT id FROM orders ORDER BY v <-> '[500.3, 3]' LIMIT 3", "LIMIT"),
    ("SELECT DISTINCT note FROM items ORDER BY 1", "GROUP BY 1"),
    ("SELECT number, count(DISTINCT note) FROM items GROUP BY 1 ORDER BY 1", "GROUP BY 1, 2"),
    ("SELECT count(DISTINCT note), count(note) FROM items", "SELECT note FROM"),
    ("SELECT label FROM regions r WHERE NOT EXISTS (SELECT FROM items WHERE number = r.id) ORDER BY 1", "GROUP BY 1"),
    ("SELECT o.id, c.name FROM orders o LEFT JOIN customers c ON c.id = o.customer WHERE o.id IN (5, 6, 7, 8, 1500) ORDER BY 1", "id = ($1)"),
    ("SELECT n, o.id FROM (VALUES (3), (NULL), (1499)) v (n) JOIN orders o ON o.customer = n ORDER BY 2", "($1)"),
    ("SELECT (SELECT name FROM customers WHERE id = n) FROM generate_series(0, 20) n", "id = ($1)"),
    ("SELECT n, l.id FROM generate_series(5, 15) n, LATERAL (SELECT id FROM orders WHERE customer = n ORDER BY placed DESC LIMIT 2) l ORDER BY 1, 2", "LIMIT"),
    ("SELECT l.* FROM (VALUES (1), (NULL), (2), (3)) v (n), LATERAL (SELECT count(*), max(name) FROM customers WHERE id = n) l", "count(*)"),
]


@pytest.fixture(name="made", scope="module")
def tables(running_cluster):
    """Both schemas."""
    session = running_cluster.connect(2)
    for schema in ("whole", "spread"):
        ok(session, f"CREATE SCHEMA {schema}; SET search_path = {schema}, public, orochi; {TABLES}")
    for table in ("customers", "orders", "items"):
        ok(session, f"SELECT orochi.create_distributed_table('{table}', 'id', 6)")
    ok(session, "SELECT orochi.create_reference_table('regions')")
    ok(session, "ANALYZE")
    yield
    ok(session, "DROP TABLE customers, orders, items, regions CASCADE; DROP SCHEMA whole, spread CASCADE")
    session.close()


@pytest.fixture(name="sessions")
def sessions_of_both(cluster, made):
    """One with the plain tables, then one on each node."""
    places = [(2, "whole"), (1, "spread"), (2, "spread"), (3, "spread")]
    opened = [cluster.connect(node, options={"search_path": f"{schema},public,orochi", "timezone": "Europe/Berlin"}) for node, schema in places]
    yield opened
    for session in opened:
        session.close()


def plan(session, query):
    """EXPLAIN as one text."""
    return "\n".join(line for line, in ok(session, f"EXPLAIN (COSTS OFF, VERBOSE) {query}"))


def asked(session, query):
    """The statements for nodes."""
    return "\n".join(line for line in plan(session, query).splitlines() if "Remote Statement" in line)


@pytest.mark.slow(keep=8)
@pytest.mark.parametrize("query, part", QUERIES)
def test_nodes_do_it(sessions, query, part):
    expected = ok(sessions[0], query)
    for session in sessions[1:]:
        assert ok(session, query) == expected
        assert part in asked(session, query), plan(session, query)
        ok(session, f"EXPLAIN (ANALYZE) {query}")


@pytest.mark.slow(keep=4)
@pytest.mark.parametrize("items, end", [
    ("label, count(c.id)", "GROUP BY 1"), ("label, count(*)", "GROUP BY 1"), ("count(c.id), sum(r.id)", ""), ("count(coalesce(c.id, 0))", ""),
    ("count(c.id > 0 AND r.id < 0)", ""), ("bool_or(c.id IS NULL) FILTER (WHERE r.id = 1)", ""), ("label, count(c.id)", "GROUP BY 1, name"),
    ("label, count(c.id)", "WHERE name IS NULL GROUP BY 1"), ("label, count(c.id)", "GROUP BY 1 HAVING count(*) = 1"),
    ("label, array_agg(c.id)", "GROUP BY 1"), ("label, count(c.id)", "GROUP BY ROLLUP (1)"), ("label, count(c.id), count(*) OVER ()", "GROUP BY 1"),
])
def test_rows_without_a_partner_count_once(sessions, items, end):
    """Of a reference table, whose partners lie on one node or on none."""
    query = f"SELECT {items} FROM regions r LEFT JOIN customers c ON c.region = r.id AND c.id < 4 {end}"
    found = []
    for session in sessions:
        # Has nodes group whatever they can.
        ok(session, "SET seq_page_cost = 0; SET cpu_tuple_cost = 1; SET enable_hashjoin = off; SET enable_nestloop = off")
        found.append(sorted(ok(session, query), key=str))
    assert found == [found[0]] * 4


def test_own_rows_have_the_plan_of_the_others(sessions):
    assert "VectorAggregate" in plan(sessions[1], "SELECT note, avg(price) FROM items GROUP BY note")
    assert "Index Scan" in plan(sessions[1], "SELECT * FROM orders ORDER BY id LIMIT 3")


def test_small_tables_are_fetched_once(sessions):
    """Not for each row of an outer query, although nobody has analyzed them."""
    ok(sessions[1], "CREATE TABLE few (id int, n int); SELECT orochi.create_distributed_table('few', 'id', 12)")
    ok(sessions[1], "INSERT INTO few SELECT i, i % 7 FROM generate_series(1, 60) i")
    query = "SELECT sum((SELECT count(*) FROM few WHERE n::numeric < x)) FROM generate_series(1.0, 2000.0) x"
    for session in sessions[1:]:
        assert "$1" not in asked(session, query)
        assert ok(session, query) == [(str(sum(i % 7 < x for i in range(1, 61) for x in range(1, 2001))),)]
    ok(sessions[1], "DROP TABLE few")


def test_compiled_expressions(sessions):
    """With JIT, where the server has it: columns that are NOT NULL and were not fetched stand before those that were."""
    ok(sessions[1], "CREATE TABLE full_rows (id int PRIMARY KEY, s text NOT NULL, u uuid NOT NULL, v int, w text)")
    ok(sessions[1], "SELECT orochi.create_distributed_table('full_rows', 'id', 12)")
    ok(sessions[1], "INSERT INTO full_rows SELECT i, 's', gen_random_uuid(), 300 + i, 'w' || i FROM generate_series(1, 40) i")
    for session in sessions[1:]:
        ok(session, "BEGIN; SET LOCAL jit = on; SET LOCAL jit_above_cost = 0")
        found = ok(session, "SELECT v + 1, w FROM full_rows WHERE v < 400 + random()")
        ok(session, "COMMIT")
        assert sorted(found) == [(str(301 + i), f"w{i}") for i in range(1, 41)]
    ok(sessions[1], "DROP TABLE full_rows")


def test_generic_plans(sessions):
    """Parameters in what is grouped by; a key that is NULL."""
    found = []
    for session in sessions:
        ok(session, """SET plan_cache_mode = force_generic_plan;
            PREPARE p (int) AS SELECT id, number % $1, count(*) FROM items GROUP BY 1, 2 HAVING sum(price) > number % $1 ORDER BY 2, 1 LIMIT 7;
            PREPARE q (bigint) AS SELECT count(*), sum(price) FROM items WHERE id = $1""")
        found.append([ok(session, f"EXECUTE {name} ({value})") for name in "pq" for value in (1, 2, 3, 4, "NULL")])
    assert found == [found[0]] * 4


def test_rights_on_subqueries_that_nodes_join(cluster, sessions):
    """Nodes are asked as the owner of a view, and know nothing of it."""
    ok(sessions[1], """CREATE ROLE plans_clerk LOGIN; GRANT USAGE ON SCHEMA spread TO plans_clerk;
        CREATE VIEW open_orders AS TABLE orders; CREATE VIEW secret_items AS TABLE items; GRANT SELECT ON open_orders TO plans_clerk""")
    clerk = cluster.connect(1, user="plans_clerk", options={"search_path": "spread"})
    queries = [f"SELECT {what} FROM open_orders JOIN (SELECT id, sum(price) AS total FROM secret_items GROUP BY id) t USING (id)"
               for what in ("sum(total)", "total")]
    assert [perform(clerk, query).error[0] for query in queries] == ["42501"] * 2
    ok(sessions[1], "GRANT SELECT ON secret_items TO plans_clerk")
    for query in queries:
        assert " JOIN " in asked(clerk, query)
        assert sorted(ok(clerk, query)) == sorted(ok(sessions[1], query))
    for level in ("READ COMMITTED", "REPEATABLE READ"):
        ok(sessions[1], f"BEGIN ISOLATION LEVEL {level}")
        assert ok(sessions[1], "SELECT (SELECT count(*) FROM open_orders), count(*) FROM items") == [("12000", "16000")]
        ok(sessions[1], "COMMIT")
    clerk.close()
    ok(sessions[1], "DROP VIEW open_orders, secret_items; DROP OWNED BY plans_clerk; DROP ROLE plans_clerk")


@pytest.mark.parametrize("begin", ["", "ISOLATION LEVEL REPEATABLE READ", "ISOLATION LEVEL SERIALIZABLE", "; SET LOCAL orochi.consistent_reads = off"])
def test_queries_do_not_see_later_writes(sessions, begin):
    """Other nodes are asked when rows of the same statement, or of later ones, have been sent to them."""
    found = []
    for session in sessions[:2]:
        ok(session, f"BEGIN {begin}")
        copied = perform(session, "INSERT INTO customers SELECT id + 100000, repeat(name, 40), region FROM customers")
        ok(session, "DECLARE c CURSOR FOR SELECT id FROM customers WHERE id < 50")
        ok(session, "DECLARE d CURSOR FOR SELECT (SELECT name FROM customers WHERE id = n) FROM generate_series(1, 9) n")
        ok(session, "DELETE FROM customers WHERE id < 30")
        found.append((copied, sorted(ok(session, "FETCH ALL c")), ok(session, "FETCH ALL d"), ok(session, "SELECT count(*) FROM customers")))
        ok(session, "ROLLBACK")
    assert found[0] == found[1] and found[0][0].status == "INSERT 0 12000"


def test_plans_of_nodes_follow_the_table(sessions):
    """Nodes keep plans of small statements, and a column gets another type."""
    ok(sessions[1], "CREATE TABLE changing AS SELECT i AS id, i AS v FROM generate_series(1, 9) i; SELECT create_distributed_table('changing', 'id', 6)")
    for kind in ("bigint", "text", "int"):
        assert ok(sessions[1], "SELECT max(v) FROM changing") == [("9",)]
        assert [ok(sessions[1], f"SELECT v FROM changing WHERE id = {key}") for key in range(1, 10)] == [[(str(key),)] for key in range(1, 10)]
        ok(sessions[2], f"ALTER TABLE changing ALTER v TYPE {kind} USING v::{kind}")
    ok(sessions[1], "DROP TABLE changing")


def test_error_while_others_work(sessions):
    """Whichever node fails, the transaction goes on from its savepoint."""
    session = sessions[1]
    ok(session, "BEGIN; SAVEPOINT s")
    for key in range(1, 9):
        assert perform(session, f"SELECT sum(1 / (id - {key})) FROM orders").error[0] == "22012"
        ok(session, "ROLLBACK TO s")
        assert ok(session, "SELECT count(*) FROM orders") == [("12000",)]
    assert not perform(session, "COMMIT").notices


@pytest.mark.slow(keep=2)
@pytest.mark.parametrize("setting", ["standard_conforming_strings = off", "array_nulls = off", "datestyle = 'SQL, DMY'", "intervalstyle = sql_standard"])
def test_literals_mean_the_same_on_all_nodes(sessions, setting):
    """In definitions, writes and conditions, and in the rows that come back."""
    def columns(suffix):
        return [rf"s{suffix} text DEFAULT 'a\\b'", f"a{suffix} text[] DEFAULT '{{NULL}}'", f"d{suffix} date DEFAULT '01/02/2026'",
                f"i{suffix} interval DEFAULT '-1 2:00'"]

    statements = [
        "ALTER TABLE spelled ADD " + ", ADD ".join(columns(2)),
        "INSERT INTO spelled (id, a) SELECT i, ARRAY[NULL, 'NULL'] FROM generate_series(1, 20) i RETURNING *",
        "INSERT INTO spelled (id, a) SELECT i, ARRAY[NULL, 'NULL'] FROM generate_series(21, 40) i",
        r"SELECT count(*) FROM spelled WHERE s = 'a\\b' AND a = ARRAY[NULL, 'NULL'] AND d = '01/02/2026' AND i = '-1 2:00'",
        r"UPDATE spelled SET s = 'c\\', a2 = ARRAY[NULL], d = '03/04/2026' WHERE s = 'a\\b' AND id % 2 = 0 RETURNING *",
        *(rf"UPDATE spelled SET s2 = s || 'e\\', a = a || ARRAY[NULL] WHERE id = {key}" for key in range(1, 9)),
        "TABLE spelled",
    ]
    found = []
    for session in sessions[:2]:
        ok(session, f"BEGIN; SET LOCAL {setting}")
        ok(session, f"CREATE TABLE spelled (id int, {', '.join(columns(''))})")
        if found:
            ok(session, "SELECT create_distributed_table('spelled', 'id', 6)")
        found.append([sorted(ok(session, statement) or []) for statement in statements])
        ok(session, "ROLLBACK")
    assert found[0] == found[1] and found[0][3] == [("40",)]


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("work_mem, is_hashed", [("4MB", True), ("64kB", False)])
@pytest.mark.parametrize("query", [
    "SELECT count(*), max(placed) FROM generate_series(1, 400) n LEFT JOIN orders ON id = nullif(n, 350) AND sum < n % 4 WHERE n + 0 = n",
    "SELECT count(*), sum(id) FROM generate_series(1, 400) n JOIN orders ON customer = n AND sum = n % 3 AND weight > (SELECT 0.5) WHERE n + 0 = n",
])
def test_underestimated_lookups_switch_to_a_hash_table(sessions, query, work_mem, is_hashed):
    ok(sessions[1], f"SET work_mem = '{work_mem}'")
    assert "$1" in asked(sessions[1], query)
    assert ok(sessions[1], query) == ok(sessions[0], query)
    assert ("Hashed After Lookups" in str(ok(sessions[1], f"EXPLAIN ANALYZE {query}"))) == is_hashed
