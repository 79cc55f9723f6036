"""Queries of the kinds that BI tools, dbt and product analytics send, compared with a heap and DuckDB.

    make bench NAME=everyday SIZE=full

2 million events and 4.5 million other rows; at the small size a fiftieth. work_mem and JIT have their defaults.
Exits with 1 if a result differs or, at full size, if a limit is missed.
"""

import sys
from pathlib import Path

from benches.common import race, racers
from benches.datasets.everyday import data
from harness import scratch, settings

#: Limits for the time relative to DuckDB (geometric mean, worst query) and to a heap.
MEAN_LIMIT, WORST_LIMIT, HEAP_LIMIT = 1.5, 8.0, 1.2


def queries(directory: Path = Path(data.__file__).parent) -> list[race.Query]:
    """Parses queries.sql."""
    found = []
    for section in (directory / "queries.sql").read_text(encoding="utf-8").split("-- name: ")[1:]:
        name, text = section.split("\n", 1)
        sql, _, duck = text.partition("-- duckdb\n")
        found.append(race.Query(name, name, sql.strip(), duck=duck))
    return found


def main() -> None:
    """Entry point."""
    options = race.arguments(__doc__, rows=settings.size(40_000, 2_000_000), defaults=True, no_heap=False, timeout=10.0)
    with scratch.server_and_directory("everyday", race.config(options)) as (server, directory):
        ducks = racers.ducks(directory / "everyday.duckdb", data.for_duckdb(data.tables(options.rows), directory))
        if not ducks:
            sys.exit("this benchmark needs DuckDB to generate its data")
        data.load(server, race.methods(options), data.tables(options.rows), directory)
        contest = race.Race("everyday", queries(), race.postgres_sides(server, options, data.DATABASE) + ducks, options)
        contest.run()
        ratios = [(query, contest.against(query, "DuckDB 2")) for query in contest.queries]
        contest.bar("geometric mean of ours:DuckDB 2", race.geometric_mean(value for _, value in ratios), MEAN_LIMIT)
        contest.bar_each("ours:DuckDB 2", ratios, WORST_LIMIT)
        contest.bar_each("ours:heap", ((query, contest.against(query, "heap")) for query in contest.queries), HEAP_LIMIT)
        contest.finish()


if __name__ == "__main__":
    main()
