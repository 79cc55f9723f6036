"""Runs the statements of cluster_speed.py on clusters of two builds, which take turns.

    OROCHI_NO_INSTALL=1 make bench NAME=compare-clusters ARGS='OLD_PG_CONFIG NEW_PG_CONFIG'

Exits with 1 if the new build has less than 0.95 of the old one's throughput.
"""

import argparse
import sys
from contextlib import ExitStack

from benches.cluster.cluster_speed import CONFIG, TABLES, WORKLOADS, pgbench
from harness import settings
from harness.cluster import Cluster
from harness.server import Installation

MIN_RATIO = 0.95


def fill(cluster: Cluster, scale: int) -> None:
    first = cluster.start().servers[0]
    first.run("pgbench", "-i", "-q", "-s", scale, "-h", "127.0.0.1", "-p", first.port, "-U", "postgres", "postgres")
    cluster.query("CREATE TABLE empty_one (a int); CREATE TABLE copied (a int, b int)")
    for table, column in (*TABLES, ("empty_one", "a"), ("copied", "a")):
        cluster.query("SELECT orochi.create_distributed_table(%s, %s)", (table, column))
    for server in cluster.servers:
        server.query("VACUUM ANALYZE")
        server.query("CHECKPOINT")
        (server.root / "rows").write_text("".join(f"{number}\t{number * 7 % 1000}\n" for number in range(10_000)))
        (server.root / "count.sql").write_text("SELECT count(*) FROM empty_one")
        (server.root / "copy.sql").write_text(f"COPY copied FROM '{server.root / 'rows'}'")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("pg_configs", nargs=2)
    parser.add_argument("--scale", type=int, default=settings.size(1, 50), help="of pgbench")
    parser.add_argument("--turns", type=int, default=settings.size(2, 40), help="per workload and build, of three seconds each")
    arguments = parser.parse_args()
    workloads = {name: options for name, (options, _) in WORKLOADS.items()} | {name: ("-f", f"{name}.sql") for name in ("count", "copy")}
    missed = False
    with ExitStack() as stack:
        clusters = [stack.enter_context(Cluster(Installation(path), config=CONFIG)) for path in arguments.pg_configs]
        for cluster in clusters:
            fill(cluster, arguments.scale)
        for name, options in workloads.items():
            rates = [0.0, 0.0]
            for turn in range(arguments.turns):
                for side in turn % 2, 1 - turn % 2:
                    rates[side] += pgbench(clusters[side].servers, options, 3) / arguments.turns
            missed |= rates[1] < rates[0] * MIN_RATIO
            print(f"{name}: old {rates[0]:.0f}/s, new {rates[1]:.0f}/s, ratio {rates[1] / rates[0]:.3f}", flush=True)
    sys.exit(missed and settings.SIZE == "full")


if __name__ == "__main__":
    main()
