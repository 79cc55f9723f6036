"""Databases of earlier versions: their data is whole, and ALTER EXTENSION UPDATE gives them what a new one has."""

import shutil
import tarfile
from pathlib import Path

import pytest

from harness import process, settings
from harness.catalog import describe_extension, differences
from harness.server import Server
from harness.session import ok

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension")
FILES = Path(__file__).parents[1] / "files"
RELEASED = ["0.1.0", "0.2.0-dev", "0.3.0", "0.4.0", "0.5.0", "0.6.0"]
WITH_CLUSTERS = RELEASED[1:]
TABLES = ["wide", "wide_rows", "wide_sorted", "t", "m", "s"]


@pytest.fixture
def old_script(installation, request):
    """Makes CREATE EXTENSION find an earlier version."""
    script = installation.sharedir / "extension" / f"orochi--{request.param}.sql"
    shutil.copy(FILES / script.name, script)
    yield request.param
    script.unlink()


@pytest.mark.slow(keep=2)
@pytest.mark.parametrize("old_script", RELEASED, indirect=True)
def test_catalog(server, database, old_script):
    """After the update the extension's objects are those of a new database."""
    server.query("CREATE DATABASE old TEMPLATE template0")
    old, new = server.connect("old"), server.connect(database)
    try:
        ok(old, f"CREATE EXTENSION orochi VERSION '{old_script}'")
        before = describe_extension(old)
        ok(old, "ALTER EXTENSION orochi UPDATE")
        assert len(before) > 100
        assert not differences(describe_extension(old), describe_extension(new))
    finally:
        old.close()
        new.close()
        server.query("DROP DATABASE old WITH (FORCE)")


@pytest.mark.slow(unless="0.6.0")
@pytest.mark.parametrize("old_script", WITH_CLUSTERS, indirect=True)
def test_update_records_node_identity(make_server, old_script):
    """A cluster works before the update, and pg_upgrade may follow it at once."""
    nodes = [make_server(name=f"node{number}") for number in (1, 2)]
    for node in nodes:
        node.query(f"CREATE EXTENSION orochi VERSION '{old_script}'")
    nodes[0].query("SELECT orochi.add_node('127.0.0.1', %s)", (nodes[1].port,))
    nodes[0].query("CREATE TABLE t AS SELECT generate_series(1, 100) AS id; SELECT orochi.create_distributed_table('t', 'id', 2)")
    for number, node in enumerate(nodes, 1):
        assert len(node.query("UPDATE t SET id = id RETURNING id")) == 100
        assert not node.query("SELECT * FROM orochi.health() WHERE status = 'fail' AND \"check\" <> 'workers'")
        assert node.scalar("ALTER EXTENSION orochi UPDATE; SELECT record::json #>> '{peers,node}' FROM orochi_internal.node_identity") == str(number)
    assert nodes[1].query("SELECT node, action, result FROM orochi.audit_log") == [("1", "add_node", "succeeded")]


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("old_script", WITH_CLUSTERS, indirect=True)
def test_update_without_preloading(make_server, old_script):
    server = make_server(preload="")
    server.query(f"CREATE EXTENSION orochi VERSION '{old_script}'")
    assert not server.query("ALTER EXTENSION orochi UPDATE; TABLE orochi_internal.node_identity")


# What users build on functions and views: each is one statement with the query that shows that it works.
BUILT = {
    "CREATE VIEW chunk_list AS SELECT c FROM orochi.show_chunks('m', newer_than => timestamptz '2024-12-31 00:00+00') c": "SELECT count(*) FROM chunk_list",
    "CREATE VIEW named AS SELECT c FROM orochi.show_chunks(hypertable => 'm') c": "SELECT count(*) FROM named",
    "CREATE MATERIALIZED VIEW sizes AS SELECT c, pg_table_size(c) FROM orochi.show_chunks('m') c": "SELECT count(*) FROM sizes",
    "CREATE VIEW known AS SELECT h.chunks FROM orochi.hypertables h JOIN orochi.chunks c USING (hypertable)": "SELECT * FROM known",
    "CREATE VIEW days AS SELECT orochi.time_bucket('1 day', at) AS day, count(*) FROM m GROUP BY 1": "SELECT count FROM days",
    "CREATE VIEW work AS SELECT j.job_id, r.status FROM orochi.jobs j LEFT JOIN orochi.job_runs r USING (job_id)": "SELECT count(*) >= 0 FROM work",
    "CREATE FUNCTION prepare() RETURNS boolean BEGIN ATOMIC SELECT orochi.create_hypertable('n', 'step', 100); END": "SELECT prepare()",
    "CREATE FUNCTION longer() RETURNS void BEGIN ATOMIC SELECT orochi.set_chunk_time_interval('n', 1000); END": "SELECT longer()::text",
    "CREATE FUNCTION keep() RETURNS int BEGIN ATOMIC SELECT orochi.add_retention_policy('m', interval '100 years'); END": "SELECT keep() > 0",
    "CREATE FUNCTION old() RETURNS SETOF text BEGIN ATOMIC SELECT orochi.drop_chunks('m', older_than => date '2000-01-01'); END": "SELECT count(*) FROM old()",
}


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("old_script", RELEASED, indirect=True)
def test_what_users_have_built(server, old_script):
    """Views, functions and rights on what an earlier version had are there after the update, work, and can be dumped."""
    server.query("CREATE DATABASE old TEMPLATE template0")
    server.query("CREATE ROLE follower")
    connection = server.connect("old")
    functions = """SELECT p.oid, p.proname FROM pg_proc p WHERE pronamespace = 'orochi'::regnamespace ORDER BY 1"""
    rights = """SELECT p.proname, p.proacl FROM pg_proc p WHERE pronamespace = 'orochi'::regnamespace AND proacl::text ~ 'follower' ORDER BY p.oid"""
    try:
        ok(connection, f"CREATE EXTENSION orochi VERSION '{old_script}'")
        ok(connection, "CREATE TABLE m (at timestamptz NOT NULL); SELECT orochi.create_hypertable('m', 'at'); CREATE TABLE n (step int NOT NULL)")
        ok(connection, "INSERT INTO m VALUES ('2025-01-01 00:00+00')")
        for statement in BUILT:
            ok(connection, statement)
        ok(connection, "REVOKE EXECUTE ON ALL FUNCTIONS IN SCHEMA orochi FROM PUBLIC; GRANT EXECUTE ON ALL FUNCTIONS IN SCHEMA orochi TO follower")
        before, given = ok(connection, functions), ok(connection, rights)
        ok(connection, "ALTER EXTENSION orochi UPDATE")
        # Two that took numbers are one with those that took intervals.
        gone = sorted(name for _, name in set(before) - set(ok(connection, functions)))
        assert gone == (["create_hypertable", "set_chunk_time_interval"] if old_script == "0.1.0" else [])
        assert [row for row in given if row[0] not in gone] == [row for row in ok(connection, rights) if row[0] not in gone]
        assert {row[0] for row in ok(connection, rights)} >= set(gone)
        for statement, query in BUILT.items():
            assert ok(connection, query), statement
        server.query("CREATE DATABASE again TEMPLATE template0")
        server.psql(server.run("pg_dump", "-d", server.dsn("old")).stdout, database="again")
    finally:
        connection.close()
        for statement in ("DROP DATABASE IF EXISTS again WITH (FORCE)", "DROP DATABASE old WITH (FORCE)", "DROP ROLE follower"):
            server.query(statement)


@pytest.fixture
def old_server(installation, copies):
    """A started server with the data directory that 0.1.0 has left."""
    if installation.major != 15:
        pytest.skip("the data directory is PostgreSQL 15's; pg_upgrade brings it to others")
    server = Server(installation, name="old", config={"orochi.mover_enabled": "off", "autovacuum": "off"})
    copies.append(server)
    server.data.mkdir(mode=0o700)
    with tarfile.open(FILES / "database-0.1.0.tar.xz") as archive:
        archive.extractall(server.data)
    for path in [server.data, *server.data.rglob("*")]:
        process.give_away(path)
    server.configure(server.config)
    return server.start()


def compare(connection):
    """Each columnar table has the rows of the heap beside it, also for conditions, groups and joins that look at bytes."""
    for table in TABLES:
        whole = "SELECT count(*), md5(string_agg(t::text, ',' ORDER BY t::text)) FROM {}." + table + " t"
        assert ok(connection, whole.format("columnar")) == ok(connection, whole.format("heap")), table
    for table in ("wide", "wide_rows", "wide_sorted"):
        for query in ("SELECT count(*) FROM {} WHERE t = repeat(md5('7'), 100)", "SELECT count(*) FROM {} WHERE t LIKE md5('8') || '%'",
                      "SELECT count(*) FROM {} WHERE b = convert_to(repeat(md5('9'), 90), 'UTF8')",
                      "SELECT count(*) FROM {} WHERE n = repeat('11', 2500)::numeric",
                      "SELECT count(*) FROM {} WHERE t > 'a'", "SELECT count(DISTINCT t), count(DISTINCT n), count(DISTINCT j), count(DISTINCT a) FROM {}",
                      "SELECT md5(min(t)), md5(max(t)), sum(length(t)), sum(octet_length(b)) FROM {}", "SELECT count(*) FROM {} x JOIN heap.wide y USING (t)",
                      "SELECT k FROM {} ORDER BY t DESC LIMIT 3", "SELECT count(*) FROM (SELECT t FROM {} GROUP BY t) g"):
            assert ok(connection, query.format(f"columnar.{table}")) == ok(connection, query.format(f"heap.{table}")), (table, query)


def test_old_database(old_server):
    """Reads and writes what 0.1.0 has stored, before and after the update; policies and jobs stay."""
    connection = old_server.connect("old")
    compare(connection)
    ok(connection, "ALTER EXTENSION orochi UPDATE")
    compare(connection)
    for schema in ("heap", "columnar"):
        ok(connection, f"UPDATE {schema}.t SET a = a || 'x' WHERE k % 7 = 0")
        ok(connection, f"DELETE FROM {schema}.wide WHERE k % 3 = 0")
        ok(connection, f"INSERT INTO {schema}.m SELECT at + interval '1 year', device, value FROM heap.m WHERE device = 3 AND at < '2025-01-10'")
    for table in ("t", "wide", "wide_rows", "wide_sorted"):
        ok(connection, f"CALL orochi.columnar_compact('columnar.{table}')")
    compare(connection)
    jobs = "SELECT proc, schedule_interval, next_start FROM orochi.jobs ORDER BY job_id"
    assert ok(connection, jobs) == [
        ("orochi.policy_retention", "1 day", "2100-01-01 00:00:00+00"), ("orochi.policy_compression", "12:00:00", "2100-01-01 00:00:00+00"),
        ("orochi.policy_retention", "1 day", "2100-01-01 00:00:00+00"), ("columnar.job", "1 mon", "2100-01-31 00:00:00+00")]
    assert ok(connection, "SELECT count(*), sum(first), sum(last) FROM columnar.v") == ok(
        connection, """SELECT count(*), sum(first), sum(last) FROM (SELECT (array_agg(value ORDER BY at))[1] AS first, (array_agg(value ORDER BY at DESC))[1]
        AS last FROM heap.m GROUP BY date_trunc('day', at)) d""")
    connection.close()
