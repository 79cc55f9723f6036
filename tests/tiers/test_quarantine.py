"""A copy for drills and staging changes nothing that its original uses: `orochi.s3_read_only`, and bin/orochi_ctl/quarantine.py."""

import re
import runpy
import time
from contextlib import closing
from pathlib import Path

import pytest

from harness import mirrors, old_extension, pipelines, process, settings
from harness.cluster import Cluster
from harness.objects import ObjectServer
from harness.s3_proxy import s3_proxy
from harness.server import Server
from harness.session import ok, perform

pytestmark = [pytest.mark.once, pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension")]

QUARANTINE = runpy.run_path(str(Path(__file__).parents[2] / "bin/orochi_ctl/quarantine.py"))
TIMEOUT = 90
#: Seconds for several runs of the maintenance worker.
SEVERAL_RUNS = 3
CLEANER = {"orochi.object_keep_minutes": 0, "orochi.backup_keep_days": 0, "orochi.object_cleanup_interval": "200ms", "max_worker_processes": 20}
FILL = "CREATE TABLE {0} (id int) USING columnar; SET orochi.row_store_rows = 0; INSERT INTO {0} SELECT generate_series(1, 5000);"
COLD = FILL + "SELECT orochi.move_chunk_to_tier('{0}', 'cold');"
JOB = """CREATE TABLE ticks (); CREATE PROCEDURE tick(job_id int, config jsonb) LANGUAGE sql AS 'INSERT INTO public.ticks DEFAULT VALUES';
    SELECT orochi.add_job('tick', '1 s');"""


@pytest.fixture(name="store")
def object_store():
    store = ObjectServer()
    try:
        yield store.start()
    finally:
        store.destroy()


def pause(server, database):
    script = f"SET search_path = pg_catalog; {QUARANTINE['PAUSE']}"
    done = server.run("psql", "-XAtqw", "--set=ON_ERROR_STOP=1", "-d", server.dsn(database), stdin=script)
    assert (done.stdout, done.stderr) == ("", "")


def quarantine(copy):
    """As orochi_ctl does it, in a server without Orochi and without background workers. Then starts the copy."""
    config = copy.data / "postgresql.auto.conf"
    original = config.read_text()
    config.write_text(f"{original}shared_preload_libraries = ''\nmax_worker_processes = 0\nmax_logical_replication_workers = 0\n")
    copy.start()
    for database, in copy.query("SELECT datname FROM pg_database WHERE datallowconn"):
        pause(copy, database)
    copy.stop()
    config.write_text(original + "".join(f"{name} = '{value}'\n" for name, value in QUARANTINE["SETTINGS"].items()))
    return copy.start()


def writes(proxy):
    return [request.line for request in proxy.requests if not request.line.startswith("GET ") and not re.match("PUT .*orochi/holders/", request.line)]


def test_read_only_bucket(store, make_server):
    server = make_server(config=store.settings() | CLEANER)
    server.psql(f"CREATE EXTENSION orochi; {COLD.format('kept')} {COLD.format('dropped')} {FILL.format('warm')}")
    bucket = store.settings()["orochi.s3_bucket"]
    store.request("PUT", "exports")
    with s3_proxy(store) as proxy:
        server.stop()
        server.configure({"orochi.s3_endpoint": proxy.url, "orochi.s3_read_only": "on"})
        session = server.start().connect()
        ok(session, "DROP TABLE dropped")
        assert ok(session, "SELECT sum(id) FROM kept") == [("12502500",)]
        for statement in ("SELECT orochi.move_chunk_to_tier('warm', 'cold')", f"COPY warm TO 's3://{bucket}/warm.parquet' (FORMAT parquet)"):
            outcome = perform(session, statement)
            assert outcome.error[0] == "55000" and "orochi.s3_read_only" in outcome.detail, outcome
        ok(session, "SELECT orochi.move_chunk_to_tier('kept', 'warm')")
        time.sleep(SEVERAL_RUNS)
        checks = """SELECT "check", status FROM orochi.health() WHERE "check" = 'object store' OR status <> 'ok' AND "check" ~ 'worker|cold'"""
        assert ok(session, checks) == [("object store", "ok")]
        assert not writes(proxy)
        assert server.log_text().count("s3_read_only is on") == 2
        ok(session, "COPY warm TO 's3://exports/warm.parquet' (FORMAT parquet)")

        before = {key for key in store.stored() if key.startswith("orochi/chunks/")}
        server.configure({"orochi.s3_read_only": "off"})
        server.reload()
        process.wait_until(lambda: before - set(store.stored()), TIMEOUT, "the cleaner deletes objects", 0.2)
        ok(session, "SELECT orochi.move_chunk_to_tier('warm', 'cold')")


@pytest.mark.slow
def test_copy_leaves_its_original_alone(store, installation, make_server, copies):
    copies.append(source := mirrors.source_server(installation))
    source.psql("""CREATE TABLE items (id int PRIMARY KEY); CREATE TABLE events (id int PRIMARY KEY); INSERT INTO items VALUES (1);
        CREATE PUBLICATION events FOR TABLE events""")
    origin = make_server(config=store.settings() | CLEANER)
    folder = origin.root / "files"
    folder.mkdir(mode=0o755)
    pipelines.write(folder / "1.json", pipelines.json_lines({"id": 1}))
    origin.psql(f"""CREATE EXTENSION orochi; {COLD.format('cold')} {JOB} CREATE TABLE loaded (id int);
        CREATE TABLE readings (at timestamptz NOT NULL); SELECT orochi.create_hypertable('readings', 'at');
        SELECT orochi.add_retention_policy('readings', interval '1 day'); CREATE DATABASE plain""")
    origin.psql(f"""CREATE TABLE events (id int PRIMARY KEY); CREATE SUBSCRIPTION "select" CONNECTION '{source.dsn()}' PUBLICATION events;
        CREATE SCHEMA orochi_internal; CREATE TABLE orochi_internal.job AS SELECT true AS scheduled""", "plain")
    original = mirrors.Pair(source, "postgres", origin, "postgres")
    original.create(", '{public.items}'")
    with closing(origin.connect()) as session:
        pipeline = pipelines.start(session, "file", "loaded", path=f"{folder}/*.json")
        pipelines.wait_for_messages(session, pipeline, 1)

    with s3_proxy(store) as proxy:
        copies.append(copy := origin.backup("copy", {"orochi.s3_endpoint": proxy.url}))
        session = quarantine(copy).connect()
        copied = mirrors.Pair(source, "postgres", copy, "postgres")
        ticks = ok(session, "SELECT count(*) FROM ticks")
        source.psql("INSERT INTO items VALUES (2); INSERT INTO events VALUES (1)")
        pipelines.write(folder / "2.json", pipelines.json_lines({"id": 2}))
        assert ok(session, "SELECT sum(id) FROM cold") == [("12502500",)]
        ok(session, "DROP TABLE cold")
        time.sleep(SEVERAL_RUNS)
        assert ok(session, "SELECT status FROM orochi.pipelines UNION ALL SELECT status FROM orochi.mirrors") == [("paused",)] * 2
        assert ok(session, "SELECT scheduled FROM orochi.jobs") == [("f",)] * 2
        assert ok(session, "SELECT count(*) FROM ticks") == ticks
        assert ok(session, "SELECT id FROM items UNION ALL SELECT id FROM loaded") == [("1",)] * 2
        assert not ok(session, "SELECT backend_type FROM pg_stat_activity WHERE backend_type ~ 'mirror|pipeline|orochi job|replication worker'")
        assert not ok(session, "SELECT * FROM orochi.health() WHERE status = 'fail'")
        assert copy.query("SELECT subenabled, scheduled FROM pg_subscription, orochi_internal.job", database="plain") == [("f", "t")]
        assert source.scalar("SELECT count(*) FROM pg_stat_replication") == "2"

        ok(session, f"SELECT orochi.resume_pipeline({pipeline})")
        ok(session, "SELECT orochi.alter_job(job_id, scheduled => true) FROM orochi.jobs")
        copied.call("resume_mirror")
        pipelines.wait_for_messages(session, pipeline, 2)
        process.wait_until(lambda: ok(session, "SELECT count(*) FROM ticks") != ticks, TIMEOUT, "the job runs", 0.2)
        copied.check("items")
        assert copied.status("slot") != original.status("slot")
        copied.call("drop_mirror")
        assert not writes(proxy)

    source.psql("INSERT INTO items VALUES (3)")
    original.check("items")
    assert origin.scalar("SELECT sum(id) FROM cold") == "12502500"
    assert origin.query("TABLE events", database="plain") == [("1",)]


@pytest.mark.slow
def test_copy_of_a_cluster(store, installation, copies):
    """The setting survives resume_node() and cluster-wide changes, and reaches a new node."""
    with Cluster(installation, 2, store.settings()) as cluster:
        first, second = cluster.start().servers
        first.psql(JOB)
        second.query("SELECT orochi.add_job('tick', '1 s')")
        nodes = [server.backup(f"copy_{server.name}") for server in cluster.servers]
        copies.extend(nodes)
    for node in nodes:
        quarantine(node)
    for node in nodes:
        for number, other in enumerate(nodes, 1):
            node.query("SELECT orochi.update_node(%s, '127.0.0.1', %s)", (number, other.port))
        node.query("SELECT orochi.resume_node()")
    assert nodes[0].query("SELECT node, scheduled FROM orochi.jobs ORDER BY 1") == [("1", "f"), ("2", "f")]
    nodes[0].query("SELECT orochi.set_cluster_setting('work_mem', '5MB')")
    assert [node.scalar("SHOW orochi.s3_read_only") for node in nodes] == ["on"] * 2

    copies.append(new := Server(installation, first.config, name="new").init().start())
    new.query("CREATE EXTENSION orochi")
    nodes[1].query("SELECT orochi.add_node('127.0.0.1', %s)", (new.port,))
    assert [node.scalar("SHOW orochi.s3_read_only") for node in (*nodes, new)] == ["on"] * 3


@pytest.mark.slow
def test_pause_with_the_previous_extension(make_server):
    server = make_server()
    old_extension.create_extension(server, "0.5.0")
    server.psql(f"{JOB} CREATE TABLE loaded (id int)")
    with closing(server.connect()) as session:
        pipelines.start(session, "file", "loaded", path=f"{server.root}/*.json")
    server.stop()
    quarantine(server)
    assert server.query("SELECT status, scheduled FROM orochi.pipelines, orochi.jobs") == [("paused", "f")]


@pytest.mark.slow
def test_pause_stops_other_extensions(installation, make_server):
    if not all(map(installation.has_library, ("pg_cron", "pglogical"))):
        pytest.skip("needs pg_cron and pglogical")
    server = make_server(preload="pg_cron,pglogical", config={"max_worker_processes": 0, "orochi.log_unpublished_changes": None})
    server.psql("""CREATE EXTENSION pg_cron; CREATE EXTENSION pglogical; SELECT cron.schedule('* * * * *', 'SELECT');
        SET session_replication_role = replica;
        INSERT INTO pglogical.subscription (sub_id, sub_name, sub_origin, sub_target, sub_origin_if, sub_target_if, sub_slot_name)
        VALUES (1, 's', 1, 2, 1, 2, 's')""")
    pause(server, "postgres")
    assert server.query("SELECT active, sub_enabled FROM cron.job, pglogical.subscription") == [("f", "f")]
