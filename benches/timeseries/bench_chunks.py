"""The everyday queries on hypertables of 200 compressed chunks, compared with the same rows in columnar tables.

    make bench NAME=chunks SIZE=full

Every table but the dimensions is a hypertable; those without a time get a row number as one.
Exits with 1 if a result differs or, at full size, if the limit is missed.
"""

import sys

from benches.common import race, racers
from benches.datasets.everyday import data
from benches.queries.bench_everyday import queries
from harness import scratch, settings
from harness.server import Server

#: For the geometric mean of the time relative to one table.
LIMIT = 1.3
TIME_COLUMNS = {"events": "ts", "orders": "placed_at", "order_items": "order_id"}


def split(server: Server, table: str, chunks: int) -> None:
    """Copies a columnar table to a hypertable in the schema `chunks`."""
    time, copy = TIME_COLUMNS.get(table, "position"), f"chunks.{table}"
    added = "" if table in TIME_COLUMNS else ", row_number() OVER () AS position"
    server.psql(f"""CREATE TABLE {copy} AS SELECT *{added} FROM columnar.{table};
        SELECT (max({time}) - min({time})) / {chunks} AS length, pg_typeof(max({time}) - min({time})) AS type FROM {copy} \\gset
        SELECT orochi.create_hypertable('{copy}', '{time}', :type :'length', create_default_indexes => false, migrate_data => true);
        SELECT count(orochi.compress_chunk(chunk)) FROM orochi.show_chunks('{copy}') chunk;
        VACUUM ANALYZE {copy}""", data.DATABASE)


def main() -> None:
    """Entry point."""
    options = race.arguments(__doc__, rows=settings.size(40_000, 2_000_000), chunks=200, defaults=True, timeout=10.0)
    with scratch.server_and_directory("chunks", race.config(options)) as (server, directory):
        if not racers.ducks(directory / "everyday.duckdb", data.for_duckdb(data.tables(options.rows), directory)):
            sys.exit("this benchmark needs DuckDB to generate its data")
        data.load(server, ["columnar"], data.tables(options.rows), directory)
        server.query("CREATE SCHEMA chunks", database=data.DATABASE)
        for table in data.tables(options.rows):
            if not table.is_dimension:
                split(server, table.name, options.chunks)
        sides = [racers.Postgres("one table", server, "columnar", racers.PARALLEL, database=data.DATABASE),
                 racers.Postgres("chunks", server, "chunks,columnar", racers.PARALLEL, ours=True, database=data.DATABASE)]
        contest = race.Race("chunks", queries(), sides, options)
        contest.run()
        contest.bar("geometric mean of chunks:one table", race.geometric_mean(contest.against(query, "one table") for query in contest.queries), LIMIT)
        contest.finish()


if __name__ == "__main__":
    main()
