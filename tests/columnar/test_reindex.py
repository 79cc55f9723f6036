"""Every read of a columnar table goes through the index of its storage relation, so REINDEX beside others must lose nothing."""

import contextlib
import threading
import time

import psycopg2
import pytest
from test_large_writes import in_background

from harness import process, settings, twins
from harness.actors import Cast
from harness.readers import Maintenance, Reader
from harness.session import ok, perform
from harness.writers import COLUMNS, INDEXES, SHARED_KEYS, HeavyWriter, Locker

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="about columnar tables")
CHECK = """SELECT bt_index_parent_check(indexrelid, true) FROM pg_index JOIN pg_class c ON indrelid IN (c.oid, reltoastrelid)
           WHERE c.oid = %s::regclass AND indisvalid"""
SUM = "SELECT count(*), sum(id) FROM t"


def storage(session, table="t"):
    return ok(session, "SELECT reltoastrelid::regclass FROM pg_class WHERE oid = %s::regclass", (table,))[0][0]


def wait_for_phase(session, phase):
    now = "SELECT phase FROM pg_stat_progress_create_index WHERE datname = current_database() AND current_locker_pid <> 0"
    process.wait_until(lambda: ok(session, now) == [(phase,)], 60, phase)


@pytest.fixture(name="connect")
def sessions_at_a_table(server, database):
    opened = []

    def connect():
        opened.append(server.connect(database))
        return opened[-1]

    ok(connect(), """CREATE EXTENSION amcheck; CREATE TABLE t (id int PRIMARY KEY) USING columnar;
                     INSERT INTO t SELECT generate_series(1, 3000)""")
    yield connect
    for other in opened:
        other.close()


@pytest.mark.parametrize("ends", ["well", "cancelled"])
def test_session_that_reads_while_the_index_gets_ready(connect, ends):
    """PostgreSQL does not tell a session that has the new index open that it wants entries by now."""
    session, holder, user, builder = (connect() for _ in range(4))
    ok(holder, "BEGIN; INSERT INTO t VALUES (3001)")
    build, outcome = in_background(builder, f"REINDEX TABLE CONCURRENTLY {storage(session)}")
    wait_for_phase(session, "waiting for writers before build")
    ok(user, "BEGIN; DECLARE reading CURSOR FOR SELECT * FROM t; FETCH 1 FROM reading")
    ok(holder, "COMMIT")
    wait_for_phase(session, "waiting for old snapshots")
    ok(user, "INSERT INTO t VALUES (3002); DELETE FROM t WHERE id = 2000")
    if ends == "cancelled":
        builder.cancel()
        build.join(60)
    ok(user, "COMMIT")
    build.join(60)
    assert (outcome[0].error or [None])[0] == ("57014" if ends == "cancelled" else None), outcome
    for statement in ("DELETE FROM t WHERE id = 3", "VACUUM t", "INSERT INTO t VALUES (3003)", "REINDEX TABLE CONCURRENTLY t", "VACUUM t"):
        ok(user, statement)
    for reader in (user, connect()):
        assert ok(reader, SUM) == [("3001", str(sum(range(3004)) - 2003))]
        assert len(ok(reader, CHECK, ("t",))) == 2


@pytest.mark.slow
def test_rows_get_locked_during_the_validation(connect):
    """Their lock tuples are frozen, so it sees them, though it has not seen their entries."""
    session, locker = connect(), connect()
    ok(session, "INSERT INTO t SELECT generate_series(3001, 50000)")
    # Many tuples make it take a while.
    ok(session, "SET orochi.row_store_rows = 100000; INSERT INTO t SELECT generate_series(50001, 100000)")
    ok(locker, "SET synchronous_commit = off")
    locking, outcome = in_background(locker, """DO 'BEGIN FOR n IN 1..50000 LOOP
        PERFORM FROM t WHERE id = n FOR SHARE; COMMIT; END LOOP; END'""")
    for _ in range(3):
        ok(session, f"REINDEX TABLE CONCURRENTLY {storage(session)}")
    locker.cancel()
    locking.join(60)
    assert outcome[0].error is None or outcome[0].error[0] == "57014"
    assert len(ok(session, CHECK, ("t",))) == 2


@pytest.mark.slow
def test_rebuilds_under_load(make_server):
    server = make_server(config={"orochi.mover_naptime_ms": "100", "deadlock_timeout": "100ms"})
    server.create_database("rebuilt")
    session = server.connect("rebuilt")
    with session.cursor() as cursor:
        twins.create(cursor, "p", COLUMNS, INDEXES)
    ok(session, "CREATE EXTENSION amcheck")
    for table in ("h_p", "c_p"):
        ok(session, f"INSERT INTO {table} SELECT i, 0, i % 17, 'start', i FROM generate_series(1, {SHARED_KEYS}) i")
    where, seed = (server, "rebuilt", "p"), settings.SEED
    # Of the storage relation alone, for the lock on the table would keep the mover away.
    builder = Maintenance(server, "rebuilt", "builder", [f"REINDEX TABLE CONCURRENTLY {storage(session, 'c_p')}"], seed, 0.1)
    others = [*(HeavyWriter(*where, number, seed) for number in range(3)), Locker(*where, 0, seed), Reader(*where, "reader", seed, 0.05)]
    with Cast([builder, *others]) as cast:
        cast.play(settings.size(3, 180))
    assert builder.turns > 0
    twins.assert_equal(server, "p", "rebuilt")
    assert len(ok(session, CHECK, ("c_p",))) == 3


@pytest.mark.slow
@pytest.mark.once
def test_crash_while_rows_get_locked(make_server):
    """A lock tuple that is left without its entry gets a second one, and the index cannot be built."""
    server = make_server(config={"wal_level": "replica"})
    server.create_database("locked")
    # The commits of the second write out what the first has logged.
    work = ("DO 'BEGIN LOOP PERFORM FROM t FOR SHARE; END LOOP; END'",
            "DO $$BEGIN LOOP PERFORM pg_logical_emit_message(true, '', ''); COMMIT; END LOOP; END$$")
    ended = []

    def until_crash(session, sql):
        with contextlib.suppress(psycopg2.Error):
            ended.append(perform(session, sql))

    for _ in range(settings.size(2, 100)):
        server.query("DROP TABLE IF EXISTS t; CREATE TABLE t USING columnar AS SELECT generate_series(1, 30000) AS id", database="locked")
        for sql in work:
            threading.Thread(target=until_crash, args=(server.connect("locked"), sql), daemon=True).start()
        time.sleep(0.05)
        server.crash()
        server.start()
        server.query("SELECT FROM t FOR SHARE; REINDEX TABLE t", database="locked")
    assert not [outcome for outcome in ended if not outcome.error or not outcome.error[0].startswith("57P")], "both work until the crash"


@pytest.mark.slow
def test_old_snapshot_on_a_standby(make_server, copies):
    """It reads its rows, or gets an error: the new index has no entries of what is dead on the primary."""
    primary = make_server(config={"autovacuum": "off", "orochi.mover_enabled": "off"}, name="primary")
    primary.create_database("rebuilt")
    standby = primary.replica(config={"hot_standby_feedback": "off", "max_standby_streaming_delay": "0"})
    copies.append(standby)
    session = primary.connect("rebuilt")
    for rebuild in ("REINDEX TABLE t", "REINDEX TABLE CONCURRENTLY t"):
        ok(session, "DROP TABLE IF EXISTS t, new; CREATE TABLE t (id int) USING columnar; INSERT INTO t SELECT generate_series(1, 10)")
        primary.wait_for_replay(standby)
        old = standby.connect("rebuilt")
        ok(old, "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1")
        for statement in ("DELETE FROM t WHERE id > 5", rebuild, "CREATE TABLE new USING columnar AS SELECT 1"):
            ok(session, statement)
        primary.wait_for_replay(standby)
        assert ok(old, "SELECT * FROM new") == []
        outcome = perform(old, SUM)
        assert outcome.error and outcome.error[0] == "40001", outcome
        ok(old, "ROLLBACK")
        assert ok(old, SUM) == [("5", "15")]
        old.close()
