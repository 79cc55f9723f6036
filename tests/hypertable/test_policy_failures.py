"""A policy reports a damaged chunk, and processes the others."""

import contextlib

import pytest

from harness import settings
from harness.session import ok, perform

pytestmark = [pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension"), pytest.mark.slow]
POLICIES = {
    "compression": "add_compression_policy('h', interval '1 day'",
    "tiering": "set_tiering_policy('h', cold_threshold_days => -1, frozen_threshold_days => -1",
}


@pytest.mark.parametrize("policy", POLICIES)
def test_damaged_chunks_are_skipped(make_server, policy):
    server = make_server(config={"orochi.mover_enabled": "off", "autovacuum": "off"})
    server.psql("""CREATE EXTENSION orochi; CREATE TABLE h (at date); SELECT orochi.create_hypertable('h', 'at', interval '1 day');
        INSERT INTO h SELECT date '2020-01-01' + i FROM generate_series(0, 3) i; SELECT orochi.compress_chunk('h_20200101')""")
    job = server.scalar(f"SELECT orochi.{POLICIES[policy]}, initial_start => now() + interval '1 day')")
    files = [server.data / server.scalar(f"SELECT pg_relation_filepath('h_2020010{day}')") for day in (1, 2)]
    server.damaged = True
    server.stop()
    for file in files:
        file.write_bytes(b"x" * 8192)
    with contextlib.closing(server.start().connect()) as session:
        run = perform(session, f"CALL orochi.run_job({job})")
        assert run.error[0] == "XX001" and "2 chunks" in run.error[2] and "h_20200101" in run.detail and "h_20200102" in run.detail, run
        for day in (3, 4):
            assert ok(session, f"SELECT tier FROM orochi.tier_status('h_2020010{day}')") == [("warm",)]
        ok(session, "SELECT orochi.drop_chunks('h', older_than => date '2020-01-03')")
        ok(session, f"CALL orochi.run_job({job})")
