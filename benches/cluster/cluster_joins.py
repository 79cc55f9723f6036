"""Joins that are not co-located: total CPU time of three nodes relative to one plain server, rows transferred, and memory.

    make bench NAME=cluster-joins SIZE=full

Memory is the growth of the largest backend during a statement, at ten times the rows. Exits with 1 if a figure exceeds its limit;
the small size only shows that everything runs.
"""

import argparse
import re
import statistics
import sys
from collections.abc import Iterator
from contextlib import ExitStack, closing

from psycopg2.extensions import connection

from benches.cluster.scale_out import cpu_seconds
from benches.storage.memory import Watch
from harness import scratch, settings
from harness.cluster import Cluster
from harness.server import Server
from harness.session import ok, perform

#: What was measured, its value and its limit.
Figure = tuple[str, float, float]

WORK_MEM_MB = 16
#: An exchange, its scan, a hash join with `hash_mem_multiplier` 2, a sort, and one more for plans and buffers.
MAX_MEMORY_MB = 6 * WORK_MEM_MB
MAX_FIRST_PAGE_ROWS = 5000
CONFIG = {
    "shared_buffers": settings.size("32MB", "512MB"), "work_mem": f"{WORK_MEM_MB}MB", "max_wal_size": "4GB", "checkpoint_timeout": "1h",
    "wal_level": "replica", "jit": "off", "autovacuum": "off", "max_parallel_workers_per_gather": "0",
}
#: Statements, and the limits of their relative CPU time.
STATEMENTS = {
    "grouped join with a small table": ("SELECT region, count(*), sum(amount) FROM sales JOIN stores s ON s.id = store GROUP BY 1 ORDER BY 1", 2.0),
    "grouped join with a large table": ("SELECT state, count(*), sum(amount) FROM sales JOIN orders o ON o.id = order_id GROUP BY 1 ORDER BY 1", 3.0),
    "grouped join on no distribution column": ("SELECT state, count(*), sum(amount) FROM sales JOIN orders ON number = order_id GROUP BY 1 ORDER BY 1", 3.0),
    "UPDATE FROM, repartitioned": ("UPDATE orders o SET total = amount FROM sales WHERE o.id = order_id", 3.0),
    "UPDATE FROM, broadcast": ("UPDATE sales SET amount = total FROM orders o WHERE o.id = order_id", 3.0),
}
OPEN_TRANSACTION = "SELECT pid FROM pg_stat_activity WHERE state = 'idle in transaction' AND backend_type = 'client backend' AND query ~ 'stores'"
FIRST_PAGE = "SELECT s.id, state FROM sales s JOIN orders o ON o.id = order_id ORDER BY s.id LIMIT 10"


def fill(server: Server, rows: int, is_distributed: bool) -> None:
    """Creates the tables. Each sale has its own order."""
    server.query("""DROP TABLE IF EXISTS sales, orders, stores; CREATE TABLE sales (id bigint, order_id bigint, store int, amount int);
        CREATE TABLE orders (id bigint, number bigint, state int, total int); CREATE TABLE stores (id int, region text)""")
    for table, values, count in (("sales", f"1 + i * 7919 % {rows}, 1 + i % 2000, i % 997", rows), ("orders", f"{rows} + 1 - i, i % 10, 0", rows),
                                 ("stores", "'region ' || i % 10", 2000)):
        if is_distributed:
            server.query(f"SELECT orochi.create_distributed_table('{table}', 'id')")
        server.query(f"INSERT INTO {table} SELECT i, {values} FROM generate_series(1::bigint, {count}) i")
        server.query(f"ALTER TABLE {table} ADD PRIMARY KEY (id)")
        server.query(f"VACUUM ANALYZE {table}")


def execute(session: connection, statement: str) -> str:
    """The status and the rows of a statement that must succeed."""
    outcome = perform(session, statement)
    if outcome.error:
        sys.exit(f"{statement}: {outcome}")
    return str(outcome)


def cpu(plain: Server, cluster: Cluster, rounds: int) -> Iterator[Figure]:
    """Both sides take turns, and must give the same results."""
    with closing(plain.connect()) as one, closing(cluster.connect()) as three:
        for name, (statement, limit) in STATEMENTS.items():
            seconds: tuple[list[float], list[float]] = ([], [])
            results = set()
            for _ in range(rounds):
                for session, servers, times in zip((one, three), ([plain], cluster.servers), seconds, strict=True):
                    before = sum(map(cpu_seconds, servers))
                    results.add(execute(session, statement))
                    times.append(max(sum(map(cpu_seconds, servers)) - before, 0.01))
                    if statement.startswith("UPDATE"):
                        ok(session, "VACUUM sales, orders")
            if len(results) > 1:
                sys.exit(f"{name}: the results differ")
            alone, together = map(statistics.median, seconds)
            yield f"{name}: CPU time relative to one server ({together:.2f} and {alone:.2f} s)", together / alone, limit


def first_page(cluster: Cluster) -> Iterator[Figure]:
    """An upper bound: it includes the coordinator's own rows, and counts those of sorted scans twice."""
    plan = "\n".join(line for line, in cluster.query(f"EXPLAIN (ANALYZE, COSTS OFF, TIMING OFF) {FIRST_PAGE}"))
    returned = sum(float(rows) * int(loops) for rows, loops in re.findall(r"DistributedScan.*actual rows=([\d.]+) loops=(\d+)", plan))
    # Without a sorted scan or an exchange, a scan fetches all rows, however few it returns.
    fetched = sum(map(int, re.findall(r"(?:Rows Fetched|rows sent): (\d+)", plan))) or float("inf")
    yield "first 10 rows of a join in key order: rows transferred", returned + fetched, MAX_FIRST_PAGE_ROWS


def memory(cluster: Cluster, rows: int) -> Iterator[Figure]:
    """Each statement has new backends."""
    fill(cluster.servers[0], rows, True)
    for name, (statement, _) in STATEMENTS.items():
        with closing(cluster.connect()) as session:
            ok(session, "BEGIN; UPDATE stores SET region = region")
            pids = [server.scalar(OPEN_TRANSACTION) for server in cluster.servers]
            peaks = []
            for step in ("SELECT", statement):
                with ExitStack() as stack:
                    watches = [stack.enter_context(Watch(pid)) for pid in pids]
                    execute(session, step)
                peaks.append([watch.anonymous for watch in watches])
            ok(session, "ROLLBACK")
        growth = max(after - before for before, after in zip(*peaks, strict=True))
        yield f"{name}: MB of memory for {rows} rows, with work_mem of {WORK_MEM_MB} MB", growth, MAX_MEMORY_MB


def main() -> None:
    """Entry point."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rows", type=int, default=settings.size(20_000, 2_000_000), help="in each large table")
    parser.add_argument("--rounds", type=int, default=settings.size(1, 3))
    parser.add_argument("--only", choices=("cpu", "memory"))
    arguments = parser.parse_args()
    installation, missed = scratch.installation(), False
    plain, cluster = Server(installation, config=CONFIG, preload="", name="plain"), Cluster(installation, config=CONFIG)
    with ExitStack() as stack:
        stack.callback(plain.destroy)
        stack.callback(cluster.destroy)
        cluster.start()
        sections = []
        if arguments.only != "memory":
            plain.init().start()
            fill(plain, arguments.rows, False)
            fill(cluster.servers[0], arguments.rows, True)
            sections += [first_page(cluster), cpu(plain, cluster, arguments.rounds)]
        if arguments.only != "cpu":
            sections.append(memory(cluster, 10 * arguments.rows))
        for name, value, limit in (figure for section in sections for figure in section):
            missed |= value > limit
            print(f"{name}: {value:.2f}, limit {limit}{'   MISSED' if value > limit else ''}", flush=True)
    sys.exit(missed and settings.SIZE == "full")


if __name__ == "__main__":
    main()
