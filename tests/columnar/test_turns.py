"""Three transactions take turns with random statements, on a heap and on a columnar table. Those that would wait fail."""

import random

import pytest
from test_bulk_changes import BULK, SIDES, fill, sessions_of_a_side, told  # noqa: F401

from harness import settings
from harness.session import ok, perform

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="about columnar tables")
LEVELS = ("READ COMMITTED", "READ COMMITTED", "REPEATABLE READ")
CHILD = """CREATE TABLE child (id int REFERENCES t ON UPDATE CASCADE ON DELETE CASCADE, v int);
           INSERT INTO child SELECT i, 0 FROM generate_series(1, 40, 3) i"""
#: An old snapshot sees a deleted row beside its own new one. A foreign key locks whichever lies first, and fails at the deleted one.
KEY_SEEN_TWICE = "SELECT id FROM t GROUP BY id HAVING count(*) > 1"
CHORES = ("CALL orochi.columnar_compact('t')",) * 2 + ("CALL orochi.columnar_compact('child')", "VACUUM (TRUNCATE off) t")


def some_rows(rng, low):
    return rng.choice((f"id = {low}", f"id BETWEEN {low} AND {low + 6}", f"id % 9 = {low % 9}"))


def plain(rng):
    """Changes and locks. Cursors lock rows that have changed since they were opened."""
    low = rng.randrange(40)
    rows = some_rows(rng, low)
    return rng.choice((
        f"UPDATE t SET v = v + 1 WHERE {rows} RETURNING *", f"UPDATE t SET v = v + 1 WHERE {rows}", f"UPDATE t SET id = id + 1000 WHERE id = {low}",
        f"DELETE FROM t WHERE id = {low} RETURNING *", f"INSERT INTO t VALUES ({low}, 0)", f"SELECT * FROM t WHERE {rows} FOR KEY SHARE",
        f"SELECT * FROM t WHERE id = {low} FOR SHARE", "SELECT * FROM t", f"SELECT * FROM t WHERE {rows}",
        "COMMIT AND CHAIN", "COMMIT AND CHAIN", "ROLLBACK AND CHAIN",
        f"CLOSE ALL; DECLARE c CURSOR FOR SELECT * FROM t WHERE {rows} FOR {rng.choice(('KEY SHARE', 'UPDATE'))}", "FETCH ALL FROM c"))


def involved(rng):
    """Conflicts, a foreign key, and savepoints that span statements."""
    low = rng.randrange(40)
    rows = rng.choice((some_rows(rng, low), some_rows(rng, low), f"v = {low % 4}"))
    keys = f"generate_series({low}, {low + rng.choice((0, 4))}) n"
    return rng.choice((
        f"INSERT INTO t SELECT n, 0 FROM {keys} ON CONFLICT (id) DO UPDATE SET v = t.v + 1 RETURNING *",
        f"INSERT INTO t SELECT n, 0 FROM {keys} ON CONFLICT DO NOTHING RETURNING *",
        f"""MERGE INTO t USING {keys} ON id = n WHEN MATCHED AND v > 3 THEN DELETE
            WHEN MATCHED THEN UPDATE SET v = v + 1 WHEN NOT MATCHED THEN INSERT VALUES (n, 0)""",
        f"DELETE FROM t WHERE id BETWEEN {low} AND {low + 2}", f"UPDATE t SET s = s || 'x' WHERE {rows}",
        f"SELECT * FROM t WHERE {rows} FOR {rng.choice(('UPDATE', 'NO KEY UPDATE', 'SHARE', 'KEY SHARE'))} SKIP LOCKED",
        f"INSERT INTO child SELECT id, 0 FROM t WHERE {rows}", f"INSERT INTO child VALUES ({low}, 0)", f"UPDATE child SET v = v + 1 WHERE {rows}",
        "SELECT * FROM child", "SELECT count(*), sum(v) FROM t", "SAVEPOINT held", "ROLLBACK TO held"))


def attempt(session, sql, few, is_undone, patience="20ms"):
    ok(session, f"SET LOCAL orochi.row_store_rows = {few}; SET LOCAL lock_timeout = '{patience}'; SAVEPOINT s")
    outcome = perform(session, sql)
    ok(session, "ROLLBACK TO s; RELEASE s" if outcome.error or is_undone else "RELEASE s")
    assert not outcome.error or outcome.error[0] in ("55P03", "40001", "23505", "23503"), outcome
    return outcome


def play(rng, sessions, kinds):
    history, cursors, has_savepoint = [], [""] * 3, [False] * 3
    for _ in range(200):
        who, sql = rng.randrange(3), rng.choice(kinds)(rng)
        # PostgreSQL does not lock rows for a cursor that its own transaction has changed since.
        if sql.startswith("FETCH") != bool(cursors[who]) or (sql == "ROLLBACK TO held" and not has_savepoint[who]):
            continue
        few, is_undone = rng.choice((0, 0, 0, 2, 1000)), rng.random() < 0.1
        history.append(f"{who}: {sql} -- {few}{', undone' if is_undone else ''}")
        if sql.endswith(("CHAIN", "held")):
            has_savepoint[who] = sql.endswith("held")
            for side in SIDES:
                ok(sessions[side][who], sql)
            continue
        heap = attempt(sessions["heap"][who], sql, few, is_undone)
        # On a busy machine the mover's short locks last longer. A wait for another of the sessions fails however long it is.
        columnar = attempt(sessions["columnar"][who], sql, few, is_undone, "20ms" if heap.error else "5s")
        # Which of several errors comes first depends on the order of rows.
        expected, ours = (None if outcome.error else told(outcome) for outcome in (heap, columnar))
        if ours and not expected and heap.error[0] == "55P03" and sql.endswith("KEY SHARE SKIP LOCKED"):
            # See test_skip_locked_behind_an_update.
            return
        if ours and not expected and "KEY SHARE" in cursors[who] and any("id + 1000" in earlier for earlier in history):
            # See test_key_share_after_a_changed_key.
            return
        if bool(ours) != bool(expected) and sql.startswith("INSERT INTO child") and ok(sessions["heap"][who], KEY_SEEN_TWICE):
            return
        assert ours == expected, "\n".join(history)
        cursors[who] = sql if sql.startswith("CLOSE") and not is_undone else ""
        if rng.random() < 0.08:
            history.append(rng.choice(CHORES))
            ok(sessions["columnar"][3], history[-1])


@pytest.mark.slow(unless="involved")
@pytest.mark.parametrize("kinds", [(plain,), (plain, involved)], ids=["plain", "involved"])
def test_sessions_take_turns(connect, kinds):
    for turn in range(settings.size(2, 100)):
        rng = random.Random(f"{settings.SEED}/{turn}")
        sessions = {side: [connect(side, enable_seqscan=rng.choice(("on", "off")), **BULK) for _ in range(4)] for side in SIDES}
        for *three, other in sessions.values():
            ok(other, "DROP TABLE IF EXISTS child")
            fill(other, 40)
            ok(other, CHILD if involved in kinds else "CREATE TABLE child (id int)")
            if turn % 2:
                ok(other, "CREATE INDEX ON t (v)")
            for session, level in zip(three, LEVELS, strict=True):
                ok(session, f"BEGIN ISOLATION LEVEL {level}")
        play(rng, sessions, kinds)
        for session in (session for side in SIDES for session in sessions[side]):
            session.close()
