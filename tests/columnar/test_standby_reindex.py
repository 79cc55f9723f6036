"""A standby's snapshot from before a REINDEX sees all its rows, or gets 40001."""

import itertools

import psycopg2
import pytest

from harness import process, settings
from harness.session import ok, perform

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="about the storage index")
CONFIG = {"autovacuum": "off", "orochi.mover_enabled": "off"}
CHANGES = ("UPDATE t SET n = 2 WHERE id <= 15", "DELETE FROM t WHERE id <= 15", "CALL orochi.columnar_compact('t')")
REBUILDS = ("REINDEX TABLE t", "REINDEX TABLE CONCURRENTLY t", "ALTER TABLE t OWNER TO pg_monitor; REINDEX TABLE t")
#: A stable function reads with the snapshot of the cursor, and locks the table only at FETCH.
TOTAL = "CREATE FUNCTION total() RETURNS bigint STABLE LANGUAGE plpgsql AS 'BEGIN RETURN (SELECT sum(n) FROM t); END'"


@pytest.fixture
def read_after(make_server, copies):
    """Takes a snapshot on a standby, runs statements on the primary, and returns the sum or the SQLSTATE that the snapshot then gets."""
    primary = make_server(config=CONFIG, name="primary")
    primary.query(f"CREATE EXTENSION orochi; {TOTAL}")
    primary.query("VACUUM")

    def read(standby_config, statements, isolation="READ COMMITTED", when=lambda _primary: True):
        if not copies:
            copies.append(primary.replica(config={"max_standby_streaming_delay": 0, **standby_config}))
        primary.query("DROP TABLE IF EXISTS t; CREATE TABLE t (id int, n int) USING columnar; INSERT INTO t SELECT generate_series(1, 40), 1")
        primary.wait_for_replay(copies[0])
        reader = copies[0].connect()
        pid = reader.info.backend_pid
        ok(reader, f"BEGIN ISOLATION LEVEL {isolation}; DECLARE old CURSOR FOR SELECT total()")
        process.wait_until(lambda: when(primary), 30, "the primary is ready")
        for statement in statements:
            primary.query(statement)
        primary.wait_for_replay(copies[0])
        try:
            outcome = perform(reader, "FETCH old")
        except psycopg2.OperationalError:
            # Pruning on the primary, also of a catalog, ends the session with PostgreSQL's own 40001.
            assert f"[{pid}] test: FATAL:  terminating connection due to conflict with recovery" in copies[0].log_text()
            return "conflict"
        finally:
            reader.close()
        return outcome.error[0] if outcome.error else outcome.rows[0][0]
    return read


@pytest.mark.slow
@pytest.mark.parametrize("config", [{"hot_standby_feedback": "off"}, {"wal_receiver_status_interval": 0}], ids=["no feedback", "feedback is not sent"])
def test_no_row_is_missed(read_after, config):
    results = {(*statements, isolation): read_after(config, statements, isolation)
               for *statements, isolation in itertools.product(CHANGES, REBUILDS, ("READ COMMITTED", "REPEATABLE READ"))}
    assert {"40001"} <= set(results.values()) <= {"40", "40001", "conflict"}, results


def test_no_error_if_nothing_was_deleted(read_after):
    assert read_after({"hot_standby_feedback": "off"}, ["INSERT INTO t VALUES (0, 1)", "REINDEX TABLE t"]) == "40"


@pytest.mark.slow
def test_no_error_with_feedback(read_after):
    def has_feedback(primary):
        return primary.query("SELECT FROM pg_stat_replication WHERE backend_xmin IS NOT NULL")
    assert read_after({"wal_receiver_status_interval": 1}, [CHANGES[0], "REINDEX TABLE t"], when=has_feedback) == "40"
