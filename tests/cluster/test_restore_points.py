"""Restore points during DDL and membership changes, and restores to them."""

import itertools
import signal
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

from harness import machines, old_extension, process, settings
from harness.cluster import Cluster
from harness.server import Server
from harness.session import ok, perform, perform_within

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension")

TIMEOUT = 90
TABLES = "SELECT table_name::text FROM orochi.distributed_tables ORDER BY 1"


def distribute(table, shards=6):
    return f"""CREATE TABLE {table} (id int PRIMARY KEY); SELECT orochi.create_distributed_table('{table}', 'id', {shards});
        INSERT INTO {table} SELECT generate_series(1, 100)"""


def create(name):
    return f"SELECT node FROM orochi.create_restore_point('{name}')"


def connect(server):
    return closing(server.connect(options={"statement_timeout": f"{TIMEOUT}s"}))


@pytest.fixture(name="nodes")
def cluster_that_keeps_its_wal(installation):
    with Cluster(installation, config={"wal_keep_size": "1GB"}) as cluster:
        cluster.start().servers[0].psql(distribute("t"))
        yield cluster.servers


def back_up(nodes, copies):
    """Base backups that recover from the WAL of their originals."""
    backups = [node.backup(f"copy_{node.name}", {"restore_command": f"cp {node.data}/pg_wal/%f %p"}) for node in nodes]
    copies.extend(backups)
    return backups


def restore(backups, point):
    """Makes the backups a cluster beside the original."""
    for backup in backups:
        backup.configure({"recovery_target_name": point, "recovery_target_action": "promote", "hot_standby": "off"})
        (backup.data / "recovery.signal").touch()
        backup.start()
    for backup in backups:
        assert not backup.query("SELECT gid FROM pg_prepared_xacts")
        for node, other in enumerate(backups, 1):
            backup.query("SELECT orochi.update_node(%s, '127.0.0.1', %s)", (node, other.port))
    with ThreadPoolExecutor() as pool:
        statuses = list(pool.map(lambda backup: backup.scalar("SELECT orochi.resume_node()"), backups))
    assert any("is active" in status for status in statuses), statuses


def restored_tables(backups):
    """The distributed tables, which must be complete and the same on all nodes."""
    tables = [name for name, in backups[0].query(TABLES)]
    for backup in backups:
        assert [name for name, in backup.query(TABLES)] == tables
        for table in tables:
            assert backup.scalar(f"SELECT count(*) FROM {table}") == "100"
    return tables


def test_point_does_not_wait_for_ddl(running_cluster):
    with connect(running_cluster.servers[1]) as holder:
        ok(holder, f"BEGIN; {distribute('unfinished')}; ALTER TABLE unfinished ADD note text; CREATE ROLE unfinished")
        for number, node in enumerate(running_cluster.servers):
            with connect(node) as session:
                assert ok(session, create(f"during_ddl_{number}")) == [("1",), ("2",), ("3",)]
        ok(holder, "ROLLBACK")


@pytest.mark.slow
def test_restore_to_a_point_during_uncommitted_ddl(nodes, copies):
    nodes[0].psql(f"{distribute('locked')}; {distribute('dropped', 4)}")
    backups = back_up(nodes, copies)
    with connect(nodes[1]) as holder, connect(nodes[2]) as session:
        ok(holder, f"BEGIN; {distribute('created', 5)}; DROP TABLE dropped; ALTER TABLE locked ADD note text; TRUNCATE locked")
        ok(session, "DELETE FROM t; INSERT INTO t SELECT generate_series(101, 200)")
        ok(session, create("open"))
        ok(holder, "COMMIT")
    restore(backups, "open")
    assert restored_tables(backups) == ["dropped", "locked", "t"]
    assert backups[0].scalar("SELECT min(id) FROM t") == "101"
    backups[1].psql(distribute("created", 5))
    assert restored_tables(backups) == ["created", "dropped", "locked", "t"]


def participant(node):
    """The backend that runs a node's part of an open DDL transaction."""
    (pid,), = node.query("SELECT DISTINCT pid FROM pg_locks WHERE locktype = 'relation' AND mode = 'AccessExclusiveLock' AND granted")
    return int(pid)


@pytest.mark.slow
def test_restore_to_a_point_while_ddl_commits(nodes, copies):
    """When the point is requested, nodes 1 and 3 have committed the new shards, and node 2 has only prepared them."""
    first, second, third = nodes
    backups = back_up(nodes, copies)
    with connect(first) as holder, connect(third) as session, ThreadPoolExecutor() as pool:
        ok(holder, f"BEGIN; {distribute('created', 5)}")
        late, slow = participant(second), participant(third)
        try:
            with machines.stopped([slow]):
                commit = pool.submit(ok, holder, "COMMIT")
                is_prepared = f"SELECT FROM pg_prepared_xacts, pg_stat_activity WHERE pid = {late} AND state = 'idle'"
                process.wait_until(lambda: second.query(is_prepared), TIMEOUT, "node 2 prepares")
                process.send(late, signal.SIGSTOP)
            process.wait_until(lambda: ok(session, "SELECT FROM pg_class WHERE relname = 'created'"), TIMEOUT, "node 3 commits")
            ok(session, create("committing"))
        finally:
            process.send(late, signal.SIGCONT)
        commit.result()
    restore(backups, "committing")
    assert restored_tables(backups) == ["created", "t"]


@pytest.mark.slow
def test_restore_to_a_point_during_a_stream_of_ddl(nodes, copies):
    def change_tables():
        with connect(nodes[1]) as session:
            for number in itertools.takewhile(lambda _: not stop.is_set(), itertools.count(1)):
                ok(session, f"BEGIN; {distribute(f'step_{number}', 3 + number % 3)}; DROP TABLE step_{number - 1}; COMMIT")

    nodes[0].psql(distribute("step_0", 3))
    backups = back_up(nodes, copies)
    stop = threading.Event()
    with ThreadPoolExecutor() as pool, connect(nodes[2]) as session:
        changes = pool.submit(change_tables)
        try:
            process.wait_until(lambda: changes.done() or not ok(session, "SELECT FROM pg_class WHERE relname = 'step_0'"), TIMEOUT, "DDL commits")
            for number in range(5):
                ok(session, create(f"stream_{number}"))
        finally:
            stop.set()
        changes.result()
    restore(backups, "stream_3")
    step, other = restored_tables(backups)
    assert step.startswith("step_") and other == "t"


@pytest.mark.slow
def test_point_names_a_transaction_that_stays_in_doubt(nodes):
    """Its coordinator is not a node. Transactions that clients prepare do not matter."""
    gid = f"orochi_9_{0:032x}_1"
    nodes[1].query(f"BEGIN; PREPARE TRANSACTION 'mine'; BEGIN; PREPARE TRANSACTION '{gid}'")
    with connect(nodes[0]) as session:
        outcome = perform(session, create("in_doubt"))
        assert outcome.error[0] == "55P03" and f'"{gid}" is in doubt on node 2' in outcome.detail
        nodes[1].query(f"ROLLBACK PREPARED '{gid}'")
        assert len(ok(session, create("settled"))) == 3


@pytest.mark.slow
def test_points_have_all_nodes(nodes, installation, copies):
    """They continue while add_node() waits for DDL, and wait while it copies the schema."""
    def is_waiting(server):
        return server.query("SELECT FROM pg_locks WHERE NOT granted")

    first, second, third = nodes
    copies.append(new := Server(installation, first.config, name="new").init().start())
    new.query("CREATE EXTENSION orochi")
    with connect(second) as ddl, connect(new) as obstacle, connect(first) as session, ThreadPoolExecutor() as pool:
        ok(ddl, "BEGIN; ALTER TABLE t ADD note text")
        ok(obstacle, "BEGIN; CREATE TABLE t ()")
        addition = pool.submit(first.query, "SELECT orochi.add_node('127.0.0.1', %s)", (new.port,))
        process.wait_until(lambda: is_waiting(first), TIMEOUT, "add_node() waits for DDL")
        assert len(ok(session, create("before"))) == 3
        ok(ddl, "COMMIT")
        process.wait_until(lambda: is_waiting(new), TIMEOUT, "add_node() copies the schema")
        assert perform_within(session, 1000, create("during")).error[0] == "57014"
        ok(obstacle, "ROLLBACK")
        assert addition.result() == [("4",)]
        assert len(ok(session, create("added"))) == 4

    backups = back_up(nodes, copies)
    third.query("SELECT orochi.remove_node(4)")
    assert len(third.query(create("removed"))) == 3
    restore(backups, "removed")
    assert restored_tables(backups) == ["t"]


@pytest.mark.slow
def test_point_waits_for_ddl_until_the_upgrade_is_final(make_server):
    """An older library's add_node() takes only the DDL lock."""
    nodes = [make_server(name=f"node{number}") for number in (1, 2)]
    for node in nodes:
        old_extension.create_extension(node, "0.5.0")
    nodes[0].query("SELECT orochi.add_node('127.0.0.1', %s)", (nodes[1].port,))
    nodes[0].psql(distribute("t"))
    with connect(nodes[0]) as holder, connect(nodes[1]) as session:
        ok(holder, "BEGIN; ALTER TABLE t ADD note text")
        assert perform_within(session, 1000, create("waits")).error[0] == "57014"
        ok(holder, "COMMIT")
        assert len(ok(session, create("after"))) == 2
        for node in nodes:
            node.query("ALTER EXTENSION orochi UPDATE")
        ok(session, "SELECT orochi.finalize_upgrade()")
        ok(holder, "BEGIN; ALTER TABLE t DROP note")
        assert len(ok(session, create("upgraded"))) == 2
