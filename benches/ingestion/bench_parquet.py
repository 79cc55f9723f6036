"""Measures COPY of TPC-H's lineitem as Parquet against the same COPY as CSV, and its peak memory at two sizes.

    make bench NAME=parquet SIZE=full

Each time is the best of several runs, and the imported rows are compared with those from CSV. At full size, a ratio above its limit exits with 1.
"""

import argparse
import re
import sys
import time
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

from benches.common import duck
from benches.datasets import tpch
from harness import scratch, settings
from harness.server import Server
from harness.session import ok

CONFIG = {"fsync": "on", "shared_buffers": "256MB", "max_wal_size": "4GB", "wal_level": "replica", "autovacuum": "off"}
CHECKSUM = "SELECT count(*), sum(hash_record(lineitem)::bigint) FROM lineitem"
TARGET, IMPORT_LIMIT, EXPORT_LIMIT, MEMORY_LIMIT = 0.5, 0.9, 1.0, 1.5
#: A description, a measurement, its baseline, and the limit for their ratio.
Result = tuple[str, float, float, float]


class Bench:
    def __init__(self, server: Server, csv: Path, runs: int) -> None:
        self.server, self.csv, self.runs, self.parquet = server, csv, runs, server.root / "orochi.parquet"

    def run(self, statement: str) -> tuple[float, float]:
        """Seconds, and the session's peak memory in MB without shared buffers and mapped files."""
        with closing(self.server.connect()) as session:
            if statement.startswith("COPY lineitem FROM"):
                ok(session, "TRUNCATE lineitem")
            ok(session, "CHECKPOINT")
            start = time.monotonic()
            ok(session, statement)
            seconds, status = time.monotonic() - start, Path(f"/proc/{session.get_backend_pid()}/status").read_text()
        kilobytes = {name: int(value) for name, value in re.findall(r"(\w+):\s+(\d+) kB", status)}
        return seconds, (kilobytes["VmHWM"] - kilobytes["RssShmem"] - kilobytes["RssFile"]) / 1024

    def best(self, statement: str) -> float:
        return min(self.run(statement)[0] for _ in range(self.runs))

    def speed(self, method: str) -> Iterator[Result]:
        self.server.query(f"DROP TABLE IF EXISTS lineitem; {tpch.TABLES['lineitem'].format(method)}")
        csv_import = self.best(f"COPY lineitem FROM '{self.csv}' (FORMAT csv, HEADER)")
        checksum, exported = self.server.query(CHECKSUM), self.server.root / "lineitem.csv"
        csv_export = self.best(f"COPY lineitem TO '{exported}' (FORMAT csv)")
        exported.unlink()
        yield f"{method}: export, seconds", self.best(f"COPY lineitem TO '{self.parquet}'"), csv_export, EXPORT_LIMIT
        foreign = self.parquet.with_stem("duckdb")
        if not foreign.exists() and (duckdb := duck.module()):
            duckdb.execute(f"COPY (FROM '{self.parquet}') TO '{foreign}'")
        for path in filter(Path.exists, (self.parquet, foreign)):
            yield f"{method}: import of {path.name}, seconds", self.best(f"COPY lineitem FROM '{path}'"), csv_import, IMPORT_LIMIT
            if self.server.query(CHECKSUM) != checksum:
                sys.exit(f"the rows from {path.name} differ from those from CSV")

    def memory(self, method: str) -> Iterator[Result]:
        rows, peaks = int(self.server.scalar("SELECT count(*) FROM lineitem")), []
        large, small = (self.run(f"COPY ({' UNION ALL '.join(['TABLE lineitem'] * copies)}) TO '/dev/null' (FORMAT parquet)")[1] for copies in (10, 1))
        yield f"{method}: export, MB for ten copies and one", large, small, MEMORY_LIMIT
        for limit in (rows, rows // 10):
            self.run(f"COPY (TABLE lineitem LIMIT {limit}) TO '{self.parquet}'")
            peaks.append(self.run(f"COPY lineitem FROM '{self.parquet}'")[1])
        yield f"{method}: import, MB for all rows and a tenth", peaks[0], peaks[1], MEMORY_LIMIT


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--scale", type=float, default=settings.size(0.02, 1))
    parser.add_argument("--runs", type=int, default=settings.size(1, 3))
    parser.add_argument("--methods", nargs="+", choices=("heap", "columnar"), default=("heap", "columnar"))
    arguments = parser.parse_args()
    csv = tpch.file("lineitem", arguments.scale) or sys.exit("the TPC-H generator is not available")
    server, missed = Server(scratch.installation(), CONFIG), False
    try:
        server.init().start().query("CREATE EXTENSION orochi")
        bench = Bench(server, csv, arguments.runs)
        print(f"Parquet, baseline and ratio. The target for times is {TARGET}.")
        for method in arguments.methods:
            for name, value, baseline, limit in (*bench.speed(method), *bench.memory(method)):
                print(f"{name:48} {value:8.2f} {baseline:8.2f} {value / baseline:6.2f}x   limit {limit}", flush=True)
                missed |= value > limit * baseline
    finally:
        server.destroy()
    sys.exit(missed and settings.SIZE == "full")


if __name__ == "__main__":
    main()
