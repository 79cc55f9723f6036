"""Scattered rows by index, and joins along indexes: the CPU time on a columnar table relative to a heap.

    make bench NAME=lookups SIZE=full

Each table is loaded by one INSERT and never compacted by hand. At full size its decoded values take four times the session's and
the shared cache together, which have their default sizes. Statements are prepared, and return their rows to the client.
Real text is lines of Python's standard library, numbered. The joins are those of `applications` over films, with an index on each foreign key.
`shared_buffers` is 4GB, and there is no parallel query or JIT. Exits with 1 if a result differs or, at full size, above a floor.
"""

import argparse
import io
import random
import sys
import sysconfig
from collections.abc import Callable
from pathlib import Path

from psycopg2.extensions import connection

from benches.common import figures, racers
from benches.datasets import tpch
from benches.datasets.applications import data as applications
from benches.datasets.everyday import data as generator
from benches.queries.bench_everyday import queries
from benches.storage import cpu_time, scans
from harness import scratch, settings
from harness.server import Server
from harness.session import ok

CONFIG = {"shared_buffers": "4GB", "orochi.shared_cache_mb": "16", "max_wal_size": "32GB", "wal_level": "minimal", "max_wal_senders": "0",
          "max_parallel_workers_per_gather": "0", "jit": "off"}
SIDES = ("heap", "columnar")
ROUNDS, STATEMENTS = 5, settings.size(20, 200)
#: At scale 1.
NARROW_ROWS, WIDE_ROWS = 10_000_000, 1_000_000
NARROW = ["timestamptz '2026-01-01 UTC' + i * interval '1 s'", "(abs(hashint4(i + 1) % 100000) / 100.0)::numeric(10, 2)",
          "(ARRAY['new', 'paid', 'sent'])[1 + abs(hashint4(i + 2) % 3)]"]
#: Numbers, enumerations and random codes.
WIDE = [column for n in range(1, 9) for column in (
    f"hashint4(i + {n}) % {10 ** (n % 5 + 1)}", f"(abs(hashint4(i - {n}) % 1000000) / 100.0)::numeric(10, 2)", f"hashint4(i * {n}) % 5000 / 8.0::float8",
    f"'state ' || abs(hashint4(i + {n * 7}) % {n * 4})", f"to_hex(hashint4(i * {n} + 5))")][:38]


def require_same(title: str, expected: list[cpu_time.Rows], found: list[cpu_time.Rows]) -> None:
    """Compares the results of some statements, in any order of rows."""
    if [sorted(map(str, rows)) for rows in expected] != [sorted(map(str, rows)) for rows in found]:
        sys.exit(f"{title}: the results differ")


class Tables:
    """A session for each access method, in its own schema."""

    def __init__(self, server: Server, bars: scans.Bars) -> None:
        self.bars = bars
        self.sessions = [server.connect(options={"search_path": f"{side},public", "default_table_access_method": side}) for side in SIDES]
        for side, session in zip(SIDES, self.sessions, strict=True):
            ok(session, f"CREATE SCHEMA IF NOT EXISTS {side}")

    def run(self, *statements: str) -> None:
        for statement in statements:
            for session in self.sessions:
                ok(session, statement)

    def create(self, columns: list[str], rows: int) -> None:
        """The table t, with 20 scattered rows for each owner."""
        values = ", ".join(f"{column} AS c{number}" for number, column in enumerate(columns))
        self.run("DROP TABLE IF EXISTS t")
        ok(self.sessions[0], f"CREATE TABLE t AS SELECT i AS id, abs(hashint4(i) % {rows // 20}) AS owner, {values} FROM generate_series(1, {rows}) i")
        ok(self.sessions[1], "CREATE TABLE t AS TABLE heap.t")
        self.run("CREATE INDEX ON t (owner)", "VACUUM ANALYZE t")

    def compare(self, title: str, sql: str, keys: int, floor: float | None) -> None:
        """Runs a statement with random values of $1 below `keys`."""
        self.run("DEALLOCATE ALL", f"PREPARE lookup (int) AS {sql}")
        chosen = random.Random(1)
        totals = [0.0, 0.0]
        for number in range(ROUNDS + 1):
            statements = [f"EXECUTE lookup ({chosen.randrange(keys)})" for _ in range(STATEMENTS)]
            (heap, expected), (ours, found) = (cpu_time.measure(session, statements) for session in self.sessions)
            require_same(title, expected, found)
            if number > 0:
                totals = [totals[0] + heap, totals[1] + ours]
        heap, ours = (total / ROUNDS / STATEMENTS for total in totals)
        figures.record(title, ours, heap)
        line = f"{title:46} heap {heap * 1e6:7.0f} us, ratio"
        if floor is None:
            print(f"{line} {ours / heap:6.3f}", flush=True)
        else:
            self.bars.check_value(line, ours / heap, floor)

    def favor_lookups(self, table: str) -> None:
        ok(self.sessions[1], f"SELECT orochi.columnar_set_options('{table}', compression => 'none')")
        ok(self.sessions[1], f"VACUUM FULL ANALYZE {table}")


def narrow(tables: Tables, scale: float) -> None:
    rows = int(NARROW_ROWS * scale)
    tables.create(NARROW, rows)
    tables.compare("20 rows of 5 columns", "SELECT * FROM t WHERE owner = $1", rows // 20, 5)


def wide(tables: Tables, scale: float) -> None:
    rows = int(WIDE_ROWS * scale)
    tables.create(WIDE, rows)
    tables.run("ALTER TABLE t ADD PRIMARY KEY (id)", "CREATE INDEX ON public.items (basket)", "ANALYZE t, public.items")
    tables.compare("20 rows of 40 columns", "SELECT * FROM t WHERE owner = $1", rows // 20, 15)
    tables.compare("one row of 40 columns", "SELECT * FROM t WHERE id = $1", rows, 5)
    tables.compare("a join that fetches 100 of them", "SELECT t.* FROM items JOIN t ON t.id = item WHERE basket = $1", 1000, 10)


def prose(tables: Tables, scale: float) -> None:
    factor = max(0.5 * scale, 0.01)
    for side, session in zip(SIDES, tables.sessions, strict=True):
        ok(session, tpch.TABLES["lineitem"].format(side))
    tables.run(f"COPY lineitem FROM '{tpch.file('lineitem', factor)}' (FORMAT csv, HEADER)", "CREATE INDEX ON lineitem (l_partkey)",
               "VACUUM ANALYZE lineitem")
    sql, parts = "SELECT * FROM lineitem WHERE l_partkey = $1", int(200_000 * factor)
    tables.compare("30 rows of lineitem", sql, parts, 20)
    tables.favor_lookups("lineitem")
    tables.compare("  lineitem with compression = none", sql, parts, 8)
    tables.run("DROP TABLE lineitem")


def load_lines(session: connection) -> int:
    files = sorted(Path(sysconfig.get_path("stdlib")).rglob("*.py"))
    lines = [line.strip() for file in files for line in file.read_text(errors="replace").split("\n")]
    lines = [line.replace("\\", "\\\\").replace("\t", " ") for line in lines if 40 <= len(line) <= 200 and line.isprintable()]
    ok(session, "CREATE TABLE public.lines (number serial PRIMARY KEY, line text) USING heap")
    session.cursor().copy_expert("COPY public.lines (line) FROM STDIN", io.StringIO("\n".join(lines)))
    return len(lines)


def text(tables: Tables, scale: float) -> None:
    rows = int(4_000_000 * scale)
    count = load_lines(tables.sessions[0])
    tables.create([f"(SELECT line FROM public.lines WHERE number = 1 + i % {count})", *NARROW[:2]], rows)
    sql = "SELECT * FROM t WHERE owner = $1"
    tables.compare("20 rows with real text", sql, rows // 20, None)
    tables.favor_lookups("t")
    tables.compare("  text with compression = none", sql, rows // 20, None)


def joins(server: Server, directory: Path, bars: scans.Bars, scale: float) -> None:
    chosen = [table for table in applications.tables(max(int(6_000_000 * scale), 120_000)) if table.name not in ("sales", "logs")]
    if not racers.ducks(directory / "films.duckdb", generator.for_duckdb(chosen, directory, applications.MACROS)):
        sys.exit("the joins need DuckDB to generate their data")
    generator.load(server, list(SIDES), chosen, directory)
    sessions = [server.connect(generator.DATABASE, options={"search_path": side}) for side in SIDES]
    for session in sessions:
        ok(session, ";".join(applications.indexes()))
    for query in queries(Path(applications.__file__).parent):
        if query.name.startswith("joins"):
            (heap, expected), (ours, found) = (min(cpu_time.measure(session, [query.sql]) for _ in range(3)) for session in sessions)
            require_same(query.name, expected, found)
            bars.check(query.name, {"heap": heap, "columnar": ours}, 1.5)


PARTS: dict[str, Callable[[Tables, float], None]] = {"narrow": narrow, "wide": wide, "prose": prose, "text": text}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--scale", type=float, default=settings.size(0.02, 1.0), help="of all tables")
    parser.add_argument("--only", default=",".join([*PARTS, "joins"]), help="comma-separated; default %(default)s")
    options = parser.parse_args()
    bars = scans.Bars()
    with scratch.server_and_directory("lookups", CONFIG) as (server, directory):
        server.query(f"CREATE TABLE items AS SELECT i / 100 AS basket, 1 + abs(hashint4(i) % {int(WIDE_ROWS * options.scale)}) AS item"
                     " FROM generate_series(0, 99999) i")
        tables = Tables(server, bars)
        for name in options.only.split(","):
            if name == "joins":
                joins(server, directory, bars, options.scale)
            else:
                PARTS[name](tables, options.scale)
    figures.save(options, not bars.met, narrow_rows=int(NARROW_ROWS * options.scale), wide_rows=int(WIDE_ROWS * options.scale))
    sys.exit(not bars.met and settings.SIZE == "full")


if __name__ == "__main__":
    main()
