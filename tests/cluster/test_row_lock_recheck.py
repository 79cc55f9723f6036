"""At READ COMMITTED, a row lock on a distributed table rechecks a concurrently changed row, as on a plain table."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from harness import process
from harness.session import ok, perform

#: Created twice: as plain tables in schema `plain_rows` of the second node, and distributed in `sharded_rows`.
TABLES = """
    CREATE TABLE stock (id int PRIMARY KEY, amount int, shelf int); CREATE TABLE shelves (id int, label text);
    CREATE TABLE events (id int, amount int) USING columnar; CREATE TABLE jobs (id int, amount int); CREATE TABLE queue (id int, amount int);
    CREATE TABLE local_shelves (id int, label text);
    INSERT INTO stock SELECT i, 5, i % 7 FROM generate_series(1, 24) i;
    INSERT INTO shelves SELECT i / 2, 'shelf ' || i FROM generate_series(0, 11) i; INSERT INTO local_shelves TABLE shelves;
    INSERT INTO events SELECT id, 5 FROM stock; INSERT INTO jobs TABLE events; INSERT INTO queue SELECT generate_series(1, 600), 5"""
RESET = """UPDATE stock SET amount = 5, shelf = id % 7; INSERT INTO stock SELECT i, 5, i % 7 FROM generate_series(1, 24) i ON CONFLICT DO NOTHING;
    UPDATE events SET amount = 5; UPDATE jobs SET amount = 5; UPDATE queue SET amount = 5 WHERE amount <> 5;
    UPDATE shelves SET label = rtrim(label, '!'); UPDATE local_shelves SET label = rtrim(label, '!')"""
SCHEMAS = [(2, "plain_rows"), (1, "sharded_rows")]
#: Keeps some rows qualified, disqualifies some, changes join partners, and leaves a chain of versions.
CHANGE = "UPDATE stock SET amount = id % 3; UPDATE stock SET shelf = shelf + 1 WHERE id % 4 = 0; DELETE FROM stock WHERE id % 5 = 0"
JOIN = "SELECT s.id, amount, shelf, label FROM stock s {} JOIN {} h ON h.id = shelf WHERE amount > 0 ORDER BY s.id, label FOR UPDATE {}"

CASES = [
    (CHANGE, "SELECT * FROM stock WHERE amount > 0 ORDER BY id LIMIT 8 FOR UPDATE"),
    (CHANGE, "SELECT id, amount * 2 FROM stock WHERE amount > (SELECT 1) ORDER BY id DESC LIMIT 4 OFFSET 1 FOR SHARE"),
    (CHANGE, "SELECT * FROM stock WHERE amount + 0 * random() > 0 ORDER BY id FOR NO KEY UPDATE"),
    (CHANGE, "SELECT * FROM stock WHERE amount > (SELECT 0 * count(*) FROM shelves WHERE id = shelf) ORDER BY id FOR UPDATE"),
    (CHANGE, JOIN.format("", "shelves", "OF s")),
    (CHANGE, JOIN.format("LEFT", "shelves", "OF s")),
    (CHANGE, JOIN.format("", "local_shelves", "")),
    (CHANGE, "SET enable_hashjoin = off; SET enable_mergejoin = off; SET seq_page_cost = 0; " + JOIN.format("", "shelves", "")),
    (CHANGE + "; UPDATE shelves SET label = label || '!'", JOIN.format("", "shelves", "")),
    (CHANGE + "; UPDATE shelves SET label = label || '!'", JOIN.format("", "shelves", "OF s")),
    ("UPDATE local_shelves SET label = label || '!'", JOIN.format("", "local_shelves", "OF h")),
    (CHANGE, "SELECT id, amount FROM stock WHERE EXISTS (SELECT FROM shelves h WHERE h.id = shelf) ORDER BY id FOR UPDATE"),
    ("UPDATE events SET amount = id % 3", "SELECT * FROM events WHERE amount > 0 ORDER BY id LIMIT 8 FOR UPDATE"),
    ("UPDATE jobs SET amount = id % 3", "WITH j AS MATERIALIZED (SELECT * FROM jobs WHERE amount > 1 ORDER BY id LIMIT 2 FOR UPDATE) "
     "SELECT j.* FROM j, (SELECT FROM local_shelves LIMIT 1) l"),
    (CHANGE, "WITH s AS (SELECT id, amount FROM stock WHERE amount > 1 ORDER BY id LIMIT 1 FOR UPDATE) "
     "UPDATE stock t SET amount = s.amount + 10 FROM s WHERE t.id = s.id RETURNING t.*"),
    ("UPDATE queue SET amount = id / 590", "SELECT * FROM queue WHERE amount > 0 ORDER BY id LIMIT 3 FOR UPDATE"),
]


@pytest.fixture(name="tables", scope="module")
def create_tables(running_cluster):
    session = running_cluster.connect(1)
    ok(session, f"CREATE ROLE row_locker; CREATE SCHEMA sharded_rows; CREATE SCHEMA plain_rows; SET search_path = sharded_rows; {TABLES}")
    for table in ("stock", "shelves", "events", "queue"):
        ok(session, f"SELECT orochi.create_distributed_table('{table}', 'id', 3)")
    ok(session, "SELECT orochi.create_distributed_table('jobs', NULL)")
    running_cluster.query(f"SET search_path = plain_rows; {TABLES}", node=2)
    yield
    running_cluster.query("SET search_path = plain_rows; DROP TABLE stock, shelves, events, jobs, queue, local_shelves", node=2)
    ok(session, "DROP TABLE stock, shelves, events, jobs, queue; DROP SCHEMA sharded_rows, plain_rows CASCADE; DROP ROLE row_locker")
    session.close()


@pytest.fixture(name="pairs", scope="module")
def open_sessions(running_cluster, tables):
    opened = [[running_cluster.connect(node, options={"search_path": schema}) for _ in range(2)] for node, schema in SCHEMAS]
    yield opened
    for session in opened[0] + opened[1]:
        session.close()


@pytest.fixture(name="sides")
def reset_sessions(cluster, pairs):
    """A writer and a reader for the plain tables, and both for the distributed ones."""
    yield pairs
    for writer, reader in pairs:
        ok(writer, "ROLLBACK")
        ok(reader, "ROLLBACK; RESET ALL; RESET ROLE")
        ok(writer, RESET)


def race(cluster, writer, reader, change, query, end="COMMIT"):
    """The outcome of a query that has to wait for a transaction."""
    ok(writer, f"BEGIN; {change}")
    waiting = "SELECT count(*) FROM pg_locks WHERE NOT granted"
    with ThreadPoolExecutor(1) as pool:
        outcome = pool.submit(perform, reader, query, messages=False)
        try:
            process.wait_until(lambda: outcome.done() or any(int(cluster.scalar(waiting, node=node)) for node in (1, 2, 3)), 60, "the query waits")
            assert not outcome.done(), outcome.result()
        finally:
            ok(writer, end)
        return outcome.result()


@pytest.mark.slow(unless="UPDATE events|LEFT JOIN")
@pytest.mark.parametrize("change, query", CASES)
def test_same_rows(cluster, sides, change, query):
    expected, found = (race(cluster, writer, reader, change, query) for writer, reader in sides)
    assert expected.rows and found == expected, found


@pytest.mark.parametrize("node", [2, 3])
def test_single_shard_table_from_other_nodes(cluster, sides, node):
    """At least one of these coordinators has no shard of it."""
    reader = cluster.connect(node, options={"search_path": "sharded_rows"})
    query = """WITH j AS (SELECT * FROM jobs WHERE amount > 1 ORDER BY id LIMIT 1 FOR UPDATE)
        UPDATE jobs SET amount = j.amount + 10 FROM j WHERE jobs.id = j.id RETURNING jobs.*"""
    try:
        assert race(cluster, sides[1][0], reader, "UPDATE jobs SET amount = id % 3", query).rows == [("2", "12")]
    finally:
        reader.close()


def test_rolled_back_change(cluster, sides):
    assert race(cluster, *sides[1], *CASES[0], end="ROLLBACK").rows == [(str(i), "5", str(i % 7)) for i in range(1, 9)]


def test_repeatable_read_still_fails(cluster, sides):
    for writer, reader in sides:
        outcome = race(cluster, writer, reader, CHANGE, f"BEGIN ISOLATION LEVEL REPEATABLE READ; {CASES[0][1]}")
        assert outcome.error[0] == "40001"


def test_cursor_follows_committed_changes_but_not_its_own(sides):
    """The new versions are locked, and WHERE CURRENT OF finds them."""
    found = []
    for writer, reader in sides:
        ok(reader, "BEGIN; DECLARE c CURSOR FOR SELECT * FROM stock WHERE amount + 0 * random() > 0 ORDER BY id FOR UPDATE")
        rows = ok(reader, "FETCH c")
        ok(writer, "UPDATE stock SET amount = id % 3 WHERE id > 1; UPDATE stock SET shelf = 9 WHERE id > 9")
        ok(writer, "VACUUM stock")
        ok(reader, "SAVEPOINT s; UPDATE stock SET amount = 7 WHERE id % 4 = 0; RELEASE s")
        rows += ok(reader, "FETCH 6 c")
        rows += ok(reader, "UPDATE stock SET amount = 8 WHERE CURRENT OF c RETURNING *")
        rows += ok(reader, "FETCH ALL c")
        found.append((rows, ok(writer, "SELECT id FROM stock WHERE amount > 0 FOR UPDATE SKIP LOCKED")))
    assert found[0] == found[1] and len(found[0][0]) > 8


@pytest.mark.slow
def test_skip_locked_passes_many_rows(sides):
    for writer, reader in sides:
        ok(writer, "BEGIN; SELECT FROM queue WHERE id < 500 FOR UPDATE")
        assert ok(reader, "SELECT id FROM queue ORDER BY id LIMIT 2 FOR UPDATE SKIP LOCKED") == [("500",), ("501",)]


@pytest.mark.slow
def test_policies_apply_to_the_new_version(cluster, sides):
    """The role has no privilege on the shards or on system columns."""
    found = []
    for (writer, reader), (_, schema) in zip(sides, SCHEMAS, strict=True):
        ok(writer, f"""GRANT USAGE ON SCHEMA {schema} TO row_locker; GRANT SELECT (id, amount), UPDATE (amount) ON stock TO row_locker;
            ALTER TABLE stock ENABLE ROW LEVEL SECURITY; CREATE POLICY visible ON stock USING (amount <> 1)""")
        ok(reader, "SET ROLE row_locker")
        found.append(race(cluster, writer, reader, CHANGE, "SELECT id, amount FROM stock ORDER BY id LIMIT 9 FOR UPDATE"))
    assert found[0].rows and found[0] == found[1]


def test_key_share(cluster, sides):
    """It ignores updates of other columns, and rechecks rows whose key may have changed."""
    query = "SELECT id, amount FROM stock WHERE amount + 0 * random() > 0 ORDER BY id FOR KEY SHARE"
    for writer, reader in sides:
        ok(reader, f"BEGIN; DECLARE c CURSOR FOR {query}")
        ok(writer, "UPDATE stock SET amount = 4")
        assert ok(reader, "FETCH ALL c") == [(str(i), "5") for i in range(1, 25)]
        ok(reader, "COMMIT")
    expected, found = (race(cluster, *side, f"SELECT FROM stock FOR UPDATE; {CHANGE}", query) for side in sides)
    assert expected.rows and found == expected
