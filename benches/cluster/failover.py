"""Failover, switchover and the cost of synchronous standbys, on three machines that share this one.

    make bench NAME=failover SIZE=full                   total and partial failures under 8 clients, CPU overload, and a restore from the archives
    make bench NAME=failover SIZE=full ARGS=switchover   rolling restarts of all servers under 8 clients
    make bench NAME=failover SIZE=full ARGS=cost         pgbench with and without standbys

Exits with 1 if the history has an anomaly or, at full size, if a time exceeds its limit.
"""

import argparse
import itertools
import os
import random
import statistics
import sys
from collections import Counter, defaultdict
from concurrent.futures import ThreadPoolExecutor

from benches.cluster.cluster_speed import CONFIG, TABLES, WORKLOADS, pgbench
from benches.common import figures
from harness import scratch, settings
from harness.failover import FAULTS, Workload
from harness.machines import Machines
from harness.partial_failures import PARTIAL_FAULTS, VOLUME_FAULTS, FragileMachines, isolate_mounts

#: Seconds until all shards take writes: the limits for the median and the maximum.
LIMITS = {"lost machine": (5, 10), "switchover": (2, 2)} | dict.fromkeys(PARTIAL_FAULTS, (15, 15))
NO_FAILBACK = {"orochi.failback_delay": "-1"}
#: Busy processes per CPU during the overload.
OVERLOAD = 16


def report(workload: Workload, times: dict[str, list[float]]) -> bool:
    """Whether all limits were met. Exits if the history has an anomaly."""
    anomalies, is_fast = workload.anomalies(), True
    clones = sum(server.log_text().count("copying all data") for server in workload.machines.servers)
    print("operations:", dict(Counter(f"{operation.outcome} {operation.error or ''}".strip() for operation in workload.history)))
    for kind, seconds in times.items():
        median, worst = statistics.median(seconds), max(seconds)
        print(f"{kind}, {len(seconds)} times: all shards took writes after {median:.2f} s at the median and {worst:.2f} s at worst; limits {LIMITS[kind]}")
        figures.record(f"{kind}, median", median)
        figures.record(f"{kind}, longest", worst)
        is_fast &= median <= LIMITS[kind][0] and worst <= LIMITS[kind][1]
    print(f"{clones} rejoins needed a full copy; {len(anomalies)} anomalies", *anomalies[:20], sep="\n", flush=True)
    if anomalies:
        sys.exit(1)
    return settings.SIZE != "full" or is_fast


def overload(machines: Machines, seconds: int) -> bool:
    """Keeps all CPUs busy with queries, and returns whether every node kept its primary."""
    epochs = "SELECT sum(epoch) FROM orochi.replication_status() WHERE role = 'primary'"
    spin = f"DO $$ BEGIN WHILE clock_timestamp() < now() + interval '{seconds} s' LOOP END LOOP; END $$"
    before, count = int(machines.query(epochs)[0][0]), min(OVERLOAD * len(os.sched_getaffinity(0)), 150)
    with ThreadPoolExecutor(count) as pool:
        list(pool.map(lambda number: machines.primaries[number % 3].query(spin), range(count)))
    load = os.getloadavg()[0]
    machines.settle()
    failovers = int(machines.query(epochs)[0][0]) - before
    print(f"{failovers} failovers in {seconds} s with {count} busy sessions; load average {load:.0f}", flush=True)
    return not failovers


def failover(rounds: int, faults: list[str], overload_seconds: int) -> bool:
    choices, times, has_volumes = random.Random(settings.SEED), defaultdict(list), isolate_mounts()
    print(f"seed {settings.SEED}")
    if not has_volumes:
        print("skipping full volumes, which only root can mount")
        faults = [fault for fault in faults if fault not in VOLUME_FAULTS]
    with scratch.directory("archives") as archives, FragileMachines(scratch.installation(), NO_FAILBACK, archives, has_volumes) as machines:
        workload = Workload(machines)
        machines.add_standbys()
        with workload:
            for number, fault in zip(range(rounds), itertools.cycle(faults)):
                node = choices.randint(1, 3)
                seconds = workload.fail(fault, node)
                times["lost machine" if fault in FAULTS else fault].append(seconds)
                print(f"round {number + 1}: {fault} of machine {machines.primaries[node - 1].machine}, {seconds:.2f} s", flush=True)
                with workload.throttled():
                    machines.settle()
            is_stable = not overload_seconds or overload(machines, overload_seconds)
        is_met = report(workload, times)
        machines.restore()
        anomalies = workload.anomalies()
        print(f"{len(anomalies)} anomalies after a restore from the archives", *anomalies[:20], sep="\n")
    if anomalies:
        sys.exit(1)
    return is_met and is_stable


def switchover(rounds: int) -> bool:
    with Machines(scratch.installation(), NO_FAILBACK) as machines:
        workload = Workload(machines)
        machines.add_standbys()
        with workload:
            times = [seconds for _ in range(rounds) for seconds in workload.rolling_restart()]
        return report(workload, {"switchover": times})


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
    faults = [*FAULTS, *PARTIAL_FAULTS]
    rounds = {"failover": settings.size(len(faults), 60), "switchover": settings.size(1, 3), "cost": settings.size(1, 4)}
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("kind", choices=rounds, nargs="?", default="failover")
    parser.add_argument("--rounds", type=int)
    parser.add_argument("--faults", nargs="+", choices=faults, default=faults)
    parser.add_argument("--overload", type=int, default=settings.size(10, 600), metavar="SECONDS")
    arguments = parser.parse_args()
    count = arguments.rounds or rounds[arguments.kind]
    if arguments.kind == "cost":
        cost(count)
    else:
        is_met = switchover(count) if arguments.kind == "switchover" else failover(count, arguments.faults, arguments.overload)
        figures.save(arguments, not is_met)
        sys.exit(not is_met)


if __name__ == "__main__":
    main()
