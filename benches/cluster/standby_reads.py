"""TPC-H on three nodes with standbys, with orochi.standby_reads off and on.

    make bench NAME=standby-reads ARGS='[--scale N] [--rounds N]'

Measures the CPU time of all processes of each server, including background work, which dominates at small scales and is shown as "idle".
Exits with 1 if a result differs, or if the primaries of the other nodes still use 15% of their former CPU time.
"""

import argparse
import sys
import time
from collections import defaultdict

from benches.cluster.bench_cluster import load
from benches.cluster.scale_out import cpu_seconds
from benches.common import race, results
from benches.common.racers import PARALLEL, Postgres
from benches.datasets.queries_tpch import queries
from harness import scratch, settings
from harness.machines import Machines

LIMIT = 0.15
TIMEOUT_SECONDS = 600
CONFIG = {**race.CONFIG, "shared_buffers": "512MB", "wal_level": "replica", "max_wal_size": "1GB"}
IDLE_SECONDS = 10
MODES = ("off", "on")


def measure(machines: Machines, scale: float, rounds: int) -> list[str]:
    """Prints the figures, and returns what has failed. A first round fills the caches, and is not measured."""
    coordinator, workload = machines.primaries[0], queries(scale)
    groups = {"coordinator": [coordinator], "other primaries": machines.primaries[1:], "standbys": machines.servers[3:]}
    sessions = {mode: Postgres(mode, coordinator, "tpch", {**PARALLEL, "orochi.standby_reads": mode}) for mode in MODES}

    def clocks() -> dict[str, float]:
        return {**{f"CPU of {name}": sum(map(cpu_seconds, servers)) for name, servers in groups.items()}, "elapsed": time.monotonic()}

    seconds: dict[tuple[str, str], float] = defaultdict(float)
    failures = []
    for turn in range(rounds + 1):
        found = {}
        for mode, session in sessions.items():
            before = clocks()
            found[mode] = [session.run(query, TIMEOUT_SECONDS)[1] for query in workload]
            for name, after in clocks().items():
                seconds[name, mode] += (after - before[name]) / rounds if turn else 0
        for query, off, on in zip(workload, found["off"], found["on"], strict=True):
            if difference := results.difference(off, on, query.ordered):
                failures.append(f"{query.title}: {difference}")
    before = clocks()
    time.sleep(IDLE_SECONDS)
    print(f"{'seconds per round':24}{'off':>10}{'on':>10}{'idle':>10}")
    for name, after in clocks().items():
        seconds[name, "idle"] = after - before[name]
        print(f"{name:24}" + "".join(f"{seconds[name, mode]:10.2f}" for mode in (*MODES, "idle")))
    for name, value in coordinator.query("SELECT name, value FROM orochi.metrics() WHERE name ~ '^standby_read'"):
        print(f"{name}: {value}")
    share = seconds["CPU of other primaries", "on"] / seconds["CPU of other primaries", "off"]
    print(f"{len(failures)} results differ; other primaries use {share:.1%} of their former CPU time (limit {LIMIT:.0%})")
    return failures if share < LIMIT else [*failures, "the other primaries use too much CPU time"]


def main() -> None:
    """Entry point."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--scale", type=float, default=settings.size(0.3, 1.0), help="TPC-H scale factor")
    parser.add_argument("--rounds", type=int, default=3, help="measured runs of all queries with each value of the setting")
    arguments = parser.parse_args()
    with Machines(scratch.installation(), CONFIG, relayed=False) as machines:
        load(machines.primaries, "tpch", arguments.scale)
        machines.add_standbys()
        machines.query("SELECT orochi.pause_failover()")
        failures = measure(machines, arguments.scale, arguments.rounds)
    if failures:
        sys.exit("\n".join(failures))


if __name__ == "__main__":
    main()
