"""Vector search compared with pgvector: recall, throughput, builds, inserts and filters.

    make bench NAME=ann SIZE=full ARGS="--plot recall.svg"
    make bench NAME=ann SIZE=full ARGS="--dataset wide"
    make bench NAME=ann ARGS="--indexes ivfflat --parts search,insert"

One client asks for the 10 nearest rows by cosine distance, with prepared statements and without parallel query. Queries are not in the table.
Client and backend share one CPU, so rates are throughput per core, client included.
hnsw has its default options, and ivfflat the square root of the row count as lists. Filtered queries get the plan that each planner
chooses; pgvector scans with relaxed_order. Exits with 1 if an exact search is wrong or, on real data at full size, if a floor is missed.
"""

import argparse
import math
import os
import statistics
import sys
import time
from dataclasses import dataclass
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
from harness import settings  # noqa: E402

sys.path.insert(2, settings.PACKAGES)
# Idle BLAS threads spin, and would take a CPU from the servers.
os.environ["OPENBLAS_NUM_THREADS"] = "1"
from benches.ann import curves, data, engine  # noqa: E402
from benches.common import figures  # noqa: E402

PARTS = ("search", "filter", "insert", "exact")
#: The setting that trades speed for recall, and the values tried until the recall is reached.
SWEEPS = {"hnsw": ("hnsw.ef_search", (10, 15, 20, 30, 40, 60, 80, 120, 160, 240, 400, 600, 1000)),
          "ivfflat": ("ivfflat.probes", (1, 2, 4, 8, 12, 16, 24, 32, 48, 64, 96, 128, 192, 256, 512, 1024))}
#: Rows at full size, dimensions of generated data, and shared_buffers.
DATASETS = {"real": (60_000, None, "2GB"), "wide": (20_000, 1536, "2GB"), "large": (600_000, 384, "128MB")}
#: A rate is the best of up to this many passes over the queries; there is no further pass after one that was slow.
PASSES, SLOW_PASS_SECONDS = 3, 1.0
INSERT_BATCHES = 5
BTREE_TURNS = 15
#: The sides take turns at a search for this long, and their total times count, because the machine's speed drifts.
SEARCH_SECONDS = settings.size(0, 90)


@dataclass
class Result:
    """A row of the report. The limits are the target and the floor of the ratio; lower is better if the target is below the floor."""

    name: str
    ours: float
    theirs: float
    limits: tuple[float, float] | None

    def verdict(self) -> str:
        if self.limits is None:
            return ""
        target, floor = self.limits
        sign = -1 if target < floor else 1
        ratio = sign * self.ours / self.theirs
        return "target met" if ratio >= sign * target else "floor met" if ratio >= sign * floor else "MISSED"

    def __str__(self) -> str:
        values = [f"{value:,.0f}" if value >= 100 else f"{value:.3g}" for value in (self.ours, self.theirs)]
        limits = [f"{limit:g}x" for limit in self.limits] if self.limits else ["", ""]
        return f"| {' | '.join([self.name, *values, f'{self.ours / self.theirs:.2f}x', *limits, self.verdict()])} |"


def nearest_sql(table: str = "items", tags: int = data.TAGS) -> str:
    condition = "" if tags == data.TAGS else f"WHERE tag < {tags}"
    return f"SELECT id FROM {table} {condition} ORDER BY embedding <=> $1 LIMIT {data.NEIGHBORS}"


class Benchmark:
    def __init__(self, ours: engine.Engine, theirs: engine.Engine, dataset: data.Dataset, queries: int, hnsw_limits: tuple[float, float]) -> None:
        self.ours, self.theirs, self.both = ours, theirs, (ours, theirs)
        self.dataset, self.queries, self.hnsw_limits = dataset, queries, hnsw_limits
        self.results: list[Result] = []
        self.curves: dict[tuple[str, str], list[curves.Point]] = {}

    def report(self, name: str, values: list[float], limits: tuple[float, float] | None = None) -> None:
        self.results.append(Result(name, values[0], values[1], limits))
        figures.record(name, values[0], values[1])
        print(self.results[-1], flush=True)

    def run(self, sql: str) -> list[float]:
        return [side.run(sql) for side in self.both]

    def measure(self, side: engine.Engine, sql: str, truth: list[set[int]]) -> curves.Point:
        best = 0.0
        for _ in range(PASSES):
            rate, found = side.search(sql, self.dataset.held_out[:len(truth)])
            best = max(best, rate)
            if len(truth) / rate > SLOW_PASS_SECONDS:
                break
        return curves.Point(statistics.mean(len(a & b) for a, b in zip(found, truth, strict=True)) / data.NEIGHBORS, best)

    def sweep(self, side: engine.Engine, kind: str, recall: float, tags: int = data.TAGS) -> list[curves.Point]:
        """Widens the search until it reaches a recall."""
        sql, truth = nearest_sql(tags=tags), self.dataset.nearest(self.queries if tags == data.TAGS else max(self.queries // 5, 20), tags)
        setting, values = SWEEPS[kind]
        curve = []
        for value in values:
            side.run(f"SET {setting} = {value}")
            point = self.measure(side, sql, truth)
            curve.append(point)
            print(f"  {side.name:8} {setting} = {value:<4} recall {point.recall:.3f} {point.rate:7,.0f}/s  {side.plan(sql, self.dataset.held_out[0])}")
            if point.recall >= recall:
                break
        return curve

    def index_sql(self, kind: str, include: str = "") -> str:
        options = f"WITH (lists = {math.isqrt(len(self.dataset.rows))})" if kind == "ivfflat" else ""
        return f"CREATE INDEX items_{kind} ON items USING {kind} (embedding vector_cosine_ops) {include} {options}"

    def build(self, kind: str) -> None:
        self.report(f"{kind} build, seconds", [side.build(f"items_{kind}", self.index_sql(kind)) for side in self.both], (0.5, 0.8))
        self.report(f"{kind} size, MB", [side.scalar(f"SELECT pg_relation_size('items_{kind}')") / 2**20 for side in self.both], (0.5, 0.8))

    def remeasure(self, kind: str) -> None:
        """Replaces the rates of both curves. The sides alternate after each pass over the queries."""
        setting, values = SWEEPS[kind]
        rates: dict[tuple[engine.Engine, int], list[float]] = {
            (side, step): [] for step in range(len(values)) for side in self.both if step < len(self.curves[side.name, kind])}
        deadline = time.monotonic() + SEARCH_SECONDS
        while time.monotonic() < deadline:
            for (side, step), own in rates.items():
                side.run(f"SET {setting} = {values[step]}")
                own.append(side.search(nearest_sql(), self.dataset.held_out[:self.queries])[0])
                curve = self.curves[side.name, kind]
                curve[step] = curves.Point(curve[step].recall, statistics.harmonic_mean(own))

    def search(self, kind: str) -> None:
        self.run("SET enable_seqscan = off")
        for side in self.both:
            self.curves[side.name, kind] = self.sweep(side, kind, 0.99)
        self.remeasure(kind)
        self.run("RESET ALL")
        limits = {("hnsw", 0.95): self.hnsw_limits, ("hnsw", 0.99): (3, 2), ("ivfflat", 0.95): (5, 3)}
        for recall in (0.95, 0.99):
            rates = [curves.rate_at(self.curves[side.name, kind], recall) for side in self.both]
            self.report(f"{kind} queries/s at recall {recall}", rates, limits.get((kind, recall)))

    def filter(self, kind: str) -> None:
        def rate(side: engine.Engine, percent: int) -> float:
            return curves.rate_at(self.sweep(side, kind, 0.95, percent), 0.95)

        def rates(side: engine.Engine) -> dict[int, float]:
            return {percent: rate(side, percent) for percent in (1, 10)}

        def compare(variant: str, ours: dict[int, float], theirs: dict[int, float], limits: tuple[float, float] | None) -> None:
            for percent in ours:
                self.report(f"{kind} queries/s at recall 0.95, {percent}% filter, {variant}", [ours[percent], theirs[percent]], limits)

        self.theirs.run(f"SET {kind}.iterative_scan = relaxed_order")
        without_btree = rates(self.theirs)
        compare("same index definition", rates(self.ours), without_btree, None)
        self.run("CREATE INDEX items_tag ON items (tag)")
        # At 1% both choose the B-tree, and the machine's drift exceeds their difference. So they take turns, and the floor allows for noise.
        turns = zip(*([rate(side, 1) for side in self.both] for _ in range(BTREE_TURNS)), strict=True)
        ours, theirs = ({1: statistics.median(own), 10: rate(side, 10)} for side, own in zip(self.both, turns, strict=True))
        compare("with a btree", ours, theirs, (1, 0.9))
        self.run("DROP INDEX items_tag")
        self.ours.run(f"BEGIN; DROP INDEX items_{kind}; {self.index_sql(kind, 'INCLUDE (tag)')}")
        compare("INCLUDE column", rates(self.ours), without_btree, (5, 2))
        self.ours.run("ROLLBACK")
        self.run("RESET ALL")

    def insert(self, kind: str) -> None:
        batches = [self.run(f"INSERT INTO items SELECT * FROM held_out WHERE id % {INSERT_BATCHES} = {batch}") for batch in range(INSERT_BATCHES)]
        self.report(f"{kind} inserts/s", [data.HELD_OUT / INSERT_BATCHES / statistics.median(seconds) for seconds in zip(*batches, strict=True)], (3, 1.5))

    def drop(self, kind: str) -> None:
        self.run(f"DROP INDEX items_{kind}; DELETE FROM items WHERE id >= {len(self.dataset.rows)}")
        self.run("VACUUM items")

    def exact(self) -> None:
        truth = self.dataset.nearest(20, data.TAGS)

        def rate(side: engine.Engine, table: str) -> float:
            point = self.measure(side, nearest_sql(table), truth)
            # Rounding can swap the tenth neighbor with the eleventh.
            if point.recall < 0.99:
                sys.exit(f"exact search of {side.name} on {table} has recall {point.recall}")
            return point.rate

        self.ours.load("items_columnar", self.dataset.rows, "columnar")
        heap = rate(self.theirs, "items")
        self.report("exact queries/s, heap", [rate(self.ours, "items"), heap])
        self.ours.run("SET orochi.cache_size_mb = 1")
        self.report("exact queries/s, columnar against heap, codes not cached", [rate(self.ours, "items_columnar"), heap])
        self.ours.run("RESET ALL")
        self.report("exact queries/s, columnar against heap", [rate(self.ours, "items_columnar"), heap], (4, 2))
        self.ours.run("DROP TABLE items_columnar")


def arguments() -> argparse.Namespace:
    def names(text: str) -> list[str]:
        return [name for name in text.split(",") if name]

    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--dataset", choices=DATASETS, default="real", help="wide: 1,536 dimensions; large: 600,000 rows, exceeding shared_buffers")
    parser.add_argument("--rows", type=int, help="overrides the size of the data set")
    parser.add_argument("--queries", type=int, default=settings.size(100, 500), help=f"per measurement, at most {data.HELD_OUT}")
    parser.add_argument("--indexes", type=names, default=",".join(SWEEPS), help="indexes to build, possibly none (default: %(default)s)")
    parser.add_argument("--parts", type=names, default=",".join(PARTS), help="measurements besides build time and size (default: %(default)s)")
    parser.add_argument("--plot", type=Path, help="write the recall-throughput curves to this SVG file")
    parser.add_argument("--cpu-time", action="store_true", help="measure the backend's CPU time, with serial builds: for a busy machine")
    parser.add_argument("--keep", type=Path, help="a directory that keeps pgvector's table and index for later runs")
    options = parser.parse_args()
    if options.keep and (options.indexes, options.parts) != (["hnsw"], ["search"]):
        parser.error("--keep needs --indexes hnsw --parts search")
    if unknown := (set(options.parts) - set(PARTS)) | (set(options.indexes) - set(SWEEPS)):
        parser.error(f"unknown part or index: {', '.join(sorted(unknown))}")
    if options.plot and not (options.indexes and "search" in options.parts):
        parser.error("--plot needs an index and the part search")
    return options


def main() -> None:
    options = arguments()
    if not engine.installation("vector").has_library("vector"):
        sys.exit("pgvector is not installed for the server that PG_CONFIG names")
    if engine.installation("vector").major != engine.installation("orochi").major:
        sys.exit("PGVECTOR_PG_CONFIG must name a server of the same major version as PG_CONFIG")
    rows, dimensions, buffers = DATASETS[options.dataset]
    rows = options.rows or settings.size(rows // 10, rows)
    dataset = data.generated(rows, dimensions) if dimensions else data.real(rows)
    # The size of a heap says little about the work of a build when its vectors are in TOAST.
    workers = 0 if options.cpu_time else len(os.sched_getaffinity(0)) - 1
    config = {"shared_buffers": buffers, "max_parallel_maintenance_workers": str(workers), "min_parallel_table_scan_size": "0"}
    kept = options.keep and options.keep / f"{options.dataset}-{rows}"
    with engine.start("Orochi", "orochi", config, options.cpu_time) as ours, engine.start("pgvector", "vector", config, options.cpu_time, kept) as theirs:
        version = theirs.scalar("SELECT extversion FROM pg_extension WHERE extname = 'vector'")
        our_server, their_server = (side.scalar("SHOW server_version").split()[0] for side in (ours, theirs))
        heading = f"{dataset.title}; Orochi on PostgreSQL {our_server}, pgvector {version} on {their_server}"
        benchmark = Benchmark(ours, theirs, dataset, options.queries, (4, 2.5) if options.dataset == "real" else (3, 2))
        for side in benchmark.both:
            if not side.has("held_out"):
                side.load("items", dataset.rows)
                side.load("held_out", dataset.held_out, first_id=rows)
        if "exact" in options.parts:
            benchmark.exact()
        for kind in options.indexes:
            benchmark.build(kind)
            for part in (benchmark.search, benchmark.filter, benchmark.insert):
                if part.__name__ in options.parts:
                    part(kind)
            if not kept:
                benchmark.drop(kind)
    print(f"\n{heading}, shared_buffers {buffers}\n\n| | Orochi | pgvector | ratio | target | floor | |\n{'|---' * 7}|", *benchmark.results, sep="\n")
    plot = curves.plot(heading, benchmark.curves) if benchmark.curves else ""
    if options.plot:
        options.plot.write_text(plot)
    missed = options.dataset == "real" and rows >= DATASETS["real"][0] and any(result.verdict() == "MISSED" for result in benchmark.results)
    figures.save(options, missed, heading=heading, plot=plot)
    if missed:
        sys.exit("a floor was missed")


if __name__ == "__main__":
    main()
