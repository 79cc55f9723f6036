"""Retention seals only buckets that are current and have history. Queries read only the chunks that they need."""

import itertools

import pytest

from harness.cold import cold_tier
from harness.session import ok, perform

SALES = """SET search_path = public, orochi, _public_parts; SET timezone = UTC;
    CREATE TABLE sales (at timestamptz NOT NULL, amount int); SELECT create_hypertable('sales', 'at', interval '1 day')"""


def aggregate(name, width, source, options="", value="amount"):
    return f"""CREATE MATERIALIZED VIEW {name} WITH (timescaledb.continuous{options})
        AS SELECT time_bucket('{width}', at) AS at, sum({value}) AS amount FROM {source} GROUP BY 1"""


@pytest.mark.slow(keep=3)
@pytest.mark.parametrize("is_middle_stored", [True, False])
@pytest.mark.parametrize("order", itertools.permutations(["middle", "lowest", "sales"]), ids="-".join)
def test_late_row_survives_retention_in_any_order(server, database, order, is_middle_stored):
    session = server.connect(database)
    ok(session, f"{SALES}; INSERT INTO sales SELECT timestamptz '2025-01-01' + i * interval '1 hour', 1 FROM generate_series(0, 99) i")
    stored = ", timescaledb.materialized_only"
    ok(session, aggregate("lowest", "1 hour", "sales", stored))
    ok(session, aggregate("middle", "6 hours", "lowest", stored if is_middle_stored else ""))
    ok(session, aggregate("highest", "1 day", "middle", stored))
    ok(session, "INSERT INTO sales VALUES ('2025-01-03 10:20', 500)")
    for relation in order:
        assert ok(session, f"SELECT drop_chunks('{relation}', timestamptz '2025-03-01')")
    assert ok(session, "SELECT sum(amount) FROM highest") == [("600",)]


def test_gap_in_a_merged_chunk_stays_open(server, database):
    session = server.connect(database)
    ok(session, f"{SALES}; INSERT INTO sales VALUES ('2025-06-02', 1), ('2025-06-25', 2), ('2025-08-01', 4)")
    ok(session, aggregate("daily", "1 day", "sales"))
    ok(session, "CALL merge_chunks('sales', timestamptz '2025-07-01', interval '1 month')")
    assert len(ok(session, "SELECT drop_chunks('sales', timestamptz '2025-07-01')")) == 1
    assert ok(session, "INSERT INTO sales VALUES ('2025-06-12', 8); SELECT sum(amount) FROM daily") == [("15",)]
    assert perform(session, "INSERT INTO sales VALUES ('2025-06-25', 8)").error[0] == "23000"


def test_failed_creation_leaves_nothing(server, database):
    session = server.connect(database)
    ok(session, f"{SALES}; INSERT INTO sales SELECT timestamptz '2025-01-01' + i * interval '1 day', i FROM generate_series(0, 4) i")
    objects = "SELECT (SELECT count(*) FROM pg_class), (SELECT count(*) FROM pg_trigger), (SELECT count(*) FROM orochi.jobs)"
    before = ok(session, objects)
    assert perform(session, aggregate("daily", "1 day", "sales", value="1 / amount")).error[0] == "22012"
    assert ok(session, objects) == before
    assert len(ok(session, "SELECT drop_chunks('sales', timestamptz '2025-01-03')")) == 2


def test_frozen_chunks_are_not_read(installation):
    with cold_tier(installation) as tier:
        session = tier.server.connect()
        insert = "INSERT INTO sales SELECT timestamptz '2025-04-01' + i * interval '1 min', 1 FROM generate_series({}) i ORDER BY md5(i::text)"
        ok(session, f"{SALES}; {insert.format('0, 4319')}")
        ok(session, aggregate("minutes", "1 min", "sales", ", timescaledb.chunk_interval = '1 day'"))
        ok(session, "SELECT move_chunk_to_tier('sales_20250401', 'frozen')")
        ok(session, insert.format("1440, 2879"))
        assert ok(session, "SELECT sum(amount) FROM minutes") == [("5760",)]
        ok(session, "CALL refresh_continuous_aggregate('minutes', NULL, NULL)")
        assert ok(session, "SELECT move_chunk_to_tier(c, 'frozen') FROM show_chunks('minutes', timestamptz '2025-04-02') c")
        assert ok(session, "ANALYZE; SELECT amount FROM minutes ORDER BY at DESC LIMIT 1") == [("1",)]
