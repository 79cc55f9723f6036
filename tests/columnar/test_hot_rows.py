"""Rows that are updated again and again, beside a heap: unique indexes are kept from meeting all of their versions."""

import random
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from test_bulk_changes import SIDES, fill, sessions_of_a_side, told  # noqa: F401
from test_large_writes import in_background, wait_blocked

from harness import settings
from harness.session import blocks, ok, perform

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="about columnar tables")
BY_INDEX = {"enable_seqscan": "off", "enable_bitmapscan": "off"}
UPDATE = "UPDATE t SET v = v + 1 WHERE id = 7"


def repeated(sql, count):
    return f"DO 'BEGIN FOR n IN 1..{count} LOOP {sql}; END LOOP; END'"


def compare(connect, script):
    """Sessions take turns with the statements, which give the same on both sides."""
    found = []
    for side in SIDES:
        sessions = [connect(side, **BY_INDEX) for _ in range(2)]
        fill(sessions[0], 10)
        found.append([(sql, told(perform(sessions[number], sql))) for number, sql in script])
    assert found[0] == found[1]
    return [outcome for _, outcome in found[1]]


def test_snapshots(connect):
    """Each snapshot finds its own among the many versions of a row, also after parts of the transaction were rolled back."""
    session, old = connect("columnar", enable_seqscan="off"), connect("columnar", enable_seqscan="off")
    fill(session, 10)
    many = "DO 'BEGIN FOR n IN 1..400 LOOP UPDATE t SET v = v + 1 WHERE id = 7; END LOOP; END'"
    value = "SELECT v FROM t WHERE id = 7"
    ok(old, f"BEGIN ISOLATION LEVEL REPEATABLE READ; {value}")
    ok(session, f"BEGIN; {many}; DECLARE c CURSOR FOR {value}; SAVEPOINT s; {many}")
    assert ok(session, value) == [("800",)]
    ok(session, "ROLLBACK TO s")
    assert perform(session, "SAVEPOINT s; INSERT INTO t VALUES (7)").error[0] == "23505"
    assert ok(session, f"ROLLBACK TO s; {many}; FETCH ALL FROM c") == [("400",)]
    ok(session, f"COMMIT; BEGIN; DECLARE c CURSOR FOR {value}")
    ok(connect("columnar"), many)
    assert ok(session, value) == [("1200",)]
    assert ok(session, "FETCH ALL FROM c") == [("800",)]
    assert ok(old, value) == [("0",)]


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("sql", [UPDATE, "SELECT v FROM t WHERE id = 7", "SELECT id FROM t WHERE id = 7::bigint",
                                 "INSERT INTO t VALUES (7) ON CONFLICT (id) DO UPDATE SET v = t.v + 1"])
def test_versions_are_not_met(connect, sql):
    """Not even by a session that knows none of them."""
    session, idle = connect("columnar", **BY_INDEX), connect("columnar")
    fill(session, 10)
    ok(idle, "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1")
    ok(session, repeated(UPDATE, 3000))
    other = connect("columnar", **BY_INDEX)
    ok(other, "UPDATE t SET v = v WHERE id = 8")
    assert blocks(other, sql) < 300


@pytest.mark.slow
def test_full_pages_of_the_index(connect):
    """They lose the entries of rows that have left their stripes, and none of rows that are on their way into one."""
    session, other = connect("columnar", **BY_INDEX), connect("columnar", **BY_INDEX)
    fill(session, 4000)
    for turn in range(1, 5):
        ok(other, "BEGIN; UPDATE t SET v = v + 1 WHERE id % 2 = 0")
        ok(session, "UPDATE t SET v = v + 1 WHERE id % 2 = 1")
        ok(other, "COMMIT")
        ok(session, "CALL orochi.columnar_compact('t')")
        assert ok(session, "SELECT count(*), min(v), max(v) FROM t WHERE id > 0") == [("4000", str(turn), str(turn))]


def test_cursors(connect):
    moves = ["NEXT", "NEXT", "PRIOR", "PRIOR", "NEXT", "PRIOR", "NEXT", "NEXT", "NEXT", "LAST", "FIRST", "BACKWARD ALL", "ALL", "ABSOLUTE 1", "RELATIVE 0"]
    declare = "BEGIN ISOLATION LEVEL REPEATABLE READ; DECLARE c SCROLL CURSOR FOR SELECT * FROM t WHERE id = 7"
    fetches = [(0, f"FETCH {move} FROM c") for move in moves]
    compare(connect, [(0, repeated(UPDATE, 5)), (0, declare), (1, repeated("UPDATE t SET v = v + 1 WHERE id = 7", 3)), *fetches,
                      (0, "UPDATE t SET v = 0 WHERE id = 8"), *fetches, (0, "COMMIT")])


def test_joins(connect):
    """The scan starts over for each row, or goes back to a mark."""
    join = "SELECT g, v FROM generate_series(1, 9) g JOIN t ON id = g / 3 + 5"
    merge = "SELECT g, v FROM generate_series(1, 9) g LEFT JOIN t ON id = 7 AND v = g / 3 + 2"
    compare(connect, [(0, repeated(UPDATE, 3)), (0, "SET enable_hashjoin = off; SET enable_mergejoin = off; SET enable_memoize = off"), (0, join),
                      (0, "SET enable_mergejoin = on; SET enable_nestloop = off; SET enable_material = off"), (0, merge)])


def test_a_key_that_is_seen_twice(connect):
    twice = "SELECT * FROM t WHERE id = 7"
    *_, found, _ = compare(connect, [(0, "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1"), (1, "DELETE FROM t WHERE id = 7"),
                                     (0, "INSERT INTO t VALUES (7, 1)"), (0, twice), (0, "COMMIT")])
    assert len(found[1]) == 2
    *_, found, _ = compare(connect, [(1, "ALTER TABLE t DROP CONSTRAINT t_pkey; INSERT INTO t VALUES (7, 1)"),
                                     (0, "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1"), (1, "DELETE FROM t WHERE v = 1"),
                                     (1, "CREATE UNIQUE INDEX ON t (id)"), (0, twice), (0, "COMMIT")])
    assert len(found[1]) == 2


@pytest.mark.slow(keep=2)
@pytest.mark.parametrize("index, change", [
    ("(s)", "s = 's8'"), ("(v) WHERE s = 'x'", "s = 'x'"), ("((v + length(s))) WHERE id > 6", "s = 'abc'"), ("(id, v)", "v = 1"),
    ("(nullif(id, id), s) NULLS NOT DISTINCT", "s = 's8'")])
def test_other_keys_are_checked(connect, index, change):
    compare(connect, [(0, "DELETE FROM t WHERE id = 9; UPDATE t SET v = 5 WHERE id = 8"), (0, f"CREATE UNIQUE INDEX ON t {index}"),
                      (0, f"UPDATE t SET {change} WHERE id = 10"), (0, f"UPDATE t SET {change} WHERE id = 7"), (0, "TABLE t")])


def test_a_table_that_becomes_a_heap(connect):
    """Its indexes may still have the functions that they were given."""
    compare(connect, [(0, repeated(UPDATE, 3)), (0, "ALTER TABLE t SET ACCESS METHOD heap"), (0, repeated(UPDATE, 3)),
                      (0, "INSERT INTO t VALUES (7)"), (0, "SELECT * FROM t WHERE id = 7")])


@pytest.mark.parametrize("end", ["COMMIT", "ROLLBACK"])
def test_who_wants_the_key_waits(server, connect, end):
    first, second = connect("columnar", **BY_INDEX), connect("columnar")
    fill(first, 10)
    ok(first, f"BEGIN; {repeated(UPDATE, 1000)}")
    thread, box = in_background(second, "INSERT INTO t VALUES (7)")
    wait_blocked(server, second, box)
    assert not box
    ok(first, end)
    thread.join()
    assert box[0].error[:2] == ("23505", "t_pkey")


@pytest.mark.slow
def test_writers_of_one_key(connect):
    """No update is lost, and no key is there twice, while an old snapshot keeps all versions."""
    idle, end = connect("columnar"), time.monotonic() + settings.size(3, 60)
    fill(idle, 10)
    ok(idle, "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1")

    def write(number):
        session, rng, added = connect("columnar", synchronous_commit="off", **BY_INDEX), random.Random(settings.SEED + number), 0
        while time.monotonic() < end:
            count = rng.choice([1, 1, 20, 300])
            ok(session, repeated(rng.choice([UPDATE, "INSERT INTO t VALUES (7) ON CONFLICT (id) DO UPDATE SET v = t.v + 1"]), count))
            added += count
            assert perform(session, "INSERT INTO t VALUES (7)").error[0] == "23505"
            assert len(ok(session, "SELECT v FROM t WHERE id = 7")) == 1
        return added

    with ThreadPoolExecutor(4) as pool:
        added = sum(pool.map(write, range(4)))
    assert ok(connect("columnar"), "SELECT v FROM t WHERE id + 0 = 7") == [(str(added),)]
