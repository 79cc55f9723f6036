"""Sessions remember which rows of stripes are deleted: whatever others do meanwhile, each snapshot counts what it counts on a heap."""

import random

import pytest

from harness import settings, twins
from harness.session import blocks, ok
from harness.vectorized import PARALLEL, configure

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="a heap remembers no marks")

ROWS = 30_000
STEPS = settings.size(60, 5000)
#: One statement, hence one snapshot, that reads both tables in batches.
COUNT = "SELECT " + ", ".join(f"(SELECT ARRAY[count(*), sum(id), sum(k), min(id), max(k)] FROM {table})" for table in ("h_t", "c_t"))
SUM = "SELECT sum(id) FROM c_t"
#: Small statements leave a tombstone for each row, and those of these fill so many leaves of the storage index.
SMALL_DELETES = "DO 'BEGIN FOR i IN 0..39 LOOP DELETE FROM c_t WHERE id % 3 = 0 AND id BETWEEN i * 300 AND i * 300 + 299; END LOOP; END'"
LEAVES = 17
CHANGES = ["DELETE FROM {} WHERE id % 997 = ?", "UPDATE {} SET k = k + 1 WHERE id % 991 = ?", "DELETE FROM {} WHERE k % 499 = ?",
           "INSERT INTO {} SELECT g, g % 1000 FROM generate_series(1, ?) g"]


@pytest.fixture(name="sessions")
def sessions_with_twins(server, database):
    """Sessions on a database with the tables h_t and c_t, which have the same rows."""
    sessions = [server.connect(database) for _ in range(7)]
    with sessions[0].cursor() as cursor:
        twins.create(cursor, "t", "id int, k int", [f"INSERT INTO {{}} SELECT g, g % 1000 FROM generate_series(1, {ROWS}) g"])
    yield sessions
    for session in sessions:
        session.close()


def count(session):
    """Fails if the session sees other rows in the columnar table than in the heap."""
    (heap, columnar), = ok(session, COUNT)
    assert heap == columnar
    return heap


def end(session, other, chosen):
    """Ends a writer's transaction in one of the ways that there are."""
    how = chosen.choice(["COMMIT", "COMMIT", "ROLLBACK", "ROLLBACK TO s; COMMIT", "PREPARE TRANSACTION 'marks'"])
    ok(session, how)
    if how.startswith("PREPARE"):
        count(other)
        ok(other, "COMMIT PREPARED 'marks'")


@pytest.mark.slow
@pytest.mark.once
def test_every_snapshot_counts_what_it_sees(sessions):
    """Two writers and the mover; readers that look after each step, two of them with snapshots that they keep for a while.

    One of them has workers, to which it tells what it remembers."""
    chosen = random.Random(settings.SEED)
    writers, readers, keepers = sessions[:2], sessions[2:5], sessions[5:]
    configure(keepers[1], PARALLEL)
    writing, kept = set(), {}
    for _ in range(STEPS):
        writer = chosen.choice(writers)
        if writer not in writing:
            ok(writer, "BEGIN")
            ok(writer, "SAVEPOINT s")
            writing.add(writer)
        # The other writer must not wait for this one: each has rows of its own.
        half = f" AND id % 2 = {writers.index(writer)}"
        change = chosen.choice(CHANGES)
        change = change.replace("?", str(chosen.randrange(400))) + (half if "WHERE" in change else "")
        for table in ("h_t", "c_t"):
            ok(writer, change.replace("{}", table))
        count(writer)
        if chosen.random() < 0.4:
            end(writer, readers[0], chosen)
            writing.remove(writer)
        if chosen.random() < 0.05 and not writing:
            ok(readers[0], "CALL orochi.columnar_compact('c_t')")
        for reader in readers:
            count(reader)
        for keeper in keepers:
            if keeper not in kept:
                ok(keeper, "BEGIN ISOLATION LEVEL REPEATABLE READ")
                kept[keeper] = count(keeper)
            assert count(keeper) == kept[keeper]
            if chosen.random() < 0.1:
                ok(keeper, "COMMIT")
                del kept[keeper]


@pytest.mark.xfail(raises=AssertionError, strict=True, reason="each scan reads bulk tombstones, whose keys name only one of their rows")
def test_marks_are_read_once(make_server):
    """Until there are others. The mover is off, for it puts marks into the stripes' delete bitmaps."""
    server = make_server(config={"orochi.mover_enabled": "off", "autovacuum": "off"})
    server.query("CREATE EXTENSION orochi")
    writer, reader = server.connect(), server.connect()
    ok(writer, f"CREATE TABLE c_t USING columnar AS SELECT g AS id FROM generate_series(1, {ROWS}) g")
    ok(reader, "SET max_parallel_workers_per_gather = 0")
    # The first look reads metadata as well.
    blocks(reader, SUM)
    few = blocks(reader, SUM)
    ok(writer, "DELETE FROM c_t WHERE id % 3 = 0")
    first = blocks(reader, SUM)
    # The look before wrote down which transactions have committed; this one remembers.
    blocks(reader, SUM)
    assert blocks(reader, SUM) <= few + 5 < first
    ok(writer, "DELETE FROM c_t WHERE id = 20000")
    assert blocks(reader, SUM) > few + 5
    assert ok(reader, "SELECT count(*) FROM c_t") == [(str(ROWS - ROWS // 3 - 1),)]


@pytest.mark.slow
@pytest.mark.xfail(raises=AssertionError, strict=True, reason="each scan reads bulk tombstones, and the index entries of single ones")
def test_workers_are_told_the_marks(make_server):
    """Those that their leader remembers, without reading them again."""
    server = make_server(config={"orochi.mover_enabled": "off", "autovacuum": "off"})
    server.query("CREATE EXTENSION orochi")
    session = server.connect()
    ok(session, f"CREATE TABLE c_t USING columnar AS SELECT g AS id FROM generate_series(1, {ROWS}) g")
    # One worker is started: of several it is chance how many find something to do, and read the catalog for it.
    configure(session, {**PARALLEL, "parallel_leader_participation": "off", "max_parallel_workers_per_gather": 2, "max_parallel_workers": 1})

    def least():
        return min(blocks(session, SUM) for _ in range(6))

    few = least()
    # Small statements, which leave a tombstone for each row.
    ok(session, "DO 'BEGIN FOR i IN 0..39 LOOP DELETE FROM c_t WHERE id % 3 = 0 AND id BETWEEN i * 300 AND i * 300 + 299; END LOOP; END'")
    ok(session, "DELETE FROM c_t WHERE id % 3 = 0")
    # The leader remembers nothing yet.
    many = least()
    ok(session, "SET max_parallel_workers_per_gather = 0")
    blocks(session, SUM)
    ok(session, "SET max_parallel_workers_per_gather = 2")
    assert least() <= few + 5 < many
    assert ok(session, "SELECT count(*) FROM c_t") == [(str(ROWS - ROWS // 3),)]


def test_single_tombstones_are_read_once(make_server):
    """Later scans read only their index entries. The mover is off, for it puts marks into the stripes' delete bitmaps."""
    server = make_server(config={"orochi.mover_enabled": "off", "autovacuum": "off"})
    server.query("CREATE EXTENSION orochi")
    writer, reader = server.connect(), server.connect()
    ok(writer, f"CREATE TABLE c_t USING columnar AS SELECT g AS id FROM generate_series(1, {ROWS}) g")
    ok(reader, "SET max_parallel_workers_per_gather = 0")
    # The first look reads metadata as well.
    blocks(reader, SUM)
    few = blocks(reader, SUM)
    ok(writer, SMALL_DELETES)
    first = blocks(reader, SUM)
    known = blocks(reader, SUM)
    assert known <= few + LEAVES < first
    ok(writer, "DELETE FROM c_t WHERE id = 20000")
    assert blocks(reader, SUM) == known + 1
    assert blocks(reader, SUM) == known
    ok(writer, "DELETE FROM c_t WHERE id % 3 = 0")
    assert ok(reader, "SELECT count(*) FROM c_t") == [(str(ROWS - ROWS // 3 - 1),)]


@pytest.mark.slow
def test_workers_are_told_the_single_tombstones(make_server):
    """Those that their leader remembers, without reading them again."""
    server = make_server(config={"orochi.mover_enabled": "off", "autovacuum": "off"})
    server.query("CREATE EXTENSION orochi")
    session = server.connect()
    ok(session, f"CREATE TABLE c_t USING columnar AS SELECT g AS id FROM generate_series(1, {ROWS}) g")
    # One worker is started: of several it is chance how many find something to do, and read the catalog for it.
    configure(session, {**PARALLEL, "parallel_leader_participation": "off", "max_parallel_workers_per_gather": 2, "max_parallel_workers": 1})

    def least():
        return min(blocks(session, SUM) for _ in range(6))

    few = least()
    ok(session, SMALL_DELETES)
    # The leader remembers nothing yet.
    many = least()
    ok(session, "SET max_parallel_workers_per_gather = 0")
    blocks(session, SUM)
    ok(session, "SET max_parallel_workers_per_gather = 2")
    assert least() <= few + LEAVES < many
    ok(session, "DELETE FROM c_t WHERE id % 3 = 0")
    assert ok(session, "SELECT count(*) FROM c_t") == [(str(ROWS - ROWS // 3),)]
