"""TPC-H on heaps with a columnstore index, compared with columnar tables and with PostgreSQL's B-tree plans.

    make bench NAME=columnstore SIZE=full ARGS=--defaults

Scale factor 1; at the small size 0.01. All schemas have B-trees on keys, foreign keys and dates. The columnstore indexes have all columns.
The side "setting" reads the plain heaps with `orochi.enable_heap_scan`. The queries run on vacuumed tables, after updates of 1 % of the rows at
random, and after an update in every block. Nothing is vacuumed or refreshed in between. Exits with 1 if a result differs or, at full size,
above a floor.
"""

import argparse
import time

from benches.common import figures, race
from benches.common.racers import PARALLEL, Postgres
from benches.datasets import tpch
from benches.datasets.queries_tpch import queries
from harness import scratch, settings
from harness.server import Server

#: The floors, as ratios of times or sizes.
COLUMNAR_BAR = 1.4
MEAN_BAR = 0.8
WORST_BAR = 1.5
BUILD_BAR = 4.0
SIZE_BAR = 0.3
#: The rows that each phase rewrites with their old values.
RANDOM_ROWS = "hashtid(ctid) % 100 = 0"
ONE_ROW_PER_BLOCK = "ctid IN (SELECT min(ctid) FROM {table} GROUP BY (ctid::text::point)[0])"


def columns(server: Server, table: str) -> list[str]:
    rows = server.query("SELECT attname FROM pg_attribute WHERE attrelid = %s::regclass AND attnum > 0 ORDER BY attnum", (table,))
    return [name for name, in rows]


def timed(server: Server, statement: str) -> float:
    start = time.perf_counter()
    server.query(statement)
    return time.perf_counter() - start


def create_indexes(server: Server) -> tuple[float, float]:
    """Returns the build time on lineitem relative to a B-tree's, and the size of all indexes relative to their heaps."""
    btree = timed(server, "CREATE INDEX comparison ON indexed.lineitem (l_partkey)")
    server.query("DROP INDEX indexed.comparison")
    seconds = {}
    for name in tpch.TABLES:
        table = f"indexed.{name}"
        seconds[name] = timed(server, f"CREATE INDEX {name}_columns ON {table} USING columnstore ({', '.join(columns(server, table))})")
    index_bytes, heap_bytes = (sum(int(server.scalar(f"SELECT pg_relation_size('indexed.{name}{suffix}')")) for name in tpch.TABLES)
                               for suffix in ("_columns", ""))
    print(f"build on lineitem: {seconds['lineitem']:.2f} s, B-tree {btree:.2f} s; size: {index_bytes >> 20} MB, heaps {heap_bytes >> 20} MB")
    figures.record("build", seconds["lineitem"], btree)
    figures.record("size", index_bytes, heap_bytes)
    return seconds["lineitem"] / btree, index_bytes / heap_bytes


def change_rows(server: Server, condition: str) -> None:
    """Updates the same rows of the plain and the indexed heaps."""
    for schema in ("heap", "indexed"):
        for name in tpch.TABLES:
            table = f"{schema}.{name}"
            column = columns(server, table)[-1]
            server.query(f"UPDATE {table} SET {column} = {column} WHERE {condition.format(table=table)}")
    coverage = float(server.scalar("SELECT coverage FROM orochi.columnstore_status('indexed.lineitem')"))
    print(f"\nStripes serve {coverage:.0%} of lineitem")


def run(name: str, sides: list[Postgres], options: argparse.Namespace) -> race.Race:
    contest = race.Race(name, queries(options.scale), sides, options)
    contest.run()
    return contest


def compare(contest: race.Race, side: str, other: str) -> tuple[float, float]:
    """Prints and returns the geometric mean and the worst of one side's times relative to another's."""
    ratios = {query.title: race.ratio(contest.best(query, side), contest.best(query, other)) for query in contest.queries}
    mean, worst = race.geometric_mean(ratios.values()), max(ratios, key=lambda title: ratios[title])
    total = contest.sums()[side] / contest.sums()[other]
    print(f"{contest.name}, {side}:{other}: total {total:.2f}, geometric mean {mean:.2f}, worst {ratios[worst]:.2f} ({worst})")
    figures.record(f"{contest.name}: {side} to {other}", mean)
    return mean, ratios[worst]


def main() -> None:
    options = race.arguments(__doc__, scale=settings.size(0.01, 1.0))
    config = race.config(options, **{"orochi.columnstore_maintenance_enabled": "off"})
    with scratch.server_and_directory("columnstore", config) as (server, _):
        tpch.load_side_by_side(server, options.scale, ("heap", "heap"), ("indexed", "heap"), ("columnar", "columnar"))
        build, size = create_indexes(server)
        heap = Postgres("heap", server, "heap", PARALLEL)
        index = Postgres("index", server, "indexed", PARALLEL, ours=True)
        setting = Postgres("setting", server, "heap", {**PARALLEL, "orochi.enable_heap_scan": "on"})
        vacuumed = run("vacuumed", [heap, index, setting, Postgres("columnar", server, "columnar", PARALLEL)], options)
        change_rows(server, RANDOM_ROWS)
        scattered = run("scattered", [heap, index], options)
        change_rows(server, ONE_ROW_PER_BLOCK)
        changed = run("changed", [heap, index], options)
        print()
        compare(vacuumed, "index", "heap")
        compare(scattered, "index", "heap")
        vacuumed.bar("index:columnar, geometric mean", compare(vacuumed, "index", "columnar")[0], COLUMNAR_BAR)
        for contest, side in ((vacuumed, "setting"), (changed, "index")):
            mean, worst = compare(contest, side, "heap")
            vacuumed.bar("  geometric mean", mean, MEAN_BAR)
            vacuumed.bar("  worst", worst, WORST_BAR)
        vacuumed.bar("build:B-tree", build, BUILD_BAR)
        vacuumed.bar("size:heap", size, SIZE_BAR)
        vacuumed.problems += scattered.problems + changed.problems
        vacuumed.name = "columnstore"
        vacuumed.finish()


if __name__ == "__main__":
    main()
