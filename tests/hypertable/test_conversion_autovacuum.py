"""A table becomes partitioned while it is on the work list of an autovacuum worker, which asserts that it is still an ordinary table."""

import time
from contextlib import closing

import pytest

from harness import process, settings
from harness.session import ok

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension")

# A worker takes the tables in this order, and does not finish the first by itself.
TABLES = """CREATE TABLE endless (v int) WITH (autovacuum_vacuum_cost_delay = 100, autovacuum_vacuum_cost_limit = 1);
    CREATE TABLE converted (at int NOT NULL);
    CREATE TABLE last (v int);
    INSERT INTO endless SELECT generate_series(1, 200000);
    INSERT INTO converted SELECT generate_series(1, 2000);
    INSERT INTO last SELECT generate_series(1, 2000)"""
CONVERT = "SELECT orochi.create_hypertable('converted', 'at', 1000, migrate_data => true)"
BUSY_WORKERS = "FROM pg_stat_activity WHERE query LIKE 'autovacuum:%endless%'"


@pytest.mark.parametrize("first", ["worker", "conversion"])
def test_autovacuum_continues_after_a_conversion(make_server, first):
    server = make_server(config={"autovacuum": "off", "autovacuum_naptime": "1s", "autovacuum_max_workers": "1"})
    with closing(server.connect("postgres")) as session, closing(server.connect("postgres")) as converter:
        ok(session, "CREATE EXTENSION orochi")
        ok(session, TABLES)
        ok(session, "SELECT pg_stat_force_next_flush()")
        if first == "conversion":
            ok(converter, f"BEGIN; {CONVERT}")
        ok(session, "ALTER SYSTEM SET autovacuum = on")
        ok(session, "SELECT pg_reload_conf()")
        if first == "worker":
            process.wait_until(lambda: ok(session, f"SELECT pid {BUSY_WORKERS}"), 60, "a worker has listed the tables")
            ok(converter, CONVERT)
        else:
            # With assertions, no worker stays.
            time.sleep(3)
            ok(converter, "COMMIT")

        def has_passed_the_table():
            ok(session, f"SELECT pg_cancel_backend(pid) {BUSY_WORKERS}")
            return ok(session, "SELECT relname FROM pg_stat_user_tables WHERE relname = 'last' AND autoanalyze_count > 0")

        process.wait_until(has_passed_the_table, 60, "the last table is analyzed")
        assert len(ok(session, "TABLE converted")) == 2000
