"""The heuristics of docs/reference/clients.md apply to their clients only, report omitted rows, and can be disabled."""

from contextlib import closing

import pytest

from harness import settings
from harness.cluster import Cluster
from harness.session import ok, perform

pytestmark = [pytest.mark.slow, pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension")]
DEBEZIUM = "SET application_name = 'Debezium General'"


@pytest.fixture(scope="module")
def cluster(installation):
    with Cluster(installation, size=2, config={"log_statement": "all", "wal_level": "logical"}) as started:
        started.start().query("""CREATE TABLE t (k int PRIMARY KEY); CREATE TABLE child (k int REFERENCES t ON DELETE CASCADE);
            SELECT orochi.create_distributed_table('t', 'k', 4), orochi.create_distributed_table('child', 'k', 4);
            INSERT INTO t SELECT generate_series(1, 100); INSERT INTO child TABLE t""")
        started.query("CREATE PUBLICATION p FOR TABLE t WITH (publish_via_partition_root)")
        yield started


@pytest.fixture
def session(cluster):
    with closing(cluster.connect()) as connection:
        yield connection


@pytest.mark.gate
def test_tables_do_not_depend_on_the_select_list(session):
    for join in ("JOIN", "LEFT JOIN"):
        for kinds in ("= 'r'", "IN ('r', 'p')", "<> 'i'"):
            rest = f"FROM pg_class c {join} pg_namespace n ON n.oid = c.relnamespace WHERE n.nspname = 'public' AND c.relkind {kinds} ORDER BY 1"
            assert ok(session, f"SELECT c.relname {rest}") == [row[:1] for row in ok(session, f"SELECT c.relname, relispartition {rest}")]


def test_omitted_constraints_are_reported(session):
    query = "SELECT conname FROM pg_constraint WHERE conrelid = 'child'::regclass AND contype = 'f'"
    outcome = perform(session, query)
    assert outcome.rows == [("child_k_fkey",)] and "omits per-shard foreign keys" in outcome.notices[0]
    ok(session, f"PREPARE keys AS {query}; EXECUTE keys")
    ok(session, "SET orochi.recognize_constraint_lists = off")
    for statement in (query, "EXECUTE keys"):
        outcome = perform(session, statement)
        assert len(outcome.rows) == 3 and not outcome.notices


@pytest.mark.gate
def test_application_name_omits_no_rows_silently(cluster, session):
    ok(session, DEBEZIUM)
    assert len(ok(session, "TABLE child")) == 100
    ok(session, "SET orochi.consumer_timeout = 100")
    for node in (1, 2):
        assert perform(session, "TABLE t").error[0] == "55000"
        cluster.query("SELECT pg_create_logical_replication_slot('debezium', 'pgoutput')", node=node)
    own = perform(session, "TABLE t")
    assert "WARNING" in own.notices[0]
    with closing(cluster.connect(2, options={"orochi.read_scope": "node"})) as other:
        ok(other, DEBEZIUM)
        rest = perform(other, "TABLE t")
    assert not rest.notices and sorted(own.rows + rest.rows) == sorted(cluster.query("TABLE t"))
    lookup = f"SELECT k FROM t WHERE k = {rest.rows[0][0]}"
    for change, count in [(DEBEZIUM, 0), ("RESET application_name", 1), (DEBEZIUM, 0), ("SET orochi.recognize_debezium = off", 1),
                          ("SET orochi.read_scope = node", 0), ("RESET orochi.read_scope", 1)]:
        ok(session, change)
        assert len(ok(session, lookup)) == count, change
    for node in (1, 2):
        cluster.query("SELECT pg_drop_replication_slot('debezium')", node=node)


def test_trigger_of_a_cascade_reaches_all_nodes(session):
    ok(session, """BEGIN; CREATE TABLE log AS TABLE t; SELECT orochi.create_distributed_table('log', 'k', 4);
        CREATE FUNCTION purge() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN DELETE FROM log WHERE k OPERATOR(pg_catalog.>) 0; RETURN old; END';
        CREATE TRIGGER purge BEFORE DELETE ON child FOR EACH ROW EXECUTE FUNCTION purge(); DELETE FROM t WHERE k = 1""")
    assert ok(session, "TABLE log") == []
    ok(session, "ROLLBACK")


def test_unrecognized_dump_fails(cluster):
    server = cluster.servers[0]
    assert server.run("pg_dump", "--inserts", "--table=t", server.dsn()).stdout.count("INSERT INTO") == 100
    for arguments in ([], ["--inserts"], ["--table=t"]):
        done = server.run("pg_dump", *arguments, f"{server.dsn()} options='-c orochi.recognize_pg_dump=off'", check=False)
        assert done.returncode != 0 and "only a part" in done.stderr


def test_default_table_type_in_schema_files(cluster):
    server = cluster.servers[0]
    server.create_database("plain", extension=False)
    server.query("CREATE TABLE a (id serial PRIMARY KEY); CREATE TABLE b (id int REFERENCES a); INSERT INTO a DEFAULT VALUES", database="plain")
    dump = server.run("pg_dump", server.dsn("plain")).stdout
    for script, is_shared in [(dump, False), (f"SET orochi.recognize_restore = off;\n{dump}", True),
                              ("SELECT set_config('search_path', '', false); CREATE TABLE public.a AS SELECT 1; CREATE TABLE public.b ()", True)]:
        server.psql(f"SET orochi.default_table_type = single_shard;\n{script}")
        with closing(cluster.connect(2)) as other:
            assert perform(other, "TABLE a").rows == ([("1",)] if is_shared else None)
        server.query("DROP TABLE a, b")


@pytest.mark.gate
def test_only_secrets_are_withheld(cluster, session):
    def is_logged(statement):
        perform(session, statement)
        return statement in cluster.servers[0].log_text()

    for statement in ("CREATE TEMP TABLE keys (s3_secret_key text, s3_session_token text, set_cluster_setting int)",
                      "UPDATE keys SET s3_secret_key = keys.s3_session_token WHERE set_cluster_setting = 1",
                      "SELECT my_set_cluster_setting(1)", "SELECT orochi.reset_cluster_setting('no_such')", "SHOW orochi.s3_secret_key"):
        assert is_logged(statement)
    for statement in ("SET orochi.s3_secret_key = 'x'", """SET "orochi" . S3_SESSION_TOKEN TO 'x'""", "ALTER SYSTEM SET s3_secret_key = 'x'",
                      "SELECT set_config('orochi.s3_secret_key', 'x', false)", """SELECT "set_cluster_setting" ('a.token', 'x')""",
                      "SELECT set_cluster_setting /* new */ ('a.token', 'x')", "SELECT orochi.set_cluster_setting 'a.token', 'x'"):
        assert not is_logged(statement)
    ok(session, "SET orochi.recognize_secrets = off")
    assert is_logged("SET orochi.s3_secret_key = 'x'")


@pytest.mark.gate
def test_part_aliases_are_refused(cluster, session):
    version = cluster.scalar("SELECT map_version FROM orochi.raft_node_status()")
    for alias in ("orochi_part_here", f"orochi_part_{version}_1"):
        query, function = f"SELECT k FROM t {alias}", "CREATE FUNCTION f() RETURNS SETOF int STABLE LANGUAGE sql"
        for statement in (query, f"SELECT ARRAY({query})", f"INSERT INTO child {query}", f"DELETE FROM child {alias}", f"DECLARE c CURSOR FOR {query}",
                          f"CREATE TEMP VIEW v AS {query}; TABLE v", f"{function} AS '{query}'; SELECT FROM f()",
                          f"{function} BEGIN ATOMIC {query}; END; SELECT FROM f()", f"ALTER TABLE child RENAME TO {alias}; TABLE {alias}"):
            error = perform(session, f"BEGIN; {statement}").error
            ok(session, "ROLLBACK")
            assert error and error[0] == "42501", statement
    assert len(ok(session, "SELECT FROM t orochi_part_list")) == 100
