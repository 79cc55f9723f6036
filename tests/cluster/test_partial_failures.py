"""A primary is replaced if it cannot serve, and only then. benches/cluster/failover.py adds load, full volumes and one-way partitions."""

import shutil
import signal
import time
from contextlib import ExitStack, closing

import psycopg2
import pytest

from harness import process, scratch, settings
from harness.archive import Archive, switch_wal
from harness.machines import control, create_standby, frozen, stopped
from harness.server import Server
from harness.trio import attempt, await_status, await_true, configure, create_trio, start_standby

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension")

#: More than twice the default failover timeout.
QUIET_SECONDS = 7


@pytest.fixture(name="start")
def trio_with_settings(installation, copies):
    return lambda **config: start_standby(create_trio(installation, copies, config))


@pytest.fixture(name="archive")
def wal_archive():
    with scratch.directory("archive") as root:
        yield Archive(root / "wal")


def await_primary(server):
    await_true(server, "WITH written AS (UPDATE t SET id = id) SELECT true")


def await_exit(server):
    process.wait_until(lambda: not server.running(), 90, f"{server.name} shuts down")


def await_warning(server, text):
    await_true(server, f"SELECT count(*) > 0 FROM orochi.health() WHERE status <> 'ok' AND detail LIKE '%{text}%'")


def supervised_start(server):
    messages = control(server, "prestart").stderr
    server.start()
    return messages


def count_restored_rows(archive, primary, witness):
    primary.crash()
    witness.crash()
    archive.restore(primary)
    primary.query("SELECT orochi.resume_node()")
    return primary.scalar("SELECT count(*) FROM t")


def reject_logins(server):
    (server.data / "pg_hba.conf").write_text("host replication all all trust\n")
    server.reload()


def await_probe(server):
    """A failed login counts only after a successful one."""
    def logins():
        return server.log_text().count("application_name=orochi cluster")
    before = logins()
    process.wait_until(lambda: logins() > before + 2, 60, "the server probes itself")


@pytest.mark.slow(unless="hung")
@pytest.mark.parametrize("fault", ["hung", "smart shutdown", "rejected logins", "read-only"])
def test_defective_primary_is_replaced(start, fault):
    primary, standby, witness = start(log_connections="on")
    primary.query("INSERT INTO t VALUES (1)")
    await_probe(primary)
    await_status(witness, "failover_safe")
    with closing(primary.connect()), stopped([primary.postmaster.pid] * (fault == "hung")):
        if fault == "smart shutdown":
            process.send(primary.postmaster.pid, signal.SIGTERM)
        elif fault == "rejected logins":
            reject_logins(primary)
        elif fault == "read-only":
            (primary.data / "base").chmod(0o500)
        await_primary(standby)
    (primary.data / "base").chmod(0o700)
    assert standby.query("TABLE t") == [("1",)]
    await_exit(primary)


@pytest.mark.slow
def test_replaced_primary_that_the_leader_cannot_log_in_to_shuts_down(start):
    primary, standby, witness = start(log_connections="on")
    await_probe(primary)
    await_status(witness, "failover_safe")
    standby.configure({"orochi.nofailover": "on"})
    standby.reload()
    reject_logins(primary)
    process.wait_until(lambda: any(server.scalar("SELECT role FROM orochi.raft_node_status()") == "leader" for server in (standby, witness)),
                       60, "another member leads")
    standby.configure({"orochi.nofailover": "off"})
    standby.reload()
    await_primary(standby)
    await_exit(primary)


@pytest.mark.slow
def test_shared_defect_causes_no_failover(start):
    primary, standby, witness = start(log_connections="on")
    await_probe(standby)
    for server in (standby, primary):
        reject_logins(server)
    await_status(witness, "NOT failover_safe AND detail LIKE '%refuses logins%'")
    time.sleep(QUIET_SECONDS)
    await_status(witness, "epoch = 0")
    witness.stop("smart", timeout=60)


@pytest.mark.slow
def test_full_connection_table(start):
    primary, standby, witness = start(max_connections=24)
    primary.query("CREATE ROLE app LOGIN")

    with ExitStack() as sessions:
        def fill(user):
            with pytest.raises(psycopg2.OperationalError, match="reserved|too many"):
                while True:
                    sessions.enter_context(closing(primary.connect(user=user)))

        witness.stop()
        fill("app")
        await_status(witness.start(), "failover_safe AND detail IS NULL")
        primary.query("INSERT INTO t VALUES (1)")
        standby.stop()
        fill("postgres")
        await_status(standby.start(), "failover_safe AND reachable")
        time.sleep(QUIET_SECONDS)
        await_status(witness, "epoch = 0")


@pytest.mark.slow
def test_configuration_error_blocks_no_commit(start):
    primary, standby, witness = start()
    file = primary.data / "postgresql.conf"
    intact, reloads, began = file.read_text(), primary.log_text().count("received SIGHUP"), time.monotonic()
    primary.configure({"misspelled": 1})
    standby.stop()
    primary.query("INSERT INTO t VALUES (1)")
    standby.start()
    time.sleep(QUIET_SECONDS)
    primary.query("INSERT INTO t VALUES (2)")
    await_status(witness, "NOT failover_safe")
    assert primary.log_text().count("received SIGHUP") - reloads < time.monotonic() - began
    file.write_text(intact)
    await_status(witness, "failover_safe")
    assert primary.scalar("SELECT sync_state FROM pg_stat_replication") == "sync"


@pytest.mark.slow
@pytest.mark.parametrize("duplicates", [0, 18])
def test_archive_has_no_gap(archive, start, duplicates):
    """The old primary never returns, and the standby has had reason to recycle the WAL."""
    primary, standby, witness = start(**archive.config, wal_keep_size=0)
    archive.back_up(primary)
    archive.catch_up(primary)
    await_true(standby, "SELECT count(*) = 1 FROM pg_replication_slots")
    with archive.outage():
        names = []
        for number in range(duplicates + 2):
            primary.query("INSERT INTO t VALUES (%s)", (number,))
            names.append(switch_wal(primary))
        primary.query("CHECKPOINT")
        primary.wait_for_replay(standby)
        standby.query("CHECKPOINT")
        await_status(witness, "failover_safe")
        primary.crash()
    for name in names[:duplicates]:
        shutil.copyfile(primary.data / "pg_wal" / name, archive.root / name)
    await_primary(standby)
    standby.query("INSERT INTO t VALUES (-1)")
    archive.catch_up(standby)
    if duplicates:
        await_warning(standby, names[0])
    assert not standby.query("SELECT FROM pg_replication_slots WHERE slot_name = 'orochi_archive'")
    assert count_restored_rows(archive, standby, witness) == str(duplicates + 3)


@pytest.mark.slow
def test_restore_across_a_crash_with_a_prepared_transaction(archive, start):
    primary, standby, witness = start(**archive.config, **{"orochi.failover_timeout": "60s"})
    archive.back_up(primary)
    primary.query("BEGIN; INSERT INTO t VALUES (1); PREPARE TRANSACTION 'pending'")
    primary.crash()
    await_primary(primary.start())
    primary.query("COMMIT PREPARED 'pending'")
    await_status(witness, "failover_safe AND reachable")
    witness.query("SELECT orochi.switchover(1)")
    await_exit(primary)
    archive.catch_up(standby)
    assert count_restored_rows(archive, standby, witness) == "1"


@pytest.mark.slow
def test_logical_slots(start, installation):
    primary, standby, witness = start()
    changes = "SELECT data FROM pg_logical_slot_get_changes('kept', NULL, NULL) WHERE data LIKE 'table public.t:%'"
    primary.query("SELECT pg_create_logical_replication_slot('lost', 'test_decoding')")
    if installation.major >= 17:
        primary.query("SELECT pg_create_logical_replication_slot('kept', 'test_decoding', failover => true)")

        def is_synchronized():
            primary.query("SELECT pg_log_standby_snapshot()")
            primary.query(changes)
            return standby.query("SELECT FROM pg_replication_slots WHERE synced AND NOT temporary")
        process.wait_until(is_synchronized, 90, "the standby has the slot", 0.3)
        assert primary.scalar("SHOW synchronized_standby_slots") == "orochi_3"
    await_warning(witness, "slots: lost.")
    primary.query("INSERT INTO t VALUES (7)")
    assert "lost." in attempt(primary, "SELECT orochi.switchover(1)").detail
    witness.query("SET orochi.preserve_logical_slots = off; SELECT orochi.switchover(1)")
    await_primary(standby)
    if installation.major >= 17:
        assert standby.scalar(changes) == "table public.t: INSERT: id[integer]:7"


@pytest.mark.slow
def test_pause_and_nofailover(start):
    primary, standby, witness = start()
    primary.query("CREATE ROLE app")
    for call in ("pause_failover()", "resume_failover()", "restart_server()", "switchover(1, 3)"):
        assert attempt(primary, f"SET ROLE app; SELECT orochi.{call}").error[0] == "42501"
    standby.query("SELECT orochi.pause_failover()")
    await_status(witness, "NOT failover_safe AND orochi.failover_paused()")
    primary.query("SELECT orochi.restart_server()")
    await_exit(primary)
    time.sleep(QUIET_SECONDS)
    configure(standby, {"orochi.nofailover": "on"})
    await_warning(witness, "nofailover")
    assert "nofailover" in attempt(witness, "SELECT orochi.switchover(1)").detail
    witness.query("SELECT orochi.resume_failover()")
    time.sleep(QUIET_SECONDS)
    await_status(witness, "epoch = 0")
    configure(standby, {"orochi.nofailover": "off"})
    await_primary(standby)


@pytest.mark.slow
def test_switchover_target(start, copies):
    primary, standby, witness = start()
    copies.append(second := Server(primary.installation, {"orochi.machine": "d"}, name="d"))
    create_standby(primary, second).start()
    await_true(witness, "SELECT count(*) = 4 FROM orochi.replication_status() WHERE detail IS NULL")
    assert attempt(witness, "SELECT orochi.switchover(1, 2)").error[0] == "42704"
    primary.query("INSERT INTO t VALUES (1)")
    witness.query("SELECT orochi.switchover(1, 4)")
    await_primary(second)
    assert second.query("TABLE t") == [("1",)] and standby.scalar("SELECT pg_is_in_recovery()") == "t"


@pytest.mark.slow
def test_standby_asks_for_its_repair(start):
    primary, standby, witness = start(wal_keep_size=0)
    standby.stop()
    supervised_start(standby)
    await_status(witness, "failover_safe")
    with frozen(standby):
        primary.query("SELECT pg_terminate_backend(pid) FROM pg_stat_replication")
        configure(primary, {"max_slot_wal_keep_size": 0})
        while primary.scalar("SELECT wal_status FROM pg_replication_slots") != "lost":
            primary.psql("INSERT INTO t VALUES (1); SELECT pg_switch_wal(); CHECKPOINT")
        configure(primary, {"max_slot_wal_keep_size": "1GB"})
    await_exit(standby)
    assert "copying all data" in supervised_start(standby)
    await_status(witness, "failover_safe")

    configure(standby, {"orochi.failover_timeout": "1h"})
    primary.configure({"max_connections": 120})
    primary.restart()
    await_exit(standby)
    supervised_start(standby)
    await_status(witness, "failover_safe")
    assert standby.scalar("SHOW max_connections") == "120"
