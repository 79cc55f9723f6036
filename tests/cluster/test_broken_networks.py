"""Clients are served again after a machine is cut off, or one link fails."""

import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress

import psycopg2
import pytest

from harness import process, settings
from harness.failover import Workload
from harness.machines import Machines, frozen, stopped
from harness.session import connect, ok
from harness.trio import attempt, await_true, configure, create_trio, start_standby

pytestmark = [pytest.mark.slow, pytest.mark.once, pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension")]

FAILOVER_TIMEOUT = 3
#: In failover timeouts.
MAX_OUTAGE = 10 / 3
#: Links count as steady after this many seconds.
RECOVERY_TIME = 8


@pytest.fixture(name="workload", scope="module")
def ring(installation):
    with Machines(installation, {"orochi.failover_timeout": f"{FAILOVER_TIMEOUT}s", "orochi.failback_delay": "1s"}) as machines:
        workload = Workload(machines, clients=3, pause=0.5)
        machines.add_standbys()
        with workload:
            yield workload
            await_failback(machines)
        assert not workload.anomalies()


def await_failback(machines):
    process.wait_until(lambda: machines.settle() or machines.primaries == machines.servers[:3], 180, "each machine has a primary", 1)
    time.sleep(RECOVERY_TIME)


def outage(workload, fault):
    """The failover timeouts until a connected client of each machine, which has no statement timeout, has written to all nodes."""
    machines = workload.machines

    def serve(server, session):
        dsn = machines.dsn(sorted(machines.servers, key=lambda other: other.machine != server.machine))
        # A local commit waits for the standby; the other statements wait for nodes.
        keys = sorted(workload.key_on.values(), key=lambda key: key != workload.key_on[server.node])
        while True:
            with suppress(psycopg2.OperationalError), closing(connect(dsn) if session.closed else session) as session:
                if all(workload.perform(session, "append", key).outcome == "ok" for key in keys) and workload.perform(session, "sum").outcome == "ok":
                    return time.monotonic()
            time.sleep(0.1)

    await_failback(machines)
    sessions = [connect(machines.dsn([server]) + " connect_timeout=60") for server in machines.primaries]
    for session in sessions:
        ok(session, "SET statement_timeout = 0; TABLE lists")
    with ThreadPoolExecutor() as pool, fault:
        began = time.monotonic()
        seconds = [served - began for served in pool.map(serve, machines.primaries, sessions, timeout=20 * FAILOVER_TIMEOUT)]
    print("served after", *(f"{value:.1f} s" for value in seconds))
    return max(seconds) / FAILOVER_TIMEOUT


@pytest.mark.parametrize("machine", [1, 2, 3])
def test_machine_is_cut_off(workload, machine):
    assert outage(workload, workload.machines.partition(machine)) < MAX_OUTAGE


@pytest.mark.parametrize("fault", ["inbound_partition", "outbound_partition"])
def test_machine_is_cut_off_in_one_direction(workload, fault):
    """An unreachable primary renews its lease until it has noticed the failure."""
    assert outage(workload, getattr(workload.machines, fault)(1)) < MAX_OUTAGE + 1


@pytest.mark.parametrize("links", ["12 21", "23 32", "31 13", "12", "21"])
def test_broken_link(workload, links):
    """With "12", machine 1 cannot connect to machine 2."""
    relays = workload.machines.network.relay_pids
    pids = [pid for source, target in links.split() for pid in relays(source=int(source)) if pid in relays(target=int(target))]
    assert outage(workload, stopped(pids)) < MAX_OUTAGE


def test_commit_of_a_disconnected_client_keeps_waiting(installation, copies):
    primary, standby, witness = start_standby(create_trio(installation, copies, {}))
    configure(standby, {"orochi.failover_timeout": "1h"})
    committer, blocked, idle = (primary.connect() for _ in range(3))
    ok(committer, "BEGIN; LOCK t; INSERT INTO t VALUES (2)")
    (xid,), = ok(committer, "SELECT pg_current_xact_id()")
    with ThreadPoolExecutor() as pool, frozen(standby, witness):
        for waiter in [pool.submit(committer.cursor().execute, "COMMIT"), pool.submit(blocked.cursor().execute, "TABLE t")]:
            assert isinstance(waiter.exception(60), psycopg2.Error)
        assert committer.closed and blocked.closed
        assert attempt(primary, f"SELECT pg_xact_status('{xid}')").rows == [("in progress",)]
    await_true(primary, "SELECT count(*) = 1 FROM t WHERE id = 2")
    assert ok(idle, "SELECT id FROM t WHERE id = 2") == [("2",)]
