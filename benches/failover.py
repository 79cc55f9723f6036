"""Failover, switchover and the cost of synchronous standbys, on three machines that share this one.

    make failover SIZE=full        rounds of kill -9, SIGSTOP and network partition under 8 clients
    make switchover SIZE=full      rolling restarts of all servers under 8 clients
    make bench-standby SIZE=full   pgbench with and without standbys

Exits with 1 if the history has an anomaly or, at full size, if a time exceeds its limit.
"""

import argparse
import random
import statistics
import sys
from collections import Counter
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parents[1] / "tests"))
from cluster_speed import CONFIG, TABLES, WORKLOADS, pgbench  # noqa: E402
from harness import scratch, settings  # noqa: E402
from harness.failover import FAULTS, Workload  # noqa: E402
from harness.machines import Machines  # noqa: E402

#: Seconds until all shards take writes: the limits for the median and the maximum.
LIMITS = {"failover": (5, 10), "switchover": (2, 2)}


def disturb(kind: str, rounds: int) -> bool:
    """Whether all limits were met."""
    choices, times = random.Random(settings.SEED), []
    print(f"seed {settings.SEED}")
    with Machines(scratch.installation(), {"orochi.failback_delay": "-1"}) as machines:
        workload = Workload(machines)
        machines.add_standbys()
        with workload:
            for number in range(rounds):
                if kind == "switchover":
                    times += workload.rolling_restart()
                    continue
                fault, node = FAULTS[number % len(FAULTS)], choices.randint(1, 3)
                times.append(workload.fail(fault, node))
                print(f"round {number + 1}: {fault} of machine {machines.primaries[node - 1].machine}, {times[-1]:.2f} s", flush=True)
                machines.settle()
        anomalies = workload.anomalies()
        clones = sum(server.log_text().count("copying all data") for server in machines.servers)
        median, worst = statistics.median(times), max(times)
        print("operations:", dict(Counter(f"{operation.outcome} {operation.error or ''}".strip() for operation in workload.history)))
        print(f"{len(times)} times, all shards took writes after {median:.2f} s at the median and {worst:.2f} s at worst; limits {LIMITS[kind]}")
        print(f"{clones} rejoins needed a full copy; {len(anomalies)} anomalies", *anomalies[:20], sep="\n")
    return not anomalies and (settings.SIZE != "full" or median <= LIMITS[kind][0] and worst <= LIMITS[kind][1])


def cost(rounds: int) -> None:
    """Two clusters take turns."""
    installation, config = scratch.installation(), {**CONFIG, "shared_buffers": "256MB", "orochi.failover_timeout": "30s"}
    with Machines(installation, config, relayed=False) as without, Machines(installation, config, relayed=False) as replicated:
        for side in without, replicated:
            for server in side.primaries:
                (server.data / "pg_hba.conf").write_text("host all,replication all 127.0.0.0/8 trust\n")
                server.reload()
            side.primaries[0].run("pgbench", "-i", "-q", "-s", settings.size(1, 10), side.primaries[0].dsn())
            for table, column in TABLES:
                side.query("SELECT orochi.create_distributed_table(%s, %s)", (table, column))
            side.query("VACUUM ANALYZE")
        replicated.add_standbys()
        for name, (options, _) in WORKLOADS.items():
            turns = [[pgbench([*side.primaries], options, settings.size(1, 5)) for side in (without, replicated)] for _ in range(rounds)]
            plain, synchronous = map(statistics.mean, zip(*turns, strict=True))
            print(f"pgbench, {name}: {synchronous:.0f}/s with synchronous standbys, {plain:.0f}/s without: {synchronous / plain:.2f}", flush=True)


def main() -> None:
    rounds = {"failover": settings.size(3, 60), "switchover": settings.size(1, 3), "cost": settings.size(1, 4)}
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("kind", choices=rounds)
    parser.add_argument("--rounds", type=int)
    arguments = parser.parse_args()
    count = arguments.rounds or rounds[arguments.kind]
    if arguments.kind == "cost":
        cost(count)
    elif not disturb(arguments.kind, count):
        sys.exit(1)


if __name__ == "__main__":
    main()
