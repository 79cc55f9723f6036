"""Star schema queries, joins of up to 14 tables, log search and the queries of BI tools, compared with DuckDB and ClickHouse, and under row security.

    OROCHI_SIZE=full scripts/gauge bench_applications

6 million sales, 1.5 million log lines and 6.6 million rows about films; at the small size a fiftieth. work_mem and JIT have their defaults.
The schemas and queries are our own, shaped after the Star Schema Benchmark and the Join Order Benchmark.
Exits with 1 if a result differs or, at full size, if a limit is missed.
"""

import sys
from pathlib import Path

from benches.common import race, racers, results
from benches.common.clickhouse import ClickHouse
from benches.datasets.applications import clickhouse, data
from benches.datasets.everyday import data as generator
from benches.queries.bench_everyday import queries
from harness import scratch, settings
from harness.server import Server

#: Geometric means relative to DuckDB, repeated and in a new connection, and the worst query that takes over SHORT seconds.
MEAN_LIMIT, FIRST_RUN_LIMIT, WORST_LIMIT, SHORT = 1.4, 1.7, 5.0, 0.02
#: The geometric mean relative to the tables' owner.
SECURITY_LIMIT = 1.5
SESSION = {"default_table_access_method": "columnar"}


class NewConnections(racers.Postgres):
    """Connects for each query, which is not timed."""

    def run(self, query: race.Query, timeout: float) -> tuple[float, results.Result]:
        """Seconds and result."""
        self.close()
        return super().run(query, timeout)


def load(server: Server, directory: Path, rows: int) -> list[racers.Duck]:
    """Creates the tables on both sides."""
    ducks = racers.ducks(directory / "applications.duckdb", generator.for_duckdb(data.tables(rows), directory, data.MACROS))
    if not ducks:
        sys.exit("this benchmark needs DuckDB to generate its data")
    generator.load(server, ["columnar"], data.tables(rows), directory)
    server.psql(";\n".join(["SET search_path = columnar", *data.indexes(), *data.security(), "GRANT CREATE ON SCHEMA columnar, barriers TO PUBLIC"]),
                generator.DATABASE)
    return ducks


def main() -> None:
    """Entry point."""
    options = race.arguments(__doc__, rows=settings.size(120_000, 6_000_000), defaults=True, timeout=20.0)
    with scratch.server_and_directory("applications", race.config(options)) as (server, directory):
        ducks = load(server, directory, options.rows)
        schemas = dict.fromkeys(data.POLICIES, "columnar") | {"barrier_view": "barriers,columnar"}
        sides = [racers.Postgres("columnar", server, "columnar", SESSION, ours=True, database=generator.DATABASE),
                 NewConnections("first run", server, "columnar", SESSION, database=generator.DATABASE),
                 *(racers.Postgres(role, server, path, {**SESSION, "role": role}, database=generator.DATABASE) for role, path in schemas.items())]
        all_queries = queries(Path(data.__file__).parent)
        peer = ClickHouse(directory / "clickhouse", clickhouse.load(data.tables(options.rows), directory),
                          {query.name: clickhouse.translate(query.sql) for query in all_queries})
        contest = race.Race("applications", all_queries, [*sides, *ducks, peer], options)
        contest.run()

        def mean(side: str, other: str, *suites: str) -> float:
            chosen = [query for query in contest.queries if query.name.startswith(suites or "")]
            return race.geometric_mean(race.ratio(contest.best(query, side), contest.best(query, other)) for query in chosen)

        for suite in dict.fromkeys(query.name.split("_")[0] for query in contest.queries):
            print(f"{suite}, ours:DuckDB 2: {mean('columnar', 'DuckDB 2', suite):.2f}, ours:{peer.name}: {mean('columnar', peer.name, suite):.2f}")
        contest.bar("geometric mean of ours:DuckDB 2", mean("columnar", "DuckDB 2"), MEAN_LIMIT)
        contest.bar("geometric mean of first run:DuckDB 2", mean("first run", "DuckDB 2"), FIRST_RUN_LIMIT)
        long_queries = [query for query in contest.queries if contest.ours(query) > SHORT]
        contest.bar_each("ours:DuckDB 2", ((query, contest.against(query, "DuckDB 2")) for query in long_queries), WORST_LIMIT)
        for role in schemas:
            contest.bar(f"geometric mean of {role}:owner", mean(role, "columnar", "star", "logs", "tools"), SECURITY_LIMIT)
        contest.finish()


if __name__ == "__main__":
    main()
