"""Worker processes are few, and shared: by databases that have the extension, and with chunks, jobs and parallel queries."""

import time

import pytest

from harness import process, settings
from harness.server import Server
from harness.workers import let_idle_workers_rest

pytestmark = [pytest.mark.skipif(not settings.COLUMNAR, reason="a heap has no workers"), pytest.mark.once]

#: What the server's default has room for, and more databases than that.
PROCESSES = 8
DATABASES = [f"d{number}" for number in range(PROCESSES + 2)]

_MAINTENANCE = "SELECT count(*) FROM pg_stat_activity WHERE backend_type = 'orochi maintenance'"
_WORKERS = "SELECT count(*) FROM pg_stat_activity WHERE backend_type IN ('logical replication launcher', 'orochi launcher', 'orochi maintenance')"


@pytest.fixture(name="server", scope="module")
def server_with_databases(installation):
    """A server with the default number of worker processes and more databases with the extension."""
    server = Server(installation, name="many", config={"max_worker_processes": PROCESSES, "orochi.mover_naptime_ms": "200"})
    try:
        server.init().start()
        for name in DATABASES:
            server.create_database(name)
        yield server
        assert not server.disasters()
    finally:
        server.destroy()


def _alarms(server, database=DATABASES[0]):
    return server.query('SELECT "check", status, object, detail FROM orochi.health() WHERE status <> \'ok\'', database=database)


@pytest.mark.slow
@pytest.mark.deadline
def test_a_process_is_free(server):
    """However many databases have the extension, a row that needs a chunk is stored at once, and health() has nothing to say."""
    for _ in range(20):
        assert int(server.scalar(_WORKERS)) < PROCESSES
        time.sleep(0.1)
    server.query("CREATE TABLE m (at timestamptz NOT NULL, v int)", database="d1")
    server.query("SELECT orochi.create_hypertable('m', 'at')", database="d1")
    started = time.monotonic()
    server.query("INSERT INTO m VALUES ('2024-01-01', 1)", database="d1")
    assert time.monotonic() - started < 10
    assert not _alarms(server)


@pytest.mark.slow
def test_rows_are_moved_in_every_database(server):
    """What is written anywhere is moved, though databases take turns."""
    for name in DATABASES:
        server.query("CREATE TABLE t (a int) USING columnar", database=name)
    for name in DATABASES:
        connection = server.connect(name, options={"orochi.row_store_rows": "1000000"})
        with connection.cursor() as cursor:
            cursor.execute("INSERT INTO t SELECT generate_series(1, 20000)")
        connection.close()
    for name in DATABASES:
        process.wait_until(lambda name=name: server.scalar("SELECT COALESCE(sum(rows), 0) >= 10000 FROM orochi.columnar_stripes('t')", database=name) == "t",
                           60, f"the rows of {name} are moved", 0.2)
    assert not _alarms(server)


@pytest.mark.slow
def test_jobs_begin_in_time(server):
    """A job begins within seconds of its time, whichever databases have had the processes before."""
    for name in DATABASES:
        server.query("CREATE TABLE ran (at timestamptz, due timestamptz)", database=name)
        server.query("""CREATE PROCEDURE note(job_id int, config jsonb) LANGUAGE sql
            AS $$INSERT INTO public.ran VALUES (clock_timestamp(), (config ->> 'due')::timestamptz)$$""", database=name)
    for name in DATABASES:
        server.query("""SELECT orochi.add_job('note', '1 hour', jsonb_build_object('due', t), t)
            FROM (SELECT clock_timestamp() + interval '8 seconds') AS d (t)""", database=name)
    for name in DATABASES:
        process.wait_until(lambda name=name: server.query("SELECT 1 FROM ran", database=name), 60, f"the job of {name} runs", 0.2)
    late = [(name, server.scalar("SELECT EXTRACT(epoch FROM at - due) FROM ran", database=name)) for name in DATABASES]
    assert all(-1 < float(seconds) < 15 for _, seconds in late), late


@pytest.mark.slow
def test_resting_workers_are_shown(server):
    """workers() says which databases need no process, and metrics() does not call them down."""
    process.wait_until(lambda: int(server.scalar("SELECT count(*) FROM orochi.workers() WHERE kind = 'maintenance'", database="d0")) == len(DATABASES),
                       60, "every database is known", 0.2)
    process.wait_until(lambda: int(server.scalar("SELECT count(*) FROM orochi.workers() WHERE state = 'resting' AND pid IS NULL", database="d0")) > 5,
                       60, "most databases rest", 0.2)
    assert server.query("SELECT labels FROM orochi.metrics() WHERE name = 'worker_up' AND value = 0", database="d0") == []
    assert int(server.scalar(_MAINTENANCE)) <= PROCESSES // 2


@pytest.mark.slow
def test_statements_that_need_a_resting_database_alone(server):
    """They go through, and the extension works in a database that has got it again."""
    server.query("CREATE DATABASE copied TEMPLATE d2")
    server.query("ALTER DATABASE copied RENAME TO renamed")
    server.query("DROP EXTENSION orochi CASCADE", database="renamed")
    server.query("CREATE EXTENSION orochi", database="renamed")
    process.wait_until(lambda: server.query("SELECT 1 FROM orochi.workers() WHERE database = 'renamed'", database="renamed"), 30, "the database is known", 0.2)
    server.query("DROP DATABASE renamed")


@pytest.mark.slow
def test_room_that_suffices(make_server):
    """The number that health() names for max_worker_processes makes it content."""
    server = make_server(config={"max_worker_processes": 2}, name="room")
    server.create_database("w")
    ask = "SELECT status, hint FROM orochi.health() WHERE \"check\" = 'max_worker_processes'"
    (status, hint), = server.query(ask, database="w")
    assert status != "ok"
    number = next(word for word in hint.split() if word.isdigit())
    server.configure({"max_worker_processes": number})
    server.restart()
    for _ in range(20):
        assert server.query(ask, database="w")[0][0] == "ok"
        time.sleep(0.1)


@pytest.mark.slow
def test_idle_workers_rest_until_needed(make_server):
    """Databases without jobs rest. A reload wakes them, and so do a prepared transaction and joining a cluster."""
    def resting(server):
        return server.query("SELECT database FROM orochi.workers() WHERE state = 'resting'", database="idle")

    config = {"max_prepared_transactions": 20, "max_worker_processes": 24, "wal_level": "logical"}
    single, writer, first, second = servers = [make_server(config=config, name=name) for name in ("single", "writer", "first", "second")]
    for server in servers:
        server.create_database("idle")
        let_idle_workers_rest(server)
    writer.query("CREATE TABLE t (a int) USING columnar", database="idle")
    process.wait_until(lambda: all(resting(server) == [("idle",)] for server in servers), 120, "the idle databases rest", 1)
    single.query("SELECT pg_reload_conf()")
    writer.psql("BEGIN; INSERT INTO t VALUES (1); PREPARE TRANSACTION 'p'; COMMIT PREPARED 'p'", "idle")
    first.query("SELECT orochi.add_node('127.0.0.1', %s)", (second.port,), "idle")
    process.wait_until(lambda: not any(map(resting, servers)), 30, "the workers return", 0.2)
