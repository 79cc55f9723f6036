"""health() names unreadable aggregates, invalid indexes, exhausted sequences, a dead HTTP endpoint and excessive memory settings."""

import contextlib
import signal
import socket
from concurrent.futures import ThreadPoolExecutor

import pytest

from harness import process, settings
from harness.health import await_findings, findings
from harness.monitoring import Endpoint
from harness.session import ok, perform

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension")
AGGREGATE, INDEX, HTTP = "continuous aggregate", "invalid index", "HTTP endpoint"
READ = "SELECT * FROM daily"
FUNCTION = "CREATE OR REPLACE FUNCTION share(v int) RETURNS int IMMUTABLE LANGUAGE plpgsql AS $$BEGIN {}; END$$"


@pytest.fixture(name="admin")
def superuser_session(server, database):
    with contextlib.closing(server.connect(database)) as session:
        yield session


@pytest.fixture(name="owner")
def aggregate_owner(admin, database):
    role = f"owner_of_{database}"
    ok(admin, f"""CREATE ROLE {role}; GRANT CREATE ON SCHEMA public TO {role}; {FUNCTION.format("RETURN 100 / v")}; SET ROLE {role};
        CREATE TABLE h (at date NOT NULL, v int); SELECT orochi.create_hypertable('h', 'at'); INSERT INTO h VALUES ('2020-01-01', 1)""")
    ok(admin, """CREATE MATERIALIZED VIEW daily WITH (timescaledb.continuous)
            AS SELECT orochi.time_bucket('1 day', at), sum(share(v)) FROM h GROUP BY 1 WITH NO DATA;
        SELECT orochi.remove_continuous_aggregate_policy('daily'); RESET ROLE""")
    return role


def test_aggregate_without_privileges(admin, owner):
    for damage in (f"REVOKE SELECT ON h FROM {owner}", "REVOKE EXECUTE ON FUNCTION share FROM PUBLIC",
                   "ALTER TABLE h ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY"):
        ok(admin, damage)
        found = findings(admin, AGGREGATE)["public.daily"]
        assert found.status == "fail" and perform(admin, READ).error
        found.repair(admin)
        assert ok(admin, READ) and not findings(admin, AGGREGATE)


@pytest.mark.slow
def test_aggregate_whose_query_fails(admin, owner):
    ok(admin, "INSERT INTO h VALUES ('2020-01-02', 0)")
    failed = perform(admin, READ)
    assert failed.error[0] == "22012" and ok(admin, f"{READ} WHERE time_bucket < '2020-01-02'")
    assert "division by zero" in findings(admin, AGGREGATE)["public.daily"].detail
    ok(admin, "SET ROLE pg_monitor")
    assert "division" not in findings(admin, AGGREGATE)["public.daily"].detail
    ok(admin, "RESET ROLE;" + FUNCTION.format("IF v = 0 THEN RAISE 'run by %', current_user; END IF; RETURN v"))
    process.wait_until(lambda: f"run by {owner}" in findings(admin, AGGREGATE)["public.daily"].detail, 60, "the probe runs as the owner")
    ok(admin, "DELETE FROM h WHERE v = 0")
    await_findings(admin, AGGREGATE)


@pytest.mark.slow
@pytest.mark.usefixtures("owner")
def test_aggregate_probe_is_bounded(admin, server, database):
    ok(admin, "UPDATE h SET v = 0")
    assert perform(admin, READ).error
    ok(admin, FUNCTION.format("PERFORM pg_sleep(3600)") + "; SET statement_timeout = '60s'")
    assert findings(admin, AGGREGATE)
    with contextlib.closing(server.connect(database)) as blocker:
        ok(blocker, "BEGIN; LOCK h, daily")
        assert findings(admin, AGGREGATE)
    ok(admin, "DROP MATERIALIZED VIEW daily")
    assert not findings(admin, AGGREGATE)


@pytest.mark.slow
def test_distributed_aggregate(cluster):
    session = cluster.connect()
    ok(session, "CREATE TABLE ratios (at date NOT NULL, id int); SELECT orochi.create_distributed_table('ratios', 'id', 3)")
    try:
        ok(session, "SELECT orochi.create_hypertable('ratios', 'at')")
        ok(session, "CREATE MATERIALIZED VIEW daily WITH (tsdb.continuous) AS SELECT orochi.time_bucket('1 day', at), sum(1 / id) FROM ratios GROUP BY 1")
        ok(session, "INSERT INTO ratios SELECT '2020-01-01', generate_series(0, 9)")
        assert perform(cluster.connect(2), READ).error[0] == "22012"
        assert "division by zero" in await_findings(session, AGGREGATE, "public.daily on node 2")[0].detail
        ok(session, "DELETE FROM ratios WHERE id = 0")
        await_findings(session, AGGREGATE)
    finally:
        ok(session, "DROP TABLE ratios CASCADE")


@pytest.mark.slow
def test_invalid_indexes(admin):
    ok(admin, "CREATE TABLE h (at date NOT NULL); SELECT orochi.create_hypertable('h', 'at'); INSERT INTO h VALUES ('2020-01-01'), ('2020-01-01')")
    ok(admin, "CREATE TABLE t AS TABLE h")
    tables = {"of_table": "t", "of_chunk": ok(admin, "SELECT orochi.show_chunks('h')")[0][0], "of_hypertable": "h"}
    for index, table in tables.items():
        assert perform(admin, f"CREATE UNIQUE INDEX CONCURRENTLY {index} ON {table} (at)").error[0] == "23505"
    ok(admin, "DELETE FROM t; DELETE FROM h")
    for found in await_findings(admin, INDEX, *(f"index public.{index}" for index in tables)):
        found.repair(admin)
    assert not findings(admin, INDEX)


@contextlib.contextmanager
def paused_build(builder, server, database, table):
    """A concurrent build that waits for an old snapshot on `server`."""
    with ThreadPoolExecutor() as pool, contextlib.closing(server.connect(database)) as reader:
        ok(reader, "BEGIN; DECLARE c CURSOR FOR SELECT FROM pg_class")
        build = pool.submit(ok, builder, f"CREATE INDEX CONCURRENTLY ON {table} (id)")
        process.wait_until(lambda: server.query("SELECT 1 FROM pg_stat_activity WHERE wait_event = 'virtualxid'"), 60, "the build waits")
        yield
    build.result()


def test_index_that_is_being_built(admin, server, database):
    ok(admin, "CREATE TABLE t (id int)")
    with paused_build(admin, server, database, "t"):
        assert not findings(server.connect(database), INDEX)


@pytest.mark.slow
def test_distributed_indexes_and_sequences(cluster):
    sessions = first, second, _ = [cluster.connect(node) for node in (1, 2, 3)]
    ok(first, "CREATE TABLE worn (id int, n serial); SELECT orochi.create_distributed_table('worn', 'id', 3)")
    try:
        ok(first, "INSERT INTO worn SELECT i / 2 FROM generate_series(1, 50) i")
        with paused_build(cluster.connect(), cluster.servers[2], cluster.database, "worn"):
            assert not any(findings(session, INDEX) for session in sessions)
            assert not findings(cluster.connect(2, options={"orochi.health_scope": "server"}), INDEX)
        assert perform(first, "CREATE UNIQUE INDEX CONCURRENTLY worn_key ON worn (id)").error[0] == "23505"
        ok(first, "SELECT setval('worn_n_seq', 2100000000)")
        for check, name in [(INDEX, "index public.worn_key"), ("sequence", "sequence public.worn_n_seq")]:
            await_findings(second, check, name, f"{name} on node 1", f"{name} on node 3")[0].repair(second)
            assert not findings(first, check)
    finally:
        ok(first, "DROP TABLE worn")


@pytest.mark.slow
def test_sequences(admin, server, database):
    ok(admin, """CREATE DOMAIN small AS smallint; CREATE SEQUENCE wide START 32000; CREATE SEQUENCE digits START 1000;
        CREATE SEQUENCE down INCREMENT -1 START -32000;
        CREATE SEQUENCE cycles MAXVALUE 10 START 10 CYCLE; CREATE SEQUENCE scaled START 40000;
        CREATE TABLE t (a serial, b smallint GENERATED ALWAYS AS IDENTITY (START 32000),
            c small DEFAULT nextval('wide'), d numeric(5, 2) DEFAULT nextval('digits'),
            e smallint DEFAULT nextval('down'), f smallint DEFAULT nextval('cycles'), g smallint DEFAULT nextval('scaled') % 10, h serial);
        SELECT setval('t_a_seq', 2147483647)""")
    found = {name.split(".")[1]: finding for name, finding in findings(admin, "sequence").items()}
    assert {name: finding.status for name, finding in found.items()} == {"t_a_seq": "fail", "t_b_seq": "warn", "wide": "warn", "digits": "fail", "down": "warn"}
    assert "column public.t.c limits it to 32767" in found["wide"].detail
    with contextlib.closing(server.connect(database)) as blocker:
        ok(blocker, "BEGIN; DROP SEQUENCE wide CASCADE")
        assert len(findings(admin, "sequence")) == len(found) - 1
    for finding in found.values():
        finding.repair(admin)
    ok(admin, "INSERT INTO t DEFAULT VALUES")
    assert not findings(admin, "sequence")


@pytest.mark.slow
def test_memory_and_http_settings(make_server):
    http = Endpoint()
    port = f"port {http.port}"
    with socket.create_server(("127.0.0.1", http.port)):
        server = make_server(config=http.config)
        session = server.connect()
        ok(session, "CREATE EXTENSION orochi")
        assert "Could not listen" in await_findings(session, HTTP, port)[0].detail
    await_findings(session, HTTP)
    for check, name, value in [(HTTP, "orochi.http_token_file", "missing"), ("memory", "work_mem", "1TB"), ("memory", "orochi.object_cache_mb", 1 << 20)]:
        for change, objects in [(f"SET {name} = '{value}'", [port if check == HTTP else f"setting {name}"]), (f"RESET {name}", [])]:
            ok(session, f"ALTER SYSTEM {change}")
            server.reload()
            assert all(name in found.hint for found in await_findings(session, check, *objects))


@pytest.mark.slow
def test_hung_http_worker(make_server):
    http = Endpoint()
    session = make_server(config=http.config).connect()
    ok(session, "CREATE EXTENSION orochi")
    http.wait_for("/ready")
    worker = int(ok(session, "SELECT pid FROM pg_stat_activity WHERE backend_type = 'orochi http'")[0][0])
    process.send(worker, signal.SIGSTOP)
    try:
        assert "no heartbeat" in await_findings(session, HTTP, f"port {http.port}")[0].detail
    finally:
        process.send(worker, signal.SIGCONT)
    await_findings(session, HTTP)
