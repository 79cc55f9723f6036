"""What a node holds for a session ends in time: plans, snapshots and cached rows. Errors arrive whole. All as on one server."""

import io

import psycopg2
import pytest

from harness.cluster import Cluster
from harness.process import wait_until
from harness.session import ok, perform


@pytest.fixture(scope="module")
def nodes(installation):
    with Cluster(installation, size=2) as cluster:
        cluster.start().servers[0].create_database("plain", extension=False)
        cluster.query("CREATE ROLE tenant")
        yield cluster


@pytest.fixture
def create(nodes):
    """Creates a schema with a table t, sharded by k. Returns a session on one server and one on each node."""
    sessions = [nodes.servers[0].connect("plain"), nodes.connect(1), nodes.connect(2)]

    def create(schema, method="heap"):
        for session, table_method in zip(sessions, ("heap", method), strict=False):
            ok(session, f"SET LOCAL default_table_access_method = {table_method}; {schema}")
        ok(sessions[1], "SELECT orochi.create_distributed_table('t', 'k', 6)")
        return sessions

    yield create
    for session in sessions:
        session.close()
    everywhere(nodes, "DROP TABLE t CASCADE; DROP FUNCTION IF EXISTS f, g; DROP TYPE IF EXISTS kind, old CASCADE")
    assert not nodes.disasters()


def everywhere(nodes, statement):
    for database in ("plain", "postgres"):
        nodes.servers[0].query(statement, database=database)


def assert_alike(sessions, query):
    expected, *others = (ok(session, query) for session in sessions)
    assert others == [expected] * len(others), query


@pytest.mark.parametrize("method", ["heap", "columnar"])
def test_subquery_follows_the_tenant(create, method):
    sessions = create("""CREATE TABLE t AS SELECT k, month FROM generate_series(1, 12) k, generate_series(1, 200) month;
        ALTER TABLE t ADD PRIMARY KEY (k, month), ENABLE ROW LEVEL SECURITY; GRANT SELECT ON t TO tenant;
        CREATE POLICY own ON t USING (k = current_setting('app.tenant')::int);
        CREATE FUNCTION f(n int) RETURNS text LANGUAGE plpgsql AS $$BEGIN EXECUTE 'SET LOCAL app.tenant = ' || n; RETURN n; END$$""", method)
    for role, condition in (("tenant", "true"), ("postgres", "k = current_setting('app.tenant')::int")):
        for change in ("set_config('app.tenant', (n % 12 + 1)::text, true)", "f(n % 12 + 1)"):
            for subquery in ("min(k) FROM t WHERE month = n", "sum(k) FROM t WHERE month >= n", "k FROM t WHERE month = n"):
                assert_alike(sessions, f"""SET ROLE {role}; SET app.tenant = 1;
                    SELECT {change}, (SELECT {subquery} AND {condition}) FROM generate_series(1, 40) n""")


def test_subquery_follows_the_time_zone(create):
    sessions = create("CREATE TABLE t AS SELECT k, timestamptz '2025-01-01 UTC' + k * interval '1 hour' AS at FROM generate_series(1, 30) k")
    assert_alike(sessions, """SELECT set_config('timezone', n::text, true), (SELECT count(*) + n FROM t WHERE at::date = '2025-01-01')
        FROM generate_series(1, 9) n""")


@pytest.mark.parametrize("method", ["heap", "columnar"])
@pytest.mark.parametrize("conversion", ["", "SELECT orochi.create_distributed_table('t', 'k', 4)"], ids=["plain", "sharded"])
def test_subquery_follows_the_tenant_without_a_cluster(server, database, method, conversion):
    session = server.connect(database)
    ok(session, f"CREATE TABLE t USING {method} AS SELECT k, month FROM generate_series(1, 12) k, generate_series(1, 2000) month; {conversion}")
    ok(session, f"CREATE TABLE months USING {method} AS SELECT generate_series(1, 200) AS n; ANALYZE; SET app.tenant = 1")
    for condition in ("k = {}", "k + 0 = {}", "k::text = {}::text"):
        rows = ok(session, f"""SELECT set_config('app.tenant', (n % 12 + 1)::text, true),
            (SELECT min(k) FROM t WHERE month = n AND {condition.format("current_setting('app.tenant')::int")}) FROM months""")
        assert [row for row in rows if row[0] != row[1]] == [], condition


ENUM = "ENUM ('open', 'paid')", "'open'", "v = 'open'"
ROW = "(a int, b int)", "'(1,2)'", "(v).a = 1"
RENAMES = {
    "label": (*ENUM, "ALTER TYPE kind RENAME VALUE 'open' TO 'legacy'; ALTER TYPE kind ADD VALUE 'open'"),
    "type": (*ENUM, """ALTER TYPE kind RENAME TO old; CREATE TYPE kind AS ENUM ('new', 'open');
        ALTER TABLE t ALTER v TYPE kind USING v::text::kind; DROP TYPE old"""),
    "field": (*ROW, "; ".join(f"ALTER TYPE kind RENAME ATTRIBUTE {pair}" for pair in ("a TO c", "b TO a", "c TO b"))),
}


@pytest.mark.parametrize("name", RENAMES)
def test_names_change_their_meaning(nodes, create, name):
    definition, value, condition, change = RENAMES[name]
    sessions = create(f"CREATE TYPE kind AS {definition}; CREATE TABLE t AS SELECT generate_series(1, 6) AS k, {value}::kind AS v")
    queries = [f"SELECT count(*) FROM t WHERE {condition}", f"SELECT k, rank() OVER (PARTITION BY k) FROM t WHERE {condition} ORDER BY 1"]
    queries += [f"SELECT v FROM t WHERE k = {k} AND {condition}" for k in range(1, 7)]
    queries += [f"UPDATE t SET v = {value} WHERE k = {k} RETURNING v" for k in range(1, 7)]
    ok(sessions[1], f"PREPARE counted AS {queries[0]}; EXECUTE counted")
    for query in queries * 2:
        assert_alike(sessions, query)
    everywhere(nodes, change)
    # One server may keep either meaning, but not both.
    assert ok(sessions[1], "EXECUTE counted") in ([("0",)], [("6",)])
    for query in queries:
        assert_alike(sessions, query)


def test_delegated_call_follows_its_row_type(nodes, create):
    sessions = create("""CREATE TABLE t AS SELECT generate_series(1, 6) AS k, 10 AS v;
        CREATE FUNCTION f(who int) RETURNS SETOF t LANGUAGE plpgsql AS $$BEGIN RETURN QUERY SELECT * FROM t WHERE k = who; END$$""")
    ok(sessions[1], "SELECT orochi.create_distributed_function('f(int)', 'who', 't')")
    for change in ("ALTER v SET NOT NULL", "ADD w text DEFAULT 'a'", "DROP w, ADD x text DEFAULT 'b'", "ALTER v TYPE numeric(4, 1)", "DROP v"):
        everywhere(nodes, f"ALTER TABLE t {change}")
        for k in range(1, 7):
            assert_alike(sessions, f"SELECT * FROM f({k})")


def test_idle_transaction_holds_no_snapshot(nodes, create):
    session = create("""CREATE TABLE t AS SELECT generate_series(1, 20) AS k;
        CREATE FUNCTION f(who int) RETURNS int LANGUAGE plpgsql AS $$BEGIN RETURN (SELECT count(*) FROM t); END$$""")[1]
    ok(session, "SELECT orochi.create_distributed_function('f(int)', 'who', 't'); PREPARE counted AS SELECT count(*) FROM t")
    holders = "SELECT query FROM pg_stat_activity WHERE state = 'idle in transaction' AND backend_xmin IS NOT NULL"
    statements = ["SELECT count(*) FROM t", "EXECUTE counted", "DO $$BEGIN PERFORM FROM t; END$$", "DECLARE c CURSOR FOR TABLE t; FETCH c; CLOSE c"]
    statements += [query.format(k) for k in range(1, 5) for query in ("SELECT * FROM t WHERE k = {}", "SELECT f({})")]
    ok(session, "BEGIN")
    for statement in statements:
        ok(session, statement)
        # The recovery job holds a snapshot for a moment. One of the idle session would stay.
        wait_until(lambda: not any(server.query(holders) for server in nodes.servers), 10, f"no snapshot after {statement}")
    ok(session, "DECLARE c CURSOR FOR TABLE t")
    nodes.query("DELETE FROM t")
    assert ok(session, "SELECT count(*) FROM t") == [("0",)]
    assert len(ok(session, "FETCH ALL c")) == 20


def test_open_cursor_protects_its_table(create):
    sessions = create("CREATE TABLE t AS SELECT i % 10 AS k, i AS v FROM generate_series(1, 100) i")
    for query in ("SELECT k, sum(v) FROM t GROUP BY k", "SELECT sum(v) FROM t WHERE k = 1", "SELECT * FROM t WHERE k = 1", "SELECT FROM t JOIN t u USING (k)"):
        for change in ("TRUNCATE t", "ALTER TABLE t ALTER v TYPE bigint", "DROP TABLE t"):
            for session in sessions:
                ok(session, f"BEGIN; DECLARE c CURSOR FOR {query}; SAVEPOINT s")
                assert perform(session, change).error[0] == "55006", (query, change)
                ok(session, f"ROLLBACK TO s; FETCH ALL c; CLOSE c; {change}; ROLLBACK")


def test_open_cursor_protects_remote_chunks(create):
    sessions = create("CREATE TABLE t (k int, at int NOT NULL)")
    ok(sessions[1], "SELECT orochi.create_hypertable('t', 'at', 10); INSERT INTO t SELECT 1, generate_series(1, 30)")
    compress = "SELECT orochi.run_on_nodes('SELECT count(orochi.compress_chunk(c)) FROM orochi.show_chunks(''public.t'') c')"
    for change in ("SELECT orochi.drop_chunks('t', 20)", compress):
        for session in sessions[1:]:
            outcome = perform(session, f"BEGIN; DECLARE c CURSOR FOR SELECT count(*) FROM t WHERE k = 1; {change}; FETCH c")
            assert outcome.rows == [("30",)] or outcome.error[0] == "55006", change
            ok(session, "ROLLBACK")


def test_open_cursor_protects_stale_buckets_of_other_nodes(create):
    sessions = create("CREATE TABLE t (k int, at int NOT NULL)")
    ok(sessions[1], "SELECT orochi.create_hypertable('t', 'at', 10); INSERT INTO t SELECT 1, generate_series(1, 50)")
    ok(sessions[1], "CREATE MATERIALIZED VIEW counts WITH (timescaledb.continuous) AS SELECT orochi.time_bucket(10, at) AS at, count(*) FROM t GROUP BY 1")
    ok(sessions[1], "INSERT INTO t VALUES (1, 15)")
    for session in sessions[1:]:
        ok(session, "BEGIN; DECLARE c CURSOR FOR SELECT * FROM counts WHERE at = 10")
        assert perform(session, "SELECT orochi.drop_chunks('t', newer_than => 0)").error[0] == "55006"
        ok(session, "ROLLBACK")


FIELDS = ("sqlstate", "message_primary", "message_detail", "message_hint", "schema_name", "table_name", "column_name", "datatype_name",
          "constraint_name", "internal_query", "internal_position")
FAILURES = {
    "own code": "RAISE 'no' USING ERRCODE = 'AB123', DETAIL = 'a', HINT = 'b', SCHEMA = 'c', TABLE = 'd', COLUMN = 'e', DATATYPE = 'f', CONSTRAINT = 'g'",
    "internal query": "EXECUTE 'SELECT missing'",
}


def error_fields(run, *arguments):
    with pytest.raises(psycopg2.Error) as raised:
        run(*arguments)
    return [getattr(raised.value.diag, field) for field in FIELDS]


@pytest.mark.parametrize("name", FAILURES)
def test_error_fields(create, name):
    sessions = create(f"""CREATE TABLE t (k int, depth int);
        CREATE FUNCTION f() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN
            IF NEW.depth > 0 THEN INSERT INTO t VALUES (NEW.k + 1, NEW.depth - 1); END IF;
            {FAILURES[name]}; END$$;
        CREATE TRIGGER f BEFORE INSERT ON t FOR EACH ROW EXECUTE FUNCTION f()""")
    expected = error_fields(sessions[0].cursor().execute, "INSERT INTO t VALUES (1, 0)")
    for session in sessions[1:]:
        assert error_fields(session.cursor().copy_expert, "COPY t FROM STDIN", io.StringIO("1\t0\n")) == expected
        for depth in (0, 5):
            insert = f"INSERT INTO t VALUES (1, {depth})"
            assert error_fields(session.cursor().execute, insert) == expected
            ok(session, f"DO $$BEGIN {insert}; EXCEPTION WHEN SQLSTATE '{expected[0]}' THEN END$$")


def test_script_may_set_the_current_encoding(nodes):
    session = nodes.connect()
    call = "SELECT orochi.run_on_nodes($$SELECT set_config('client_encoding', '{}', true)$$, '{{2}}')"
    ok(session, call.format("utf-8"))
    assert perform(session, call.format("LATIN1")).error[0] == "42501"


def test_vector_search_with_a_limit_on_the_coordinator(nodes):
    session = nodes.connect()
    ok(session, """CREATE TABLE notes (n int, embedding vector(3)); SELECT orochi.create_distributed_table('notes', 'n', 2);
        INSERT INTO notes SELECT i, CASE WHEN i % 10 > 0 THEN ARRAY[sin(i), cos(i), 1] END FROM generate_series(1, 300) i;
        CREATE INDEX ON notes USING hnsw (embedding vector_l2_ops); SET enable_seqscan = off""")
    for condition in ("true", "random() < 2"):
        assert len(ok(session, f"SELECT n FROM notes WHERE {condition} ORDER BY embedding <-> '[1,0,0]' LIMIT 1000")) == 300
