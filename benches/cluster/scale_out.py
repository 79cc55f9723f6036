"""The busiest node's CPU time for a fixed amount of work, on clusters of 2, 4 and 8 nodes.

    make scale-out SIZE=full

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
from collections.abc import Callable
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


def busiest(servers: list[Server], work: Callable[[Server], object]) -> float:
    """Runs `work` through every node at once, and returns the most CPU seconds that one of them used."""
    before = [cpu_seconds(server) for server in servers]
    with ThreadPoolExecutor(len(servers)) as pool:
        list(pool.map(work, servers))
    return max(cpu_seconds(server) - start for server, start in zip(servers, before, strict=True))


def pgbench(servers: list[Server], options: argparse.Namespace) -> dict[str, float]:
    first = servers[0]
    first.run("pgbench", "-i", "-q", "-s", options.pgbench_scale, first.dsn())
    for table in TABLES:
        first.query("SELECT orochi.create_distributed_table(%s, %s)", table)
    first.query("VACUUM ANALYZE")
    arguments = ("-n", "-N", "-M", "prepared", "-c", CLIENTS // len(servers), "-t", options.transactions)
    seconds = busiest(servers, lambda server: server.run("pgbench", *arguments, server.dsn()))
    if int(first.scalar("SELECT count(*) FROM pgbench_history")) != CLIENTS * options.transactions:
        sys.exit("pgbench transactions have failed")
    return {"pgbench -N": seconds}


def tpch(servers: list[Server], options: argparse.Namespace) -> dict[str, float]:
    bench_cluster.load(servers, "tpch", options.tpch_scale)
    sessions = {server: server.connect(options={"search_path": "tpch"}) for server in servers}

    def run(sql: str, times: int, server: Server) -> None:
        for _ in range(times):
            ok(sessions[server], sql)

    seconds = {}
    for query in queries(options.tpch_scale):
        if query.title in ("Q1", "Q3", "Q6"):
            # Opens the connections between nodes, and fills the caches.
            busiest(servers, functools.partial(run, query.sql, 1))
            seconds[f"TPC-H {query.title}"] = busiest(servers, functools.partial(run, query.sql, CLIENTS * options.queries // len(servers)))
    return seconds


def main() -> None:
    """Entry point."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--max-nodes", type=int, choices=(4, 8), default=settings.size(4, 8))
    parser.add_argument("--pgbench-scale", type=int, default=settings.size(1, 10))
    parser.add_argument("--transactions", type=int, default=settings.size(50, 10_000), help="per client")
    parser.add_argument("--tpch-scale", type=float, default=settings.size(0.01, 1.0))
    parser.add_argument("--queries", type=int, default=settings.size(1, 10), help="runs of each query per client")
    options = parser.parse_args()
    results = {}
    for size in (size for size in (2, 4, 8) if size <= options.max_nodes):
        cluster = Cluster(scratch.installation(), size=size, config=CONFIG)
        try:
            results[size] = pgbench(cluster.start().servers, options) | tpch(cluster.servers, options)
        finally:
            cluster.destroy()
        print(f"{size} nodes, CPU seconds of the busiest:", ", ".join(f"{name} {seconds:.2f}" for name, seconds in results[size].items()), flush=True)
    missed = False
    for name, (small, large) in itertools.product(results[2], itertools.pairwise(results)):
        ratio = results[large][name] / max(results[small][name], 0.01)
        missed |= ratio > BAR
        print(f"{name}, {small} to {large} nodes: {ratio:.2f}, bar: at most {BAR}{'   MISSED' if ratio > BAR else ''}")
    sys.exit(missed and settings.SIZE == "full")


if __name__ == "__main__":
    main()
