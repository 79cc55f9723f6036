"""Background maintenance of columnstore indexes: VACUUM, refreshes, backoff, and yielding to DDL."""

import pytest

from harness import process, settings
from harness.session import ok

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="needs the extension")

#: Autovacuum itself never runs, so each VACUUM is the job's.
CONFIG = {"orochi.columnstore_naptime_ms": "50", "autovacuum": "on", "autovacuum_naptime": "1d"}
VACUUMS = "SELECT vacuum_count FROM pg_stat_user_tables WHERE relname = 't'"


def start(make_server, **config):
    server = make_server(config={**CONFIG, **config})
    session = server.connect()
    ok(session, """CREATE EXTENSION orochi; CREATE TABLE t (id int, k int, other int) WITH (fillfactor = 70);
        INSERT INTO t SELECT g, g % 7, 0 FROM generate_series(1, 50000) g; CREATE INDEX t_columns ON t USING columnstore (id, k)""")
    return server, session


def coverage(session):
    return float(ok(session, "SELECT coverage FROM orochi.columnstore_status('t_columns')")[0][0])


def change(session, statement):
    ok(session, statement)
    ok(session, "SELECT pg_stat_force_next_flush()")


def wait_for_coverage(session):
    def scan_and_ask():
        # Only scans repay the refresh of a few blocks.
        change(session, "DO $$ BEGIN FOR i IN 1..50 LOOP PERFORM count(k) FROM t; END LOOP; END $$")
        return coverage(session) == 1

    # VACUUM skips a block that a scan has pinned, and the job does not repeat it for under 1 % of the blocks.
    is_vacuumed = "SELECT FROM orochi.columnstore_status('t_columns') WHERE unvacuumed_blocks = 0 AND coverage > 0.5"
    process.wait_until(lambda: ok(session, is_vacuumed), 120, "the table is vacuumed, and the index covers most of it")
    process.wait_until(lambda: coverage(session) == 1 or scan_and_ask(), 120, "the index covers its table")
    assert not ok(session, "SELECT * FROM orochi.columnstore_check('t')")


def test_coverage_returns_after_changes_and_rewrites(make_server):
    _, session = start(make_server)
    wait_for_coverage(session)
    # The first leaves too few dead rows for autovacuum, and the second does not call the index.
    for statement in ("UPDATE t SET other = 1 WHERE id % 100 = 0", "DELETE FROM t WHERE id % 5000 = 0", "VACUUM FULL t", "ALTER TABLE t ALTER k TYPE int8"):
        change(session, statement)
        wait_for_coverage(session)


@pytest.mark.slow
def test_table_without_autovacuum_is_not_vacuumed(make_server):
    _, session = start(make_server)
    wait_for_coverage(session)
    ok(session, "ALTER TABLE t SET (autovacuum_enabled = off); CREATE TABLE witness (LIKE t INCLUDING INDEXES)")
    change(session, "UPDATE t SET k = 1; INSERT INTO witness TABLE t")
    process.wait_until(lambda: ok(session, "SELECT coverage FROM orochi.columnstore_status('witness')") == [("1",)], 120, "the job has run")
    assert coverage(session) == 0
    assert "autovacuum is off" in ok(session, "SELECT detail FROM orochi.health() WHERE object = 'index public.t_columns'")[0][0]
    ok(session, "VACUUM t")
    wait_for_coverage(session)


@pytest.mark.slow
def test_refreshes_back_off_under_scattered_updates(make_server):
    _, session = start(make_server, **{"orochi.columnstore_naptime_ms": "200"})

    def update_and_ask():
        wait_for_coverage(session)
        change(session, "UPDATE t SET k = k + 1 WHERE id % 100 = 0")
        return ok(session, "SELECT FROM orochi.health() WHERE object = 'index public.t_columns' AND detail LIKE '%faster than a refresh repays%'")

    process.wait_until(update_and_ask, 120, "health() reports the backoff")
    wait_for_coverage(session)


@pytest.mark.slow
@pytest.mark.parametrize("interval", [0, 0.2])
def test_health_names_updates_that_outrun_vacuum(make_server, interval):
    _, session = start(make_server)

    def update_and_ask():
        change(session, "UPDATE t SET k = k + 1 WHERE id % 100 = 0")
        return ok(session, "SELECT FROM orochi.health() WHERE object = 'index public.t_columns' AND detail LIKE '%faster than a refresh repays%'")

    process.wait_until(update_and_ask, 120, "health() reports the backoff", interval=interval)
    wait_for_coverage(session)


@pytest.mark.slow
def test_vacuum_yields_to_ddl(make_server):
    """At this cost limit, the VACUUM would take minutes."""
    _, session = start(make_server, autovacuum_vacuum_cost_delay="100ms", autovacuum_vacuum_cost_limit="1", deadlock_timeout="50ms")
    locked = "SELECT FROM pg_locks JOIN pg_stat_activity USING (pid) WHERE backend_type = 'orochi columnstore vacuum' AND relation = 't'::regclass"
    process.wait_until(lambda: ok(session, locked), 120, "the worker vacuums")
    ok(session, "ALTER TABLE t ADD added int")
    assert ok(session, VACUUMS) == [("0",)]
