"""Three servers that are one cluster, beside one plain server on the same machine.

    make bench NAME=cluster-speed SIZE=full

Both sides take turns, so that whatever else the machine does hits both alike; only the ratios mean something. pgbench's own
tables and transactions, prepared, with 8 clients; those of the cluster are spread over its nodes. Exits with 1 if a ratio misses
its bar; the small size only shows that everything runs.
"""

import argparse
import re
import statistics
import subprocess
import sys
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from typing import Self

from benches.common import figures
from harness import scratch, settings
from harness.cluster import Cluster
from harness.server import Installation, Server

#: What was measured, how much it is, and how much it has to be at least or at most.
Figure = tuple[str, float, float | None, float | None]

#: Clients of each node, who are 8 together.
CLIENTS = (3, 3, 2)
CONFIG = {
    "fsync": "on",
    "synchronous_commit": "on",
    "shared_buffers": "1GB",
    "max_wal_size": "8GB",
    "checkpoint_timeout": "30min",
    "wal_level": "replica",
    "jit": "off",
    "max_connections": "100",
    "max_prepared_transactions": "100",
}
#: Options of pgbench, and the least rate beside one server.
WORKLOADS = {"select": (("-S",), 0.28), "simple": (("-N",), 0.35), "full": ((), 0.25)}
#: Each table of pgbench, its distribution column, and the table whose shards its own lie with.
TABLES = (("pgbench_accounts", "aid"), ("pgbench_branches", "bid"), ("pgbench_tellers", "tid"), ("pgbench_history", "aid"))
MOST_COPY = 1.7
MOST_COUNT_MS = 1.0
MOST_DDL = 2.0
#: Each ends in the state in which it began.
DDL = {
    "ADD and DROP COLUMN": "ALTER TABLE many_0 ADD extra int; ALTER TABLE many_0 DROP extra",
    "CREATE and DROP INDEX": "CREATE INDEX extra ON many_0 (v); DROP INDEX extra",
    "GRANT and REVOKE": "GRANT SELECT ON many_0 TO PUBLIC; REVOKE SELECT ON many_0 FROM PUBLIC CASCADE",
    "distributing and dropping a table": "CREATE TABLE extra (k int); SELECT orochi.create_distributed_table('extra', 'k', 6); DROP TABLE extra CASCADE",
    "an empty DROP CASCADE": "CREATE SCHEMA extra; DROP SCHEMA extra CASCADE",
    "DROP CASCADE of a local table": "CREATE TABLE extra (k int); DROP TABLE extra CASCADE",
}


def pgbench(servers: list[Server], options: tuple[str, ...], seconds: int) -> float:
    """Transactions per second of 8 clients, who are spread over the servers."""
    def run(server: Server, clients: int) -> float:
        text = server.run("pgbench", "-n", "-M", "prepared", "-c", clients, "-j", 1, "-T", seconds, *options, "-h", "127.0.0.1",
                          "-p", server.port, "-U", "postgres", "postgres").stdout
        failed = re.search(r"number of failed transactions: (\d+)", text)
        if failed and int(failed.group(1)):
            sys.exit(f"{server.name}: {failed.group(0)}")
        return float(re.search(r"tps = ([\d.]+)", text).group(1))

    clients = CLIENTS if len(servers) > 1 else (sum(CLIENTS),)
    with ThreadPoolExecutor(len(servers)) as pool:
        return sum(pool.map(run, servers, clients))


class Sides:
    """The plain server and the cluster, with the same tables."""

    def __init__(self, installation: Installation) -> None:
        self.plain = Server(installation, config=CONFIG, preload="", name="plain")
        self.cluster = Cluster(installation, config=CONFIG)

    def __enter__(self) -> Self:
        self.plain.init().start()
        self.cluster.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.plain.destroy()
        self.cluster.destroy()

    def fill(self, scale: int) -> None:
        """Makes the tables of pgbench on both sides."""
        first = self.cluster.servers[0]
        for server in (self.plain, first):
            server.run("pgbench", "-i", "-q", "-s", scale, "-h", "127.0.0.1", "-p", server.port, "-U", "postgres", "postgres")
        for table, column in TABLES:
            self.cluster.query("SELECT orochi.create_distributed_table(%s, %s)", (table, column))
        self.settle()

    def settle(self) -> None:
        """Leaves nothing for autovacuum and the checkpointer to do while the next thing is measured."""
        for server in (self.plain, *self.cluster.servers):
            server.query("VACUUM ANALYZE")
            server.query("CHECKPOINT")


def transactions(sides: Sides, seconds: int, turn: int, only: set[str] | None) -> Iterator[Figure]:
    """Rates of each workload beside those of the plain server."""
    for name, (options, least) in WORKLOADS.items():
        if only and name not in only:
            continue
        rates = {"plain": [], "cluster": []}
        for number in range(max(1, seconds // turn)):
            for side in ("plain", "cluster") if number % 2 == 0 else ("cluster", "plain"):
                servers = [sides.plain] if side == "plain" else sides.cluster.servers
                rates[side].append(pgbench(servers, options, turn))
        plain, cluster = (statistics.mean(rates[side]) for side in ("plain", "cluster"))
        figures.record(name, cluster, plain)
        yield f"pgbench, {name}: rate beside one server ({cluster:.0f} and {plain:.0f}/s)", cluster / plain, least, None


def copies(sides: Sides, rows: int, rounds: int) -> Iterator[Figure]:
    """The time of COPY of rows of two columns beside that of the plain server."""
    text = "".join(f"{number}\t{number * 7 % 1000}\n" for number in range(rows))
    first = sides.cluster.servers[0]
    sides.settle()
    for server in (sides.plain, first):
        server.query("CREATE TABLE copied (a int, b int)")
    sides.cluster.query("SELECT orochi.create_distributed_table('copied', 'a')")
    best = {}
    for number in range(rounds):
        for server in (sides.plain, first) if number % 2 == 0 else (first, sides.plain):
            server.query("TRUNCATE copied")
            start = time.perf_counter()
            subprocess.run([server.installation.bindir / "psql", "-X", "-q", "-h", "127.0.0.1", "-p", str(server.port), "-U", "postgres",
                            "-c", "COPY copied FROM STDIN", "postgres"], input=text, text=True, check=True)
            best[server] = min(best.get(server, 1e9), time.perf_counter() - start)
            if int(server.scalar("SELECT count(*) FROM copied")) != rows:
                sys.exit(f"{server.name}: rows are missing")
    figures.record("copy", best[first], best[sides.plain])
    yield f"COPY of {rows} rows: time beside one server ({best[first]:.2f} and {best[sides.plain]:.2f} s)", best[first] / best[sides.plain], None, MOST_COPY


def counts(sides: Sides, rounds: int) -> Iterator[Figure]:
    """Milliseconds that count(*) of an empty table takes."""
    sides.cluster.query("CREATE TABLE empty_one (a int)")
    sides.cluster.query("SELECT orochi.create_distributed_table('empty_one', 'a')")
    with sides.cluster.connect(1) as connection, connection.cursor() as cursor:
        cursor.execute("PREPARE counted AS SELECT count(*) FROM empty_one")
        times = []
        for _ in range(rounds):
            start = time.perf_counter()
            cursor.execute("EXECUTE counted")
            times.append((time.perf_counter() - start) * 1000)
    yield "count(*) over 32 empty shards, median in ms", statistics.median(times), None, MOST_COUNT_MS


def ddl(sides: Sides, tables: int, rounds: int) -> Iterator[Figure]:
    """The time of DDL on one table among many, relative to that among ten."""
    medians = []
    with closing(sides.cluster.connect(1)) as connection, connection.cursor() as cursor:
        def milliseconds(statements: str) -> float:
            start = time.perf_counter()
            cursor.execute(statements)
            return (time.perf_counter() - start) * 1000

        for numbers in range(10), range(10, tables):
            for number in numbers:
                cursor.execute(f"CREATE TABLE many_{number} (k int PRIMARY KEY, v text); SELECT orochi.create_distributed_table('many_{number}', 'k', 6)")
            sides.settle()
            medians.append([statistics.median(milliseconds(statements) for _ in range(rounds)) for statements in DDL.values()])
    for name, few, many in zip(DDL, *medians, strict=True):
        yield f"{name}: time with {tables} tables relative to 10 ({many:.1f} and {few:.1f} ms)", many / few, None, MOST_DDL


def main() -> None:
    """Entry point."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--scale", type=int, default=settings.size(1, 50), help="of pgbench")
    parser.add_argument("--seconds", type=int, default=settings.size(2, 120), help="per workload and side")
    parser.add_argument("--turn", type=int, default=settings.size(2, 20), help="seconds at a stretch")
    parser.add_argument("--rows", type=int, default=settings.size(20_000, 1_000_000), help="for COPY")
    parser.add_argument("--only", help="comma-separated: select, simple, full, copy, count, ddl")
    arguments = parser.parse_args()
    only = set(arguments.only.split(",")) if arguments.only else None
    missed = False
    with Sides(scratch.installation()) as sides:
        sides.fill(arguments.scale)
        found = [transactions(sides, arguments.seconds, arguments.turn, only)]
        if not only or "copy" in only:
            found.append(copies(sides, arguments.rows, settings.size(1, 5)))
        if not only or "count" in only:
            found.append(counts(sides, settings.size(20, 500)))
        if not only or "ddl" in only:
            found.append(ddl(sides, settings.size(20, 500), settings.size(3, 15)))
        for name, value, least, most in (result for results in found for result in results):
            good = value >= least if least else value <= most
            missed |= not good
            print(f"{name}: {value:.2f}, bar: {f'at least {least}' if least else f'at most {most}'}{'' if good else '   MISSED'}", flush=True)
    figures.save(arguments, missed)
    sys.exit(missed and settings.SIZE == "full")


if __name__ == "__main__":
    main()
