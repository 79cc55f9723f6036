"""A shipped statement does on a cluster what it does on one plain server."""

import random

import pytest

from harness import settings
from harness.cluster import Cluster
from harness.session import ok, perform

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension")

TYPES = """CREATE EXTENSION citext; CREATE EXTENSION hstore;
    CREATE TYPE pair AS (x int, y int, list int[]); CREATE DOMAIN ordered AS int[] CHECK (VALUE[1] <= VALUE[2]);
    CREATE DOMAIN ordered_pair AS pair CHECK ((VALUE).x <= (VALUE).y);
    CREATE VIEW before_joining AS SELECT 'a'::citext IS DISTINCT FROM 'A'::citext AS differs, (SELECT count(*)
        FROM (SELECT 'a'::citext AS c) l JOIN (SELECT 'A'::citext AS c) r USING (c))"""
TABLE = """CREATE TABLE {t} (gone int, id int PRIMARY KEY, low int, high bigint, marks int[], body jsonb, p pair, pairs pair[], span ordered, dp ordered_pair,
        mail citext, confirmed citext, tags hstore);
    ALTER TABLE {t} DROP gone;
    INSERT INTO {t} SELECT i, i, i * 2, '{{0,0,0}}', '{{}}', ROW(0, 0, NULL)::pair, NULL, '{{1,2}}', ROW(1, 2, NULL)::pair,
        (ARRAY['ann', 'Ann', 'BOB', NULL])[1 + i % 4], (ARRAY['ANN', 'ann', 'bob', 'Zoe', NULL])[1 + i % 5], hstore('a', (i % 3)::text)
    FROM generate_series(1, 40) i"""
VIEWS = """CREATE VIEW {t}_all AS SELECT tags, confirmed, mail, dp, span, pairs, p, body, marks, high, low, id FROM {t} WITH CHECK OPTION;
    CREATE VIEW {t}_some AS SELECT * FROM {t}_all WHERE mail IS NOT DISTINCT FROM confirmed WITH CHECK OPTION;
    CREATE VIEW {t}_nested AS SELECT * FROM {t}_some WITH CHECK OPTION"""
TABLES = {"sharded": "create_distributed_table('sharded', 'id', 6)", "replicated": "create_reference_table('replicated')"}
each_table = pytest.mark.parametrize("table", TABLES)


@pytest.fixture(scope="module")
def sessions(installation):
    """A session in a database without the extension, then one on each node. The last node joins after the types were created."""
    cluster = Cluster(installation)
    late = cluster.servers.pop()
    try:
        first = cluster.start().servers[0]
        first.create_database("plain", extension=False)
        both = [first.connect("plain"), cluster.connect()]
        for session in both:
            ok(session, TYPES)
        late.init().start().query("CREATE EXTENSION orochi")
        first.query("SELECT orochi.add_node('127.0.0.1', %s)", (late.port,))
        for table, distribute in TABLES.items():
            for session in both:
                ok(session, TABLE.format(t=table))
            ok(both[1], f"SELECT orochi.{distribute}")
            for session in both:
                ok(session, VIEWS.format(t=table))
        yield [*both, cluster.connect(2), late.connect()]
        assert not cluster.disasters() + late.disasters()
    finally:
        late.destroy()
        cluster.destroy()


def effect(session, table, statement):
    """The SQLSTATE, or the result and the table's rows afterwards. The statement is rolled back."""
    ok(session, "BEGIN")
    try:
        outcome = perform(session, statement)
        if outcome.error:
            print(outcome)
            return outcome.error[0]
        return outcome.status, sorted(outcome.rows or [], key=str), ok(session, f"TABLE {table} ORDER BY id")
    finally:
        ok(session, "ROLLBACK")


def compare(sessions, table, statement, may_fail=False):
    expected = effect(sessions[0], table, statement)
    assert may_fail or not isinstance(expected, str), statement
    assert effect(sessions[1 + len(statement) % 3], table, statement) == expected, statement


def statements_that_set(table, assignments):
    yield f"UPDATE {table} t SET {assignments}"
    yield f"UPDATE {table} t SET {assignments} WHERE id = 7 RETURNING *"
    yield f"UPDATE {table}_all t SET {assignments} WHERE id < 20"
    yield f"UPDATE {table} t SET {assignments}, id = id + 100"
    yield f"UPDATE {table} t SET {assignments} WHERE EXISTS (SELECT FROM sharded o WHERE o.id = t.high)"
    yield f"WITH changed AS (UPDATE {table} t SET {assignments} RETURNING *) TABLE changed"
    for target in (table, f"{table}_all"):
        yield f"INSERT INTO {target} AS t (id) SELECT generate_series(30, 50) ON CONFLICT (id) DO UPDATE SET {assignments}"
    yield f"MERGE INTO {table} t USING (SELECT generate_series(30, 50) AS n) s ON t.id = s.n WHEN MATCHED THEN UPDATE SET {assignments}"


@pytest.mark.slow(keep=4)
@each_table
@pytest.mark.parametrize("assignments", [
    "(high, low) = (SELECT t.id * 10, t.id * 3)",
    "(high, low) = (SELECT 1, 2 WHERE false)",
    "(mail, low) = (SELECT 'x', 1), marks = '{5}', (body, high) = (SELECT to_jsonb(t.id), 2)",
    "body['a'] = '1', marks[1] = 7, body['b']['c'] = '2', marks[2:3] = ARRAY[t.id, 9], tags['x'] = 'y', tags['a'] = NULL",
    "p.y = 1, p.x = t.low, p.list[1] = 3, p.list[2] = 4, pairs[1].x = 5, pairs[1].y = 6, pairs[2] = t.p",
    "span[1] = 10, span[2] = 20, dp.x = 10, dp.y = 20",
    "marks[1] = 1, (marks[1], high, marks[2]) = (SELECT 2, 3, 4), marks[2] = 5, (low, marks[3]) = (SELECT 6, 7)",
])
def test_assignments(sessions, table, assignments):
    for statement in statements_that_set(table, assignments):
        compare(sessions, table, statement)


@pytest.mark.slow(unless="^replicated$")
@each_table
def test_random_assignments(sessions, table):
    """Overlapping targets, in any order and grouping."""
    choices = random.Random(settings.SEED)
    for _ in range(settings.size(8, 300)):
        targets = choices.sample(["low", "high", *2 * ["marks[1]", "marks[2]", "p.x", "p.y", "p.list[1]", "pairs[1].x", "pairs[1].list[2]"]], 8)
        assignments = []
        while targets:
            group = [targets.pop() for _ in range(min(len(targets), choices.randint(1, 3)))]
            values = ", ".join(f"t.id + {choices.randrange(1000)}" for _ in group)
            assignments.append(f"({', '.join(group)}) = {choices.choice(['(SELECT ', 'ROW('])}{values})")
        for statement in statements_that_set(table, ", ".join(assignments)):
            compare(sessions, table, statement)


@each_table
def test_inserted_elements(sessions, table):
    columns = "(marks[2], p.y, id, marks[1], p.x)"
    compare(sessions, table, f"INSERT INTO {table} {columns} SELECT 1, 2, n, 3, 4 FROM generate_series(50, 60) n")
    compare(sessions, table, f"""MERGE INTO {table} t USING (SELECT generate_series(30, 50) AS n) s ON t.id = s.n
        WHEN NOT MATCHED THEN INSERT {columns} VALUES (1, 2, s.n, 3, 4)""")


@pytest.mark.slow(keep=4)
@each_table
@pytest.mark.parametrize("condition", [
    "t.mail IS DISTINCT FROM t.confirmed",
    "t.mail IS NOT DISTINCT FROM 'ANN'",
    "(t.id, t.mail) IS DISTINCT FROM (t.low, t.confirmed)",
    "t.tags IS DISTINCT FROM 'a=>1'",
    "NULLIF(NULLIF(t.mail, t.confirmed), 'bob') IS NULL",
    "CASE t.mail WHEN t.confirmed THEN true WHEN NULL THEN true WHEN 'bob' THEN false END",
    "CASE t.mail WHEN CASE t.id % 2 WHEN 0 THEN t.confirmed END THEN true END",
    "CASE t.id > 9 WHEN true THEN t.low < 30 WHEN false THEN t.low = 3 END",
    "(t.id, t.mail) < (t.low, t.confirmed)",
    "(t.mail, t.id, t.confirmed) >= (t.confirmed, 20, 'b')",
    "t.mail IN ('ANN', 'x') OR t.mail BETWEEN 'b' AND 'c' AND t.mail LIKE 'b%'",
    "t.mail IN (SELECT t.confirmed) OR t.confirmed IN (SELECT 'ZOE'::citext)",
    "EXISTS (SELECT FROM (VALUES (t.mail)) v (m) WHERE m IS DISTINCT FROM t.confirmed)",
])
def test_implicit_operators(sessions, table, condition):
    compare(sessions, table, f"SELECT id FROM {table} t WHERE {condition}")
    compare(sessions, table, f"DELETE FROM {table} t WHERE {condition}")
    compare(sessions, table, f"DELETE FROM {table} t RETURNING id, {condition}")
    for statement in statements_that_set(table, f"low = ({condition})::int"):
        compare(sessions, table, statement)


@pytest.mark.slow(keep=2)
@each_table
@pytest.mark.parametrize("condition", [
    "EXISTS (SELECT FROM (SELECT t.mail AS m) l JOIN (SELECT t.confirmed AS m) r USING (m))",
    "EXISTS (SELECT FROM (SELECT t.id, t.mail AS m) l NATURAL JOIN (SELECT t.id, t.confirmed AS m) r)",
    "(t.id, t.mail) IN (SELECT t.low, t.confirmed)",
    "(t.id, t.mail) < (SELECT t.low, t.confirmed)",
    "CASE WHEN random() < 2 THEN t.mail END IS DISTINCT FROM t.confirmed",
    pytest.param("NULLIF(" * 40 + "t.mail" + ", t.confirmed)" * 40 + " IS NULL", id="nested"),
])
def test_operators_that_cannot_be_shipped(sessions, table, condition):
    """The coordinator evaluates them."""
    compare(sessions, table, f"DELETE FROM {table} t WHERE {condition}")
    compare(sessions, table, f"UPDATE {table} t SET low = ({condition})::int WHERE id = 20")
    assert "on the coordinator" in str(ok(sessions[1], f"EXPLAIN DELETE FROM {table} t WHERE {condition}"))
    upsert = f"INSERT INTO {table} AS t (id) VALUES (1) ON CONFLICT (id) DO UPDATE SET low = 0 WHERE {condition}"
    compare(sessions, table, upsert)


@pytest.mark.slow(keep=2)
@each_table
@pytest.mark.parametrize("view", ["all", "some", "nested"])
def test_check_options(sessions, table, view):
    """Views with and without WHERE, on top of each other."""
    for key in (2, 3, 20, 99):
        for mail in ("aNN", "other"):
            insert = f"INSERT INTO {table}_{view} (id, mail, confirmed) VALUES ({key}, '{mail}', 'ann') ON CONFLICT (id)"
            for statement in (f"{insert} DO NOTHING", f"{insert} DO UPDATE SET mail = excluded.mail RETURNING id",
                              f"UPDATE {table}_{view} SET mail = '{mail}' WHERE id = {key}"):
                compare(sessions, table, statement, may_fail=True)


def test_implicit_operators_in_definitions(sessions):
    """Constraints, generated columns, indexes and views keep their operators when they are copied to other nodes."""
    for session in sessions[:2]:
        ok(session, """CREATE TABLE defined (id int, a citext, b citext, rest citext GENERATED ALWAYS AS (NULLIF(a, b)) STORED,
            CHECK (a IS NOT DISTINCT FROM b))""")
    insert = "INSERT INTO defined SELECT generate_series(1, 30), 'a', 'A'"
    expected = effect(sessions[0], "defined", insert)
    for step in ("SELECT orochi.create_distributed_table('defined', 'id', 6)", "CREATE INDEX CONCURRENTLY ON defined (id) WHERE a IS DISTINCT FROM b",
                 "SELECT orochi.undistribute_table('defined')", "SELECT orochi.create_reference_table('defined')"):
        ok(sessions[1], step)
        assert effect(sessions[1], "defined", insert) == expected, step
    for session in sessions:
        assert not ok(session, "SELECT indexdef FROM pg_indexes WHERE tablename LIKE 'defined%' AND indexdef LIKE '%::text%'")
        assert ok(session, "TABLE before_joining") == [("f", "1")]


@pytest.mark.slow(keep=2)
@each_table
@pytest.mark.parametrize("assignments", [
    "low = CASE t.low WHEN $1 THEN 100 ELSE 200 END",
    "low = CASE t.mail WHEN $2::citext THEN 100 ELSE 200 END",
    "low = CASE t.mail::text WHEN $2 THEN 100 WHEN current_user THEN 200 END",
    "marks[$1] = 1, marks[1] = $1, pairs[1].x = $1, dp.y = $1, dp.x = $1, body[$2] = to_jsonb($1)",
    "(high, low) = (SELECT $1, length($2))",
    "marks = t.marks::text[]::int[] || $1",
])
def test_prepared_statements(sessions, table, assignments):
    """Past the sixth execution, when PostgreSQL may switch to a generic plan."""
    for session in sessions:
        ok(session, f"DEALLOCATE ALL; PREPARE change (int, text) AS UPDATE {table} t SET {assignments} WHERE id = $1")
    for key in range(1, 9):
        compare(sessions, table, f"EXECUTE change ({key}, 'Ann')")


def test_cast_of_an_inlined_function(sessions):
    """The planner leaves an implicit cast at the top of the expression."""
    for session in sessions[:2]:
        ok(session, "CREATE FUNCTION whole(numeric) RETURNS int LANGUAGE sql IMMUTABLE AS 'SELECT $1'")
    compare(sessions, "sharded", "SELECT whole(low / 7.0), sum(whole(low * 1.25)) FROM sharded GROUP BY 1")
