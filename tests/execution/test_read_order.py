"""A Top-N bound prunes scans below joins, subqueries and UNION ALL, in either direction."""

import re
from contextlib import closing

import pytest

from harness import settings
from harness.session import ok

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension")

SOURCES = ["{0} LEFT JOIN shops USING (shop)", "(TABLE {0} UNION ALL TABLE {0}) u", "(SELECT shop + 1 AS shop, at FROM {0} OFFSET 0) s WHERE shop > 2"]


@pytest.mark.slow
@pytest.mark.parametrize("workers", [0, 2])
def test_reads_few_vectors(server, database, workers):
    with closing(server.connect(database)) as session:
        ok(session, f"""SET orochi.stripe_row_limit = 10000; SET max_parallel_workers_per_gather = {workers}; SET parallel_setup_cost = 0;
            SET min_parallel_table_scan_size = 0;
            CREATE TABLE shops AS SELECT generate_series(0, 8) AS shop;
            CREATE TABLE h AS SELECT nullif(g, 30000) AS at, g % 10 AS shop FROM generate_series(1, 60000) g; CREATE TABLE c USING columnar AS TABLE h""")
        for table in "hc":
            ok(session, f"DELETE FROM {table} WHERE at % 7 = 0; INSERT INTO {table} VALUES (59990, 5), (3, 5); ANALYZE {table}, shops")
        for source in SOURCES:
            for order in ("ASC", "DESC", "DESC NULLS LAST"):
                query = f"SELECT at, shop FROM {source} ORDER BY at {order}, shop LIMIT 100"
                assert ok(session, query.format("c")) == ok(session, query.format("h")), query
                plan = str(ok(session, "EXPLAIN ANALYZE " + query.format("c")))
                # Until the mover has run, the first rows are in the row store and need no vector.
                counts = re.findall(r"Vectors Read: (\d+)", plan)
                assert counts and sum(map(int, counts)) < 15, plan
