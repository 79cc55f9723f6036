"""Scans skip the storage tuples that the mover has left behind, and the mover removes them."""

import random

import pytest

from harness import process, settings, twins
from harness.session import blocks, ok
from harness.vectorized import PARALLEL, configure

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="about columnar tables")

ROWS = 30_000
TOTALS = "SELECT " + ", ".join(f"(SELECT ARRAY[count(*), sum(id), sum(k)] FROM {table})" for table in ("h_t", "c_t"))
SUM = "SELECT sum(k) FROM c_t"
SERIAL = {"max_parallel_workers_per_gather": 0}
NO_INDEXES = "SET enable_indexscan = off; SET enable_bitmapscan = off"


def create(server, options=""):
    server.query("CREATE EXTENSION orochi")
    session = server.connect(options=SERIAL)
    twins.create(session.cursor(), "t", "id int PRIMARY KEY, k int")
    ok(session, options or "SELECT")
    for table in ("h_t", "c_t"):
        ok(session, f"INSERT INTO {table} SELECT i, i % 1000 FROM generate_series(1, {ROWS}) i")
    ok(session, """CREATE PROCEDURE change(first int, count int) LANGUAGE plpgsql AS $$ BEGIN FOR i IN first .. first + count - 1 LOOP
        UPDATE h_t SET k = k + 1 WHERE id = i * 7919 % 30000; UPDATE c_t SET k = k + 1 WHERE id = i * 7919 % 30000; END LOOP; END $$""")
    return session


def totals(session):
    (heap, columnar), = ok(session, TOTALS)
    assert columnar == heap
    return heap


@pytest.mark.slow(unless="^False$")
@pytest.mark.parametrize("is_sorted", [False, True])
def test_scans_skip_known_tuples(make_server, copies, is_sorted):
    """Without VACUUM, on a standby too, and while an open transaction keeps the mover from folding."""
    primary = make_server(config={"orochi.mover_enabled": "off", "autovacuum": "off", "wal_level": "replica"})
    writer = create(primary, "SELECT orochi.columnar_set_options('c_t', order_by => 'k')" if is_sorted else "")
    ok(writer, "CALL orochi.columnar_compact('c_t')")
    standby = primary.replica()
    copies.append(standby)
    readers = [primary.connect(options=SERIAL), standby.connect(options=SERIAL)]

    def blocks_of_scans():
        # The mover commits asynchronously.
        primary.query("CHECKPOINT")
        primary.wait_for_replay(standby)
        for reader in readers:
            totals(reader)
        return max(blocks(reader, SUM) for reader in readers)

    fresh = blocks_of_scans()
    old = primary.connect(options=SERIAL)
    ok(old, "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT pg_current_xact_id()")
    before = totals(old)
    ok(writer, "CALL change(1, 6000)")
    ok(writer, "CALL orochi.columnar_compact('c_t')")
    # What remains are the leaves of 12,000 index entries. Their tuples take twice as many pages.
    assert blocks_of_scans() < fresh + 90
    assert totals(old) == before
    ok(old, "COMMIT")
    ok(writer, "CALL orochi.columnar_compact('c_t')")
    assert blocks_of_scans() < fresh + 90


@pytest.mark.slow
def test_selective_scans_ignore_other_tombstones(make_server):
    server = make_server(config={"orochi.mover_enabled": "off", "autovacuum": "off"})
    session = create(server)
    ok(session, "CALL orochi.columnar_compact('c_t')")
    ok(session, NO_INDEXES)
    query = f"{SUM} WHERE id BETWEEN 1 AND 3000"
    expected = ok(session, query)
    fresh = blocks(session, query)
    # Small statements leave a tombstone for each row.
    server.query("DO 'BEGIN FOR i IN 10000 .. 14000 LOOP DELETE FROM c_t WHERE id = 2 * i; END LOOP; END'")
    assert blocks(session, query) < fresh + 10
    assert ok(session, query) == expected


@pytest.mark.slow
@pytest.mark.parametrize("order", ["id", "id DESC", "k"])
def test_selective_scans_share_known_tombstones(make_server, order):
    """Each scan updates a part of the session's cache, which later scans of other parts and parallel workers use."""
    chosen = random.Random(settings.SEED)
    server = make_server(config={"orochi.mover_enabled": "off"})
    writer = create(server, f"SELECT orochi.columnar_set_options('c_t', order_by => '{order}')")
    ok(writer, "CALL orochi.columnar_compact('c_t')")
    serial, parallel, old = (server.connect(options=SERIAL) for _ in range(3))
    configure(parallel, PARALLEL)
    for reader in (serial, parallel, old):
        ok(reader, NO_INDEXES)
    ok(old, "BEGIN ISOLATION LEVEL REPEATABLE READ")
    for step in range(settings.size(30, 1000)):
        ok(writer, f"BEGIN; CALL change({chosen.randrange(ROWS)}, 40)")
        # Bulk tombstones.
        first = chosen.randrange(ROWS)
        for table in ("h_t", "c_t"):
            ok(writer, f"DELETE FROM {table} WHERE id BETWEEN {first} AND {first + 2000} AND id % 5 = 0")
        for reader in (writer, serial, parallel, old):
            column, end = chosen.choice([("id", ROWS), ("k", 1000)])
            low = chosen.randrange(end)
            condition = f"{column} BETWEEN {low} AND {low + chosen.choice([0, end // 20, end // 2])}"
            (heap, columnar), = ok(reader, TOTALS.replace("_t)", f"_t WHERE {condition})"))
            assert columnar == heap, (step, condition)
        ok(writer, chosen.choice(["COMMIT", "COMMIT", "ROLLBACK"]))
        if step % 10 == 9:
            totals(old)
            ok(old, "COMMIT")
            ok(writer, "CALL orochi.columnar_compact('c_t')")
            totals(serial)
            totals(parallel)
            ok(old, "BEGIN ISOLATION LEVEL REPEATABLE READ")


def test_older_snapshots_do_not_use_newer_tombstones(make_server):
    server = make_server(config={"orochi.mover_enabled": "off"})
    writer = create(server)
    reader, exporter, slow = (server.connect(options=SERIAL) for _ in range(3))
    # This transaction is running in the exported snapshot, which has the same xmax as the later ones.
    ok(slow, "BEGIN; CALL change(2000, 50)")
    ok(writer, "CALL change(3000, 50)")
    (snapshot,), = ok(exporter, "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT pg_export_snapshot()")
    exported = totals(exporter)
    ok(slow, "COMMIT")
    assert totals(reader) != exported
    ok(reader, f"BEGIN ISOLATION LEVEL REPEATABLE READ; SET TRANSACTION SNAPSHOT '{snapshot}'")
    assert totals(reader) == exported
    ok(reader, "COMMIT")

    committed = totals(reader)
    ok(reader, "BEGIN; SAVEPOINT s; CALL change(4000, 50)")
    assert totals(reader) != committed
    ok(reader, "ROLLBACK TO s")
    assert totals(reader) == committed
    ok(reader, f"COMMIT; BEGIN; DECLARE earlier CURSOR FOR {TOTALS}")
    ok(writer, "CALL change(5000, 50)")
    assert totals(reader) != committed
    assert ok(reader, "FETCH earlier") == [(committed, committed)]


@pytest.mark.slow
@pytest.mark.parametrize("option", ["", "toast.autovacuum_enabled = off", "toast.vacuum_truncate = off"])
def test_the_file_shrinks_after_the_last_write(make_server, option):
    """Without autovacuum, unless a storage parameter forbids it."""
    server = make_server(config={"autovacuum": "off", "orochi.mover_naptime_ms": 100, "wal_level": "replica"})
    session = create(server)
    if option:
        ok(session, f"ALTER TABLE c_t SET ({option})")
    for first in range(0, 2 * ROWS, 2500):
        ok(session, f"CALL change({first}, 2500)")
    ok(session, "CALL change(1, 300)")
    storage = "FROM pg_class WHERE oid = 'c_t'::regclass"

    def is_small():
        return int(server.scalar(f"SELECT pg_relation_size(reltoastrelid) {storage}")) < 100 * 8192

    if option:
        with pytest.raises(TimeoutError):
            process.wait_until(is_small, 15, "the file shrinks")
    else:
        process.wait_until(is_small, 120, "the file shrinks")
    assert (server.scalar(f"SELECT pg_stat_get_vacuum_count(reltoastrelid) {storage}") == "0") == ("autovacuum" in option)
    totals(session)
    assert ok(session, "SELECT * FROM orochi.columnar_check('c_t')") == []
