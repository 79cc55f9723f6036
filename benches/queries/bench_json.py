"""Queries on one jsonb column of nested events, shaped after JSONBench, compared with DuckDB and ClickHouse's JSON type.

    OROCHI_SIZE=full scripts/gauge bench_json

1 million events; at the small size 30,000. No side has a sort order, an index or type hints. The side "unshredded" is a columnar table
without subcolumns, with which load time, size and reading whole documents are compared.
Exits with 1 if a result differs or, at full size, if a limit is missed.
"""

import re
import time
from collections.abc import Callable
from pathlib import Path

from benches.common import race, racers
from benches.common.clickhouse import ClickHouse
from benches.datasets import social
from harness import scratch, settings
from harness.server import Server

#: Limits for the geometric mean relative to ClickHouse, and for the costs relative to a table without subcolumns.
MEAN_LIMIT, COST_LIMIT = 1.6, 1.6

CREATED = "{kind} = 'commit' AND {commit.operation} = 'create'"
POSTS = CREATED + " AND {commit.collection} = 'feed.post'"
#: {a.b} is a string field, and {a.b:type} has another type.
QUERIES = {
    "collections": "SELECT {commit.collection}, count(*) FROM events GROUP BY 1",
    "distinct_users": "SELECT {commit.collection}, count(*), count(DISTINCT {did}) FROM events WHERE " + CREATED + " GROUP BY 1",
    "hours": "SELECT {commit.collection}, {time_us:bigint} - {time_us:bigint} % 3600000000, count(*) FROM events WHERE " + CREATED
             + " AND {commit.collection} IN ('feed.post', 'feed.repost', 'feed.like') GROUP BY 1, 2",
    "first_posts": "SELECT {did}, min({time_us:bigint}) FROM events WHERE " + POSTS + " GROUP BY 1 ORDER BY 2 LIMIT 3",
    "longest_activity": "SELECT {did}, max({time_us:bigint}) - min({time_us:bigint}) FROM events WHERE " + POSTS + " GROUP BY 1 ORDER BY 2 DESC LIMIT 3",
    "latency": "SELECT {client.country}, avg({client.latency:float8}), count(*) FILTER (WHERE {client.mobile:boolean}) FROM events GROUP BY 1",
    "time_range": "SELECT {client.app:bigint}, count(*) FROM events WHERE {time_us:bigint} < " + f"{social.START + 3_600_000_000} GROUP BY 1",
    "latest": "SELECT {time_us:bigint}, {did}, {commit.record.text} FROM events WHERE " + POSTS + " ORDER BY 1 DESC LIMIT 20",
    "slowest": "SELECT {client.latency:float8}, {time_us:bigint}, {did} FROM events ORDER BY 1 DESC, 2 LIMIT 10",
    "text_search": "SELECT count(*) FROM events WHERE {commit.record.text} LIKE '%tea%'",
    "rare_path": "SELECT count({identity.handle}), max({identity.seq:bigint}) FROM events",
    "few_rows": "SELECT {did}, {time_us:bigint} FROM events WHERE {client.country} = 'c80' AND {client.app:bigint} = 7",
    "join": "SELECT vendor, count(*), max({client.latency:float8}) FROM events JOIN apps ON id = {client.app:bigint} WHERE " + CREATED + " GROUP BY 1",
}
APPS = "INSERT INTO apps VALUES " + ", ".join(f"({number}, 'vendor {number % 7}')" for number in range(50))
WHOLE_DOCUMENTS = {"decoding whole documents": "SELECT sum(pg_column_size(doc)) FROM events",
                   "documents as text": "SELECT sum(octet_length(doc::text)) FROM events"}


def postgres_field(path: str, kind: str) -> str:
    *parents, last = (f"'{key}'" for key in path.split("."))
    return f"({' -> '.join(['doc', *parents])} ->> {last})::{kind}"


def duckdb_field(path: str, kind: str) -> str:
    return f"(doc ->> '$.{path}')::{kind}"


def clickhouse_field(path: str, kind: str) -> str:
    return f"doc.{path}.:" + {"text": "String", "bigint": "Int64", "float8": "Float64", "boolean": "Bool"}[kind]


def translate(template: str, field: Callable[[str, str], str]) -> str:
    """A query in one dialect."""
    return re.sub(r"\{([\w.]+):?(\w*)\}", lambda match: field(match[1], match[2] or "text"), template)


def load(server: Server, schema: str, path: Path, rounds: int) -> dict[str, float]:
    """Loads a schema's tables, and returns their costs. Each measured read is the first of its stripes, so no cache has them."""
    setup = f"SET search_path = {schema}; SET max_parallel_workers_per_gather = 0; SET orochi.enable_json_subcolumns = {schema == 'columnar'}; "
    server.query(f"CREATE SCHEMA {schema}; {setup} CREATE TABLE events (doc jsonb) USING columnar; CREATE TABLE apps (id bigint, vendor text); {APPS}")
    costs: dict[str, float] = {}
    for name, sql in [*WHOLE_DOCUMENTS.items()] * max(rounds, 1):
        server.query(f"TRUNCATE {schema}.events")
        for step, statement in (("load time", f"COPY events FROM '{path}'"), (name, sql)):
            start = time.perf_counter()
            server.query(setup + statement)
            seconds = time.perf_counter() - start
            costs[step] = min(seconds, costs.get(step, seconds))
    server.query(f"ANALYZE {schema}.events, {schema}.apps")
    return {**costs, "size": float(server.scalar(f"SELECT pg_total_relation_size('{schema}.events')"))}


def main() -> None:
    """Entry point."""
    options = race.arguments(__doc__, rows=settings.size(30_000, 1_000_000), defaults=True)
    with scratch.server_and_directory("json", race.config(options)) as (server, directory):
        path = directory / "events.json"
        social.write(path, options.rows)
        costs = {schema: load(server, schema, path, options.rounds) for schema in ("unshredded", "columnar")}
        sides = [racers.Postgres(schema, server, schema, racers.PARALLEL, ours=schema == "columnar") for schema in costs]
        ducks = racers.ducks(directory / "json.duckdb", [
            f"CREATE TABLE events AS SELECT json AS doc FROM read_ndjson_objects('{path}')", "CREATE TABLE apps (id bigint, vendor text)", APPS])
        clickhouse = ClickHouse(directory / "clickhouse", [
            "CREATE TABLE events (doc JSON) ENGINE MergeTree ORDER BY ()", f"INSERT INTO events SELECT * FROM file('{path}', JSONAsObject)",
            "OPTIMIZE TABLE events FINAL", "CREATE TABLE apps (id Int64, vendor String) ENGINE MergeTree ORDER BY id", APPS,
        ], {name: translate(template, clickhouse_field) for name, template in QUERIES.items()})
        queries = [race.Query(name, name, translate(template, postgres_field), duck=translate(template, duckdb_field)) for name, template in QUERIES.items()]
        contest = race.Race("json", queries, [*sides, *ducks, clickhouse], options)
        contest.run()
        mean = race.geometric_mean(contest.against(query, clickhouse.name) for query in contest.queries)
        contest.bar(f"geometric mean of ours:{clickhouse.name}", mean, MEAN_LIMIT)
        for name, cost in costs["columnar"].items():
            contest.bar(f"{name}, ours:unshredded", cost / costs["unshredded"][name], COST_LIMIT)
        contest.finish()


if __name__ == "__main__":
    main()
