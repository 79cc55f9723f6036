"""The 22 queries of TPC-H on columnar tables of three servers that are one cluster, beside one server on the same machine.

    make bench NAME=cluster SIZE=full

Scale factor 1; at the small size 0.01. Orders and their items are distributed by the order's key, all others are reference tables; there are primary
keys. The one server has the tables as plain ones, and once more with the same shards. Each side runs the plan that its planner
chooses. Exits with 1 if a result differs or, at full size, above a bar.
"""

from benches.common import race
from benches.common.racers import PARALLEL, Postgres
from benches.datasets import tpch
from benches.datasets.queries_tpch import queries
from harness import scratch, settings
from harness.cluster import Cluster
from harness.server import Server

KEYS = {"orders": "o_orderkey", "lineitem": "l_orderkey"}
CONFIG = {"shared_buffers": "1GB", "orochi.processors": "0", "wal_level": "replica"}
#: Of the cluster's time for all queries over that of one server, and the same for each query.
BAR = 1.25
QUERY_BAR = 2.5


def load(servers: list[Server], schema: str, scale: float) -> None:
    """Makes a schema with distributed and reference tables, in full stripes on each server, and analyzed."""
    first = servers[0]
    first.query(f"CREATE SCHEMA {schema}")
    connection = first.connect(options={"search_path": schema})
    with connection.cursor() as cursor:
        for table, path in tpch.files(scale).items():
            cursor.execute(tpch.TABLES[table].format("columnar"))
            if table in KEYS:
                cursor.execute("SELECT orochi.create_distributed_table(%s, %s)", (table, KEYS[table]))
            cursor.execute(f"COPY {table} FROM '{path}' (FORMAT csv, HEADER)")
            if table not in KEYS:
                cursor.execute("SELECT orochi.create_reference_table(%s)", (table,))
        for server in servers:
            for table, in server.query("SELECT oid::regclass FROM pg_class WHERE relkind = 'r' AND relnamespace = %s::regnamespace", (schema,)):
                server.query("CALL orochi.columnar_compact(%s)", (table,))
        for statement in (*tpch.KEYS, f"VACUUM ANALYZE {', '.join(tpch.TABLES)}"):
            cursor.execute(statement)
    connection.close()


def main() -> None:
    """Entry point."""
    options = race.arguments(__doc__, scale=settings.size(0.01, 1.0))
    config = race.config(options, **CONFIG)
    cluster = Cluster(scratch.installation(), config=config)
    try:
        with scratch.server_and_directory("tpch", config) as (alone, _):
            tpch.load_side_by_side(alone, options.scale, ("plain", "columnar", "keys"))
            load([alone], "shards", options.scale)
            load(cluster.start().servers, "shards", options.scale)
            racers = [Postgres("plain", alone, "plain", PARALLEL), Postgres("shards", alone, "shards", PARALLEL),
                      Postgres("cluster", cluster.servers[0], "shards", PARALLEL, ours=True)]
            contest = race.Race("cluster", queries(options.scale), racers, options)
            contest.run()
            plain, shards, ours = (sum(contest.best(query, name) for query in contest.queries) for name in ("plain", "shards", "cluster"))
            print(f"sums: plain tables {plain:.2f} s, shards on one server {shards:.2f} s, cluster {ours:.2f} s")
            print(f"cluster:shards on one server: {race.ratio(ours, shards):.2f}")
            contest.bar("cluster:plain tables", race.ratio(ours, plain), BAR)
            each = [(query, contest.against(query, "plain")) for query in contest.queries]
            contest.bar_each("cluster:plain tables", each, QUERY_BAR)
            contest.finish()
    finally:
        cluster.destroy()


if __name__ == "__main__":
    main()
