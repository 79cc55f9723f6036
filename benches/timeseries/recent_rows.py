"""Queries for recent rows on three years of daily chunks, compared with one week, on one server.

    make bench NAME=recent-rows SIZE=full

Chunks older than a week are compressed, and not merged. At the small size there are 100 days.
Exits with 1 if a result differs or, at full size, if the limit is missed.
"""

from benches.common import race, racers
from harness import scratch, settings
from harness.server import Server

LIMIT = 2.0
SOURCES = {"table": "SELECT {} FROM readings", "cte": "WITH r AS (TABLE readings) SELECT {} FROM r", "view": "SELECT {} FROM shown",
           "join": "SELECT {} FROM readings JOIN devices USING (device)"}
QUESTIONS = {"last_hour": ("max(value)", "WHERE at > now() - interval '1 hour'"), "newest": ("device, value", "WHERE value > 90 ORDER BY at DESC LIMIT 100")}


def load(server: Server, schema: str, days: int) -> None:
    """A row every 10 seconds for the last week, and a tenth as many before."""
    server.psql(f"""CREATE SCHEMA {schema}; SET search_path = {schema};
        CREATE TABLE devices (device int PRIMARY KEY); INSERT INTO devices SELECT generate_series(0, 49);
        CREATE TABLE readings (device int, at timestamptz, value int, PRIMARY KEY (device, at)); CREATE VIEW shown AS TABLE readings;
        SELECT orochi.create_hypertable('readings', 'at');
        INSERT INTO readings SELECT i % 50, pg_postmaster_start_time() - i * interval '10 s', i % 101
            FROM (SELECT generate_series({days} * 8640, 7 * 8640 + 1, -10) UNION ALL SELECT generate_series(7 * 8640, 0, -1)) s (i);
        SELECT format('SELECT orochi.compress_chunk(%L)', c) FROM orochi.show_chunks('readings', older_than => interval '7 days') c \\gexec
        VACUUM ANALYZE readings, devices""")


def main() -> None:
    """Entry point."""
    options = race.arguments(__doc__, days=settings.size(100, 1095), rounds=10, defaults=True)
    queries = [race.Query(f"{question}_{source}", f"{question}_{source}", f"{select.format(outputs)} {rest}")
               for question, (outputs, rest) in QUESTIONS.items() for source, select in SOURCES.items()]
    with scratch.server_and_directory("recent", race.config(options)) as (server, _):
        load(server, "week", 7)
        load(server, "aged", options.days)
        sides = [racers.Postgres(schema, server, schema, racers.PARALLEL, ours=schema == "aged") for schema in ("week", "aged")]
        contest = race.Race("recent", queries, sides, options)
        contest.run()
        contest.bar_each("aged:week", ((query, contest.against(query, "week")) for query in contest.queries), LIMIT)
        contest.finish()


if __name__ == "__main__":
    main()
