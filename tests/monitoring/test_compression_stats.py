"""compression_stats and compression_ratio on every kind of table."""

from contextlib import closing

import pytest

from harness import settings
from harness.session import ok, perform

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension")

PATH = {"search_path": "public,orochi"}
ROWS = "SELECT timestamptz '2024-01-01 UTC' + i * interval '8 s' AS at, i % 8::bigint AS device, (i % 10)::float8 AS v FROM generate_series(0, 19999) i"


def number(session, expression):
    return float(ok(session, f"SELECT {expression}")[0][0])


@pytest.mark.slow
def test_local_tables(server, database):
    with closing(server.connect(database, options=PATH)) as db:
        ok(db, f"""CREATE TABLE h USING heap AS {ROWS}; CREATE INDEX ON h (at); CREATE TABLE c USING columnar AS TABLE h;
            CREATE TABLE m (LIKE h); SELECT create_hypertable('m', 'at', interval '1 day')""")
        assert ok(db, "SELECT compression_ratio('m'), compression_ratio(NULL), compression_ratio(4294967295)") == [(None, None, None)]
        assert ok(db, "SELECT node, shard, chunk, tier, stored_bytes, index_bytes, ratio FROM compression_stats('h')") == ok(
            db, "SELECT 1, NULL, 'h', 'hot', pg_table_size('h'), pg_indexes_size('h'), 1")
        assert number(db, "compression_ratio('c')") == pytest.approx(number(db, "pg_table_size('h')::float8 / pg_table_size('c')"), rel=0.15)
        assert perform(db, "SELECT compression_ratio('h_at_idx')").error[0] == "42809"

        ok(db, "INSERT INTO m TABLE h")
        before = number(db, "sum(stored_bytes) FROM compression_stats('m')")
        ok(db, "SELECT compress_chunk(c) FROM show_chunks('m', older_than => timestamptz '2024-01-02 UTC') c")
        assert ok(db, "SELECT access_method, tier, ratio > 3 FROM compression_stats('m')") == [("columnar", "warm", "t"), ("heap", "hot", "f")]
        assert number(db, "sum(uncompressed_bytes) FROM compression_stats('m')") == pytest.approx(before, rel=0.15)

        ok(db, "CREATE MATERIALIZED VIEW a WITH (timescaledb.continuous) AS SELECT time_bucket('1 hour', at), sum(v) FROM m GROUP BY 1")
        ok(db, "SET ROLE pg_signal_backend")
        for table in "ma":
            assert number(db, f"sum(stored_bytes + index_bytes) FROM compression_stats('{table}')") == number(db, f"hypertable_size('{table}')") > 0


def test_distributed_tables(cluster):
    table = '"Größe.x"'
    with closing(cluster.connect(1, options=PATH)) as first, closing(cluster.connect(2, options=PATH)) as second:
        ok(first, f"CREATE TABLE {table} AS {ROWS} LIMIT 0; CREATE TABLE sized_reference AS SELECT 1 AS id")
        try:
            ok(first, f"SELECT create_hypertable('{table}', 'at', interval '1 day'), create_reference_table('sized_reference')")
            ok(first, f"SELECT create_distributed_table('{table}', 'device', 3)")
            ok(first, f"INSERT INTO {table} {ROWS}")
            assert number(second, f"compression_ratio('{table}')") == 1
            ok(first, f"SELECT compress_chunk(c) FROM show_local_chunks('{table}') c")
            assert number(second, f"compression_ratio('{table}')") > 1
            assert ok(second, f"SELECT DISTINCT shard, node, chunk IS NULL, tier = 'warm' FROM compression_stats('{table}') ORDER BY 1") == ok(
                second, f"SELECT shard, node, node <> 2, node = 1 FROM shard_status('{table}') ORDER BY 1")
            assert number(second, f"sum(stored_bytes + index_bytes) FROM compression_stats('{table}')") == pytest.approx(
                number(first, f"sum(bytes) FROM shard_status('{table}')"), rel=0.1)
            assert ok(second, "SELECT node, shard, ratio FROM compression_stats('sized_reference')") == [("2", None, "1")]
        finally:
            ok(first, f"DROP TABLE {table}, sized_reference")
