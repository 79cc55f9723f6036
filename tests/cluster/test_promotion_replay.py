"""A standby serves as the primary only after it has replayed every acknowledged commit."""

from contextlib import closing

import pytest

from harness import settings
from harness.machines import control
from harness.session import perform
from harness.trio import attempt, await_status, await_true, configure, create_trio, start_standby

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension")

TIMEOUT = "orochi.failover_timeout"


def commit_rows(primary):
    primary.query("SELECT pg_create_restore_point('early')")
    primary.query("INSERT INTO t SELECT generate_series(1, 100)")


def await_serving(server):
    await_true(server, "WITH written AS (UPDATE t SET id = id) SELECT true")
    assert server.scalar("SELECT count(*) FROM t") == "100"


def restart_intact(primary):
    assert not control(primary, "prestart").stderr
    primary.configure({TIMEOUT: "3s"})
    await_serving(primary.start())


@pytest.fixture(name="trio")
def primary_standby_and_witness(installation, copies):
    """With the long timeout, the standby stays in sync during a restart, and Raft's promotion waits for the lease."""
    trio = create_trio(installation, copies, {TIMEOUT: "1h", "bgwriter_lru_maxpages": 0, "checkpoint_timeout": "1h"})
    configure(trio[2], {TIMEOUT: "2s"})
    return trio


def lose_primary(primary, standby, witness):
    """Returns when the failover timeout has passed on both survivors."""
    primary.crash()
    configure(standby, {TIMEOUT: "1s"})
    await_true(witness, f"SELECT NOT reachable FROM orochi.replication_status() WHERE port = {primary.port}")


@pytest.mark.slow
def test_obstacles_are_reported_and_prevent_promotion(trio):
    primary, standby, witness = start_standby(trio)

    def check(text):
        await_status(witness, f"NOT failover_safe AND detail LIKE '%{text}%'")
        refusal = attempt(witness, "SELECT orochi.switchover(1)")
        assert refusal.error[0] == "55000" and text in refusal.detail

    standby.query("SELECT pg_wal_replay_pause()")
    check("paused")
    standby.query("SELECT pg_wal_replay_resume()")
    configure(standby, {"recovery_min_apply_delay": "1h"})
    check("delayed")
    configure(standby, {"recovery_min_apply_delay": 0})
    await_status(witness, "failover_safe")
    primary.configure({"max_connections": 101})
    primary.restart()
    check("lower than")
    standby.configure({"max_connections": 101, "recovery_target_name": "early"})
    standby.restart()
    check("recovery target")
    await_true(primary, "SELECT count(*) = 0 FROM t")
    commit_rows(primary)
    lose_primary(*trio)
    restart_intact(primary)
    await_status(primary, "epoch = 0")


@pytest.mark.slow
def test_failover_finishes_paused_and_delayed_replay(trio):
    configure(trio[0], {TIMEOUT: "6s"})
    primary, standby, witness = start_standby(trio)
    # In this order, because replay does not act on a pause request while it delays a commit.
    standby.query("SELECT pg_wal_replay_pause()")
    await_status(witness, "detail LIKE '%paused%'")
    configure(standby, {"recovery_min_apply_delay": "1h"})
    commit_rows(primary)
    # The WAL writer flushes only full pages of this record, so the standby probably gets a part of it.
    with closing(primary.connect()) as session:
        (end,), = perform(session, "BEGIN; SELECT pg_logical_emit_message(true, 'test', repeat('x', 50000))").rows
        await_true(standby, f"SELECT pg_last_wal_receive_lsn() >= '{end}'::pg_lsn - 8192")
        lose_primary(*trio)
    await_serving(standby)


@pytest.mark.slow
def test_damaged_wal_prevents_failover(trio):
    primary, standby, witness = start_standby(trio)
    standby.query("SELECT pg_wal_replay_pause()")
    await_status(witness, "detail LIKE '%paused%'")
    (name, offset), = primary.query("SELECT * FROM pg_walfile_name_offset(pg_create_restore_point('damaged') - 8)")
    commit_rows(primary)
    primary.crash()
    await_status(standby, "NOT reachable")
    standby.crash()
    with open(standby.data / "pg_wal" / name, "r+b") as segment:
        segment.seek(int(offset))
        segment.write(b"damaged!")
    standby.configure({TIMEOUT: "1s"})
    standby.start()
    await_true(witness, "SELECT count(*) > 0 FROM orochi.health() WHERE detail LIKE '%stopped before the end%'")
    # Otherwise the standby could fetch the intact WAL before the primary's first heartbeat, and rightly take over.
    configure(standby, {TIMEOUT: "1h"})
    restart_intact(primary)
    await_status(primary, "failover_safe AND epoch = 0")


@pytest.mark.slow
@pytest.mark.parametrize("action", ["promote", "pause"])
def test_promoted_standby_hands_the_node_back(trio, action):
    primary, standby, witness = start_standby(trio)
    commit_rows(primary)
    lose_primary(*trio)
    await_status(standby, "is_here")
    standby.crash()
    standby.configure({TIMEOUT: "3s", "recovery_target_name": "early", "recovery_target_action": action})
    standby.start()
    if action == "promote":
        await_status(standby, "epoch = 2")
        assert attempt(standby, "TABLE t").error
    restart_intact(primary)
    standby.stop()
    standby.configure({"recovery_target_name": ""})
    control(standby, "prestart")
    await_true(standby.start(), "SELECT count(*) = 100 FROM t")
    await_status(witness, "failover_safe AND epoch = 2")
