"""Servers killed with signal 9 in the middle of everything: after recovery both tables of each pair are equal."""

import os
import signal

import psycopg2.errors
import pytest

from harness import packed, process, settings, twins
from harness.actors import Cast
from harness.readers import Maintenance, Reader, StatementReader, compaction, vacuum
from harness.session import ok, perform
from harness.writers import COLUMNS, INDEXES, SHARED_KEYS, HeavyWriter

ROUNDS = settings.size(5, 100)
SECONDS = settings.size(2.5, 8)
WRITERS = 4
PAIR = "crash"
STORAGE_INDEX = f"pg_index JOIN pg_class ON indrelid = reltoastrelid WHERE relname = 'c_{PAIR}'"


@pytest.fixture
def primary(make_server):
    """A server whose autovacuum and checkpoints are so eager that a crash meets them."""
    config = {"autovacuum_naptime": "1s", "checkpoint_timeout": "30s", "max_wal_size": "64MB", "min_wal_size": "32MB",
              "full_page_writes": "on", "shared_buffers": "16MB", "wal_keep_size": "2GB"}
    if settings.COLUMNAR:
        config["orochi.mover_naptime_ms"] = "100"
    server = make_server(config=config, name="crash")
    server.create_database(PAIR)
    connection = server.connect(PAIR)
    # Where it is installed.
    perform(connection, "CREATE EXTENSION amcheck")
    with connection.cursor() as cursor:
        twins.create(cursor, PAIR, COLUMNS, INDEXES)
        for prefix in ("h", "c"):
            cursor.execute(f"INSERT INTO {prefix}_{PAIR} SELECT i, 0, i %% 17, 'start', i FROM generate_series(1, %s) i", (SHARED_KEYS,))
    connection.close()
    return server


def _cast(primary, replica, number, rebuilds=False):
    # A seed of its own for each round: key ranges are not used twice.
    seed = f"{settings.SEED}/{number}"
    actors = [HeavyWriter(primary, PAIR, PAIR, writer, seed) for writer in range(WRITERS)]
    actors += [Reader(primary, PAIR, PAIR, "reader", seed), Reader(replica, PAIR, PAIR, "replica_reader", seed, keep=1.0),
               StatementReader(replica, PAIR, PAIR, "replica_statements", seed),
               vacuum(primary, PAIR, PAIR, seed, pause=0.5), compaction(primary, PAIR, PAIR, seed, pause=0.2)]
    if rebuilds:
        actors.append(Maintenance(primary, PAIR, "reindex", [f"REINDEX INDEX c_{PAIR}_pkey", f"REINDEX INDEX c_{PAIR}_g"], seed))
    return Cast(actors)


def _check(server, where):
    twins.assert_equal(server, PAIR, PAIR, where)
    twins.assert_index_agrees(server, PAIR, "k", PAIR)
    if server.scalar("SELECT count(*) FROM pg_extension WHERE extname = 'amcheck'", database=PAIR) == "1":
        server.query(f"SELECT bt_index_check(indexrelid) FROM {STORAGE_INDEX}", database=PAIR)


def _check_replica(replica, where, has_feedback):
    """The mover and autovacuum go on, so a replica may cancel a query; without feedback also one that is older than a rebuild of the storage index."""
    for _ in range(4):
        try:
            return _check(replica, where)
        except psycopg2.OperationalError as error:
            assert "conflict with recovery" in str(error) or (not has_feedback and "last REINDEX" in str(error)), error
    return _check(replica, where)


def _trim(primary):
    """Keeps the tables small enough that a round is about crashes and not about scans. Readers of the next round may still see
    the replica before this, but only all of it or nothing."""
    connection = primary.connect(PAIR, autocommit=False)
    with connection.cursor() as cursor:
        for prefix in ("h", "c"):
            cursor.execute(f"DELETE FROM {prefix}_{PAIR} WHERE k > {SHARED_KEYS}")
    connection.commit()
    connection.close()


@pytest.mark.once
@pytest.mark.slow(unless="short")
@pytest.mark.parametrize(("rounds", "packs"), [(2, False), (ROUNDS, False), (ROUNDS, settings.COLUMNAR)], ids=["short", "long", "packed"])
def test_crash_rounds(primary, copies, rounds, packs):
    """Load, kill everything, recover, compare; with readers on a streaming replica throughout."""
    replica = primary.replica(config={"max_standby_streaming_delay": "5s"})
    copies.append(replica)
    if packs:
        packed.pack(primary, PAIR, f"c_{PAIR}")
    for number in range(rounds):
        feedback = "on" if number % 2 == 0 else "off"
        replica.configure({"hot_standby_feedback": feedback})
        replica.reload()
        cast = _cast(primary, replica, number, packs)
        with cast:
            cast.play(SECONDS)
            if number % 4 == 3:
                replica.crash()
            primary.crash()
            primary.start()
            if number % 4 == 3:
                replica.start()
            cast.play(SECONDS / 4)
        print(f"round {number}: {cast.summary()}")
        _check(primary, f"round {number}, primary")
        primary.wait_for_replay(replica)
        _check_replica(replica, f"round {number}, replica, feedback {feedback}", feedback == "on")
        if number % 10 == 9:
            _trim(primary)
    assert primary.scalar("SELECT coalesce(sum(checksum_failures), 0) FROM pg_stat_database") == "0"


@pytest.mark.slow
def test_base_backup(primary, copies):
    """A base backup taken under load, restored, holds equal tables; and its pages pass the checksum program."""
    cast = _cast(primary, primary, "backup")
    with cast:
        cast.play(SECONDS / 2)
        copy = primary.backup("restored")
        copies.append(copy)
        cast.play(SECONDS / 4)
    copy.start()
    _check(copy, "restored backup")
    copy.query(f"INSERT INTO c_{PAIR} SELECT i, 0, 0, 'after', 0 FROM generate_series(500000000000000000, 500000000000002000) i", database=PAIR)
    copy.stop()
    copy.run("pg_checksums", "--check", "-D", copy.data)
    copy.start()
    assert copy.scalar(f"SELECT count(*) FROM c_{PAIR} WHERE s = 'after'", database=PAIR) == "2001"


@pytest.mark.slow
def test_promoted_replica(primary, copies):
    """A replica promoted when its primary dies goes on writing where it was."""
    replica = primary.replica()
    copies.append(replica)
    # Orochi writes records of B-trees itself: replay stops if it does not make the same page of one.
    primary.configure({"wal_consistency_checking": "btree"})
    primary.reload()
    cast = _cast(primary, replica, "promotion")
    with cast:
        cast.play(SECONDS / 2)
        cast.stop()
        if primary.scalar("SELECT count(*) FROM pg_extension WHERE extname = 'amcheck'", database=PAIR) == "1":
            primary.query(f"SELECT bt_index_parent_check(indexrelid, true, true) FROM {STORAGE_INDEX}", database=PAIR)
        primary.wait_for_replay(replica)
        primary.crash()
    replica.query("SELECT pg_promote()")
    _check(replica, "promoted")
    cast = _cast(replica, replica, "promoted")
    with cast:
        cast.play(SECONDS / 2)
    _check(replica, "promoted and written")


@pytest.mark.slow
def test_unlogged_and_temporary(primary):
    """A crash empties unlogged tables, which then work; a clean restart keeps their rows."""
    am = settings.ACCESS_METHOD
    primary.query(f"CREATE UNLOGGED TABLE u (a int PRIMARY KEY, b text) USING {am}", database=PAIR)
    fill = "INSERT INTO u SELECT i, 'x' || i FROM generate_series(1, 5000) i"
    primary.query(fill, database=PAIR)
    primary.restart()
    assert primary.scalar("SELECT count(*) FROM u", database=PAIR) == "5000"
    primary.crash()
    primary.start()
    assert primary.scalar("SELECT count(*) FROM u", database=PAIR) == "0"
    primary.query(fill, database=PAIR)
    primary.query("UPDATE u SET b = 'y' WHERE a < 3000", database=PAIR)
    assert primary.scalar("SELECT count(*) FROM u WHERE b = 'y'", database=PAIR) == "2999"
    primary.query("ALTER TABLE u SET LOGGED", database=PAIR)
    primary.crash()
    primary.start()
    assert primary.scalar("SELECT count(*) FROM u WHERE b = 'y'", database=PAIR) == "2999"


@pytest.mark.slow
def test_prepared_transaction_survives(primary):
    """A prepared transaction with a load, updates and locks is there after a crash, and holds its locks."""
    connection = primary.connect(PAIR, autocommit=False)
    with connection.cursor() as cursor:
        for prefix in ("h", "c"):
            cursor.execute(f"INSERT INTO {prefix}_{PAIR} SELECT 700000000000000000 + i, 0, 0, 'prepared', 0 FROM generate_series(1, 4000) i")
            cursor.execute(f"UPDATE {prefix}_{PAIR} SET v = 99 WHERE k < 50")
            cursor.execute(f"DELETE FROM {prefix}_{PAIR} WHERE k BETWEEN 60 AND 70")
            cursor.execute(f"SELECT * FROM {prefix}_{PAIR} WHERE k = 100 FOR UPDATE")
        cursor.execute("PREPARE TRANSACTION 'survivor'")
    connection.close()
    primary.crash()
    primary.start()
    _check(primary, "before commit")
    for key in (10, 65, 100):
        with pytest.raises(psycopg2.errors.LockNotAvailable):
            primary.query(f"SELECT * FROM c_{PAIR} WHERE k = {key} FOR UPDATE NOWAIT", database=PAIR)
    primary.query("COMMIT PREPARED 'survivor'", database=PAIR)
    _check(primary, "after commit")
    assert primary.scalar(f"SELECT count(*) FROM c_{PAIR} WHERE s = 'prepared'", database=PAIR) == "4000"


@pytest.mark.skipif(not settings.COLUMNAR, reason="about stripes")
def test_entries_outlive_what_is_not_on_disk(make_server):
    """The index passes over a stripe's old description only once its removal is on disk: a crash would bring the stripe back, but not the entry."""
    server = make_server(config={"orochi.mover_enabled": "off", "autovacuum": "off"}, name="entries")
    server.create_database("entries")
    session = server.connect("entries")
    if perform(session, "CREATE EXTENSION pageinspect").error:
        pytest.skip("pageinspect is not installed")
    (walwriter,), = ok(session, "SELECT pid FROM pg_stat_activity WHERE backend_type = 'walwriter'")

    def passed_over():
        for _ in range(3):
            ok(session, "SELECT count(*) FROM c")
        (index,), = ok(session, "SELECT reltoastrelid::regclass || '_index' FROM pg_class WHERE relname = 'c'")
        return int(ok(session, f"SELECT count(*) FROM generate_series(1, pg_relation_size('{index}') / 8192 - 1) page, bt_page_items('{index}', page) WHERE dead")[0][0])

    def remove_without_flush():
        """Dead entries before and after the removal, or None if a background process flushed the WAL meanwhile."""
        ok(session, "SET synchronous_commit = on; DROP TABLE IF EXISTS c")
        ok(session, "CREATE TABLE c (id int) USING columnar; INSERT INTO c SELECT generate_series(1, 5000)")
        ok(session, "INSERT INTO c VALUES (5001)")
        flushed = ok(session, "SELECT pg_current_wal_flush_lsn()")
        # A background worker's snapshot can keep the first INSERT's reservation alive for a moment.
        before = process.wait_until(passed_over, 60, "the reservation's entry is marked dead")
        ok(session, "SET synchronous_commit = off; DELETE FROM c WHERE id <= 100")
        # Somebody else's row stays in the row store. When it is deleted the page changes that has the descriptions, but no index.
        holder = server.connect("entries", autocommit=False)
        holder.cursor().execute("SELECT FROM c WHERE id = 5001 FOR UPDATE")
        ok(session, "CALL orochi.columnar_compact('c')")
        holder.close()
        ok(session, "DELETE FROM c WHERE id = 5001")
        after = passed_over()
        return (before, after) if ok(session, "SELECT pg_current_wal_flush_lsn()") == flushed else None

    os.kill(int(walwriter), signal.SIGSTOP)
    before, after = process.wait_until(remove_without_flush, 120, "a removal stays unflushed")
    assert after == before
    ok(session, "SET synchronous_commit = on; CREATE TABLE other ()")
    process.wait_until(lambda: passed_over() > before, 60, "the entry is marked dead")
    os.kill(int(walwriter), signal.SIGCONT)
    session.close()
