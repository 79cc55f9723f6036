"""Restore points, and the commands of docs/reference/manual-backup.md with pgBackRest and S3."""

import configparser
import contextlib
import os
import re
import select
import shutil
import socket
import socketserver
import ssl
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from psycopg2 import errors

from harness import machines, moves, namespaces, objects, process, settings, tellers
from harness.cluster import Cluster
from harness.server import Server
from harness.session import ok, perform, perform_within

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="heap is tested against heap")

PAGE = (Path(__file__).resolve().parents[2] / "docs/reference/manual-backup.md").read_text(encoding="utf-8")
TIMEOUT = 120


def blocks(heading):
    return re.findall(r"```\w+\n(.*?)```", PAGE.split(f"\n## {heading}\n")[1].split("\n## ")[0], re.S)


@pytest.fixture(scope="module", name="store")
def object_store():
    store = objects.ObjectServer().start()
    yield store
    store.destroy()


@pytest.fixture(scope="module", name="cluster")
def cluster_with_accounts(installation, store):
    cluster = Cluster(installation, config={**store.settings(), "min_wal_size": "32MB"})
    try:
        tellers.make(cluster.start().servers)
        yield cluster
        assert not cluster.disasters()
    finally:
        cluster.destroy()


class TlsTerminator(socketserver.ThreadingTCPServer):
    """pgBackRest speaks only HTTPS."""

    daemon_threads = True

    def __init__(self, store):
        super().__init__(("127.0.0.1", 0), None)
        process.run(["openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", "/CN=localhost",
                     "-keyout", "key.pem", "-out", "cert.pem"], store.root)
        self.target, self.context = store.port, ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        self.context.load_cert_chain(store.root / "cert.pem", store.root / "key.pem")
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def finish_request(self, request, _address):
        with contextlib.suppress(OSError), self.context.wrap_socket(request, server_side=True) as client, \
                socket.create_connection(("127.0.0.1", self.target)) as server:
            peer = {client: server, server: client}
            for end in peer:
                end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while data := (source := select.select(list(peer), [], [])[0][0]).recv(1 << 16):
                peer[source].sendall(data)


def shell(server, script, point=""):
    """Runs commands of the page on a node. All nodes share this machine, so each has its own configuration file."""
    variables = {"STANZA": server.name, "POINT": point, "PGHOST": "127.0.0.1", "PGPORT": server.port, "PGUSER": "postgres"}
    script = script.replace("pgbackrest ", f"pgbackrest --config={server.root}/pgbackrest.conf ")
    script = script.replace("psql ", f"{server.installation.bindir}/psql -X -v ON_ERROR_STOP=1 ")
    return process.run(["env", *(f"{name}={value}" for name, value in variables.items()), "sh", "-ec", script], server.root, timeout=TIMEOUT)


def on_all(servers, script, point=""):
    with ThreadPoolExecutor() as pool:
        list(pool.map(lambda server: shell(server, script, point), servers))


def cron_command(kind):
    return next(line.split(None, 5)[5] for line in blocks("Schedule")[0].splitlines() if f"--type={kind}" in line)


def require_pgbackrest(installation):
    assert shutil.which("pgbackrest"), "pgBackRest is not installed: run scripts/setup tests"
    program = namespaces.pgbackrest_for(installation.bindir)
    if not program:
        pytest.skip(f"the system's pgBackRest does not support PostgreSQL {installation.major}: run scripts/setup pgbackrest")
    # For the servers that start from now on.
    if program != Path(shutil.which("pgbackrest")):
        os.environ["PATH"] = f"{program.parent}:{os.environ['PATH']}"


@pytest.fixture(scope="module", name="nodes")
def nodes_with_backups(installation, cluster, store):
    require_pgbackrest(installation)
    example, enable, create = blocks("Set up")
    store.request("PUT", "backups")
    with TlsTerminator(store) as tls:
        for server in cluster.servers:
            config = configparser.ConfigParser()
            config.read_string(example.replace("node1", server.name))
            config.read_dict({
                "global": {"repo1-s3-endpoint": "127.0.0.1", "repo1-storage-port": tls.server_address[1], "repo1-s3-uri-style": "path",
                           "repo1-storage-verify-tls": "n", "repo1-s3-key": objects.ACCESS_KEY, "repo1-s3-key-secret": objects.SECRET_KEY,
                           "log-level-file": "off", "lock-path": server.root, "spool-path": server.root},
                server.name: {"pg1-path": server.data, "pg1-port": server.port, "pg1-user": "postgres"}})
            with open(server.root / "pgbackrest.conf", "w", encoding="utf-8") as file:
                config.write(file, space_around_delimiters=False)
            shell(server, enable)
            server.restart()
        on_all(cluster.servers, create + cron_command("full"))
        yield cluster.servers
        tls.shutdown()


def create(name):
    return f"SELECT * FROM orochi.create_restore_point('{name}')"


def test_restore_point(cluster):
    session = cluster.connect(2)
    rows = ok(session, create("it''s"))
    assert [row[:2] for row in rows] == [("1", "1"), ("2", "1"), ("3", "1")]
    for server, (_, _, lsn, file) in zip(cluster.servers, rows, strict=True):
        assert f'restore point "it\'s" created at {lsn}' in server.log_text()
        assert server.query("SELECT name, lsn, wal_file FROM orochi.restore_points") == [("it's", lsn, file)]
        assert server.scalar("SELECT pg_walfile_name(pg_current_wal_insert_lsn())") > file
    assert ok(session, "SHOW lock_timeout") == [("0",)]
    for statement, sqlstate in ((create("it''s"), "42710"), (create(""), "22023"), (create("x" * 64), "22023"), (f"BEGIN; {create('a')}", "25001"),
                                ("SELECT orochi.create_restore_point(NULL)", "22004"), ("SELECT orochi.drop_restore_point('a')", "42704")):
        assert perform(cluster.connect(), statement).error[0] == sqlstate, statement
    assert perform(cluster.connect(user="keeper"), create("a")).error[0] == "42501"


@pytest.mark.slow
def test_health_warns_about_old_points(cluster):
    check = "SELECT status, hint FROM orochi.health() WHERE \"check\" = 'restore points'"
    cluster.query(create("old"))
    assert not cluster.query(check)
    cluster.query("UPDATE orochi_internal.restore_point SET created_at = created_at - interval '25 hours' WHERE name = 'old'")
    (status, hint), = ok(cluster.connect(user="keeper"), check)
    assert status == "warn"
    cluster.query("SELECT " + re.search(r"Call (.*\)),", hint)[1], node=3)
    assert not cluster.query(check)


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("blocker", ["LOCK orochi_internal.distributed_transaction IN ROW EXCLUSIVE MODE",
                                     "LOCK orochi_internal.shard_cutover IN EXCLUSIVE MODE"])
def test_point_waits_for_commits_and_cutovers(cluster, blocker):
    """The name of a failed attempt is not used again. test_restore_points.py has the cases with DDL."""
    holder, session = cluster.connect(3), cluster.connect(2)
    ok(session, "SELECT count(*) FROM purse")
    ok(holder, f"BEGIN; {blocker}")
    assert perform_within(session, 1200, create(blocker[:30])).error[0] == "57014"
    ok(holder, "ROLLBACK")
    with pytest.raises(errors.DuplicateObject):
        cluster.query(create(blocker[:30]), node=2)


@pytest.mark.slow
def test_scheduled_points(cluster):
    scheduled = "SELECT name FROM orochi.restore_points WHERE name LIKE 'scheduled%'"
    shell(cluster.servers[0], blocks("Schedule")[1])
    first = process.wait_until(lambda: cluster.query(scheduled, node=3), TIMEOUT, "the job runs", 0.1)
    job = cluster.scalar("SELECT orochi.schedule_restore_points('1 day', keep_for => '0')")
    assert cluster.query("SELECT job_id FROM orochi.jobs") == [(job,)]
    process.wait_until(lambda: cluster.query(scheduled, node=3) != first, TIMEOUT, "the new job runs", 0.1)
    assert len(cluster.query(scheduled, node=3)) == 1
    assert "COPY public.purse" in cluster.servers[1].run("pg_dump", cluster.servers[1].dsn()).stdout
    moved = cluster.scalar(f"SELECT orochi.move_job({job}, 2)")
    assert cluster.query("SELECT node FROM orochi.jobs") == [("2",)]
    cluster.query(f"SELECT orochi.delete_job({moved})", node=2)


@contextlib.contextmanager
def transfers(nodes):
    stop = threading.Event()
    workers = [tellers.Teller(nodes, number, stop) for number in range(6)]
    for worker in workers:
        worker.start()
    try:
        process.wait_until(lambda: all(worker.done > 1 for worker in workers), TIMEOUT, "transfers run")
        yield
    finally:
        stop.set()
        for worker in workers:
            worker.join()
    assert not [worker.surprise for worker in workers if worker.surprise]


def assert_recovered(nodes):
    process.wait_until(lambda: not any(server.query("TABLE pg_prepared_xacts") for server in nodes), TIMEOUT, "nothing is in doubt", 0.1)
    for server in nodes:
        assert server.query("SELECT count(*), sum(amount) FROM purse") == [(str(tellers.ACCOUNTS), tellers.TOTAL)]


def leave_in_doubt(nodes, number):
    """Two parts on node 2 that have missed phase two. Node 1 has committed one of them."""
    names = {f"committed_{number}": f"orochi_1_{number:031x}0_1", f"aborted_{number}": f"orochi_1_{number:031x}1_1"}
    nodes[0].query("INSERT INTO orochi_internal.distributed_transaction VALUES (%s, true, '{2}')", (names[f"committed_{number}"],))
    nodes[1].query("".join(f"BEGIN; CREATE TABLE {table} (); PREPARE TRANSACTION '{name}';" for table, name in names.items()))


@pytest.mark.parametrize("number", range(settings.size(1, 10)))
def test_restore_all_nodes(nodes, number):
    """One node has lost its disk, and the others are restored with --delta."""
    point, lost = f"round_{number}", nodes[number % len(nodes)]
    take, await_archive = blocks("Restore points")
    full, delta = blocks("Restore all nodes")
    on_all(nodes, cron_command("incr"))
    nodes[0].query(f"COMMENT ON TABLE purse IS '{point}'")
    with transfers(nodes):
        leave_in_doubt(nodes, number)
        shell(lost, take, point)
    nodes[0].query("DELETE FROM purse")
    on_all(nodes, await_archive)
    for server in nodes:
        server.stop("immediate")
    shutil.rmtree(lost.data)
    for server in nodes:
        shell(server, full if server is lost else delta, point)
        server.start()
    for server in (lost, *(other for other in nodes if other is not lost)):
        shell(server, *blocks("Resume"))
    assert_recovered(nodes)
    assert {server.scalar("SELECT obj_description('purse'::regclass)") for server in nodes} == {point}
    assert nodes[1].query(f"SELECT to_regclass('committed_{number}'), to_regclass('aborted_{number}')") == [(f"committed_{number}", None)]
    print("prepared transactions restored so far:", sum(server.log_text().count("recovering prepared transaction") for server in nodes))


def test_replace_one_node(nodes):
    """After the previous test, its WAL has a timeline switch with prepared transactions."""
    lost, session, contents = nodes[1], nodes[0].connect(), "SELECT * FROM purse ORDER BY id"
    with transfers(nodes):
        pass
    expected = ok(session, contents)
    shell(lost, blocks("Restore points")[1])
    lost.stop("immediate")
    shutil.rmtree(lost.data)
    shell(lost, *blocks("Replace one node"))
    lost.start()
    assert perform(session, contents).error[0] == "08004"
    shell(lost, *blocks("Resume"))
    assert ok(session, contents) == lost.query(contents) == expected
    with transfers(nodes):
        pass
    assert_recovered(nodes)


@pytest.mark.slow
def test_restore_to_a_point_during_a_move(nodes, copies):
    """Also with --target-timeline, after which the nodes are healthy and take standbys."""
    first, source = nodes[0], moves.placement(nodes[0], "purse", 0)
    move = f"SELECT orochi.move_shard('purse', 0, {source % 3 + 1}, wait => false)"
    on_all(nodes, cron_command("incr"))
    with ThreadPoolExecutor() as pool, contextlib.closing(first.connect()) as reader:
        ok(reader, "BEGIN; PREPARE delays_the_cutover AS TABLE purse")
        first.query(move)
        process.wait_until(lambda: first.query("SELECT FROM orochi.shard_moves() WHERE state = 'catching up'"), TIMEOUT, "the shard is copied")
        ddl = pool.submit(nodes[2].query, "COMMENT ON TABLE purse IS 'after the move'")
        process.wait_until(lambda: first.query("SELECT FROM pg_locks WHERE locktype = 'advisory' AND NOT granted"), TIMEOUT, "DDL waits")
        session = nodes[1].connect(options={"statement_timeout": f"{TIMEOUT}s"})
        ok(session, "CREATE ROLE clerk; ALTER ROLE clerk LOGIN; GRANT keeper TO clerk")
        with transfers(nodes):
            points = ok(session, create("moving"))
        assert not ddl.done()
    ddl.result()
    moves.settle(nodes)
    assert moves.placement(first, "purse", 0) != source
    on_all(nodes, blocks("Restore points")[1])
    for server in nodes:
        server.stop("immediate")
    for server, (_, timeline, *_) in zip(nodes, points, strict=True):
        shell(server, blocks("Restore all nodes")[1].replace("--delta", f"--delta --target-timeline={timeline}"), "moving")
        server.start()
    for server in nodes:
        shell(server, *blocks("Resume"))
    assert_recovered(nodes)
    moves.settle(nodes)
    assert moves.placement(first, "purse", 0) == source
    assert ok(nodes[2].connect(user="clerk"), "SELECT sum(amount) FROM purse") == [(tellers.TOTAL,)]
    first.query(move)
    moves.settle(nodes)
    assert moves.placement(first, "purse", 0) != source
    assert_recovered(nodes)

    assert first.query("SELECT FROM pg_file_settings WHERE error IS NOT NULL")
    assert not first.query("SELECT object, detail FROM orochi.health() WHERE \"check\" IN ('configuration', 'cluster setting') AND status <> 'ok'")
    copies.append(standby := Server(first.installation, {"orochi.machine": "other"}, name="standby"))
    machines.create_standby(first, standby).start()
    process.wait_until(lambda: first.query("SELECT FROM pg_stat_replication WHERE sync_state = 'sync'"), TIMEOUT, "the standby streams")
    first.query("SELECT orochi.remove_replica(member) FROM orochi.replication_status() WHERE role = 'standby'")
