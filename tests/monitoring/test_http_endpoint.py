"""The HTTP endpoint of a single server: access, limits, databases and standbys."""

import base64
import contextlib
import signal
import socket
from concurrent.futures import ThreadPoolExecutor

import pytest

from harness import pipelines, process, settings
from harness.monitoring import MARKUP, Endpoint, Metrics
from harness.session import ok

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension")
PATHS = ["/", "/metrics", "/ready", "/primary", "/style.css"]
TOKEN = "0123456789:abcdef"
COLLECTORS = "SELECT wait_event FROM pg_stat_activity WHERE backend_type = 'orochi collector'"


@pytest.fixture(name="node")
def server_with_endpoint(make_server):
    http = Endpoint()
    server = make_server(config={**http.config, "max_worker_processes": 16})
    server.query("CREATE EXTENSION orochi")
    http.wait_for("/ready")
    server.http = http
    return server


def reconfigure(server, **values):
    server.configure({f"orochi.http_{name}": value for name, value in values.items()})
    server.reload()


def wait_for_log(server, text):
    process.wait_until(lambda: text in server.log_text(), 60, f"the log says {text}")


def exchange(http, request):
    with http.connect() as connection, contextlib.suppress(ConnectionError):
        connection.sendall(request)
        return connection.recv(100)
    return b""


def test_off_by_default(server):
    assert server.query("SELECT current_setting('orochi.http_port'), current_setting('orochi.http_address')") == [("0", "127.0.0.1")]
    assert not server.query("SELECT 1 FROM pg_stat_activity WHERE backend_type = 'orochi http'")


def test_requests(node):
    http = node.http
    for path in PATHS:
        assert http.get(path, "HEAD")[:2] == (200, "")
        assert {http.get(path, method).status for method in ("POST", "PUT", "DELETE")} == {405}
        assert http.get(path, Host="rebound.invalid").status == 403
    assert {http.get("/ready", Host=host).status for host in ("localhost", "LOCALHOST:9", "[::1]:9")} == {200}
    assert {http.get("/ready", Host=host).status for host in ("localhost.invalid", "127.0.0.1.invalid", "")} == {403}
    assert http.get("/../postgresql.conf").status == 404
    assert http.get("/").headers["content-security-policy"].startswith("default-src 'none'; style-src 'self';")
    assert b" 200 " in exchange(http, b"GET /primary HTTP/1.0\r\n\r\n")
    assert b" 400 " in exchange(http, b"\x00 nonsense\r\n\r\n")
    # Closing a connection with unread data may reset it.
    assert http.get("/ready", Padding="x" * 40_000).status in (431, 0)


@pytest.mark.slow
def test_idle_connections(node):
    with contextlib.ExitStack() as stack:
        idle = [stack.enter_context(node.http.connect()) for _ in range(80)]
        assert node.http.get("/ready").status == 200
        idle[0].settimeout(1)
        assert idle[0].recv(1) == b"", "evicted"
        idle[-1].settimeout(60)
        assert idle[-1].recv(1) == b"", "header timeout"


def test_token(node):
    http, file = node.http, node.root / "token"
    # This address is not accepted as loopback, yet no other machine could reach it.
    reconfigure(node, address="::ffff:127.0.0.1")
    wait_for_log(node, "is not a loopback address")
    assert http.get("/ready").status == 0
    reconfigure(node, token_file=file)
    wait_for_log(node, "Could not read token file")
    pipelines.write(file, "short")
    wait_for_log(node, "must be 16 to 1024")
    assert http.get("/ready").status == 0
    pipelines.write(file, TOKEN + "\n")
    # It tries to listen, which fails on a machine without IPv6.
    wait_for_log(node, f"[::ffff:127.0.0.1]:{http.port}")
    reconfigure(node, address="*")
    wait_for_log(node, "is not an IP address")
    reconfigure(node, address="127.0.0.1")
    assert http.wait_for("/", 401).headers["www-authenticate"].startswith("Basic")
    assert {http.get(path).status for path in PATHS} == {401}
    for wrong in (TOKEN, "Bearer ", f"Bearer {TOKEN[:-1]}", f"Bearer {TOKEN}x", "Basic !", "Basic Og=="):
        assert http.get("/ready", Authorization=wrong).status == 401
    for right in (f"Bearer {TOKEN}", "Basic " + base64.b64encode(f"anyone:{TOKEN}".encode()).decode()):
        assert http.get("/ready", Authorization=right, Host="db.invalid").status == 200
    pipelines.write(file, TOKEN[::-1])
    http.wait_for("/ready", Authorization=f"Bearer {TOKEN[::-1]}")
    assert http.get("/ready", Authorization=f"Bearer {TOKEN}").status == 401
    assert TOKEN not in node.log_text()


def test_names_privileges_and_locks(node):
    name = MARKUP + '\\\n"é'
    quoted = '"' + name.replace('"', '""') + '"'
    node.query(f"CREATE TABLE {quoted} USING columnar AS SELECT generate_series(1, 30000) a; CREATE ROLE plain")
    with contextlib.closing(node.connect()) as session:
        pipelines.create(session, "file", quoted, name=name, path=str(node.root / "*.json"))
        scraped = node.http.metrics()
        assert scraped.of("tier_chunks", table=f"public.{quoted}", tier="warm") == [1] and scraped.of("pipeline_running", pipeline=name) == [0]
        assert set(scraped.of("source_up")) == {1}
        sections = node.http.sections()
        assert all(MARKUP in sections[section] for section in ("pipelines", "tiers", "compression"))
        assert "<script" not in node.http.get("/").text
        for role, is_visible in (("plain", False), ("pg_monitor", True), ("postgres", True)):
            found = Metrics(ok(session, f"SET ROLE {role}; SELECT orochi.prometheus_metrics()")[0][0])
            assert ("tier_chunks" in found, "pipeline_running" in found, set(found.of("source_up"))) == (is_visible, is_visible, {1})
        ok(session, f"BEGIN; LOCK {quoted}, orochi_internal.pipeline")
        scraped = node.http.metrics()
        assert (scraped.of("tier_chunks"), scraped.of("source_up", source="pipelines"), scraped.of("primary")) == ([], [0], [1])


def test_several_databases(node):
    node.query("""CREATE DATABASE "<b>&" TEMPLATE template0 ENCODING 'LATIN1' LOCALE 'C'""")
    node.query('CREATE EXTENSION orochi; CREATE TABLE "café" (a int) USING columnar', database="<b>&")
    assert node.http.get("/?database=%3Cb%3E%26").status == 404
    reconfigure(node, databases="missing, postgres, <b>&, template1")
    scraped = node.http.metrics('database="missing"')
    assert {labels["database"]: up for labels, up in scraped["database_up"]} == {"missing": 0, "postgres": 1, "<b>&": 1, "template1": 0}
    assert scraped.of("tier_chunks", database="<b>&", table='public."café"') == scraped.of("primary") == [1]
    assert "does not exist" in node.http.sections('href="?database=%3Cb%3E%26">&lt;b&gt;&amp;<')["health"]
    assert "not installed" in node.http.sections(path="/?database=template1")["health"]
    assert "café" in node.http.sections(path="/?database=%3Cb%3E%26")["tiers"]
    node.query('DROP DATABASE "<b>&"')


@pytest.mark.slow
def test_slow_collections(node):
    http = node.http
    node.query("""ALTER FUNCTION orochi.health RENAME TO old_health; ALTER FUNCTION orochi.raft_node_status RENAME TO old_status;
        CREATE FUNCTION orochi.health(OUT status text, OUT hint text) LANGUAGE sql AS $$ SELECT pg_sleep(600)::text, '' $$""")
    with ThreadPoolExecutor(8) as pool:
        pages = [pool.submit(http.get, "/") for _ in range(4)]
        process.wait_until(lambda: node.query(COLLECTORS) == [("PgSleep",)], 60, "one collector serves all pages")
        assert http.metrics().of("database_up") == [1]
        node.query("""ALTER FUNCTION orochi.old_status RENAME TO raft_node_status;
            CREATE TABLE copied AS SELECT * FROM orochi.replication_status(); ALTER FUNCTION orochi.replication_status RENAME TO old_status;
            CREATE FUNCTION orochi.replication_status() RETURNS SETOF copied LANGUAGE plpgsql AS 'BEGIN PERFORM pg_sleep(600); END'""")
        scrapes = [pool.submit(http.get, "/metrics") for _ in range(4)]
        process.wait_until(lambda: node.query(COLLECTORS) == [("PgSleep",)] * 2, 60, "another serves all scrapes")
        assert http.get("/ready").status == http.get("/primary").status == 200
        assert not any(request.done() for request in pages + scrapes)
        reconfigure(node, timeout="1s")
    node.query("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE backend_type = 'orochi collector'")
    scraped = http.metrics()
    assert scraped.of("database_up") == [0] and scraped.of("queries_planned_total")[0] > 0
    assert "orochi.http_timeout" in http.sections("not part of a cluster")["health"]
    process.wait_until(lambda: not node.query(COLLECTORS), 60, "collectors exit at the timeout")


def test_port_in_use_and_no_worker_slot(make_server):
    http = Endpoint()
    with socket.create_server(("127.0.0.1", http.port)):
        server = make_server(config={**http.config, "max_worker_processes": 2, "max_logical_replication_workers": 0})
        wait_for_log(server, "Could not listen")
    assert "max_worker_processes" in http.sections()["health"]
    assert http.metrics().of("database_up") == [0] and http.get("/primary").status == 200


@pytest.mark.slow
def test_standby_promotion_and_shutdown(node, copies):
    node.query("CREATE TABLE t USING columnar AS SELECT generate_series(1, 30000) a")
    http = Endpoint()
    standby = node.replica(config=http.config)
    copies.append(standby)
    http.wait_for("/ready", text="standby")
    assert http.get("/primary").status == 503
    scraped = http.metrics('table="public.t"')
    assert scraped.of("primary") == [0] and set(scraped.of("source_up")) == {1}
    assert "checks passed" in http.sections()["health"]
    standby.query("SELECT pg_promote()")
    http.wait_for("/primary")
    assert standby.scalar("SELECT pg_terminate_backend(pid, 60000) FROM pg_stat_activity WHERE backend_type = 'orochi http'") == "t"
    http.wait_for("/primary")
    with contextlib.closing(standby.connect()):
        process.send(standby.postmaster.pid, signal.SIGTERM)
        http.wait_for("/ready", 503, "stopping")
    process.wait_until(lambda: not standby.running(), 60, "the smart shutdown completes")
