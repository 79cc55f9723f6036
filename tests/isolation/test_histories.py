"""The history checker finds no anomaly, on a plain server and on a cluster under each nemesis. `pytest -s` shows the statistics."""

import os

import pytest

from harness import distance, settings
from harness.cluster import Cluster
from harness.isolation import nemeses
from harness.isolation.run import CONFIG, Run
from harness.isolation.verdict import during_failures, during_moves, verify
from harness.isolation.workloads import all_workloads
from harness.machines import Machines
from harness.rolling_upgrade import RELEASES, old_machines, upgrade_machines

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension")

#: Commits of all `test_nemesis_*` cases together. Their shares add up to 1.
TRANSACTIONS = int(os.environ.get("OROCHI_TRANSACTIONS") or settings.size(15_000, 200_000))


@pytest.fixture
def nodes(installation):
    """A cluster that is not started."""
    with Cluster(installation, config=CONFIG, network=distance.Network()) as cluster:
        yield cluster


def run_on_cluster(cluster, *access_methods):
    return Run([server.dsn() for server in cluster.start().servers], all_workloads(*access_methods))


def run_on_machines(machines, *access_methods, **options):
    dsns = [machines.dsn([server for server in machines.servers if server.node == node]) for node in (1, 2, 3)]
    return Run(dsns, all_workloads(*access_methods), **options)


@pytest.mark.slow
@pytest.mark.parametrize("access_method", ["heap", "columnar"])
def test_one_server(make_server, access_method):
    """With heap tables, this is PostgreSQL without the extension, so a finding is a fault of the checker."""
    server = make_server(config=CONFIG, preload="" if access_method == "heap" else "orochi")
    if access_method != "heap":
        server.query("CREATE EXTENSION orochi")
    with Run([server.dsn()], all_workloads(access_method)) as run:
        run.await_commits(TRANSACTIONS * 0.2)
    verify(run)


def test_one_distant_node(nodes):
    run = run_on_cluster(nodes, "columnar", "heap")
    nodes.network.set_distance(3, 30)
    with run:
        run.await_commits(1000)
    verify(run)


@pytest.mark.slow
@pytest.mark.parametrize(("access_method", "share"), [("heap", 0.35), ("columnar", 0.2)], ids=["heap", "columnar"])
def test_nemesis_delays(nodes, access_method, share):
    run = run_on_cluster(nodes, access_method)
    with nemeses.changing_delays(nodes.network), run:
        run.await_commits(TRANSACTIONS * share)
    verify(run)


@pytest.mark.slow
def test_nemesis_clocks_and_slow_flushes(nodes):
    clocks = nemeses.skew_clocks(nodes.servers)
    nodes.servers[1].config |= distance.slow_flushes(5)
    run = run_on_cluster(nodes, "heap", "columnar")
    with nemeses.changing_delays(nodes.network), run:
        nemeses.disturb(run, nemeses.clock_steps(run, clocks), settings.size(6, 60), TRANSACTIONS * 0.2)
    verify(run)


@pytest.mark.slow
def test_nemesis_shard_moves(nodes):
    run = run_on_cluster(nodes, "columnar", "heap")
    with nemeses.changing_delays(nodes.network), run:
        nemeses.disturb(run, nemeses.shard_moves(run), settings.size(2, 6), TRANSACTIONS * 0.15)
    verify(run, during_moves)


@pytest.mark.slow
def test_nemesis_failovers_and_partitions(installation):
    faults = settings.size(("kill", "partition"), ("kill", "partition", "kill", "partition"))
    machines = Machines(installation, {**CONFIG, "orochi.failback_delay": "-1"})
    nemeses.skew_clocks(machines.servers)
    with machines:
        run = run_on_machines(machines, "heap", "columnar")
        machines.add_standbys()
        with nemeses.changing_delays(machines.network), run:
            nemeses.disturb(run, nemeses.machine_failures(run, machines, faults), len(faults), TRANSACTIONS * 0.1)
        verify(run, during_failures)


@pytest.mark.slow
@pytest.mark.parametrize("nemesis", ["delays", "moves", "failovers"])
def test_standby_reads(installation, nemesis):
    with Machines(installation, {**CONFIG, "orochi.failback_delay": "-1", "orochi.standby_reads": "on"}) as machines:
        run = run_on_machines(machines, "heap", "columnar")
        machines.add_standbys()
        with nemeses.changing_delays(machines.network), run:
            if nemesis == "delays":
                run.await_commits(TRANSACTIONS * 0.1)
            else:
                steps = nemeses.shard_moves(run) if nemesis == "moves" else nemeses.machine_failures(run, machines, ("kill", "partition"))
                nemeses.disturb(run, steps, settings.size(2, 4), TRANSACTIONS * 0.1)
        verify(run, *{"delays": [], "moves": [during_moves], "failovers": [during_failures]}[nemesis])
        reads = sum(int(server.scalar("SELECT value FROM orochi.metrics() WHERE name = 'standby_reads_total'")) for server in machines.primaries)
        print(f"{reads} reads on standbys")
        assert reads > 20


@pytest.mark.slow
@pytest.mark.old_release(RELEASES[0])
def test_rolling_upgrade(installation):
    """No write is lost while the versions are mixed, and all guarantees hold afterwards, also in sessions that stay connected."""
    with old_machines(installation, config=CONFIG, relayed=True) as machines:
        with run_on_machines(machines, "heap", "columnar", pause=0.5) as run:
            upgrade_machines(machines, installation)
            upgraded_at, run.pause = run.clock(), 0
            run.log("the upgrade is complete")
            run.reset_progress()
            with nemeses.changing_delays(machines.network):
                run.await_commits(TRANSACTIONS * 0.05)
        verify(run, since=upgraded_at)
