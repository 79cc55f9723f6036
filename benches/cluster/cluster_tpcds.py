"""The 99 queries of TPC-DS on a cluster of three, compared with the same heap tables on one server.

    make bench NAME=cluster-tpcds SIZE=full
    make bench NAME=cluster-tpcds ARGS='--queries 78 --explain'

Sales and returns are distributed by ticket or order, inventory by item and customers by their key. All other tables are reference tables.
Each side's best of two runs counts. Exits with 1 if a result differs, or a query takes more than 5 times one server's time plus 0.2 s.
"""

import argparse
import re
import sys
import time
from typing import Any, TypeAlias

import psycopg2

from benches.common import results
from benches.datasets import tpcds
from harness import scratch, settings
from harness.cluster import Cluster

KEYS = {"store_sales": "ss_ticket_number", "store_returns": "sr_ticket_number", "catalog_sales": "cs_order_number", "catalog_returns": "cr_order_number",
        "web_sales": "ws_order_number", "web_returns": "wr_order_number", "inventory": "inv_item_sk", "customer": "c_customer_sk"}
CONFIG = {"shared_buffers": "256MB", "work_mem": "16MB", "jit": "off", "autovacuum": "off", "max_parallel_workers_per_gather": "0"}
Cursor: TypeAlias = psycopg2.extensions.cursor
FACTOR, ALLOWANCE = 5, 0.2
#: A query that takes longer on one server is reported and not compared.
TIMEOUT = 20.0


def load(cursor: Cursor, scale: float, distributed: bool) -> None:
    for table, (columns, key, path) in tpcds.definitions(scale).items():
        cursor.execute(f"CREATE TABLE {table} ({columns}, PRIMARY KEY ({key}))")
        if distributed and table in KEYS:
            cursor.execute("SELECT orochi.create_distributed_table(%s, %s, 6)", (table, KEYS[table]))
        cursor.execute(f"COPY {table} FROM '{path}' (FORMAT csv, HEADER)")
        if distributed and table not in KEYS:
            cursor.execute("SELECT orochi.create_reference_table(%s)", (table,))
        cursor.execute(f"VACUUM ANALYZE {table}")


def measure(cursor: Cursor, query: str, timeout: float) -> tuple[float, Any]:
    """The best time and the rows; `timeout` and None if the query takes longer."""
    cursor.execute("SET statement_timeout = %s", (int(timeout * 1000),))
    best = timeout
    for _ in range(2):
        start = time.monotonic()
        try:
            cursor.execute(query)
        except psycopg2.errors.QueryCanceled:
            return timeout, None
        best = min(best, time.monotonic() - start)
    return best, results.of_postgres(cursor.fetchall(), cursor.description)


def compare(plain: Cursor, distributed: Cursor, number: int, query: str) -> bool:
    alone, expected = measure(plain, query, TIMEOUT)
    if expected is None:
        print(f"Q{number}: more than {TIMEOUT:.0f} s on one server", flush=True)
        return True
    limit = FACTOR * alone + ALLOWANCE
    seconds, found = measure(distributed, query, 2 * limit + 2)
    problem = "too slow" if seconds > limit else results.difference(expected, found, False)
    print(f"Q{number}: one server {alone:.3f} s, cluster {seconds:.3f} s, {seconds / limit:.2f} of the limit {problem or ''}", flush=True)
    return problem is None


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--scale", type=float, default=settings.size(0.01, 0.1))
    parser.add_argument("--queries", help="numbers, separated by commas")
    parser.add_argument("--explain", action="store_true", help="print the cluster's plans")
    options = parser.parse_args()
    cluster = Cluster(scratch.installation(), config=CONFIG)
    failed = []
    try:
        first = cluster.start().servers[0]
        first.create_database("plain", extension=False)
        plain, distributed = first.connect("plain").cursor(), cluster.connect().cursor()
        load(plain, options.scale, distributed=False)
        load(distributed, options.scale, distributed=True)
        for number, text in tpcds.queries(options.scale):
            if options.queries and str(number) not in options.queries.split(","):
                continue
            # ORDER BY does not say which of equal rows a LIMIT keeps.
            query = re.sub(r"\bLIMIT\s+\d+\s*;?\s*$", "", text)
            if not compare(plain, distributed, number, query):
                failed.append(number)
            if options.explain:
                distributed.execute(f"EXPLAIN {query}")
                print("\n".join(line for line, in distributed.fetchall()))
    finally:
        cluster.destroy()
    sys.exit(f"failed: {failed}" if failed else 0)


if __name__ == "__main__":
    main()
