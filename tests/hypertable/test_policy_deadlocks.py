"""A policy that deadlocks with a client is the victim."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

from harness import process, settings
from harness.session import ok

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension")


@pytest.mark.parametrize("policy", ["compression", pytest.param("retention", marks=pytest.mark.slow)])
def test_concurrent_index_build_survives(server, database, policy):
    def wait_for(query):
        process.wait_until(lambda: server.query(query, database=database), 60, query)

    with ThreadPoolExecutor(1) as pool, closing(server.connect(database)) as builder, closing(server.connect(database)) as writer:
        ok(builder, "CREATE TABLE t (at date NOT NULL, v int); SELECT orochi.create_hypertable('t', 'at'); INSERT INTO t VALUES ('2020-01-01', 1)")
        (job,), = ok(builder, f"SELECT orochi.add_{policy}_policy('t', INTERVAL '1 day', initial_start => now() + INTERVAL '1 hour')")
        ok(builder, "CREATE FUNCTION gate(v int) RETURNS int IMMUTABLE LANGUAGE plpgsql AS 'BEGIN PERFORM pg_advisory_xact_lock_shared(1); RETURN v; END'")
        ok(writer, "SELECT pg_advisory_lock(1)")
        build = pool.submit(ok, builder, "CREATE INDEX CONCURRENTLY gated ON t (gate(v))")
        wait_for("SELECT 1 FROM pg_stat_activity WHERE wait_event = 'advisory'")
        ok(writer, f"SELECT orochi.alter_job({job}, next_start => now())")
        # The cycle closes only after the policy's regular deadlock check.
        wait_for("SELECT 1 FROM pg_locks WHERE mode = 'AccessExclusiveLock' AND waitstart < clock_timestamp() - INTERVAL '1.2 s'")
        ok(writer, "SELECT pg_advisory_unlock(1)")
        build.result()
        assert ok(writer, "SELECT 1 FROM pg_index WHERE indexrelid = 'gated'::regclass AND indisvalid")
