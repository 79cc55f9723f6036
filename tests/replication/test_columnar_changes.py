"""A published columnar table is decoded as the same changes as a heap."""

import re
import threading

import pytest

from harness import process, settings
from harness.consumers import LARGE
from harness.copying import SMALL, copy
from harness.session import ok

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="about columnar tables")

WRITES = [
    "INSERT INTO {t} SELECT i, i, 0, 'a' || i FROM generate_series(1, 1500) i",
    "INSERT INTO {t} VALUES (1, 1), (-1, -1) ON CONFLICT DO NOTHING",
    "INSERT INTO {t} SELECT i, i FROM generate_series(1350, 1600) i ON CONFLICT (id) DO UPDATE SET v = 5",
    "UPDATE {t} SET v = 1 WHERE id % 2 = 0",
    "UPDATE {t} SET id = id + 10000 WHERE id % 5 = 0",
    "UPDATE {t} SET other = other + 10000 WHERE id % 7 = 0 RETURNING v",
    "UPDATE {t} SET body = NULL WHERE id = 701",
    "DELETE FROM {t} WHERE id = 703",
    "DELETE FROM {t} WHERE id % 3 = 0 RETURNING body",
    """MERGE INTO {t} USING generate_series(1, 400) i ON id = i WHEN MATCHED AND i < 99 THEN DELETE WHEN MATCHED THEN UPDATE SET v = 9
        WHEN NOT MATCHED THEN INSERT VALUES (i, -i - 9)""",
    "INSERT INTO {t} SELECT -2, -2, 0, body FROM toasted; UPDATE {t} SET body = body || 'x' WHERE id = -2; DELETE FROM {t} WHERE id = -2",
    "BEGIN; UPDATE {t} SET v = 2 WHERE id < 200; SAVEPOINT s; DELETE FROM {t}; ROLLBACK TO s; DELETE FROM {t} WHERE id < 150; COMMIT",
    "BEGIN; DELETE FROM {t}; ROLLBACK",
    "CALL orochi.columnar_compact('c')",
    "ALTER TABLE {t} DROP v, ADD n int DEFAULT 7; UPDATE {t} SET body = 'b' WHERE id < 400; DELETE FROM {t} WHERE id < 500",
    "VACUUM FULL {t}",
    "ALTER TABLE {t} ALTER n TYPE numeric; UPDATE {t} SET n = 1.50 WHERE id < 600",
    "TRUNCATE {t}; INSERT INTO {t} VALUES (1, 1)",
]


@pytest.fixture(name="db")
def session_with_slot(server, database):
    session = server.connect(database)
    for name, value in {**SMALL, "logical_decoding_work_mem": 64}.items():
        ok(session, f"SET {name} = {value}")
    ok(session, "SELECT pg_create_logical_replication_slot('changes', 'test_decoding', true)")
    yield session
    ok(session, "ROLLBACK; SELECT pg_drop_replication_slot('changes')")
    session.close()


def changes(db):
    """Without the name of the table."""
    rows = ok(db, "SELECT data FROM pg_logical_slot_get_changes('changes', NULL, NULL) WHERE data !~ '^(BEGIN|COMMIT)'")
    return [re.sub(r"^table \S+ ", "", change) for (change,) in rows]


@pytest.mark.slow(unless="DEFAULT")
@pytest.mark.parametrize("identity", ["DEFAULT", "FULL", "NOTHING", "USING INDEX {t}_other_key"])
def test_same_changes_as_a_heap(db, identity):
    ok(db, f"CREATE TEMP TABLE toasted AS SELECT {LARGE} AS body")
    for table, method in (("h", "heap"), ("c", "columnar")):
        ok(db, f"""CREATE TABLE {table} (id int PRIMARY KEY, other int NOT NULL UNIQUE, v int, body text) USING {method};
            ALTER TABLE {table} REPLICA IDENTITY {identity.format(t=table)}""")
    ok(db, "CREATE PUBLICATION p FOR TABLE c WITH (publish = '')")
    for write in WRITES:
        decoded = []
        for table in "hc":
            ok(db, write.format(t=table))
            decoded.append(sorted(changes(db)))
        assert decoded[0] == decoded[1], write


@pytest.mark.parametrize("workers", [0, 2])
def test_copy(db, workers):
    started = "SELECT sum(value) FROM orochi.metrics() WHERE name = 'copy_workers_started_total'"
    before = ok(db, f"SET orochi.copy_workers = {workers}; CREATE TABLE c (id int, body text) USING columnar; CREATE PUBLICATION p FOR TABLE c; {started}")
    copy(db, "COPY c FROM STDIN", "".join(f"{i}\tb{i}\n" for i in range(12000)))
    assert (ok(db, started) != before) == (workers > 0)
    assert sorted(changes(db)) == sorted(f"INSERT: id[integer]:{i} body[text]:'b{i}'" for i in range(12000))


@pytest.mark.parametrize("publish", ["CREATE PUBLICATION p FOR TABLE parent", "CREATE PUBLICATION p FOR ALL TABLES",
                                     "ALTER PUBLICATION q ADD TABLES IN SCHEMA public", "ALTER TABLE parent SET SCHEMA sent"])
def test_publishing_reaches_a_running_statement(server, database, db, publish):
    ok(db, """CREATE TABLE parent (id int) PARTITION BY LIST (id); CREATE TABLE c PARTITION OF parent DEFAULT USING columnar;
        CREATE SCHEMA sent; CREATE PUBLICATION q FOR TABLES IN SCHEMA sent; SELECT pg_advisory_lock(301)""")
    writer = server.connect(database)
    # The first write to a partition also locks its parent.
    ok(writer, "SET orochi.row_store_rows = 0; INSERT INTO c VALUES (0)")
    thread = threading.Thread(target=ok, args=(writer, "INSERT INTO c SELECT i FROM generate_series(1, 500) i WHERE pg_advisory_xact_lock(i)::text = ''"))
    thread.start()
    process.wait_until(lambda: ok(db, "SELECT FROM pg_locks WHERE locktype = 'advisory' AND NOT granted"), 60, "the writer waits")
    ok(db, publish)
    ok(db, "SELECT pg_advisory_unlock_all()")
    thread.join()
    writer.close()
    assert changes(db) == [f"INSERT: id[integer]:{i}" for i in range(301, 501)]


def test_unpublished_tables_log_nothing(server, db):
    ok(db, "CREATE TABLE c (id int PRIMARY KEY) USING columnar; CREATE PUBLICATION p FOR TABLE c")
    for setup, expected in (("SELECT", 3), ("DROP PUBLICATION p", 0)):
        ((start,),) = ok(db, f"{setup}; SELECT pg_current_wal_insert_lsn()")
        ok(db, "INSERT INTO c VALUES (1); UPDATE c SET id = 2; DELETE FROM c")
        wal = server.run("pg_waldump", "-p", server.data / "pg_wal", "-s", start, "-r", "LogicalMessage", check=False)
        assert wal.stdout.count('prefix "orochi"') == expected


def test_messages_of_users_stay_messages(db):
    ok(db, r"SELECT pg_logical_emit_message(true, 'orochi', '1\000Iaaaabbbb\000\000\000\000'::bytea)")
    (message,) = ok(db, "SELECT encode(data, 'escape') FROM pg_logical_slot_get_binary_changes('changes', NULL, NULL) WHERE data LIKE 'message%'")
    assert "prefix: orochi" in message[0]
