"""Large groupings on other columns than the distribution column: the coordinator's CPU time relative to one plain server.

    make bench NAME=cluster-aggregates SIZE=full

The coordinator is one of three nodes, so its own share is a third. Exits with 1 if results differ or, at full size, if a ratio exceeds
its limit.
"""

import argparse
import statistics
import sys
from contextlib import ExitStack, closing

from benches.cluster.cluster_joins import CONFIG, execute
from benches.cluster.scale_out import cpu_seconds
from harness import scratch, settings
from harness.cluster import Cluster
from harness.server import Server

LIMIT = 0.8
GROUPS = "SELECT visitor, count(*) n, sum(amount) FROM visits GROUP BY 1"
QUERIES = {
    "top 10 groups": f"{GROUPS} ORDER BY 3 DESC, 1 LIMIT 10",
    "HAVING": f"{GROUPS} HAVING count(*) > 12 ORDER BY 1",
    "outer aggregate": f"SELECT n, count(*) FROM ({GROUPS}) g GROUP BY 1 ORDER BY 1",
    "SELECT DISTINCT": "SELECT count(*) FROM (SELECT DISTINCT page FROM visits) d",
    "count(DISTINCT)": "SELECT count(DISTINCT visitor) FROM visits",
    "grouped count(DISTINCT)": "SELECT site, count(DISTINCT visitor), sum(amount) FROM visits GROUP BY 1 ORDER BY 1",
}


def fill(server: Server, rows: int, is_distributed: bool) -> None:
    """A visitor has four visits on average, and a page two."""
    server.query("CREATE TABLE visits (id int, visitor bigint, page text, site int, amount int)")
    if is_distributed:
        server.query("SELECT orochi.create_distributed_table('visits', 'id')")
    server.query(f"""INSERT INTO visits SELECT i, abs(hashint4(i) % {rows // 4}), '/page/' || abs(hashint4(-i) % {rows // 2}), i % 20, i % 997
        FROM generate_series(1, {rows}) i""")
    server.query("VACUUM ANALYZE visits")


def measure(servers: list[Server], query: str, rounds: int, uses_exchanges: bool = True) -> tuple[str, list[float]]:
    """The result from the first server, and the median CPU time of each."""
    result, turns = "", []
    with closing(servers[0].connect()) as session:
        execute(session, f"SET orochi.enable_exchange = {uses_exchanges}; SELECT count(*) FROM visits")
        for _ in range(rounds):
            before = list(map(cpu_seconds, servers))
            result = execute(session, query)
            turns.append([max(cpu_seconds(server) - start, 0.01) for server, start in zip(servers, before, strict=True)])
    return result, [statistics.median(times) for times in zip(*turns, strict=True)]


def main() -> None:
    """Entry point."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rows", type=int, default=settings.size(50_000, 1_500_000))
    parser.add_argument("--rounds", type=int, default=settings.size(1, 3))
    arguments = parser.parse_args()
    installation, missed = scratch.installation(), False
    config = {**CONFIG, "work_mem": "4MB"}
    plain, cluster = Server(installation, config=config, preload="", name="plain"), Cluster(installation, config=config)
    with ExitStack() as stack:
        stack.callback(plain.destroy)
        stack.callback(cluster.destroy)
        cluster.start()
        plain.init().start()
        fill(plain, arguments.rows, False)
        fill(cluster.servers[0], arguments.rows, True)
        for name, query in QUERIES.items():
            expected, (alone,) = measure([plain], query, arguments.rounds)
            found, nodes = measure(cluster.servers, query, arguments.rounds)
            _, without = measure(cluster.servers, query, 1, uses_exchanges=False)
            if found != expected:
                sys.exit(f"{name}: the results differ")
            missed |= nodes[0] > LIMIT * alone
            print(f"{name}: coordinator {nodes[0] / alone:.2f} (limit {LIMIT}; {without[0] / alone:.2f} without exchanges), "
                  f"all nodes {sum(nodes) / alone:.2f}; one server took {alone:.2f} s", flush=True)
    sys.exit(missed and settings.SIZE == "full")


if __name__ == "__main__":
    main()
