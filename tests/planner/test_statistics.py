"""A columnar table that was never analyzed is planned for as a heap that was."""

import json
import random

import pytest

from harness import settings, twins
from harness.damage import flip, stripe_bytes, without_checksums
from harness.session import ok, perform

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="heaps have no statistics of their own")

ROWS = settings.size(60_000, 600_000)
COLUMNS = """id int, few int, skewed int, spread bigint, label text, name text, price numeric(12, 2), loose numeric, day date, moment timestamptz,
    flag bool, maybe int, ratio float8, padded char(8)"""
#: 97 is prime to everything here, so that values are spread over the table, but for those that follow the row number.
SOURCE = f"""SELECT i, i % 5, CASE WHEN i % 2 = 0 THEN 0 WHEN i % 10 = 1 THEN 1 ELSE i * 97 % {ROWS} END, i::bigint * 7919 % 1000,
    'label ' || CASE WHEN i % 4 = 0 THEN 'often' ELSE (i * 97 % 400)::text END, md5(i::text), (i * 97 % 5000) / 4.0,
    CASE WHEN i % 3 = 0 THEN 1.50 ELSE i * 97 % 300 END, date '2020-01-01' + i / 100, timestamptz '2020-01-01' + i * interval '1 minute',
    i % 10 = 0, CASE WHEN i % 10 < 7 THEN i * 97 % 50 END, (i * 97 % {ROWS}) / 8.0, 'p' || i * 97 % 30
    FROM generate_series(1, {ROWS}) i"""

CONDITIONS = [
    "few = 3", "few <> 3", "few IN (1, 2)", "skewed = 0", "skewed = 1", "skewed = 77", "skewed > 0", f"skewed > {ROWS // 2}", "spread = 500", "spread < 100",
    "spread BETWEEN 200 AND 399", "label = 'label often'", "label = 'label 7'", "label = 'no label'", "label > 'label 5'", "label LIKE 'label 1%'",
    "name = 'x'", "name < '8'", "price = 12.25", "price < 300", "price BETWEEN 100.0 AND 200", "loose = 1.5", "loose = 7", "loose > 250",
    "day = '2020-02-01'", "day < '2020-03-01'", "day >= '2020-01-10' AND day < '2020-01-20'", "moment < '2020-01-11'", "moment > '2020-02-01'",
    "flag", "NOT flag", "flag IS NULL", "maybe IS NULL", "maybe IS NOT NULL", "maybe = 7", "maybe < 10", f"id = {ROWS // 3}", f"id > {ROWS - 300}",
    f"id <= {ROWS // 10}", f"ratio < {ROWS // 80}", "padded = 'p7'", "padded IS NULL", "few = 3 AND label = 'label often'",
]
QUERIES = [
    *(f"SELECT * FROM {{}} WHERE {condition}" for condition in CONDITIONS),
    *(f"SELECT {column} FROM {{}} GROUP BY 1" for column in COLUMNS.replace("(12, 2)", "").replace("(8)", "").replace(",", "").split()[::2]),
    "SELECT few, flag FROM {} GROUP BY 1, 2",
    "SELECT * FROM {} a JOIN {} b USING (id)",
    "SELECT * FROM {} a JOIN {} b ON a.few = b.skewed WHERE a.id < 1000",
    "SELECT * FROM {} a JOIN {} b ON a.spread = b.maybe",
    "SELECT * FROM {} a WHERE EXISTS (SELECT FROM {} b WHERE b.id = a.maybe)",
    "SELECT * FROM (SELECT few AS f, count(*) FROM {} GROUP BY 1) s WHERE f = 3",
]
#: How far estimates may be apart, in either direction, and how many rows do not matter.
FACTOR, SLACK = 3, 60


def plan(connection, sql):
    """The plan's topmost node."""
    return json.loads(ok(connection, f"EXPLAIN (FORMAT JSON) {sql}")[0][0])[0]["Plan"]


def rows(connection, sql):
    """The number of rows that the planner expects."""
    return plan(connection, sql)["Plan Rows"]


def apart(a, b):
    """Whether two estimates differ by more than they may."""
    return max(a, b) > FACTOR * min(a, b) + SLACK


@pytest.fixture(name="session")
def session_for_plans(server, database):
    connection = server.connect(database)
    ok(connection, "SET max_parallel_workers_per_gather = 0")
    ok(connection, "SET orochi.row_store_rows = 0")
    yield connection
    connection.close()


def load(session, source=SOURCE, options="stripe_row_limit => 25000"):
    """The tables h_t, analyzed, and c_t, not analyzed."""
    with session.cursor() as cursor:
        twins.create(cursor, "t", COLUMNS)
        for table in ("h_t", "c_t"):
            cursor.execute(f"ALTER TABLE {table} SET (autovacuum_enabled = off)")
        cursor.execute(f"SELECT orochi.columnar_set_options('c_t', {options})")
        for table in ("h_t", "c_t"):
            cursor.execute(f"INSERT INTO {table} {source}")
        cursor.execute("ANALYZE h_t")
    assert ok(session, "SELECT count(*) FROM pg_statistic WHERE starelid = 'c_t'::regclass") == [("0",)]


@pytest.mark.parametrize("definition", ["STATISTICS s ON (a % 3000) FROM t", "INDEX ON t ((a % 3000))"], ids=["statistics", "index"])
def test_expression_statistics_count_groups(session, definition):
    ok(session, f"CREATE TABLE t USING columnar AS SELECT generate_series(1, 9000) a; CREATE {definition}; ANALYZE t")
    top = plan(session, "SELECT a % 3000, count(*) FROM t GROUP BY 1")
    assert (top["Custom Plan Provider"], top["Plan Rows"]) == ("VectorAggregate", 3000)


@pytest.mark.slow
@pytest.mark.parametrize("limit", [1000, 25000, 1000000])
def test_estimates(session, limit):
    """Many stripes of one vector, few with statistics of their own, and one."""
    load(session, options=f"stripe_row_limit => {limit}")
    wrong = []
    for query in QUERIES:
        heap, columnar = (rows(session, query.replace("{}", table)) for table in ("h_t", "c_t"))
        if apart(heap, columnar):
            wrong.append((query, heap, columnar))
    assert not wrong, "\n".join(map(str, wrong))
    widths = [plan(session, f"SELECT name, label, few FROM {table}")["Plan Width"] for table in ("h_t", "c_t")]
    assert abs(widths[0] - widths[1]) <= 4, widths


def test_small_tables(session):
    """All values are read."""
    load(session, SOURCE.replace(f"generate_series(1, {ROWS})", "generate_series(1, 2000)"))
    for query in QUERIES:
        heap, columnar = (rows(session, query.replace("{}", table)) for table in ("h_t", "c_t"))
        assert not apart(heap, columnar), (query, heap, columnar)


def test_analyze_goes_first(session):
    """What ANALYZE has found is not overruled, and what it has not found is added."""
    ok(session, "CREATE TABLE t (a int, b int) USING columnar WITH (autovacuum_enabled = off)")
    ok(session, "INSERT INTO t SELECT 1, 1 FROM generate_series(1, 10000)")
    ok(session, "ANALYZE t (a)")
    ok(session, "INSERT INTO t SELECT 2, 2 FROM generate_series(1, 30000)")
    assert rows(session, "SELECT * FROM t WHERE a = 2") < 100
    assert rows(session, "SELECT * FROM t WHERE b = 2") > 5000
    ok(session, "ANALYZE t")
    assert 25000 < rows(session, "SELECT * FROM t WHERE a = 2") < 35000


def test_changes(session):
    """Statistics follow the table, and nothing fails."""
    ok(session, "CREATE TABLE t (id int, a int, b text) USING columnar WITH (autovacuum_enabled = off)")
    assert rows(session, "SELECT * FROM t WHERE a = 1") < 100
    ok(session, f"INSERT INTO t SELECT i, i % 4, 'b' || i % 10 FROM generate_series(1, {ROWS}) i")
    near = ROWS / 4
    assert near / 2 < rows(session, "SELECT * FROM t WHERE a = 1") < near * 2
    ok(session, "DELETE FROM t WHERE a = 1")
    assert rows(session, "SELECT * FROM t WHERE a = 1") <= near * 2
    ok(session, "UPDATE t SET a = 9 WHERE a = 2")
    ok(session, "CALL orochi.columnar_compact('t')")
    found = rows(session, "SELECT * FROM t WHERE a = 9")
    assert near / 3 < found < near * 3, found
    assert rows(session, "SELECT * FROM t WHERE a = 1") < near / 2
    ok(session, "ALTER TABLE t ADD c int, ADD d text DEFAULT 'same', ADD e int DEFAULT 5")
    total = rows(session, "SELECT * FROM t")
    assert rows(session, "SELECT * FROM t WHERE c IS NULL") > total * 0.9
    assert rows(session, "SELECT * FROM t WHERE d = 'same'") > total * 0.9
    assert rows(session, "SELECT * FROM t WHERE e = 5") > total * 0.9
    assert rows(session, "SELECT * FROM t WHERE e = 6") < total * 0.1
    ok(session, "BEGIN")
    ok(session, f"INSERT INTO t SELECT i, 0, 'b1', i, 'other ' || i, 0 FROM generate_series(1, {ROWS // 3}) i")
    assert total * 0.6 < rows(session, "SELECT * FROM t WHERE d = 'same'") < total * 1.4
    assert rows(session, "SELECT * FROM t WHERE d = 'other 5'") < total * 0.02
    ok(session, "ROLLBACK")
    ok(session, "ALTER TABLE t ALTER b TYPE varchar, ALTER id TYPE bigint")
    assert total / 30 < rows(session, "SELECT * FROM t WHERE b = 'b3'") < total / 3
    ok(session, "ALTER TABLE t ALTER b TYPE text COLLATE \"C\"")
    assert total / 30 < rows(session, "SELECT * FROM t WHERE b = 'b3'") < total / 3
    ok(session, "ALTER TABLE t ALTER a TYPE oid USING a::oid")
    assert rows(session, "SELECT * FROM t WHERE a = 9") > 0
    ok(session, "ALTER TABLE t DROP e")
    ok(session, "BEGIN")
    ok(session, f"INSERT INTO t SELECT i, 77, 'x' FROM generate_series(1, {ROWS}) i")
    assert rows(session, "SELECT * FROM t WHERE a = 77") > ROWS / 3
    ok(session, "ROLLBACK")
    assert rows(session, "SELECT * FROM t WHERE a = 77") < ROWS / 10
    ok(session, "TRUNCATE t")
    assert rows(session, "SELECT * FROM t WHERE a = 9") < 1000
    ok(session, "INSERT INTO t SELECT i, 3, 'y' FROM generate_series(1, 5000) i")
    assert rows(session, "SELECT * FROM t WHERE a = 3") > 4000
    ok(session, "VACUUM FULL t")
    ok(session, "ALTER TABLE t SET (autovacuum_enabled = on)")
    ok(session, "DROP TABLE t")


@pytest.mark.slow
def test_any_type(session):
    """Types without an order, or without equality, of any length, and values that are long."""
    ok(session, "CREATE TYPE mood AS ENUM ('sad', 'glad')")
    ok(session, "CREATE DOMAIN small AS int CHECK (VALUE < 1000)")
    ok(session, "CREATE TYPE pair AS (a int, b text)")
    types = {
        "mood": "CASE WHEN i % 10 = 0 THEN 'sad' ELSE 'glad' END::mood", "small": "i % 20", "pair": "(i % 3, 'x')::pair", "json": "'{}'::json",
        "jsonb": "jsonb_build_object('a', i % 5)", "point": "point(i, 1)", "int[]": "ARRAY[i % 4]", "int4range": "int4range(i % 9, 10)",
        "inet": "('10.0.0.' || i % 7)::inet", "interval": "i % 6 * interval '1 day'", "bytea": "decode(md5((i % 8)::text), 'hex')",
        "uuid": "md5((i % 8)::text)::uuid", "name": "'n' || i % 5", "char": "'c'", '"char"': "'d'::\"char\"", "xid": "'7'::xid", "bit(9)": "B'101010101'",
        "tsvector": "'a b'::tsvector", "text": "CASE WHEN i % 2 = 0 THEN 'common' ELSE repeat(i::text, 2000) END", "time": "'12:00'::time", "money": "i % 3::money",
        "regclass": "'pg_class'::regclass", "float4": "CASE WHEN i % 3 = 0 THEN 'NaN' ELSE (i % 4)::float4 END", "cstring": None,
    }
    types = {name: value.replace("i % 3::money", "(i % 3)::money") for name, value in types.items() if value}
    columns = ", ".join(f"c{number} {name}" for number, name in enumerate(types))
    ok(session, f"CREATE TABLE t ({columns}) USING columnar WITH (autovacuum_enabled = off)")
    ok(session, f"INSERT INTO t SELECT {', '.join(types.values())} FROM generate_series(1, 20000) i")
    for number, name in enumerate(types):
        assert rows(session, f"SELECT * FROM t WHERE c{number} IS NULL") < 1000, name
        assert plan(session, f"SELECT c{number} FROM t")["Plan Width"] > 0
    place = {name: f"c{number}" for number, name in enumerate(types)}
    for condition, share in {f"{place['mood']} = 'sad'": 0.1, f"{place['small']} = 3": 0.05, f"{place['inet']} = '10.0.0.3'": 1 / 7,
                             f"{place['int[]']} = ARRAY[2]": 0.25, f"{place['interval']} = '1 day'": 1 / 6, f"{place['text']} = 'common'": 0.5,
                             f"{place['jsonb']} = '{{\"a\": 1}}'": 0.2, f"{place['float4']} = 'NaN'": 1 / 3}.items():
        found = rows(session, f"SELECT * FROM t WHERE {condition}")
        assert share / 2 < found / 20000 < share * 2, (condition, found)
    assert ok(session, "SELECT count(*) FROM orochi.columnar_check('t')") == [("0",)]


@pytest.mark.slow
def test_joins_by_keys_of_several_columns(session):
    """Whoever joins by all columns of a key meets one row: core would take the columns to be independent. Heaps among themselves keep core's estimates."""
    for prefix, method in (("h", "heap"), ("c", settings.ACCESS_METHOD)):
        ok(session, f"CREATE TABLE {prefix}_pairs (a int, b varchar, v int, PRIMARY KEY (a, b)) USING {method}")
        ok(session, f"INSERT INTO {prefix}_pairs SELECT i % 2000, (i / 2000 * 250 + i % 250)::text, i FROM generate_series(0, 7999) i")
        ok(session, f"CREATE TABLE {prefix}_uses (a int, b varchar, c int) USING {method}")
        ok(session, f"INSERT INTO {prefix}_uses SELECT i % 2000, (i / 2000 % 4 * 250 + i % 250)::text, i % 10 FROM generate_series(1, 50000) i")
        ok(session, f"ANALYZE {prefix}_pairs; ANALYZE {prefix}_uses")
    pairs = "FROM {u}_uses u JOIN {p}_pairs p"
    expected = {
        f"SELECT * {pairs} ON u.a = p.a AND u.b = p.b": 50_000,
        f"SELECT * {pairs} ON p.b = u.b AND p.a = u.a": 50_000,
        f"SELECT * {pairs} USING (a, b) WHERE u.c = 3": 5_000,
        f"SELECT * {pairs} USING (a, b) WHERE p.v < 800": 5_000,
        f"SELECT * {pairs.replace('JOIN', 'LEFT JOIN')} ON u.a = p.a AND u.b = p.b AND u.c = p.v": 50_000,
        "SELECT * FROM (SELECT a, b, sum(c) FROM {u}_uses GROUP BY a, b OFFSET 0) u JOIN {p}_pairs p USING (a, b)": 8_000,
    }
    for query, count in expected.items():
        for u, p in (("c", "c"), ("h", "c"), ("c", "h")):
            # Groups of a subquery that reads a heap join a heap as core has it.
            sql = query.format(u=u, p=p)
            if "GROUP BY" in query and p == "h":
                continue
            assert count / FACTOR <= rows(session, sql) <= count * FACTOR, (sql, rows(session, sql))
            found = ok(session, f"SELECT count(*) FROM ({sql}) s" if "USING" in sql else f"SELECT count(*) FROM ({sql.replace('*', 'u.a')}) s")
            assert found == ok(session, f"SELECT count(*) FROM ({query.format(u='h', p='h').replace('*', '1')}) s")
    # One column of the key is what it was.
    query = f"SELECT * {pairs} ON u.a = p.a"
    assert not apart(rows(session, query.format(u="c", p="c")), rows(session, query.format(u="h", p="h")))
    both = next(iter(expected))
    assert rows(session, both.format(u="h", p="h")) < 50_000 / FACTOR
    # That there is no second match does not say that there is a first one.
    ok(session, "CREATE TABLE lone USING columnar AS SELECT i AS a, i::varchar AS b FROM generate_series(10001, 30000) i")
    ok(session, "ANALYZE lone")
    assert rows(session, "SELECT * FROM lone u WHERE NOT EXISTS (SELECT FROM c_pairs p WHERE p.a = u.a AND p.b = u.b)") > 20_000 / FACTOR


def test_values_stay_hidden(server, session):
    """Operators that tell what they see are shown values only of columns that the user may read."""
    owner = session
    for sql in ("CREATE TABLE t (a int, b int) USING columnar WITH (autovacuum_enabled = off)",
                f"INSERT INTO t SELECT i % 3 + 4711, 1 FROM generate_series(1, {ROWS}) i",
                "CREATE TABLE parts (a int, b int) PARTITION BY LIST (b)",
                "CREATE TABLE part PARTITION OF parts FOR VALUES IN (1) USING columnar WITH (autovacuum_enabled = off)",
                "INSERT INTO parts SELECT * FROM t", "CREATE VIEW v AS SELECT * FROM t",
                "CREATE FUNCTION public.tells(int, int) RETURNS bool LANGUAGE plpgsql COST 0.0001 AS "
                "$$ BEGIN RAISE NOTICE 'saw %', $1; RETURN true; END $$",
                "CREATE OPERATOR public.=== (FUNCTION = public.tells, LEFTARG = int, RIGHTARG = int, RESTRICT = eqsel)",
                "CREATE ROLE stranger"):
        ok(owner, sql)
    try:
        def seen(query="SELECT * FROM t WHERE a === 1"):
            ok(owner, "SET ROLE stranger")
            outcome = perform(owner, f"EXPLAIN {query}")
            ok(owner, "RESET ROLE")
            return any("saw 47" in notice for notice in outcome.notices), outcome.error and outcome.error[0]

        assert seen() == (False, "42501")
        ok(owner, "GRANT SELECT (b) ON t TO stranger")
        assert seen("SELECT b FROM t WHERE a === 1") == (False, "42501")
        ok(owner, "GRANT SELECT (a) ON t TO stranger")
        assert seen("SELECT b FROM t WHERE a === 1") == (True, None)
        ok(owner, "REVOKE ALL ON t FROM stranger")
        ok(owner, "REVOKE ALL (a, b) ON t FROM stranger")
        assert seen() == (False, "42501")
        ok(owner, "GRANT SELECT ON t TO stranger")
        assert seen() == (True, None)
        ok(owner, "ALTER TABLE t ENABLE ROW LEVEL SECURITY")
        ok(owner, "CREATE POLICY p ON t USING (a = 4711)")
        assert seen() == (False, None)
        assert seen("SELECT * FROM part WHERE a === 1") == (False, "42501")
        ok(owner, "GRANT SELECT ON parts TO stranger")
        assert seen("SELECT * FROM part WHERE a === 1") == (False, "42501")
        assert seen("SELECT * FROM parts WHERE a === 1") == (True, None)
        ok(owner, "ALTER TABLE parts ENABLE ROW LEVEL SECURITY")
        ok(owner, "CREATE POLICY p ON parts USING (a = 4711)")
        assert seen("SELECT * FROM parts WHERE a === 1") == (False, None)
    finally:
        perform(owner, "RESET ROLE; DROP OWNED BY stranger; DROP ROLE stranger")


def test_distinct_values_are_shown(session):
    """As estimates, for each stripe."""
    ok(session, "CREATE TABLE t (id int, few text, nothing int) USING columnar")
    ok(session, "SELECT orochi.columnar_set_options('t', stripe_row_limit => 30000)")
    ok(session, "INSERT INTO t SELECT i, 'v' || i % 7 FROM generate_series(1, 31000) i")
    ok(session, "CALL orochi.columnar_compact('t')")
    sizes = set()
    for name, count, stripe_rows, nulls in ok(session, "SELECT column_name, distinct_values, rows, nulls FROM orochi.columnar_stats('t')"):
        count, stripe_rows, nulls = int(count), int(stripe_rows), int(nulls)
        sizes.add(stripe_rows)
        assert nulls == (stripe_rows if name == "nothing" else 0)
        expected = {"id": stripe_rows, "few": 7, "nothing": 0}[name]
        assert abs(count - expected) <= expected * 0.2, (name, count, expected)
    assert min(sizes) <= 16 * 1024 < max(sizes), sizes


@pytest.mark.slow
def test_damaged_statistics(make_server):
    """Nothing but the planner's estimates depends on statistics: queries go on, and columnar_check says what is wrong."""
    server = make_server(config={"orochi.mover_enabled": "off", "autovacuum": "off", "orochi.row_store_rows": "0"}, name="damaged_statistics")
    rng = random.Random(f"{settings.SEED}/damaged_statistics")
    without_checksums(server)
    server.query("CREATE TABLE t (a text, b text) USING columnar")
    server.query("INSERT INTO t SELECT md5(i::text), md5((-i)::text) FROM generate_series(1, 60000) i")
    server.query("CALL orochi.columnar_compact('t')")
    server.query("VACUUM t")
    server.query("CHECKPOINT")
    # Each column has a sample of 32 KB or so in front of the footer, which is at the end.
    *_, third, second, _last = [place for place in stripe_bytes(server, "t") if place[2] > 8000]
    server.stop()
    for place in (third, second):
        flip(*place, rng)
    server.start()
    connection = server.connect()
    try:
        assert ok(connection, "SELECT count(*), count(b) FROM t") == [("60000", "60000")]
        assert rows(connection, "SELECT * FROM t WHERE b = 'x'") < 1000
        problems = ok(connection, "SELECT column_name, problem FROM orochi.columnar_check('t')")
        assert problems and all("statistics" in problem for _, problem in problems), problems
    finally:
        connection.close()
    assert not server.disasters()
