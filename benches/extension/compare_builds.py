"""Compares builds of the extension on TPC-H, hnsw and pipelines.

    OROCHI_NO_INSTALL=1 make bench NAME=compare-builds ARGS='FIRST/bin/pg_config SECOND/bin/pg_config...'

Each argument is an installation of the same PostgreSQL with one build. The builds take turns, and the lowest CPU time of each
statement counts. There is no parallel query or JIT; `work_mem` is 256MB and `shared_buffers` 2GB.
"""

import argparse
import sys
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial

from harness import settings

sys.path.insert(2, settings.PACKAGES)
import psycopg  # noqa: E402

from benches.ann import bench_ann, data, engine  # noqa: E402
from benches.datasets import queries_tpch, tpch  # noqa: E402
from benches.ingestion import bench_pipelines  # noqa: E402
from harness.cluster import Cluster  # noqa: E402
from harness.server import Installation  # noqa: E402

CONFIG = {**bench_pipelines.CONFIG, **engine.CONFIG, "work_mem": "256MB", "shared_buffers": "2GB"}
#: The measurements of each workload, which return seconds.
Workloads = dict[str, list[Callable[[], float]]]


def prepare(cluster: Cluster, options: argparse.Namespace) -> Workloads:
    server = cluster.servers[0]
    tpch.load(cluster.connect(), "tpch", "columnar", options.scale, "none")
    session = engine.Engine("", psycopg.connect(server.dsn(), autocommit=True, prepare_threshold=None), cpu_time=True)
    session.run("SET search_path = tpch, public")
    vectors = data.generated(options.vectors, 384)
    session.load("items", vectors.rows)
    session.run("CREATE INDEX ON items USING hnsw (embedding vector_cosine_ops)")
    loads = bench_pipelines.Bench(cluster, argparse.Namespace(rows=options.rows, runs=1, target="heap", cpu=True))
    bench_pipelines.write_files(loads.folder, options.rows)
    loads.copy("clean.csv")

    def search() -> float:
        return len(vectors.held_out) / session.search(bench_ann.nearest_sql(), vectors.held_out)[0]

    return {
        "TPC-H": [partial(session.run, query.sql) for query in queries_tpch.queries(options.scale)],
        "hnsw search": [search] * 3,
        "pipelines": [partial(loads.file, name) for name in ("clean.csv", "clean.json")],
    }


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("pg_config", nargs="+")
    parser.add_argument("--scale", type=float, default=settings.size(0.01, 1.0), help="of TPC-H")
    parser.add_argument("--vectors", type=int, default=settings.size(2000, 20_000))
    parser.add_argument("--rows", type=int, default=settings.size(10_000, 200_000), help="of each pipeline")
    parser.add_argument("--rounds", type=int, default=settings.size(1, 7))
    options = parser.parse_args()
    with ExitStack() as stack:
        builds = []
        for path in options.pg_config:
            cluster = Cluster(Installation(path), size=1, config=CONFIG)
            stack.callback(cluster.destroy)
            builds.append(prepare(cluster.start(), options))
        for name in builds[0]:
            totals = [0.0] * len(builds)
            for sides in zip(*(build[name] for build in builds), strict=True):
                rounds = [[measure() for measure in sides] for _ in range(options.rounds)]
                totals = [total + min(times) for total, times in zip(totals, zip(*rounds, strict=True), strict=True)]
            print(f"{name:12}", *(f"{total:8.3f} s {total / totals[0]:5.2f}x" for total in totals), flush=True)


if __name__ == "__main__":
    main()
