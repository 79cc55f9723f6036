"""Debian's builds of common extensions give a heap's results, or a clear error with all rows intact. docs/reference/other-tools.md says which."""

import contextlib
import io
import json
import os
import re
import subprocess
from pathlib import Path

import psycopg2
import pytest

from harness import process
from harness.cluster import Cluster
from harness.server import Server
from harness.session import ok

pytestmark = pytest.mark.slow

ROOT = Path(__file__).resolve().parents[2]
PACKAGES = ("repack", "squeeze", "pglogical", "wal2json", "pgaudit", "postgis-3", "postgis-3-scripts", "cron", "partman", "hypopg")
PRELOADED = ("pglogical", "pgaudit", "pg_cron", "pg_stat_statements", "pg_squeeze")
CREATE = "CREATE TABLE t (id int PRIMARY KEY, n int)"
FILL = "INSERT INTO t SELECT i, i FROM generate_series(1, 3000) i"
SHARDED = f"{CREATE}; SELECT orochi.create_distributed_table('t', 'id', 4)"
#: In the order of the page's columns.
KINDS = {
    "heap": CREATE,
    "columnar": f"{CREATE} USING columnar",
    "compressed": f"{CREATE}; SELECT orochi.create_hypertable('t', 'id', 2500)",
    "sharded": SHARDED,
    "cluster": SHARDED,
}
WRITES = ("INSERT INTO t SELECT generate_series(3001, 4000), 0", "UPDATE t SET n = -1 WHERE id IN (7, 2007)", "DELETE FROM t WHERE id IN (1, 2008)")
ROWS = "SELECT count(*), sum(id), sum(n) FROM t"
BEFORE = [("3000", "4501500", "4501500")]
AFTER = [("3998", "7999991", "4497475")]


class Refused(Exception):
    """A tool has failed, with this output."""


@pytest.fixture(scope="module", params=["first", "last"])
def servers(installation, request):
    """A server and a cluster of two, which list Orochi first or last in shared_preload_libraries."""
    subprocess.run([ROOT / "scripts/private-server", *PACKAGES], env={**os.environ, "PG_CONFIG": str(installation.pg_config)}, check=True)
    others = [name for name in PRELOADED if installation.has_library(name)]
    config = {
        "shared_preload_libraries": ",".join(["orochi", *others] if request.param == "first" else [*others, "orochi"]),
        "orochi.log_unpublished_changes": "on", "max_worker_processes": 32, "cron.use_background_workers": "on",
        "pglogical.conflict_resolution": "error",
    }
    with Cluster(installation, size=2, config=config) as cluster, contextlib.ExitStack() as cleanup:
        single = Server(installation, config=config)
        cleanup.callback(single.destroy)
        single.init().start().query("CREATE EXTENSION orochi")
        for server in (single, *cluster.start().servers):
            # It is never dropped, because DROP DATABASE waits forever for pglogical's supervisor.
            server.create_database("plain", extension=False)
            if server.query("SELECT FROM pg_settings WHERE name = 'output_plugin_libraries'"):
                server.configure({"output_plugin_libraries": "pgoutput, pglogical_output, wal2json, pg_squeeze"})
                server.reload()
        yield single, cluster


def repack(nodes, session):
    server = nodes[0]
    done = server.run("pg_repack", "-h", "127.0.0.1", "-p", server.port, "-U", "postgres", "--schema=public", "postgres", check=False)
    if done.returncode != 0 or "ERROR" in done.stderr:
        raise Refused(done.stderr)
    assert "repacking table" in done.stderr
    write(session)


def squeeze(_nodes, session):
    tables = "SELECT relname FROM pg_class WHERE relnamespace::regnamespace::text IN ('public', '_public_parts') AND relkind = 'r' AND relname ~ '^t(_|$)'"
    for (name,) in ok(session, tables):
        session.cursor().execute("SELECT squeeze.squeeze_table('public', %s, NULL, NULL, NULL)", (name,))
    write(session)


def write(session):
    for statement in WRITES:
        session.cursor().execute(statement)


@contextlib.contextmanager
def pglogical_pair(server, source, target):
    """Replicates t between the database under test and one without Orochi. Yields a function that waits for the target."""
    server.query(f"CREATE EXTENSION IF NOT EXISTS pglogical; {CREATE}; {FILL}", database="plain")
    start = len(server.log_text())

    def has_started():
        status = server.scalar("SELECT status FROM pglogical.show_subscription_status()", database=target)
        if status == "down":
            # pglogical misses a new subscription while the database's manager is exiting.
            server.query("SELECT pglogical.alter_subscription_enable('s', true)", database=target)
        return status == "replicating"

    def has_caught_up():
        if server.query(ROWS, database=source) == server.query(ROWS, database=target):
            return True
        log = server.log_text()[start:]
        if re.search(r"apply worker .* exiting with error", log):
            raise Refused(log)
        return False

    try:
        for database in (source, target):
            server.query("SELECT pglogical.create_node(%s, %s)", (database, server.dsn(database)), database)
        server.query("SELECT pglogical.replication_set_add_all_tables('default', '{public}')", database=source)
        server.query("SELECT pglogical.create_subscription('s', %s, synchronize_data => false)", (server.dsn(source),), target)
        process.wait_until(has_started, 60, "the subscription starts", 0.1)
        yield lambda: process.wait_until(has_caught_up, 60, "the subscriber has the rows", 0.1)
    finally:
        server.query("SELECT pglogical.drop_subscription('s', true)", database=target)
        process.wait_until(lambda: not server.query("SELECT FROM pg_replication_slots WHERE active"), 60, "the slot is released", 0.1)
        server.query("SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots")
        server.query("SELECT pglogical.drop_node('postgres', true)")
        server.query("SELECT pglogical.drop_node('plain', true); DROP TABLE t", database="plain")


def pglogical_subscriber(nodes, _session):
    with pglogical_pair(nodes[0], "plain", "postgres") as catch_up:
        nodes[0].query(";".join(WRITES), database="plain")
        catch_up()


def pglogical_with_spi(nodes, session):
    session.close()
    restart_with(nodes[0], {"pglogical.use_spi": "on", "pglogical.batch_inserts": "off"})
    try:
        pglogical_subscriber(nodes, None)
    finally:
        restart_with(nodes[0], {"pglogical.use_spi": "off", "pglogical.batch_inserts": "on"})


def restart_with(server, config):
    server.configure(config)
    server.restart()


def pglogical_provider(nodes, session):
    with pglogical_pair(nodes[0], "postgres", "plain") as catch_up:
        write(session)
        catch_up()


def wal2json(nodes, session):
    for node in nodes:
        node.query("SELECT pg_create_logical_replication_slot('json', 'wal2json')")
    write(session)
    changes = []
    for node in nodes:
        changes += [json.loads(data) for (data,) in node.query("SELECT data FROM pg_logical_slot_get_changes('json', NULL, NULL, 'format-version', '2')")]
        node.query("SELECT pg_drop_replication_slot('json')")
    rows = [(change["action"], *(column["value"] for column in change.get("columns") or change["identity"])) for change in changes if "table" in change]
    assert sorted(rows) == [("D", 1), ("D", 2008), *(("I", key, 0) for key in range(3001, 4001)), ("U", 7, -1), ("U", 2007, -1)]


def pgaudit(nodes, session):
    start = len(nodes[0].log_text())
    ok(session, "SET pgaudit.log = 'all'")
    statements = ("CREATE INDEX CONCURRENTLY by_n ON t (n)", "REINDEX TABLE CONCURRENTLY t", "DROP INDEX CONCURRENTLY by_n", "VACUUM t", ROWS, *WRITES[1:])
    for statement in statements:
        ok(session, statement)
    session.cursor().copy_expert("COPY t FROM STDIN", io.StringIO("".join(f"{key}\t0\n" for key in range(3001, 4001))))
    session.cursor().copy_expert("COPY t TO STDOUT", io.StringIO())
    audited = "\n".join(line for line in nodes[0].log_text()[start:].splitlines() if "AUDIT: " in line)
    for statement in (statements[0], "DROP INDEX", ROWS, *WRITES[1:], "COPY t FROM STDIN", "COPY t TO STDOUT"):
        assert statement in audited


def postgis(_nodes, session):
    ok(session, "ALTER TABLE t ADD place geometry(Point, 4326)")
    ok(session, "UPDATE t SET place = ST_SetSRID(ST_MakePoint(id % 50, id / 50), 4326)")
    ok(session, "CREATE INDEX ON t USING gist (place); CREATE TEMP TABLE expected AS TABLE t; ANALYZE t")
    for query in ("SELECT count(*), ST_Extent(place) FROM {} WHERE ST_DWithin(place, 'SRID=4326;POINT(9 50)', 3)",
                  "SELECT id, ST_AsText(ST_Transform(place, 3857)) FROM {} ORDER BY place <-> 'SRID=4326;POINT(9.1 50.3)' LIMIT 4"):
        assert ok(session, query.format("t")) == ok(session, query.format("expected"))
    write(session)


def cron(_nodes, session):
    ok(session, "SELECT cron.schedule('writes', '* * * * *', %s)", (";".join(WRITES),))
    ended = "SELECT status, return_message FROM cron.job_run_details WHERE end_time IS NOT NULL"
    process.wait_until(lambda: ok(session, ended), 150, "the job has run", 0.5)
    assert ok(session, ended)[0][0] == "succeeded", ok(session, ended)
    ok(session, "SELECT cron.unschedule('writes')")


def partman(_nodes, session):
    """A table without partitions is replaced by one whose partitions have its access method."""
    for (method,) in ok(session, "SELECT amname FROM pg_class c JOIN pg_am a ON a.oid = relam WHERE relname = 't' AND relkind = 'r'"):
        ok(session, f"DROP TABLE t; SET default_table_access_method = {method}; {CREATE} PARTITION BY RANGE (id)")
    session.cursor().execute("SELECT create_parent('public.t', 'id', 'native', '1000')")
    ok(session, f"{FILL} ON CONFLICT DO NOTHING")
    write(session)
    ok(session, "SELECT run_maintenance(); TABLE t_p8000")


def stat_statements(_nodes, session):
    ok(session, "SELECT pg_stat_statements_reset()")
    write(session)
    ok(session, ROWS)
    counted = r"SELECT calls, rows FROM pg_stat_statements WHERE query ~ '^(INSERT INTO|UPDATE|DELETE FROM|SELECT count.* FROM) t\M' ORDER BY query"
    assert ok(session, counted) == [("1", "2"), ("1", "1000"), ("1", "1"), ("1", "2")]


def hypopg(_nodes, session):
    ok(session, "ANALYZE t; SELECT hypopg_create_index('CREATE INDEX ON t (n)')")
    assert ok(session, "EXPLAIN SELECT * FROM t WHERE n = 5")
    write(session)


#: The page's rows, each with its library, its extension, and a function that ends by making the WRITES.
TOOLS = {
    "pg_repack": ("pg_repack", "pg_repack", repack),
    "pg_squeeze": ("pg_squeeze", "pg_squeeze", squeeze),
    "pglogical subscriber": ("pglogical", "pglogical", pglogical_subscriber),
    "pglogical subscriber with `use_spi`": ("pglogical", "pglogical", pglogical_with_spi),
    "pglogical provider": ("pglogical", "pglogical", pglogical_provider),
    "wal2json": ("wal2json", None, wal2json),
    "pgaudit": ("pgaudit", "pgaudit", pgaudit),
    "PostGIS": ("postgis-3", "postgis", postgis),
    "pg_cron": ("pg_cron", "pg_cron", cron),
    "pg_partman": ("pg_partman_bgw", "pg_partman", partman),
    "pg_stat_statements": ("pg_stat_statements", "pg_stat_statements", stat_statements),
    "HypoPG": ("hypopg", "hypopg", hypopg),
}


def documented():
    """The cells of the page's first table, by tool and kind."""
    table = re.search(r"^\|---.*?\n(.*?)\n\n", (ROOT / "docs/reference/other-tools.md").read_text(), re.M | re.S)[1]
    rows = [[cell.strip() for cell in line.strip("|").split("|")] for line in table.splitlines()]
    return {name: dict(zip(KINDS, cells, strict=True)) for name, *cells in rows}


@pytest.mark.gate
def test_page_lists_the_tools():
    assert list(documented()) == list(TOOLS)


@contextlib.contextmanager
def prepared(servers, tool, kind):
    library, extension, _ = TOOLS[tool]
    single, cluster = servers
    if not single.installation.has_library(library):
        pytest.skip(f"{library} is not installed")
    nodes = cluster.servers if kind == "cluster" else [single]
    session = nodes[0].connect()
    try:
        if extension:
            ok(session, f"CREATE EXTENSION IF NOT EXISTS {extension}")
        ok(session, f"{KINDS[kind]}; {FILL}")
        if kind == "compressed":
            ok(session, "SELECT orochi.compress_chunk(c) FROM orochi.show_chunks('t') c")
        yield nodes, session
        for (table,) in nodes[0].query("SELECT c.oid FROM pg_class c JOIN pg_am a ON a.oid = relam WHERE amname = 'columnar' AND relkind = 'r'"):
            assert nodes[0].query(f"SELECT problem FROM orochi.columnar_check({table})") == []
    finally:
        session.close()
        for node in nodes:
            node.wait_ready()
        nodes[0].query("DROP TABLE IF EXISTS t CASCADE; DROP TABLE IF EXISTS template_public_t")
        if extension:
            nodes[0].query(f"DROP EXTENSION IF EXISTS {extension}")
        assert not [line for node in nodes for line in node.disasters()]


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("tool", TOOLS)
def test_tool(servers, tool, kind):
    cell = documented()[tool][kind]
    with prepared(servers, tool, kind) as (nodes, session):
        try:
            TOOLS[tool][2](nodes, session)
        except (Refused, psycopg2.Error) as error:
            assert cell.startswith("error: ") and cell.removeprefix("error: ").strip("`") in str(error), error
            assert nodes[0].query(ROWS) == (AFTER if tool == "pglogical provider" else BEFORE)
        else:
            assert cell == "works"
            assert nodes[0].query(ROWS) == AFTER


@pytest.mark.parametrize("rows", [0, 5, 3000])
@pytest.mark.parametrize("refused", [WRITES[0], "DELETE FROM t WHERE id IN (0, 1)"], ids=["batch", "delete"])
def test_pglogical_stops_at_a_heap_function(servers, refused, rows):
    """Single inserts and updates use the access method. In a small table, the others would reach the metapage."""
    with prepared(servers, "pglogical subscriber", "columnar") as ([server], session), pglogical_pair(server, "plain", "postgres") as catch_up:
        for database in ("plain", "postgres") if rows < 3000 else ():
            server.query("TRUNCATE t", database=database)
            catch_up()
        for key in range(1, rows + 1) if rows < 3000 else ():
            server.query(f"INSERT INTO t VALUES ({key}, 0)", database="plain")
        if refused.startswith("DELETE"):
            server.query("INSERT INTO t VALUES (0, 0)", database="plain")
        server.query("UPDATE t SET n = -1 WHERE id IN (3, 2007)", database="plain")
        catch_up()
        before = ok(session, "TABLE t ORDER BY id")
        server.query(refused, database="plain")
        with pytest.raises(Refused, match='cannot access columnar table "t" as a heap'):
            catch_up()
        assert ok(session, "TABLE t ORDER BY id") == before


@pytest.mark.parametrize("kind", ["heap", "columnar"])
def test_repack_with_columnar_as_the_default(servers, kind):
    with prepared(servers, "pg_repack", kind) as (nodes, session):
        # pg_repack itself refuses a table without a TOAST relation.
        ok(session, "ALTER TABLE t ADD note text; ALTER ROLE postgres SET default_table_access_method = columnar")
        try:
            with pytest.raises(Refused, match="another access method") if kind == "heap" else contextlib.nullcontext():
                repack(nodes, session)
        finally:
            ok(session, "ALTER ROLE postgres RESET default_table_access_method")
        assert ok(session, ROWS) == (BEFORE if kind == "heap" else AFTER)


def test_repack_of_a_single_shard_table(servers):
    with prepared(servers, "pg_repack", "cluster") as (nodes, session):
        ok(session, f"DROP TABLE t; {CREATE}; {FILL}")
        ok(session, "SELECT orochi.create_distributed_table('t', NULL)")
        with pytest.raises(Refused, match="Another node has the table's rows"):
            repack(nodes[1:], session)
        repack(nodes, session)
        assert [node.query(ROWS) for node in nodes] == [AFTER, AFTER]


def test_pglogical_into_a_reference_table(servers):
    with prepared(servers, "pglogical subscriber", "cluster") as (nodes, session):
        ok(session, f"DROP TABLE t; {CREATE}; {FILL}")
        ok(session, "SELECT orochi.create_reference_table('t')")
        with pytest.raises(Refused, match="cannot replicate into table"):
            pglogical_subscriber(nodes, session)
        assert [node.query(ROWS) for node in nodes] == [BEFORE, BEFORE]


@pytest.mark.parametrize("kind", KINDS)
def test_pgaudit_with_a_pipeline(servers, kind):
    """A worker's COPY is part of no statement."""
    with prepared(servers, "pgaudit", kind) as (nodes, session):
        file = nodes[0].data.parent / f"{kind}.json"
        file.write_text("".join(f'{{"id": {key}}}\n' for key in range(3001, 4001)))
        ok(session, "ALTER DATABASE postgres SET pgaudit.log = 'write'")
        [(pipeline,)] = ok(session, "SELECT orochi.create_pipeline('p', 'file', 't', 'json', %s)", (json.dumps({"path": str(file)}),))
        try:
            ok(session, f"SELECT orochi.start_pipeline({pipeline})")
            process.wait_until(lambda: ok(session, "SELECT count(*) FROM t") == [("4000",)], 60, "the pipeline loads the file", 0.1)
        finally:
            ok(session, f"SELECT orochi.drop_pipeline({pipeline}); ALTER DATABASE postgres RESET pgaudit.log")
