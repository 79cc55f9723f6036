"""The states of one node with a standby and a witness. Each degraded state is repaired by following the hint of health()."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import psycopg2
import pytest

from harness import audit, process, settings
from harness.machines import CONFIG, Machines, control, create_standby, frozen
from harness.server import Server
from harness.session import perform
from harness.trio import attempt, await_true

pytestmark = [pytest.mark.deadline, pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension")]

WAITING = "SELECT FROM pg_stat_activity WHERE wait_event = 'SyncRep' AND query LIKE 'INSERT INTO t%'"


def wait(condition, what):
    return process.wait_until(condition, 90, what, 0.1)


def findings(server):
    outcome = attempt(server, "SELECT detail || ' ' || hint FROM orochi.health() WHERE \"check\" = 'replication' AND status <> 'ok'")
    assert not outcome.error
    return " ".join(text for text, in outcome.rows)


def await_finding(server, text):
    wait(lambda: text in findings(server), f"health() says {text!r}")


def await_healthy(*servers):
    wait(lambda: not any(findings(server) for server in servers), "the node can fail over")


def await_audit(server, *actions):
    with closing(server.connect()) as session:
        audit.await_events(session, [(action,) for action in actions], "action", "result = 'succeeded'")


def configure(server, name, value):
    server.configure({name: value})
    server.reload()
    wait(lambda: attempt(server, f"SHOW {name}").rows == [(value,)], "the setting is reloaded")


@pytest.fixture(name="pair")
def primary_and_standby(installation, copies):
    """Also a third server, which is not a member yet."""
    copies.extend(Server(installation, {**CONFIG, "orochi.machine": name}, name=name) for name in "abc")
    primary, standby, third = copies
    for server in (primary, third):
        server.init().start().query("CREATE EXTENSION orochi")
    primary.query("CREATE TABLE t AS SELECT 1 AS id")
    create_standby(primary, standby).start()
    await_finding(primary, "add_witness")
    return primary, standby, third


@pytest.fixture(name="trio")
def with_witness(pair):
    pair[0].query("SELECT orochi.add_witness('127.0.0.1', %s)", (pair[2].port,))
    await_healthy(*pair)
    return pair


@pytest.mark.slow
def test_superseded_primary_answers_nothing(trio):
    old, new, witness = trio
    assert witness.query("SELECT node, role, machine, voter, lag_bytes >= 0 FROM orochi.replication_status()") == [
        ("1", "primary", "a", "t", None), ("1", "standby", "b", "t", "t"), (None, "witness", "c", "t", None)]
    audit.await_import(old)
    old.query("CREATE TABLE t AS SELECT 1 AS id", database="template1")
    with closing(old.connect()) as writer, closing(old.connect("template1")) as reader:
        perform(writer, "BEGIN; INSERT INTO t VALUES (2)")
        await_healthy(old)
        with frozen(old):
            wait(lambda: not attempt(new, "INSERT INTO t VALUES (3)").error, "the standby takes over")
        for session, sql in (reader, "TABLE t"), (writer, "COMMIT"):
            with pytest.raises(psycopg2.Error):
                session.cursor().execute(sql)
    wait(lambda: not old.running(), "the old primary shuts down")
    await_finding(new, "orochi_ctl prestart")
    assert "copying all data" not in control(old, "prestart").stderr
    old.start()
    await_healthy(*trio)
    audit.await_import(new)
    new.query("SET synchronous_commit = off; INSERT INTO t VALUES (4)")
    witness.query("SELECT orochi.switchover(1)")
    assert old.query("SELECT id, pg_is_in_recovery() FROM t ORDER BY id") == [("1", "f"), ("3", "f"), ("4", "f")]
    await_audit(old, "add_standby", "add_witness", "failover", "switchover", "planned_promotion")
    with closing(witness.connect()) as session:
        audit.assert_logged(session, *trio)


@pytest.mark.slow
def test_isolated_primary_is_fenced(trio):
    primary, standby, witness = trio
    configure(primary, "orochi.failover_timeout", "1s")
    configure(standby, "orochi.failover_timeout", "1h")
    witness.stop()
    wait(lambda: attempt(primary, "TABLE t").rows, "the standby's lease is enough")
    await_finding(primary, "Too few other voters")
    with frozen(standby):
        await_finding(primary, "This server is fenced")
        for sql in "TABLE t", "COPY t TO '/dev/null'", "CREATE TABLE u ()":
            assert attempt(primary, sql).error[0] == "57P03"
        with pytest.raises(psycopg2.OperationalError, match="not confirmed as the primary"):
            primary.connect()
        witness.start()
        wait(lambda: not attempt(primary, "INSERT INTO t VALUES (2)").error, "the majority releases the primary from its standby")
        await_finding(witness, "No standby is in sync")
        assert "no standby that is in sync" in attempt(witness, "SELECT orochi.switchover(1)").detail
        primary.crash()

    # The standby may lack a commit now, so only an operator can promote it.
    configure(standby, "orochi.failover_timeout", "1s")
    await_finding(standby, "pg_promote() and orochi.resume_node()")
    standby.query("SELECT pg_promote()")
    assert attempt(standby, "TABLE t").error
    assert attempt(standby, "SELECT orochi.resume_node()").rows == [("node 1 is active",)]
    standby.query("INSERT INTO t VALUES (3)")
    await_finding(standby, "orochi_ctl create-standby")


@pytest.mark.slow
@pytest.mark.parametrize("role", ["primary", "standby"])
def test_resume_right_after_the_quorum_is_lost(trio, role):
    """The witness's last heartbeat is still recent, but its vote is gone."""
    primary, standby, witness = trio
    survivor, lost = (primary, standby) if role == "primary" else (standby, primary)
    configure(standby, "orochi.failover_timeout", "1h")
    lost.crash()
    await_true(survivor, "SELECT count(*) = 2 FROM orochi.replication_status() WHERE reachable")
    survivor.query("SELECT pg_promote() WHERE pg_is_in_recovery()")
    witness.crash()
    assert attempt(survivor, "SELECT orochi.resume_node()").rows == [("node 1 is active",)]
    assert survivor.query("SELECT role, is_here FROM orochi.replication_status()") == [("primary", "t")]
    assert attempt(survivor, "UPDATE t SET id = 2").status == "UPDATE 1"


@pytest.mark.slow
def test_strict_mode_and_removal(pair):
    primary, standby, _ = pair
    assert attempt(primary, "SELECT orochi.remove_replica(1)").error[0] == "42704"
    assert attempt(primary, f"SELECT orochi.add_witness('127.0.0.1', {standby.port})").error[0] == "55000"
    configure(primary, "orochi.require_standby", "on")
    standby.stop()
    await_finding(primary, "Commits are waiting")
    with ThreadPoolExecutor() as pool:
        insert = pool.submit(primary.query, "INSERT INTO t VALUES (2)")
        try:
            wait(lambda: primary.query(WAITING), "the commit waits")
            assert primary.query("TABLE t") == [("1",)]
        finally:
            standby.port = process.free_port()
            standby.start()
        insert.result()
    await_finding(primary, "update_replica")
    primary.query("SELECT orochi.update_replica(2, '127.0.0.1', %s)", (standby.port,))
    await_finding(primary, "add_witness")
    primary.query("SELECT orochi.remove_replica(2)")
    primary.query("INSERT INTO t VALUES (3)")
    wait(lambda: not primary.query("TABLE pg_replication_slots"), "its slot is dropped")
    wait(lambda: attempt(standby, "TABLE orochi.nodes").error, "the standby is a mere copy")
    await_audit(primary, "add_standby", "update_replica", "remove_replica")


@pytest.mark.slow
def test_two_machines_switch_over_and_recover_by_hand(pair):
    first, second, _ = pair
    second.query("SELECT orochi.switchover(1)")
    second.query("INSERT INTO t VALUES (2)")
    wait(lambda: not first.running(), "the old primary shuts down")
    # Killed during the rewind, which leaves the data directory damaged.
    programs = first.root / "bin"
    programs.mkdir()
    for name in ("psql", "postgres"):
        (programs / name).symlink_to(first.installation.bindir / name)
    (programs / "pg_rewind").write_text('#!/bin/sh\nrm -r "$2/orochi_cluster" "$2/postgresql.conf" "$2/global"; kill -9 $PPID\n')
    (programs / "pg_rewind").chmod(0o755)
    assert control(first, "prestart", "--bindir", programs, check=False).returncode == -9
    wait(lambda: "copying all data" in control(first, "prestart", check=False).stderr, "the next run clones")
    assert first.start().scalar("SHOW orochi.machine") == "a"
    assert "is running" in control(first, "prestart", check=False).stderr
    await_finding(second, "add_witness")
    second.crash()
    first.query("SELECT pg_promote()")
    assert attempt(first, "SELECT orochi.resume_node()").rows == [("node 1 is active",)]
    assert attempt(first, "UPDATE t SET id = -id").status == "UPDATE 2"
    assert first.query("SELECT result FROM orochi.audit_log WHERE action = 'resume_node'") == [("succeeded",)]


@pytest.mark.slow
def test_standby_that_has_lost_its_wal(pair):
    primary, standby, _ = pair
    standby.stop()
    configure(primary, "wal_keep_size", "0")
    configure(primary, "max_slot_wal_keep_size", "0")
    while primary.scalar("SELECT wal_status FROM pg_replication_slots") != "lost":
        primary.psql("UPDATE t SET id = 2; SELECT pg_switch_wal(); CHECKPOINT")
    configure(primary, "max_slot_wal_keep_size", "-1")
    standby.start()
    await_finding(primary, "is not streaming")
    assert "Set max_slot_wal_keep_size" in findings(primary)
    standby.stop()
    assert "copying all data" in control(standby, "prestart").stderr
    assert standby.start().query("TABLE t") == [("2",)]
    await_finding(primary, "add_witness")


@pytest.mark.slow
def test_failed_creation_leaves_nothing(pair, copies):
    primary, standby, _ = pair
    copies.append(second := Server(primary.installation, {"orochi.machine": "d"}))
    with pytest.raises(RuntimeError, match="is not empty"):
        create_standby(primary, standby)
    with pytest.raises(RuntimeError, match="pg_basebackup failed"):
        create_standby(primary, second, "--waldir", primary.root)
    assert primary.query("SELECT member FROM orochi.replication_status()") == [("1",), ("2",)]
    create_standby(primary, second, "--waldir", second.root / "wal").start()
    standby.stop()
    wait(lambda: primary.query("SELECT FROM orochi.replication_status() WHERE in_sync AND machine = 'd'"), "the second standby becomes synchronous")


@pytest.mark.slow
def test_adding_a_node_beside_a_standby(pair):
    """The new node is also the third voter."""
    primary, standby, third = pair
    primary.query("CREATE TABLE orders (id serial PRIMARY KEY); SELECT orochi.create_distributed_table('orders', 'id', 2); INSERT INTO orders DEFAULT VALUES")
    primary.query("SELECT orochi.add_node('127.0.0.1', %s)", (third.port,))
    wait(lambda: standby.query("SELECT FROM orochi.replication_status() WHERE is_here AND failover_safe"), "node 1 can fail over")
    primary.crash()
    wait(lambda: not attempt(standby, "INSERT INTO orders DEFAULT VALUES").error, "the standby takes over")
    third.query("INSERT INTO orders DEFAULT VALUES")
    assert third.scalar("SELECT count(*) FROM orders") == "3"


@pytest.mark.slow
def test_tablespace_that_two_servers_would_share(installation):
    with Machines(installation) as machines:
        machines.add_standbys()
        primary = machines.primaries[0]
        assert perform(primary.connect(), f"CREATE TABLESPACE shared LOCATION '{primary.root}'").error[0] == "55006"
