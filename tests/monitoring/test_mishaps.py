"""Injects mishaps into one cluster. health() on node 1 must name each, and following its hint must restore health.

At full size (`make mishaps`), each must be named within 15 seconds.
"""

import re
import time
from collections import namedtuple
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress
from pathlib import Path

import psycopg2
import pytest

from harness import pipelines, process, settings
from harness.broker import Broker
from harness.cluster import Cluster, ScramServer
from harness.machines import CONFIG, control, create_standby, frozen
from harness.objects import ObjectServer
from harness.session import ok, perform

pytestmark = [pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension"), pytest.mark.once]
full_size = pytest.mark.skipif(settings.SIZE != "full", reason="waits for a threshold or a restart")

DETECTION_LIMIT = 15
TIMEOUT = 90
LOCALLY = "SET orochi.enable_ddl_propagation = off; "
RELOAD = "; SELECT pg_reload_conf()"
Finding = namedtuple("Finding", "check status object detail hint")


def run(server, script):
    with closing(server.connect()) as session:
        for statement in re.findall(r"(?:'[^']*'|[^;])+", script):
            ok(session, statement)


def run_here(server, statement):
    server.query("SELECT orochi_internal.run_here(%s, 'public')", (statement,))


class Operator:
    """Watches node 1, and makes each repair on the server that the hint names."""

    def __init__(self, cluster):
        self.servers = {f"node {number}": server for number, server in enumerate(cluster.servers, 1)}
        self.first, self.second, self.third = cluster.servers
        self.session = cluster.connect()
        self.times = []

    def findings(self, session=None):
        """Leaves out past worker errors: a mishap can interrupt a worker, and that warning stays for 10 minutes."""
        query = "SELECT * FROM orochi.health() WHERE status <> 'ok' AND detail NOT LIKE 'The worker reported an error%'"
        return [Finding(*row) for row in ok(session or self.session, query)]

    def wait(self, condition, what):
        try:
            return process.wait_until(lambda: condition(self.findings()), TIMEOUT, what, 0.3)
        except TimeoutError as error:
            raise AssertionError("\n".join(map(str, [error, *self.findings()]))) from None

    def expect(self, check, pattern):
        """Waits for a finding whose "object: detail" matches."""
        began = time.monotonic()
        found = self.wait(lambda rows: [row for row in rows if row.check == check and re.search(pattern, f"{row.object}: {row.detail}")], pattern)
        self.times.append((time.monotonic() - began, check, pattern))
        assert settings.SIZE != "full" or self.times[-1][0] <= DETECTION_LIMIT
        return found[0]

    def target(self, finding, advice=""):
        assert advice in finding.hint
        named = re.match(r"On (\w+ \d+): ", finding.hint)
        return self.servers[named[1]] if named else self.first

    def follow(self, finding):
        run(self.target(finding), finding.hint.split("Run: ", 1)[1])
        if "then restart the server" in finding.hint:
            self.target(finding).restart()

    def await_health(self):
        self.wait(lambda rows: not rows, "the cluster is healthy")


@pytest.fixture(name="shared", scope="module")
def shared_cluster(installation):
    config = {**CONFIG, "max_connections": 40, "archive_mode": "on", "archive_command": "true", "orochi.disk_free_warn_mb": 1}
    cluster = Cluster(installation, config=config, scram=True)
    try:
        run(cluster.start().servers[0], """CREATE ROLE app LOGIN PASSWORD 'app-password'
            ; CREATE ROLE watcher LOGIN PASSWORD 'watcher-password' IN ROLE pg_monitor
            ; CREATE TABLE orders (id int PRIMARY KEY, total int CONSTRAINT positive CHECK (total > 0), at timestamptz DEFAULT '2020-01-01', note text)
            ; CREATE INDEX by_total ON orders (total); CREATE POLICY mine ON orders TO app USING (id > 0); GRANT SELECT ON orders TO app
            ; CREATE TRIGGER quiet BEFORE UPDATE ON orders FOR EACH ROW EXECUTE FUNCTION suppress_redundant_updates_trigger()
            ; SELECT orochi.create_distributed_table('orders', 'id', 6); INSERT INTO orders SELECT generate_series(1, 60), 1""")
        cluster.query("CREATE TABLE events (id int)", node=2)
        operator = Operator(cluster)
        operator.await_health()
        yield operator
        print("", *(f"{seconds:5.1f} s  {check}: {pattern}" for seconds, check, pattern in operator.times), sep="\n")
        assert not cluster.disasters()
    finally:
        cluster.destroy()


@pytest.fixture(name="operator")
def repaired_afterwards(shared):
    yield shared
    shared.await_health()
    run(shared.first, "UPDATE orders SET total = total + 1")


@pytest.mark.slow
def test_healthy_cluster_has_no_extra_rows(operator):
    """Local objects, session settings and uncommitted DDL are not schema drift."""
    run(operator.second, "CREATE FUNCTION event_count() RETURNS bigint LANGUAGE sql AS 'SELECT count(*) FROM events'")
    run(operator.first, """CREATE TABLE kinds (id serial PRIMARY KEY); SELECT orochi.create_reference_table('kinds')
        ; CREATE TABLE readings (id bigint GENERATED ALWAYS AS IDENTITY, kind int REFERENCES kinds, at timestamptz NOT NULL)
        ; SELECT orochi.create_distributed_table('readings', 'id', 2); SELECT orochi.create_hypertable('readings', 'at')
        ; INSERT INTO readings (at) VALUES ('2020-01-01')
        ; CREATE MATERIALIZED VIEW daily WITH (timescaledb.continuous) AS SELECT id, orochi.time_bucket('1 day', at), count(*) FROM readings GROUP BY 1, 2""")
    rows = 'SELECT "check", status, object FROM orochi.health()'
    with closing(operator.first.connect(options={"timezone": "Asia/Tokyo", "datestyle": "German"})) as session:
        for setup in ("SET quote_all_identifiers = on", "RESET ALL; BEGIN; CREATE ROLE uncommitted; ALTER TABLE orders ADD uncommitted int"):
            ok(session, setup)
            process.wait_until(lambda: ok(session, f"RESET orochi.health_scope; {rows}") == ok(session, f"SET orochi.health_scope = server; {rows}"),
                               TIMEOUT, setup, 0.3)
    run(operator.first, "DROP TABLE readings, kinds CASCADE")


#: The statements to run on node 2, the check that must report them, and its text.
SQL_MISHAPS = {
    "read-only server": ("ALTER SYSTEM SET default_transaction_read_only = on" + RELOAD, "read-only", "node 2.*read-only"),
    "read-only database": ("ALTER DATABASE postgres SET default_transaction_read_only = on", "read-only", "node 2.*DATABASE postgres"),
    "disabled mover": ("ALTER SYSTEM SET orochi.mover_enabled = off" + RELOAD, "settings", "node 2.*mover is disabled"),
    "disabled autovacuum": ("ALTER SYSTEM SET autovacuum = off" + RELOAD, "settings", "autovacuum on node 2"),
    "locked role": ("ALTER ROLE orochi_node NOLOGIN", "node login", "node 2.*NOLOGIN"),
    "expired password": ("ALTER ROLE orochi_node VALID UNTIL '2001-01-01'", "node login", "node 2.*expired"),
    "role limit": ("ALTER ROLE orochi_node CONNECTION LIMIT 0", "node login", "node 2.*role's connection limit"),
    "database limit": ("ALTER DATABASE postgres CONNECTION LIMIT 0", "node login", "node 2.*database's connection limit"),
    "role on one node": ('CREATE ROLE "o\'Brien" LOGIN', "schema drift", "Brien.* exists on node 2"),
    "role attribute": ("ALTER ROLE app BYPASSRLS", "schema drift", "role app on node 2.*differs"),
    "membership": ("GRANT pg_read_all_data TO app", "schema drift", "membership of app.*not on most nodes"),
    "schema on one node": ("CREATE SCHEMA sales", "schema drift", "schema sales exists on node 2"),
    "type on one node": ("CREATE TYPE mood AS ENUM ('good')", "schema drift", "mood exists on node 2"),
    "missing extension": ("CREATE EXTENSION citext VERSION '1.5'", "schema drift", "citext exists on node 2"),
    "added column": ("ALTER TABLE orders ADD extra int DEFAULT 1", "schema drift", "column extra.*exists on node 2"),
    "column type": ("ALTER TABLE orders ALTER note TYPE varchar(5)", "schema drift", "column note.*node 2 has .character varying"),
    "dropped index": ("DROP INDEX by_total", "schema drift", "by_total.*missing on node 2"),
    "dropped constraint": ("ALTER TABLE orders DROP CONSTRAINT positive", "schema drift", "positive.*missing on node 2"),
    "disabled trigger": ("ALTER TABLE orders DISABLE TRIGGER quiet", "schema drift", "quiet.*on node 2.*DISABLE"),
    "changed policy": ("ALTER POLICY mine ON orders USING (true)", "schema drift", "policy mine.*on node 2"),
    "row security": ("ALTER TABLE orders ENABLE ROW LEVEL SECURITY", "schema drift", "orders on node 2.*ENABLE ROW"),
    "revoked privilege": ("REVOKE SELECT ON orders FROM app", "schema drift", "SELECT privilege of app.*missing on node 2"),
}
SQL_MISHAPS |= settings.size({}, {
    "prepared transaction": ("BEGIN; INSERT INTO events VALUES (1); PREPARE TRANSACTION 'forgotten'", "prepared transaction", "forgotten. on node 2"),
})


def repair_all(operator, check, pattern):
    """Drift on one node can need a repair on both of the others."""
    operator.follow(operator.expect(check, pattern))
    while check == "schema drift" and (rest := [row for row in operator.findings() if row.check == check and "Run: " in row.hint]):
        operator.follow(rest[0])


@pytest.mark.slow(unless="^locked role$")
@pytest.mark.parametrize("name", SQL_MISHAPS)
def test_hint_has_the_sql(operator, name):
    script, check, pattern = SQL_MISHAPS[name]
    if check == "schema drift":
        run_here(operator.second, script)
    else:
        run(operator.second, LOCALLY + script)
    repair_all(operator, check, pattern)


@pytest.mark.slow
def test_extension_version(operator):
    run(operator.first, "CREATE EXTENSION amcheck VERSION '1.2'")
    run(operator.second, LOCALLY + "ALTER EXTENSION amcheck UPDATE")
    repair_all(operator, "schema drift", "amcheck differs.*version 1.2")


@pytest.mark.slow
def test_function_on_one_node(operator):
    create = "CREATE FUNCTION token() RETURNS text LANGUAGE sql AS $$SELECT 'hunter2'$$"
    run_here(operator.second, create)
    for node in (1, 3):
        found = operator.expect("schema drift", f"token.*missing on node {node}")
        assert "hunter2" not in str(found)
        run_here(operator.target(found, "Apply the definition"), create)


@pytest.mark.slow
def test_rotated_password(operator):
    """Raft's open connections keep working, so only a new login reveals it."""
    def store(finding, password):
        (operator.target(finding, "password file").root / "pgpass").write_text(finding.hint.split()[-1].replace("<password>", password))

    for password in ("rotated-secret", "postgres-password"):
        ok(operator.session, f"ALTER ROLE postgres PASSWORD '{password}'")
        for node in operator.servers:
            found = operator.expect("node login", f'"postgres" cannot log in from {node}.*password is wrong')
            assert "rotated-secret" not in str(found)
            store(found, password)


@pytest.mark.slow
@pytest.mark.parametrize("node, rules", [("node 2", "host all orochi_node all reject\n"), ("node 1", "")])
def test_pg_hba(operator, node, rules):
    server = operator.servers[node]
    file = server.data / "pg_hba.conf"
    file.write_text(rules + "host all postgres,app,watcher all scram-sha-256\n")
    server.reload()
    found = operator.expect("node login", f"^{node}.*orochi_node.*pg_hba.conf rejects")
    file.write_text(found.hint.split("For example: ")[1].replace("<address>", "127.0.0.1/32") + "\n" + file.read_text())
    operator.target(found, "reload").reload()


@pytest.mark.slow
@pytest.mark.parametrize("name, pattern", [("pg_hba.conf", "pg_hba.conf on node 2: Line"), ("postgresql.conf", "file on node 2")])
def test_invalid_configuration(operator, name, pattern):
    original = (operator.second.data / name).read_text()
    (operator.second.data / name).write_text(original + "hunter2 is misplaced\n")
    found = operator.expect("configuration", pattern)
    assert "hunter2" not in str(found)
    (operator.target(found, "Correct").data / name).write_text(original)


@pytest.mark.slow
def test_cluster_secret(operator):
    def store(server):
        (server.root / "secret").write_text("s" * 40)
        (server.root / "secret").rename(server.data / "orochi_cluster/secret")

    store(operator.second)
    assert "identical on all servers" in operator.expect("cluster secret", "node 2.*differs").hint
    store(operator.first)
    store(operator.third)


@pytest.mark.slow
def test_max_connections(operator):
    with ExitStack() as sessions:
        with suppress(psycopg2.OperationalError):
            while True:
                sessions.enter_context(closing(operator.second.connect(user="app")))
        assert "Close idle sessions" in operator.expect("connections", "max_connections on node 2").hint


@pytest.mark.slow
def test_low_disk_space(operator):
    run(operator.second, "ALTER SYSTEM SET orochi.disk_free_warn_mb = '2000TB'" + RELOAD)
    found = operator.expect("disk space", "data directory on node 2")
    run(operator.target(found, "lower orochi.disk_free_warn_mb"), "ALTER SYSTEM RESET orochi.disk_free_warn_mb" + RELOAD)


@pytest.mark.slow
def test_failing_archive_command(operator):
    switch = "; SELECT pg_create_restore_point('p'); SELECT pg_switch_wal()"
    run(operator.second, "ALTER SYSTEM SET archive_command = 'false hunter2'" + RELOAD)
    process.wait_until(lambda: operator.second.scalar(switch + "; SELECT failed_count > 0 FROM pg_stat_archiver") == "t", TIMEOUT, "archiving fails", 0.5)
    found = operator.expect("WAL archiving", "archive_command on node 2")
    assert "hunter2" not in str(found)
    run(operator.target(found, "Correct archive_command"), "ALTER SYSTEM RESET archive_command" + RELOAD + switch)


@full_size
def test_inactive_slot(operator, installation):
    if installation.major < 17:
        pytest.skip("needs pg_replication_slots.inactive_since")
    run(operator.second, "SELECT pg_create_physical_replication_slot('abandoned', true)")
    operator.follow(operator.expect("replication slot", "abandoned. on node 2.*inactive"))


@pytest.mark.slow
def test_old_snapshot(operator):
    """Other nodes show a session only to roles that may see it there."""
    run(operator.second, "ALTER SYSTEM SET orochi.old_snapshot_warn_ms = 1000" + RELOAD)
    with closing(operator.second.connect()) as holder:
        ok(holder, "BEGIN; INSERT INTO events VALUES (1)")
        found = operator.expect("old snapshot", f"process {holder.info.backend_pid} on node 2")
        with closing(operator.first.connect(user="watcher")) as session:
            process.wait_until(lambda: found.object in str(operator.findings(session)), TIMEOUT, "pg_monitor sees the session")
        with closing(operator.first.connect(user="app")) as session:
            assert found.object not in str(operator.findings(session))
            assert perform(session, "SET orochi.health_request = '{}'").error[0] == "42501"
        operator.follow(found)
        operator.await_health()
    run(operator.second, "ALTER SYSTEM RESET orochi.old_snapshot_warn_ms" + RELOAD)


@full_size
def test_blocking_session(operator):
    with closing(operator.second.connect()) as holder, ThreadPoolExecutor() as pool:
        ok(holder, f"SET idle_in_transaction_session_timeout = '{TIMEOUT}s'; BEGIN; LOCK events")
        pool.submit(operator.second.query, "TABLE events")
        operator.follow(operator.expect("locks", f"process {holder.info.backend_pid} on node 2"))


def assert_hidden(operator, check, text):
    """Other roles get the finding without the owner's error text, even a role that node 2 does not know."""
    with closing(operator.first.connect()) as session:
        ok(session, LOCALLY + "BEGIN; CREATE ROLE stranger")
        for role in ("app", "watcher", "stranger"):
            ok(session, f"SET ROLE {role}")
            rows = process.wait_until(lambda: [row for row in operator.findings(session) if row.check == check], TIMEOUT, f"{role} sees it")
            assert text not in str(rows)


@pytest.mark.slow
def test_failing_job(operator):
    operator.first.query("CREATE PROCEDURE tidy(job int, config jsonb) LANGUAGE plpgsql AS 'BEGIN DELETE FROM public.scratch; END'")
    run(operator.second, "SELECT orochi.add_job('tidy', interval '1 day', initial_start => now())")
    found = operator.expect("job", "on node 2.*scratch. does not exist")
    assert_hidden(operator, "job", "scratch")
    run(operator.target(found, "Fix the error"), "CREATE TABLE scratch ()")
    operator.follow(found)


@pytest.mark.slow
def test_pipeline_directory(operator):
    folder = operator.second.root / "incoming"
    folder.mkdir()
    with closing(operator.second.connect()) as session:
        pipeline = pipelines.start(session, "file", "events", path=f"{folder}/*.json")
        pipelines.wait_for(session, "SELECT status FROM orochi.pipelines", [("running",)], TIMEOUT)
        folder.rmdir()
        found = operator.expect("pipeline", "on node 2.*directory .* does not exist")
        assert_hidden(operator, "pipeline", "incoming")
        assert "Create or mount" in found.hint
        Path(re.search(r"directory (\S+)", found.detail)[1]).mkdir()
        operator.await_health()

        folder.chmod(0)
        found = operator.expect("pipeline", "on node 2.*Permission denied")
        assert "read access" in found.hint
        Path(re.search(r"could not read ([^:]+)", found.detail)[1]).chmod(0o755)
        operator.await_health()
        ok(session, f"SELECT orochi.drop_pipeline({pipeline})")


@full_size
def test_broker_down(operator, request):
    broker = Broker()
    request.addfinalizer(broker.destroy)
    broker.start()
    broker.create_topic("events")
    broker.produce("events", ['{"id": 1}'])
    with closing(operator.second.connect()) as session:
        pipeline = pipelines.start(session, "kafka", "events", brokers=broker.address, topic="events")
        pipelines.wait_for_messages(session, pipeline, 1)
        broker.stop()
        assert "Start the Kafka broker" in operator.expect("pipeline", "on node 2.*no broker is reachable").hint
        broker.start()
        operator.await_health()
        ok(session, f"SELECT orochi.drop_pipeline({pipeline})")


@pytest.mark.slow
def test_object_store(operator, request):
    def configure(server, values):
        server.configure(values)
        server.reload()

    store = ObjectServer()
    request.addfinalizer(store.destroy)
    right = store.start().settings()
    # Only MinIO checks signatures.
    for name, pattern in [("orochi.s3_bucket", "mistyped"), ("orochi.s3_secret_key", "authentication")][:1 + store.is_minio]:
        configure(operator.second, {**right, name: "mistyped"})
        configure(operator.target(operator.expect("object store", f"node 2.*{pattern}"), name), {name: right[name]})
        operator.await_health()
    configure(operator.second, dict.fromkeys(right, ""))
    operator.await_health()


@pytest.mark.slow
def test_failed_move(operator):
    shard = operator.first.scalar("SELECT min(shard) FROM orochi.shards WHERE table_name = 'orders'::regclass AND node = 2")
    run_here(operator.third, "ALTER TABLE orders RENAME TO renamed")
    with closing(operator.second.connect()) as session:
        assert perform(session, f"SELECT orochi.move_shard('orders', {shard}, 3)").error
    found = operator.expect("shard move", "from node 2 to node 3 failed. Error")
    run_here(operator.target(operator.expect("schema drift", "table public.orders.*missing on node 3")), "ALTER TABLE renamed RENAME TO orders")
    operator.follow(found)


@pytest.mark.slow
def test_frozen_node(operator):
    with frozen(operator.second):
        assert operator.target(operator.expect("node login", "^node 2.*frozen"), "kill -CONT") is operator.second
        with closing(operator.first.connect(options={"statement_timeout": "1s"})) as session:
            assert perform(session, "SELECT orochi.health()").error[0] == "57014"
            assert not ok(session, "SET statement_timeout = 0; SET orochi.health_scope = server; SELECT FROM orochi.health() WHERE \"check\" = 'node login'")


@pytest.mark.slow
def test_stopped_nodes_and_lost_quorum(operator):
    operator.second.stop()
    operator.third.crash()
    assert "Start the other servers" in operator.expect("cluster", "no quorum").hint
    for node in (2, 3):
        operator.target(operator.expect("node login", f"^node {node}.*stopped"), "Start the server").start()


@pytest.mark.slow
@pytest.mark.parametrize("setting, check", [("max_prepared_transactions = 0", "distributed transactions"),
                                            ("max_worker_processes = 4", "max_worker_processes")])
def test_restart_with_a_low_limit(operator, setting, check):
    run(operator.third, f"ALTER SYSTEM SET {setting}")
    operator.third.restart()
    operator.follow(operator.expect(check, "^node 3"))


@pytest.mark.slow
def test_missing_preload(operator):
    operator.second.configure({"shared_preload_libraries": ""})
    operator.second.restart()
    server = operator.target(operator.expect("preload", "^node 2"), "Add orochi to shared_preload_libraries")
    server.configure({"shared_preload_libraries": "orochi"})
    server.restart()


@pytest.mark.slow
def test_standby(operator, installation, request):
    """Nodes 1 and 3 have no standby, which is a warning for as long as node 2 has one."""
    def await_repair():
        operator.wait(lambda rows: [(row.object, row.detail) for row in rows] == [(f"node {node}", "The node has no standby.") for node in (1, 3)],
                      "node 2 can fail over")

    machine = operator.first.scalar("SELECT machine FROM orochi.replication_status()")
    standby = operator.servers["standby 4"] = ScramServer(installation, {"orochi.machine": machine}, name="standby")
    request.addfinalizer(standby.destroy)
    standby.store_passwords("postgres")
    (operator.second.data / "pg_hba.conf").write_text("host all,replication all 127.0.0.1/32 scram-sha-256\n")
    run(operator.second, "ALTER SYSTEM SET orochi.failover_timeout = '1min'" + RELOAD)
    create_standby(operator.second, standby).start()
    await_repair()

    run(standby, "SELECT pg_wal_replay_pause()")
    operator.follow(operator.expect("standby lag", "standby 4.*paused"))
    await_repair()

    standby.stop()
    assert "orochi_ctl prestart" in operator.expect("replication", "standby 4.*unreachable").hint
    control(standby, "prestart")
    standby.start()
    await_repair()
    run(operator.first, "SELECT orochi.remove_replica(4)")
