"""CPU per transaction of a three-node cluster with 200 clients, relative to 50.

    make bench NAME=many-clients SIZE=full

The clients run pgbench's prepared transactions, spread over the nodes, with the default `max_connections`. Exits with 1 if a client gets
an error, or at full size if a ratio misses its bar.
"""

import argparse
import re
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass

from benches.cluster.cluster_speed import CONFIG, TABLES, WORKLOADS
from benches.cluster.scale_out import cpu_seconds
from harness import scratch, settings
from harness.cluster import Cluster
from harness.server import Server

FEW, MANY = 50, 200
MAX_RATIO = 1.5
PERCENTILES = {"median": 0.5, "p99": 0.99, "p99.9": 0.999, "max": 1}


@dataclass
class Run:
    cpu_ms: float
    transactions: int
    #: Including those between nodes.
    connections: int
    errors: list[str]
    #: Of all transactions, in ascending order.
    latencies_ms: list[float]

    def __str__(self) -> str:
        times = self.latencies_ms or [0]
        latency = ", ".join(f"{name} {times[int(rank * (len(times) - 1))]:.0f}" for name, rank in PERCENTILES.items())
        return (f"{self.cpu_ms:.3f} ms of CPU each for {self.transactions} transactions, {self.connections} connections, {len(self.errors)} errors; "
                f"latency in ms: mean {sum(times) / len(times):.0f}, {latency}")


def pgbench(server: Server, *options: object) -> tuple[int, list[str]]:
    """The number of transactions, and the errors."""
    done = server.run("pgbench", *options, "-h", "127.0.0.1", "-p", server.port, "-U", "postgres", "postgres", check=False)
    output = done.stdout + (done.stderr or "")
    errors = re.findall(r"pgbench: error: .*|number of failed transactions: [1-9].*", output)
    return sum(map(int, re.findall(r"actually processed: (\d+)", output))), errors or ([output] if done.returncode else [])


def take_latencies(server: Server) -> Iterator[float]:
    for log in server.root.glob("latency.*"):
        yield from (int(microseconds) / 1000 for microseconds in re.findall(r"^\d+ \d+ (\d+) ", log.read_text(), re.M))
        log.unlink()


def measure(servers: list[Server], clients: int, options: tuple[str, ...], seconds: int) -> Run:
    def connections() -> int:
        return sum(int(server.scalar("SELECT sum(sessions) FROM pg_stat_database")) for server in servers)

    def run(index: int) -> tuple[int, list[str]]:
        return pgbench(servers[index], "-n", "-M", "prepared", "-c", len(range(index, clients, len(servers))), "-T", seconds,
                       "--log", "--log-prefix", servers[index].root / "latency", *options)

    for server in servers:
        server.query("VACUUM ANALYZE")
        server.query("CHECKPOINT")
    opened, used = connections(), sum(map(cpu_seconds, servers))
    with ThreadPoolExecutor(len(servers)) as pool:
        results = list(pool.map(run, range(len(servers))))
    used, transactions = sum(map(cpu_seconds, servers)) - used, sum(count for count, _ in results)
    return Run(1000 * used / max(transactions, 1), transactions, connections() - opened, [error for _, errors in results for error in errors],
               sorted(latency for server in servers for latency in take_latencies(server)))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--scale", type=int, default=settings.size(1, 50), help="of pgbench")
    parser.add_argument("--seconds", type=int, default=settings.size(5, 90), help="per workload and number of clients")
    parser.add_argument("--max-connections", default=CONFIG["max_connections"])
    parser.add_argument("--only", nargs="+", choices=WORKLOADS, default=list(WORKLOADS))
    arguments = parser.parse_args()
    limits = dict.fromkeys(("max_connections", "max_prepared_transactions"), arguments.max_connections)
    cluster, failed = Cluster(scratch.installation(), config=CONFIG | limits), False
    try:
        cluster.start()
        if errors := pgbench(cluster.servers[0], "-i", "-q", "-s", arguments.scale)[1]:
            sys.exit(errors[0])
        for table, column in TABLES:
            cluster.query("SELECT orochi.create_distributed_table(%s, %s)", (table, column))
        for name in arguments.only:
            few, many = (measure(cluster.servers, clients, WORKLOADS[name][0], arguments.seconds) for clients in (FEW, MANY))
            ratio, errors = many.cpu_ms / few.cpu_ms, few.errors + many.errors
            failed |= bool(errors) or (ratio > MAX_RATIO and settings.SIZE == "full")
            print(f"{name}: {ratio:.2f}, bar: at most {MAX_RATIO}{'   MISSED' if errors or ratio > MAX_RATIO else ''}",
                  f"{FEW} clients: {few}", f"{MANY} clients: {many}", *errors[:3], sep="\n  ", flush=True)
    finally:
        cluster.destroy()
    sys.exit(failed)


if __name__ == "__main__":
    main()
