"""UPDATE and DELETE of many stripe rows beside a heap: what others see, wait for and lock, and what is left afterwards."""

import pytest
from test_large_writes import in_background, wait_blocked

from harness import settings
from harness.session import blocks, ok, perform

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="about columnar tables")
SIDES = ("heap", "columnar")
#: Every statement is a large one.
BULK = {"orochi.row_store_rows": "0"}
ROWS = settings.size(6000, 300_000)


@pytest.fixture(name="connect")
def sessions_of_a_side(server, database):
    """Makes sessions that see the tables of one side."""
    opened = []

    def connect(side, **options):
        opened.append(server.connect(database, options={"search_path": side, "default_table_access_method": side, **options}))
        return opened[-1]

    for side in SIDES:
        ok(connect(side), f"CREATE SCHEMA {side}")
    yield connect
    for session in opened:
        session.close()


def fill(session, rows):
    ok(session, f"""DROP TABLE IF EXISTS t CASCADE; CREATE TABLE t (id int PRIMARY KEY, v int, s text);
                    INSERT INTO t SELECT i, 0, 's' || i FROM generate_series(1, {rows}) i""")


def metric(session, name):
    return float(ok(session, "SELECT value FROM orochi.metrics() WHERE name = %s", (name,))[0][0])


def told(outcome):
    return outcome.status, sorted(outcome.rows or [], key=str), outcome.error and outcome.error[0]


FIRST = ["UPDATE t SET v = v + 1", "UPDATE t SET id = id + 100", "DELETE FROM t", "UPDATE t SET v = 1; UPDATE t SET v = v + 1",
         "UPDATE t SET v = 1; DELETE FROM t", "UPDATE t SET v = 1; UPDATE t SET id = id + 100", "UPDATE t SET v = 1 WHERE id <> 7",
         "SAVEPOINT s; DELETE FROM t; ROLLBACK TO s; UPDATE t SET v = 3", "UPDATE t SET v = 1; SELECT 1 FROM t FOR UPDATE; UPDATE t SET v = 2"]
SECOND = ["SELECT * FROM t WHERE id = 7 FOR KEY SHARE", "SELECT * FROM t WHERE id = 7 FOR SHARE", "SELECT * FROM t WHERE id = 7 FOR UPDATE NOWAIT",
          "SELECT * FROM t WHERE id IN (7, 8) FOR UPDATE SKIP LOCKED", "UPDATE t SET v = v + 10 WHERE id = 7 RETURNING *",
          "DELETE FROM t WHERE id = 7 AND v < 2",
          "INSERT INTO t VALUES (7, 7)", "INSERT INTO t VALUES (107, 7)", "INSERT INTO t VALUES (7, 7) ON CONFLICT (id) DO UPDATE SET v = t.v + 10",
          "MERGE INTO t USING (VALUES (7)) n (id) ON t.id = n.id WHEN MATCHED THEN UPDATE SET v = v + 10 WHEN NOT MATCHED THEN INSERT VALUES (7, 9)"]


@pytest.mark.slow
@pytest.mark.parametrize("first", FIRST)
def test_who_waits(server, connect, first):
    """A second session waits where it would on a heap, and then does the same."""
    found = {side: [] for side in SIDES}
    for side in SIDES:
        one, two = connect(side, **BULK), connect(side, **BULK)
        for second in SECOND:
            for level, end in (("READ COMMITTED", "COMMIT"), ("READ COMMITTED", "ROLLBACK"), ("REPEATABLE READ", "COMMIT")):
                fill(one, 20)
                ok(one, f"BEGIN; {first}")
                ok(two, f"BEGIN ISOLATION LEVEL {level}")
                thread, box = in_background(two, second)
                wait_blocked(server, two, box)
                has_waited = not box
                ok(one, end)
                thread.join()
                # What it has locked is kept from a third.
                free = ok(one, "SELECT id FROM t WHERE id % 100 = 7 FOR UPDATE SKIP LOCKED")
                ok(two, "COMMIT")
                found[side].append((second, level, end, has_waited, told(box[0]), sorted(free), ok(one, "SELECT * FROM t ORDER BY id")))
    for expected, ours in zip(*found.values(), strict=True):
        assert ours == expected


@pytest.mark.slow(keep=2)
@pytest.mark.parametrize("last", ["DELETE FROM t WHERE id = 7", "UPDATE t SET id = 107 WHERE id = 7", "UPDATE t SET v = 9 WHERE id = 7"])
@pytest.mark.parametrize("is_moved", [False, True])
def test_key_share_goes_to_the_last_version(connect, last, is_moved):
    """Of several, which a snapshot does not see."""
    found = []
    for side in SIDES:
        old, other = connect(side, **BULK), connect(side)
        fill(old, 20)
        ok(old, "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT FROM t")
        for _ in range(3):
            ok(other, "UPDATE t SET v = v + 1 WHERE id = 7")
        if is_moved and side == "columnar":
            ok(other, "CALL orochi.columnar_compact('t')")
        ok(other, last)
        found.append((told(perform(old, "SELECT * FROM t WHERE id = 7 FOR KEY SHARE")), ok(other, "SELECT id FROM t FOR UPDATE SKIP LOCKED").count(("7",))))
        ok(old, "ROLLBACK")
    assert found[1] == found[0]


def test_key_share_after_a_changed_key(connect):
    """Having followed one, a heap waits for whoever is updating the row. A bulk update that keeps the key is not waited for, and the lock holds."""
    reader, writer = connect("columnar", lock_timeout="5s"), connect("columnar", **BULK)
    fill(writer, 20)
    ok(reader, "BEGIN; DECLARE c CURSOR FOR SELECT * FROM t WHERE s = 's7' FOR KEY SHARE")
    ok(writer, "UPDATE t SET id = 107 WHERE id = 7")
    ok(writer, "BEGIN; UPDATE t SET v = 1 WHERE id = 107")
    assert ok(reader, "FETCH ALL FROM c") == [("107", "0", "s7")]
    ok(writer, "COMMIT")
    assert not ok(writer, "SELECT FROM t WHERE id = 107 FOR UPDATE SKIP LOCKED")


def test_skip_locked_behind_an_update(connect):
    """A heap that follows an update to a deleted version waits in spite of SKIP LOCKED."""
    reader, writer = connect("columnar", lock_timeout="5s"), connect("columnar", **BULK)
    fill(writer, 3)
    ok(writer, "BEGIN; UPDATE t SET v = 1; DELETE FROM t WHERE id = 2")
    assert sorted(ok(reader, "SELECT id FROM t FOR KEY SHARE SKIP LOCKED")) == [("1",), ("3",)]


def test_row_whose_lock_tuple_was_swept(connect):
    """The old one lies behind the one that leads to the new version."""
    found = []
    for side in SIDES:
        writer, locker, reader, old = connect(side), connect(side), connect(side), connect(side)
        fill(connect(side, **BULK), 20)
        ok(old, "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT FROM t")
        ok(writer, "INSERT INTO t VALUES (21)")
        # A row and four lock tuples fill the second page.
        ok(locker, "INSERT INTO t SELECT 22, 0, string_agg(md5(i::text), '') FROM generate_series(1, 247) i")
        ok(locker, "SELECT FROM t WHERE id BETWEEN 4 AND 7 FOR SHARE")
        if side == "columnar":
            ok(locker, "VACUUM t")
            ok(locker, "CALL orochi.columnar_compact('t')")
        ok(reader, "BEGIN; DECLARE c CURSOR FOR SELECT * FROM t WHERE id = 7 FOR UPDATE")
        ok(writer, "UPDATE t SET v = 1 WHERE id = 7")
        found.append(ok(reader, "FETCH ALL FROM c"))
        ok(reader, "COMMIT")
        ok(old, "COMMIT")
    assert found[1] == found[0]


CHANGES = ["UPDATE t SET v = id % 7", "UPDATE t SET s = s || v WHERE id % 10 = 3", f"DELETE FROM t WHERE id BETWEEN {ROWS // 3} AND {ROWS // 2}",
           f"UPDATE t SET id = id + {ROWS} WHERE id > {ROWS * 3 // 4}", "DELETE FROM t WHERE id % 50 = 1 RETURNING s",
           "UPDATE t SET v = n.v FROM (SELECT i / 2 AS id, i / 2 AS v FROM generate_series(1, 4000) i ORDER BY md5(i::text)) n WHERE n.id = t.id",
           f"""MERGE INTO t USING generate_series(1, {ROWS}, 3) n ON t.id = n WHEN MATCHED AND n % 4 = 0 THEN DELETE
               WHEN MATCHED THEN UPDATE SET v = -1 WHEN NOT MATCHED THEN INSERT VALUES (n, -2)""",
           "WITH gone AS (DELETE FROM t WHERE v = 5 RETURNING *) UPDATE t SET v = 6 WHERE id IN (SELECT id + 1 FROM gone) AND v <> 5",
           "UPDATE t SET id = 1 WHERE id > 4000", "UPDATE t SET v = 1 / (id - 4003)", "DELETE FROM t WHERE id > 100"]
SUM = "SELECT count(*), sum(id), sum(v), sum(hashtext(s) / 1000 * (id % 5)::bigint) FROM t"


def sums(session):
    """By batches, by rows, by index and by bitmap."""
    found = []
    for others in (["indexscan", "bitmapscan"], ["seqscan", "bitmapscan"], ["seqscan", "indexscan"]):
        ok(session, "; ".join(f"SET enable_{kind} = {kind not in others}" for kind in ("seqscan", "indexscan", "bitmapscan")))
        found += ok(session, f"{SUM} WHERE id > 0") + ok(session, "SELECT count(*) FROM t")
    ok(session, "RESET enable_seqscan; RESET enable_indexscan; RESET enable_bitmapscan")
    return found


@pytest.mark.slow
@pytest.mark.parametrize("options", ["stripe_row_limit => 1500", "stripe_row_limit => 1000, order_by => 'v DESC, s', recluster_stripes => 3"])
def test_many_rows(connect, options):
    """After each statement, for an older snapshot, and when stripes have been written anew. Then no tombstone is left."""
    heap, ours, old = connect("heap"), connect("columnar"), connect("columnar")
    fill(heap, ROWS)
    fill(ours, 0)
    ok(ours, f"SELECT orochi.columnar_set_options('t', {options}); INSERT INTO t SELECT * FROM heap.t")
    made = metric(ours, "bulk_tombstones_total")
    for number, sql in enumerate(CHANGES):
        before = sums(heap)
        ok(old, "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1")
        for end in ("ROLLBACK", "COMMIT"):
            for session in (heap, ours):
                ok(session, "BEGIN")
            expected = perform(heap, sql)
            assert told(perform(ours, sql)) == told(expected), sql
            assert expected.error or sums(ours) == sums(heap), sql
            for session in (heap, ours):
                ok(session, end)
        assert sums(old) == before, sql
        ok(old, "COMMIT")
        for tidy in ("CALL orochi.columnar_compact('t')", "VACUUM t", "REINDEX TABLE t")[number % 3:]:
            ok(ours, tidy)
            assert sums(ours) == sums(heap), (sql, tidy)
            if tidy.startswith("VACUUM"):
                assert ok(ours, "SELECT reltuples::bigint FROM pg_class WHERE oid = 't'::regclass") == ok(heap, "SELECT count(*) FROM t"), sql
    assert metric(ours, "bulk_tombstones_total") > made


def test_first_bulk_tombstone(connect):
    """Who has found a row by its key while the table had none meets the first one, whether another session has made it or his own."""
    by_key = "SELECT id FROM t WHERE id = 3000"
    session = connect("columnar", enable_seqscan="off", enable_bitmapscan="off")
    for deleter in (connect("columnar"), session):
        fill(session, 4000)
        assert ok(session, by_key) == ok(session, f"BEGIN; DECLARE c CURSOR FOR {by_key}; {by_key}") == [("3000",)]
        ok(deleter, "DELETE FROM t WHERE id > 2000")
        assert ok(session, by_key) == []
        assert ok(session, "FETCH ALL FROM c") == [("3000",)]
        ok(session, "COMMIT")


def test_upsert_of_many_rows(connect):
    """It locks each row before it updates it, and does not look at the locks of all neighbours for each."""
    session = connect("columnar")
    fill(session, 4000)
    upsert = "INSERT INTO t SELECT generate_series(1, 4000) ON CONFLICT (id) DO UPDATE SET v = t.v + 1"
    assert blocks(session, upsert) < 4000 * 150
    assert ok(session, "SELECT count(*), sum(v) FROM t") == [("4000", "4000")]


@pytest.mark.slow
def test_nothing_is_left(make_server):
    """A statement leaves few tuples, and the mover none of them. They are there after signal 9, and on a replica."""
    server = make_server(config={"orochi.mover_enabled": "off", "autovacuum": "off", "checkpoint_timeout": "1h"}, name="bulk")
    server.create_database("b")
    session = server.connect("b", options={"default_table_access_method": "columnar", "orochi.stripe_row_limit": "1500"})
    fill(session, ROWS)
    ok(session, "CALL orochi.columnar_compact('t')")
    (storage,), = ok(session, "SELECT reltoastrelid::regclass FROM pg_class WHERE oid = 't'::regclass")
    tombstones = f"SELECT count(*) FROM {storage} WHERE chunk_id >= {2 ** 30 - 2 ** 23} AND chunk_id < {2 ** 30}"
    replica = server.replica()
    try:
        ok(session, "UPDATE t SET v = id; DELETE FROM t WHERE id % 3 = 0")
        assert 0 < int(ok(session, tombstones)[0][0]) < 1200 + ROWS / 100
        expected = sums(session)
        ok(session, "BEGIN; UPDATE t SET v = 0; DELETE FROM t WHERE id % 2 = 0")
        server.query("CREATE TABLE flushed ()")
        server.crash()
        server.start()
        session = server.connect("b")
        server.wait_for_replay(replica)
        with replica.connect("b") as copy:
            assert sums(session) == sums(copy) == expected
        copy.close()
    finally:
        replica.destroy()
    ok(session, "CALL orochi.columnar_compact('t')")
    assert sums(session) == expected
    assert ok(session, tombstones) == [("0",)]
    session.close()


@pytest.mark.slow
def test_triggers_and_foreign_keys(connect):
    found = []
    for side in SIDES:
        session = connect(side)
        fill(session, 3000)
        ok(session, """CREATE TABLE child (id int REFERENCES t ON DELETE CASCADE ON UPDATE CASCADE); CREATE INDEX ON child (id);
            INSERT INTO child SELECT id FROM t;
            CREATE TABLE log (before int, after int);
            CREATE FUNCTION note() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN INSERT INTO log VALUES (OLD.id + OLD.v, NEW.id + NEW.v); RETURN NULL; END';
            CREATE CONSTRAINT TRIGGER note AFTER UPDATE OR DELETE ON t INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION note();
            CREATE FUNCTION peek(key int) RETURNS int LANGUAGE plpgsql AS $$ DECLARE n int; BEGIN
                IF key % 500 > 0 THEN RETURN 0; END IF;
                BEGIN SELECT count(*) INTO n FROM t; PERFORM 1 / (key % 1000); EXCEPTION WHEN division_by_zero THEN END;
                RETURN n; END $$""")
        for sql in ("UPDATE t SET v = peek(id)", "UPDATE t SET id = -id WHERE id > 1200; UPDATE t SET v = v + 1", "DELETE FROM t WHERE id % 2 = 0"):
            ok(session, sql)
        found.append([sorted(ok(session, f"SELECT * FROM {table}"), key=str) for table in ("t", "child", "log")])
    assert found[1] == found[0]


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("begin", ["DROP TABLE t; CREATE TABLE t (id int PRIMARY KEY, v int, s text) USING columnar", "TRUNCATE t"])
def test_crash_with_minimal_wal(make_server, begin):
    """A file that its own transaction has made gets no WAL, so a record of one change would take back all that came later on its page."""
    server = make_server(config={"wal_level": "minimal", "max_wal_senders": "0", "wal_skip_threshold": "0"})
    server.create_database("b")
    session = server.connect("b", options={"default_table_access_method": "columnar"})
    fill(session, 10)
    ok(session, f"""BEGIN; {begin}; INSERT INTO t SELECT i, 0, 's' FROM generate_series(1, 6000) i;
                    UPDATE t SET v = 1 WHERE id % 2 = 0; DELETE FROM t WHERE id % 3 = 0; INSERT INTO t VALUES (0, 7); COMMIT""")
    session.close()
    server.crash()
    server.start()
    assert server.scalar("SELECT (count(*), sum(v)) FROM t", database="b") == "(4001,2007)"


@pytest.mark.slow
def test_deleted_keys_are_free_until_a_rollback(connect):
    session = connect("columnar", **BULK)
    fill(session, 500)
    delete = "DELETE FROM t WHERE id % 2 = 0"
    for before, key, error in ((delete, 400, None), (delete, 401, "23505"), ("SELECT", 400, "23505"), (f"SAVEPOINT s; {delete}; ROLLBACK TO s", 400, "23505")):
        assert told(perform(session, f"BEGIN; {before}; INSERT INTO t VALUES ({key})"))[2] == error
        ok(session, "ROLLBACK")
