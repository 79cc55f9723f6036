"""Measures a mirror of pgbench's tables on a second, plain server.

    make bench NAME=mirror SIZE=full ARGS='[copy] [catch_up] [lag] [memory]'

Times run from the call until the rows are visible. Every result is compared with the source. At full size, a figure above its limit exits with 1.
"""

import argparse
import re
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from benches.common import figures
from harness import process, scratch, settings
from harness.mirrors import Pair, source_server
from harness.server import Server
from harness.session import ok

CONFIG = {"fsync": "on", "shared_buffers": "256MB", "max_wal_size": "4GB", "max_worker_processes": "16", "wal_retrieve_retry_interval": "50ms"}
CASES = ("copy", "catch_up", "lag", "memory")
#: The name, the value, its target and its limit.
Figure = tuple[str, float, float, float]


def timed(action: Callable[[], object]) -> float:
    started = time.monotonic()
    action()
    return time.monotonic() - started


class Bench:
    def __init__(self, pair: Pair, arguments: argparse.Namespace) -> None:
        self.pair, self.server, self.arguments = pair, pair.server, arguments
        pair.here("CREATE EXTENSION orochi")
        self.pgbench("-i", f"-s{arguments.scale}")
        pair.there("ALTER TABLE pgbench_history REPLICA IDENTITY FULL; CREATE TABLE beat (at float8 PRIMARY KEY); INSERT INTO beat VALUES (0)")
        self.create()

    def pgbench(self, *options: str) -> None:
        self.pair.source.run("pgbench", *options, f"{self.pair.dsn} options=--synchronous_commit=off")

    def create(self) -> None:
        self.pair.call("create_mirror", self.pair.dsn)
        self.pair.wait(3600)

    def copy(self) -> Iterator[Figure]:
        """Against psql piped into psql, into an equal columnar table with its primary key."""
        psql = self.server.installation.bindir / "psql"
        pipe = f"{psql} -X '{self.pair.dsn}' -c 'COPY pgbench_accounts TO STDOUT' | {psql} -Xq '{self.server.dsn()}' -c 'COPY pgbench_accounts FROM STDIN'"
        piped, mirrored = [], []
        for _ in range(self.arguments.runs):
            self.pair.drop()
            self.pair.here("TRUNCATE pgbench_accounts; CHECKPOINT")
            piped.append(timed(lambda: subprocess.run(pipe, shell=True, check=True)))
            self.pair.here("DROP SCHEMA IF EXISTS large CASCADE; DROP TABLE pgbench_accounts, pgbench_tellers, pgbench_branches, pgbench_history, beat")
            self.pair.here("CHECKPOINT")
            mirrored.append(timed(self.create))
        figures.record("copy", min(mirrored), min(piped))
        yield f"initial copy, {min(mirrored):.2f} s / piped COPY, {min(piped):.2f} s", min(mirrored) / min(piped), 1.2, 2

    def resume(self, database: str, statement: str) -> float:
        """Seconds until the source's last beat is visible."""
        session, last = self.server.connect(database), self.pair.there("TABLE beat")
        ok(session, "CHECKPOINT")
        return timed(lambda: (ok(session, statement), process.wait_until(lambda: ok(session, "TABLE beat") == last, 3600, "it catches up", 0.02)))

    def catch_up(self) -> Iterator[Figure]:
        """Against a subscription into heaps, which applies the same backlog."""
        pair, native, mirrored = self.pair, [], []
        self.server.create_database("native", extension=False)
        self.server.psql(pair.source.run("pg_dump", "--schema-only", "--no-publications", pair.dsn).stdout, "native")
        self.server.psql(f"CREATE SUBSCRIPTION s CONNECTION '{pair.dsn}' PUBLICATION {pair.status('slot')}", "native")
        process.wait_until(lambda: not self.server.query("SELECT FROM pg_subscription_rel WHERE srsubstate <> 'r'", None, "native"), 3600, "it has copied")
        for _ in range(self.arguments.runs):
            self.server.psql("ALTER SUBSCRIPTION s DISABLE; VACUUM ANALYZE", "native")
            pair.call("pause_mirror")
            pair.here("VACUUM ANALYZE")
            self.pgbench("-n", "-c2", "-Mprepared", f"-t{self.arguments.transactions // 2}")
            pair.there("UPDATE beat SET at = at + 1")
            native.append(self.resume("native", "ALTER SUBSCRIPTION s ENABLE"))
            mirrored.append(self.resume("postgres", "SELECT orochi.resume_mirror('m')"))
            # Both slots must pass a record of running transactions, or the next run would decode this backlog again.
            for _ in range(3):
                pair.there("CHECKPOINT; UPDATE beat SET at = at + 1")
                time.sleep(1.5)
        self.server.psql("DROP SUBSCRIPTION s", "native")
        figures.record("catch-up", min(mirrored), min(native))
        yield f"catch-up, {min(mirrored):.2f} s / subscription, {min(native):.2f} s", min(mirrored) / min(native), 0.5, 1

    def lag(self) -> Iterator[Figure]:
        """The age of the newest visible beat, sampled 20 times a second."""
        writer, reader, ages = self.pair.source.connect(), self.server.connect(), []
        ok(writer, "UPDATE beat SET at = %s", (time.monotonic(),))
        self.pair.wait()
        with ThreadPoolExecutor() as pool:
            load = pool.submit(self.pgbench, "-n", "-c4", "-Mprepared", f"-R{self.arguments.rate}", f"-T{self.arguments.seconds}")
            while not load.done():
                ok(writer, "UPDATE beat SET at = %s", (time.monotonic(),))
                newest = float(ok(reader, "TABLE beat")[0][0])
                ages.append(time.monotonic() - newest)
                time.sleep(0.05)
            load.result()
        yield f"p99 lag in seconds at {self.arguments.rate} transactions per second", sorted(ages)[len(ages) * 99 // 100], 2, 5

    def memory(self) -> Iterator[Figure]:
        """The worker's peak private memory, sampled 100 times a second."""
        self.pair.there("CREATE SCHEMA large; CREATE TABLE large.t (id bigint PRIMARY KEY, v int, note text)")
        self.pair.wait()
        status, rows = Path(f"/proc/{self.pair.status('pid')}/status"), self.arguments.rows
        for statement in (f"INSERT INTO large.t SELECT i, i, md5(i::text) FROM generate_series(1, {rows}) i", "UPDATE large.t SET v = -v"):
            self.pair.there(statement)
            with ThreadPoolExecutor() as pool:
                applied, peak = pool.submit(timed, lambda: self.pair.wait(3600)), 0
                while not applied.done():
                    peak = max(peak, int(re.findall(r"RssAnon:\s*(\d+)", status.read_text())[0]))
                    time.sleep(0.01)
            yield f"MB for one {statement.split()[0]} of {rows:,} rows, applied in {applied.result():.0f} s", peak / 1024, 512, 512


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("cases", nargs="*", default=CASES)
    sizes = {"scale": (1, 30), "transactions": (2000, 100_000), "rate": (200, 2000), "seconds": (5, 60), "rows": (50_000, 5_000_000), "runs": (1, 2)}
    for name, (small, full) in sizes.items():
        parser.add_argument(f"--{name}", type=int, default=settings.size(small, full))
    arguments, missed = parser.parse_args(), False
    source, server = source_server(scratch.installation(), CONFIG), Server(scratch.installation(), {**CONFIG, "wal_level": "replica"})
    try:
        bench = Bench(Pair(source, "postgres", server.init().start(), "postgres"), arguments)
        for case in arguments.cases:
            for name, value, target, limit in getattr(bench, case)():
                print(f"{name:64} {value:7.2f}   target {target}, limit {limit}", flush=True)
                missed |= value > limit
        bench.pair.here("CALL orochi.verify_mirror('m')")
    finally:
        server.destroy()
        source.destroy()
    figures.save(arguments, missed)
    sys.exit(missed and settings.SIZE == "full")


if __name__ == "__main__":
    main()
