"""Order-entry transactions and analytical queries at the same time, on columnar or indexed tables and on plain heaps.

    make bench NAME=htap SIZE=full
    make bench NAME=htap SIZE=full ARGS='--side indexed'

The workload is in the manner of CH-benCHmark, but is not that benchmark. pgbench runs the transactions without think time while one session
runs the queries in a loop. All tables of a side have the same access method. The sides take turns on one server, with fsync, autovacuum and
compaction on. One query checks in each snapshot that the tables agree. Exits with 1 if they do not, or if a transaction fails.

The side "indexed" has heaps with a columnstore index on all columns of each table that the transactions only append to or change near its end.
`--index-all` also indexes the tables with scattered updates. `--random-updates` replaces the transactions by updates of random order lines.
"""

import argparse
import re
import statistics
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from benches.common import figures
from harness import scratch, settings
from harness.server import Server
from harness.session import ok

TARGETS = {"columnar": {"transactions": 0.8, "queries": 10.0}, "indexed": {"transactions": 0.92, "queries": 12.0}}
SCATTERED_TABLES = ("district", "customer", "stock")
CONFIG = {"fsync": "on", "autovacuum": "on", "shared_buffers": "2GB", "max_wal_size": "8GB", "work_mem": "256MB", "jit": "off",
          "dynamic_shared_memory_type": "posix"}
#: Each statement with its share in percent.
TRANSACTIONS = {
    "SELECT new_order(:buyer, :keys)": 45,
    "SELECT pay(:buyer, 12.34)": 43,
    "SELECT deliver(:buyer)": 6,
    "SELECT * FROM order_line WHERE order_id = (SELECT last_order FROM customer WHERE id = :buyer)": 6,
}
RANDOM_UPDATES = {"UPDATE order_line SET delivered = delivered + interval '1 s' WHERE order_id = :buyer * 5 AND number = 1": 100}
CONSISTENCY = """SELECT sum(amount) = (SELECT sum(total) FROM orders), sum(quantity) = (SELECT sum(sold) FROM stock),
    (SELECT sum(paid) FROM district) = ALL (SELECT sum(paid) FROM customer UNION ALL SELECT coalesce(sum(amount), 0) FROM payment) FROM order_line"""
QUERIES = [
    "SELECT number, sum(quantity), sum(amount), avg(amount), count(*) FROM order_line WHERE delivered > '2024-02-01' GROUP BY 1 ORDER BY 1",
    "SELECT sum(amount) FROM order_line WHERE delivered BETWEEN '2024-03-01' AND '2024-09-01' AND quantity < 5",
    "SELECT category, sum(amount) FROM order_line l JOIN item ON id = l.item GROUP BY 1 ORDER BY 2 DESC",
    """SELECT region, sum(amount) FROM order_line JOIN orders o ON o.id = order_id JOIN customer c ON c.id = o.customer JOIN district d ON d.id = c.district
        WHERE segment = 'segment 1' GROUP BY 1 ORDER BY 2 DESC""",
    "SELECT order_id, sum(amount) FROM order_line WHERE delivered IS NULL GROUP BY 1 ORDER BY 2 DESC, 1 LIMIT 10",
    "SELECT carrier, count(*) FROM orders WHERE EXISTS (SELECT FROM order_line WHERE order_id = id AND amount > 900) GROUP BY 1 ORDER BY 1",
    "SELECT item, sum(amount) FROM order_line JOIN stock USING (item) WHERE sold > 300 GROUP BY 1 ORDER BY 2 DESC, 1 LIMIT 10",
    CONSISTENCY,
]


def load(server: Server, side: str, options: argparse.Namespace) -> None:
    """Creates the schema of a side."""
    schema = (Path(__file__).parent / "htap/schema.sql").read_text(encoding="utf-8")
    method = "columnar" if side == "columnar" else "heap"
    server.psql(f"\\set orders {options.orders}\nCREATE SCHEMA {side}; SET search_path = {side}; SET default_table_access_method = {method};\n{schema}")
    for table in re.findall(r"CREATE TABLE (\w+)", schema):
        if side == "columnar":
            server.query(f"CALL orochi.columnar_compact('{side}.{table}')")
        server.query(f"VACUUM ANALYZE {side}.{table}")
        if side == "indexed" and (options.index_all or table not in SCATTERED_TABLES):
            server.query(f"SELECT orochi.create_columnstore_index('{side}.{table}')")


def run_transactions(server: Server, directory: Path, side: str, options: argparse.Namespace) -> float:
    """Transactions per second."""
    scripts = []
    for number, (statement, share) in enumerate((RANDOM_UPDATES if options.random_updates else TRANSACTIONS).items()):
        path = directory / f"transaction{number}.sql"
        path.write_text(f"\\set buyer random(0, :keys - 1)\n{statement};\n", encoding="utf-8")
        path.chmod(0o644)
        scripts += ["-f", f"{path}@{share}"]
    report = server.run("pgbench", "-n", "-M", "prepared", "-c", options.clients, "-T", options.seconds, "-D", f"keys={options.orders // 5}", *scripts,
                        f"{server.dsn('postgres')} options=-csearch_path={side}").stdout
    if re.search(r"failed transactions: [1-9]", report):
        sys.exit(f"transactions failed on {side}:\n{report}")
    return float(re.findall(r"^tps = ([\d.]+)", report, re.MULTILINE)[0])


def run_turn(server: Server, directory: Path, side: str, options: argparse.Namespace) -> dict[str, float]:
    """Both rates. The query rate comes from each query's mean time, so that a partial last pass does not change the mix."""
    session = server.connect(options={"search_path": side})
    times: dict[str, list[float]] = {}
    with ThreadPoolExecutor() as pool:
        writers = pool.submit(run_transactions, server, directory, side, options)
        while not times or not writers.done():
            for query in QUERIES:
                start = time.perf_counter()
                rows = ok(session, query)
                if query not in times or not writers.done():
                    times.setdefault(query, []).append(time.perf_counter() - start)
                if query == CONSISTENCY and rows != [("t", "t", "t")]:
                    sys.exit(f"inconsistent snapshot on {side}: {rows}")
    session.close()
    return {"transactions": writers.result(), "queries": len(QUERIES) / sum(map(statistics.mean, times.values()))}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--orders", type=int, default=settings.size(3000, 500_000), help="initial orders, with ten lines each on average")
    parser.add_argument("--clients", type=int, default=2, help="sessions that run transactions")
    parser.add_argument("--seconds", type=int, default=settings.size(1, 30), help="length of a turn")
    parser.add_argument("--turns", type=int, default=settings.size(1, 2), help="turns of each side")
    parser.add_argument("--side", choices=TARGETS, default="columnar", help="what to compare with plain heaps")
    parser.add_argument("--index-all", action="store_true")
    parser.add_argument("--random-updates", action="store_true")
    options = parser.parse_args()
    sides = ("heap", options.side)
    turns: dict[str, list[dict[str, float]]] = {side: [] for side in sides}
    with scratch.server_and_directory("htap", CONFIG) as (server, directory):
        with ThreadPoolExecutor() as pool:
            list(pool.map(lambda side: load(server, side, options), sides))
        for _ in range(options.turns):
            for side in sides:
                server.query("CHECKPOINT")
                turns[side].append(run_turn(server, directory, side, options))
    missed = False
    for rate, target in TARGETS[options.side].items():
        heap, ours = (statistics.mean(turn[rate] for turn in turns[side]) for side in sides)
        print(f"{rate}/s: heap {heap:.2f}, {options.side} {ours:.2f}, ratio {ours / heap:.2f} (target at full size: {target})")
        figures.record(rate, ours, heap)
        missed |= ours < target * heap
    figures.save(options, missed)


if __name__ == "__main__":
    main()
