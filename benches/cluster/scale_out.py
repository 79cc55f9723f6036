"""The busiest node's CPU time for a fixed amount of work, on clusters of 2, 4 and 8 nodes.

    make bench NAME=scale-out SIZE=full

The nodes share this machine's cores, so elapsed time says nothing. The workloads are pgbench -N with 8 clients, and TPC-H Q1, Q3
and Q6 on columnar tables; all nodes coordinate an equal share. Background processes count. At full size, exits with 1 if a
doubling leaves more than 0.65 of the CPU time.
"""

import argparse
import contextlib
import functools
import itertools
import os
import sys
from collections import defaultdict
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from benches.cluster import bench_cluster
from benches.cluster.cluster_speed import TABLES
from benches.datasets.queries_tpch import queries
from harness import process, scratch, settings
from harness.cluster import Cluster
from harness.server import Server
from harness.session import ok

BAR = 0.65
CLIENTS = 8
CONFIG = {
    "shared_buffers": settings.size("32MB", "512MB"), "work_mem": "64MB", "max_wal_size": "4GB", "checkpoint_timeout": "1h", "wal_level": "replica",
    "jit": "off", "autovacuum": "off", "max_parallel_workers_per_gather": "0", "max_connections": "100", "max_prepared_transactions": "100",
    "orochi.default_shard_count": settings.size(8, 32),
}
#: Runs the work of a number of clients through one node.
Workload = Callable[[Server, int], None]


def cpu_seconds(server: Server) -> float:
    """User and system time of all the server's processes, including those that have ended."""
    def ticks(pid: int) -> int:
        return sum(map(int, Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[11:15]))

    postmaster = server.postmaster.pid
    while True:
        # The time of a child that ends meanwhile moves to the postmaster.
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            own = ticks(postmaster)
            children = sum(map(ticks, process.children(postmaster)))
            if ticks(postmaster) == own:
                return (own + children) / os.sysconf("SC_CLK_TCK")


def run_on_all(servers: list[Server], work: Workload) -> list[float]:
    """Runs `work` through every node at once, and returns the CPU seconds that each used."""
    before = [cpu_seconds(server) for server in servers]
    with ThreadPoolExecutor(len(servers)) as pool:
        list(pool.map(work, servers, itertools.repeat(CLIENTS // len(servers))))
    return [cpu_seconds(server) - start for server, start in zip(servers, before, strict=True)]


def busiest(clusters: list[Cluster], work: Workload, rounds: int) -> dict[int, float]:
    """The busiest node's total CPU seconds, by cluster size. The clusters take turns, because the machine's speed drifts."""
    totals: defaultdict[Server, float] = defaultdict(float)
    for cluster in clusters * rounds:
        for server, seconds in zip(cluster.servers, run_on_all(cluster.servers, work), strict=True):
            totals[server] += seconds
    return {len(cluster.servers): max(totals[server] for server in cluster.servers) for cluster in clusters}


def load(cluster: Cluster, options: argparse.Namespace) -> None:
    first = cluster.servers[0]
    first.run("pgbench", "-i", "-q", "-s", options.pgbench_scale, first.dsn())
    for table in TABLES:
        first.query("SELECT orochi.create_distributed_table(%s, %s)", table)
    first.query("VACUUM ANALYZE")
    bench_cluster.load(cluster.servers, "tpch", options.tpch_scale)


def pgbench(clusters: list[Cluster], options: argparse.Namespace) -> Iterator[tuple[str, dict[int, float]]]:
    def run(server: Server, clients: int) -> None:
        server.run("pgbench", "-n", "-N", "-M", "prepared", "-c", clients, "-t", options.transactions, server.dsn())

    seconds = busiest(clusters, run, options.rounds)
    for cluster in clusters:
        if int(cluster.servers[0].scalar("SELECT count(*) FROM pgbench_history")) != CLIENTS * options.transactions * options.rounds:
            sys.exit("pgbench transactions have failed")
    yield "pgbench -N", seconds


def tpch(clusters: list[Cluster], options: argparse.Namespace) -> Iterator[tuple[str, dict[int, float]]]:
    sessions = {server: server.connect(options={"search_path": "tpch"}) for cluster in clusters for server in cluster.servers}

    def run(sql: str, server: Server, clients: int) -> None:
        for _ in range(clients):
            ok(sessions[server], sql)

    for query in queries(options.tpch_scale):
        if query.title in ("Q1", "Q3", "Q6"):
            # Opens the connections between nodes, and fills the caches.
            for session in sessions.values():
                ok(session, query.sql)
            yield f"TPC-H {query.title}", busiest(clusters, functools.partial(run, query.sql), options.queries * options.rounds)


def main() -> None:
    """Entry point."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--max-nodes", type=int, choices=(4, 8), default=settings.size(4, 8))
    parser.add_argument("--pgbench-scale", type=int, default=settings.size(1, 10))
    parser.add_argument("--transactions", type=int, default=settings.size(50, 2_500), help="per client and round")
    parser.add_argument("--tpch-scale", type=float, default=settings.size(0.01, 1.0))
    parser.add_argument("--queries", type=int, default=settings.size(1, 2), help="runs of each query per client and round")
    parser.add_argument("--rounds", type=int, default=settings.size(1, 3))
    options = parser.parse_args()
    missed = False
    with contextlib.ExitStack() as stack:
        clusters = []
        for size in (size for size in (2, 4, 8) if size <= options.max_nodes):
            cluster = Cluster(scratch.installation(), size=size, config=CONFIG)
            stack.callback(cluster.destroy)
            clusters.append(cluster.start())
        with ThreadPoolExecutor(len(clusters)) as pool:
            list(pool.map(load, clusters, itertools.repeat(options)))
        for name, seconds in itertools.chain(pgbench(clusters, options), tpch(clusters, options)):
            for small, large in itertools.pairwise(seconds):
                ratio = seconds[large] / max(seconds[small], 0.01)
                missed |= ratio > BAR
                print(f"{name}, {small} to {large} nodes: {ratio:.2f} ({seconds[small]:.2f} to {seconds[large]:.2f} CPU seconds), "
                      f"bar: at most {BAR}{'   MISSED' if ratio > BAR else ''}", flush=True)
    sys.exit(missed and settings.SIZE == "full")


if __name__ == "__main__":
    main()
