"""Disturbances during a run. Each is a generator that causes one per step, and leaves the cluster healthy."""

import itertools
import random
import threading
from contextlib import contextmanager, suppress

import psycopg2

from .. import process, settings
from ..clock import Clock

MAX_DELAY_MS = 30
_SKEWS_SECONDS = (-3600, -2, -0.05, 0.05, 2, 3600)


def disturb(run, nemesis, steps, transactions):
    """Spreads the steps over that many commits. However long a step takes, some commits follow it."""
    interval = transactions / (steps + 1)
    run.await_commits(interval)
    for step, _ in enumerate(itertools.islice(nemesis, steps), 2):
        run.await_commits(max(step * interval, run.commits() + interval / 4))


@contextmanager
def changing_delays(network):
    """Gives the links new delays every second, in the background."""
    choices, stopping = random.Random(f"{settings.SEED} delays"), threading.Event()

    def change():
        while not stopping.wait(1):
            network.shuffle_delays(choices.choice((0, 3, 10, MAX_DELAY_MS, MAX_DELAY_MS)))

    network.shuffle_delays(MAX_DELAY_MS)
    thread = threading.Thread(target=change)
    thread.start()
    try:
        yield
    finally:
        stopping.set()
        thread.join()
        network.set_delays({})


def skew_clocks(servers):
    """Gives each server a different clock. Call it before they start."""
    skews = random.Random(f"{settings.SEED} skews").sample(_SKEWS_SECONDS, len(servers))
    print("seconds ahead:", {server.name: skew for server, skew in zip(servers, skews, strict=True)})
    return [(server, Clock(server, skew), skew) for server, skew in zip(servers, skews, strict=True)]


def clock_steps(run, clocks):
    """Steps forward and back. They are small, because PostgreSQL's own timeouts follow the wall clock."""
    choices = random.Random(f"{settings.SEED} clock steps")
    for server, clock, skew in itertools.cycle(clocks):
        clock.set(ahead := skew + choices.uniform(-2, 2))
        run.log(f"the clock of {server.name} is {ahead:.3f} s ahead")
        yield


def shard_moves(run):
    """Moves each shard of the co-located tables in turn to the next node, so they always span two or three nodes."""
    table = next(iter(run.workloads[0].distribution))
    while True:
        for shard, node in run.query(f"SELECT shard, node FROM orochi.shards WHERE table_name = '{table}'::regclass ORDER BY shard"):
            target = node % len(run.dsns) + 1
            run.log(f"moving shard {shard} from node {node} to node {target}")
            run.query(f"SELECT orochi.move_shard('{table}', {shard}, {target})")
            run.log("moved")
            yield


def machine_failures(run, machines, faults):
    """Applies the named methods of Machines to the primary of each node in turn, until its standby has taken over and served clients."""
    for node, fault in zip(itertools.cycle((1, 2, 3)), itertools.cycle(faults)):
        machine = machines.primaries[node - 1].machine
        standby, = (server for server in machines.servers if server.node == node and server.machine != machine)
        run.log(f"{fault} of machine {machine}, with the primary of node {node}")
        with getattr(machines, fault)(machine):
            process.wait_until(lambda standby=standby: _is_primary(standby), 120, f"node {node} fails over", 0.3)
            run.log(f"{standby.name} at port {standby.port} is promoted")
            goal = run.commits() + 200
            # All clients may be waiting for the failed machine.
            with suppress(TimeoutError):
                process.wait_until(lambda goal=goal: run.commits() > goal, 5, "clients use the new primary")
        run.log(f"machine {machine} is back")
        machines.settle()
        yield


def _is_primary(server):
    with suppress(psycopg2.Error):
        return server.scalar("SELECT pg_is_in_recovery()") == "f"
