"""Queries of time series on a columnar table, beside a heap and DuckDB.

    make bench NAME=series SIZE=full
    make bench NAME=series SIZE=full ARGS='--chunks 6'

Rows shaped like those of the Time Series Benchmark Suite, 5 million; at the small size 200,000. The columnar table has segment_by host and
order_by time and is compacted, and both it and the heap have an index on (host, time desc). With `--chunks` it is a hypertable whose chunks have so many hours, and with `--heap-chunks` so is the heap.
Sides, turns and comparisons are those of
bench_tpch.py. Exits with 1 if a result differs or, at full size, above a bar: selective queries beside the heap, the others beside DuckDB.
"""

from benches.common import race
from benches.common import racers
from benches.datasets import tsbs
from harness import scratch, settings
from benches.datasets.queries_tsbs import queries

#: Of our best time over the heap's, or seconds that are good whatever the heap takes. With --heap-chunks the target is 1.2, which is not enforced.
SELECTIVE_BAR, SOON = 2.0, 0.002
#: Of our best time over DuckDB's with 2 threads.
WHOLE_BAR, CHUNKS_BAR = 2.0, 1.1


def main():
    """Entry point."""
    options = race.arguments(__doc__, rows=settings.size(200_000, 5_000_000), chunks=0, heap_chunks=False, no_heap=False)
    with scratch.server_and_directory("series", race.config(options)) as (server, directory):
        for schema in race.methods(options):
            server.query(f"CREATE SCHEMA {schema}")
            tsbs.load(server, schema, schema, options.rows, options.chunks if schema == "columnar" or options.heap_chunks else 0)
        sides = race.postgres_sides(server, options) + racers.ducks(directory / "tsbs.duckdb", tsbs.for_duckdb(options.rows))
        contest = race.Race("chunks" if options.chunks else "series", queries(options.rows), sides, options)
        contest.run()
        bars(contest)
        contest.finish()


def bars(contest):
    """What the figures come to."""
    selective = [query for query in contest.queries if query.kind == "selective" and contest.ours(query) > SOON]
    contest.bar_each(f"ours:heap, selective, above {SOON * 1000:.0f} ms", ((query, contest.against(query, "heap")) for query in selective),
                     SELECTIVE_BAR)
    whole = [query for query in contest.queries if query.kind == "whole"]
    if any(side.name == "DuckDB 2" for side in contest.sides):
        print(f"geometric mean of ours:DuckDB 2, whole table: {race.geometric_mean(contest.against(query, 'DuckDB 2') for query in whole):.2f}")
        contest.bar_each("ours:DuckDB 2, whole table", ((query, contest.against(query, "DuckDB 2")) for query in whole),
                         CHUNKS_BAR if contest.options.chunks else WHOLE_BAR)


if __name__ == "__main__":
    main()
