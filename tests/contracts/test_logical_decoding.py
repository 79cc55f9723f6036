"""Slots decode heaps and skip unpublished columnar tables. Columnar tables can subscribe."""

import pytest

from harness import decoding, process, settings, twins
from harness.session import ok, perform

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="about columnar tables")

CONFLICTS = [
    "INSERT INTO c VALUES (1, 'a') ON CONFLICT DO NOTHING",
    "INSERT INTO c SELECT i, 'b' FROM generate_series(1, 50) i ON CONFLICT (id) DO UPDATE SET t = 'c'",
    "INSERT INTO c VALUES (60, repeat(md5('x'), 900)), (1, 'd') ON CONFLICT (id) DO UPDATE SET t = c.t || 'd'",
    "BEGIN; INSERT INTO c VALUES (70, 'a') ON CONFLICT DO NOTHING; SAVEPOINT s; INSERT INTO c VALUES (71, 'a') ON CONFLICT DO NOTHING; ROLLBACK TO s; COMMIT",
    "BEGIN; INSERT INTO c VALUES (80, 'a') ON CONFLICT DO NOTHING; INSERT INTO h VALUES (-1, 'a') ON CONFLICT DO NOTHING; ROLLBACK",
]
WORK = {
    "conflicts": CONFLICTS,
    "changes": [
        "INSERT INTO c SELECT i, 'b' FROM generate_series(1, 6000) i",
        "UPDATE c SET t = repeat(md5(t), 500) WHERE id % 50 = 0",
        "DELETE FROM c WHERE id % 3 = 0",
        "BEGIN; UPDATE c SET id = -id WHERE id < 100; SAVEPOINT s; DELETE FROM c WHERE id > 5000; ROLLBACK TO s; DELETE FROM c WHERE id > 5900; COMMIT",
    ],
    "prepared": [
        "BEGIN; INSERT INTO c SELECT i, 'b' FROM generate_series(1, 3000) i; INSERT INTO c VALUES (1, 'a') ON CONFLICT DO NOTHING; PREPARE TRANSACTION 'p'",
        "COMMIT PREPARED 'p'",
        "BEGIN; UPDATE c SET t = 'q'; INSERT INTO c VALUES (-1, 'a') ON CONFLICT DO NOTHING; PREPARE TRANSACTION 'q'",
        "ROLLBACK PREPARED 'q'",
    ],
    "truncated": [
        "INSERT INTO c VALUES (1, 'a')",
        "TRUNCATE c",
        "BEGIN; INSERT INTO c VALUES (1, 'a'); TRUNCATE c; INSERT INTO c VALUES (1, 'b'); ROLLBACK",
        "TRUNCATE c RESTART IDENTITY CASCADE",
        "CREATE TABLE r (id int REFERENCES c) USING columnar",
        "TRUNCATE c CASCADE",
        "BEGIN; DROP TABLE r; TRUNCATE c; COMMIT",
    ],
    "rewritten": [
        "INSERT INTO c SELECT i, repeat('b', 3000) FROM generate_series(1, 2000) i",
        "VACUUM FULL c",
        "CLUSTER c USING c_pkey",
        "ALTER TABLE c ADD n numeric DEFAULT random()",
        "ALTER TABLE c ALTER id TYPE bigint",
        "BEGIN; ALTER TABLE c ALTER id TYPE int; UPDATE c SET t = 'q' WHERE id < 50; INSERT INTO c VALUES (1, 'a') ON CONFLICT DO NOTHING; COMMIT",
        "REINDEX TABLE c",
        "VACUUM c",
    ],
    "moved": [
        "INSERT INTO c SELECT i, 'b' FROM generate_series(1, 9000) i",
        "CALL orochi.columnar_compact('c')",
        "DELETE FROM c WHERE id % 2 = 0",
        "UPDATE c SET t = 'q' WHERE id % 9 = 0",
        "BEGIN; SELECT orochi.columnar_compact_step('c') FROM generate_series(1, 9); SAVEPOINT s; INSERT INTO c VALUES (-1, 'a'); ROLLBACK TO s; COMMIT",
        "CALL orochi.columnar_compact('c')",
        "VACUUM c",
    ],
    "converted": [
        "INSERT INTO c SELECT i, 'b' FROM generate_series(1, 3000) i",
        "ALTER TABLE c RENAME TO d",
        "CREATE TABLE c USING columnar AS SELECT * FROM d",
        "DROP TABLE d",
    ],
}
# How the two plugins name the columnar tables.
HIDDEN = ["table public.c:", "table public.r:", "public.c, ", "public\\000c\\000", "public\\000r\\000"]
OPTIONS = {"test_decoding": "'include-xids', '0', 'skip-empty-xacts', '1'", "pgoutput": "'proto_version', '1', 'publication_names', 'all'"}


@pytest.fixture(name="session")
def session_with_tables(server, database):
    """A session in a database with a heap h and a columnar table c."""
    session = server.connect(database)
    ok(session, "CREATE TABLE h (id int PRIMARY KEY, t text)")
    ok(session, "CREATE TABLE c (id int PRIMARY KEY, t text) USING columnar")
    ok(session, 'CREATE PUBLICATION "all" FOR TABLE h')
    yield session
    session.close()


@pytest.fixture(name="slot", params=OPTIONS)
def slot_of_a_plugin(server, database, session, request):
    """A function that returns what a new slot has decoded since it was asked last."""
    if not server.installation.has_library(request.param):
        pytest.skip(f"{request.param} is not installed")
    name = f"{request.param}_{database}"
    ok(session, f"SELECT pg_create_logical_replication_slot('{name}', '{request.param}')")
    # Both forms can be asked in this way.
    binary = "_binary" if request.param == "pgoutput" else ""
    data = "encode(data, 'escape')" if binary else "data"
    yield lambda: [row for (row,) in ok(session, f"SELECT {data} FROM pg_logical_slot_get{binary}_changes('{name}', NULL, NULL, {OPTIONS[request.param]})")]
    ok(session, f"SELECT pg_drop_replication_slot('{name}')")


@pytest.mark.slow(keep=6)
@pytest.mark.parametrize("spill", [False, True])
@pytest.mark.parametrize("work", WORK)
def test_heaps_are_decoded_and_columnar_tables_are_not(session, slot, work, spill):
    """After each statement on the columnar table the slot gives the row of the heap, and nothing else."""
    if spill:
        ok(session, "SET logical_decoding_work_mem = '64kB'")
    for number, statement in enumerate(WORK[work]):
        outcome = perform(session, statement)
        assert outcome.error is None, f"{statement}: {outcome}"
        ok(session, f"INSERT INTO h VALUES ({number}, 'marker {number}.')")
        changes = slot()
        assert sum(f"marker {number}." in change for change in changes) == 1, statement
        assert not [change for change in changes if any(name in change for name in HIDDEN)], statement


def test_one_transaction_for_both(session, slot):
    """Changes of a heap and of a columnar table in turns, with conflicts in both."""
    ok(session, "BEGIN")
    for number in range(30):
        ok(session, f"INSERT INTO c VALUES ({number % 7}, 'c') ON CONFLICT (id) DO UPDATE SET t = c.t || 'd'")
        ok(session, f"INSERT INTO h VALUES ({number % 10}, 'marker') ON CONFLICT (id) DO UPDATE SET t = repeat(md5(h.t), 200)")
    ok(session, "COMMIT")
    assert sum("marker" in change for change in slot()) == 10


def test_truncating_a_heap_is_still_decoded(session, slot):
    """A statement that empties tables of both kinds names the heaps, also those to which it cascades; rights, triggers and errors are as ever."""
    ok(session, "CREATE TABLE r (id int REFERENCES h, s serial)")
    ok(session, "CREATE FUNCTION noted() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RAISE NOTICE ''% % %'', TG_WHEN, TG_OP, TG_TABLE_NAME; RETURN NULL; END'")
    ok(session, "CREATE TRIGGER n BEFORE TRUNCATE ON c EXECUTE FUNCTION noted(); CREATE TRIGGER m AFTER TRUNCATE ON c EXECUTE FUNCTION noted()")
    ok(session, "INSERT INTO h VALUES (1, 'a'); INSERT INTO c VALUES (1, 'a'); INSERT INTO r VALUES (1)")
    slot()
    refused = perform(session, "TRUNCATE c, h")
    assert refused.error[0] == "0A000" and ok(session, "SELECT count(*) FROM c") == [("1",)]
    done = perform(session, "TRUNCATE c, h RESTART IDENTITY CASCADE")
    assert done.error is None and done.status == "TRUNCATE TABLE"
    assert done.notices == ['NOTICE:  truncate cascades to table "r"', "NOTICE:  BEFORE TRUNCATE c", "NOTICE:  AFTER TRUNCATE c"]
    assert ok(session, "SELECT (SELECT count(*) FROM h), (SELECT count(*) FROM c), (SELECT count(*) FROM r), nextval('r_s_seq')") == [("0", "0", "0", "1")]
    truncated = [change for change in slot() if "TRUNCATE" in change]
    assert truncated in ([], ["table public.h, public.r: TRUNCATE: restart_seqs cascade"])


def test_truncate_keeps_its_rules(server, database, session):
    """Who may truncate a columnar table, and when, is what goes for a heap."""
    if not server.query("SELECT FROM pg_roles WHERE rolname = 'truncater'"):
        server.query("CREATE ROLE truncater LOGIN")
    ok(session, "CREATE TABLE p (id int) PARTITION BY RANGE (id); CREATE TABLE p1 PARTITION OF p FOR VALUES FROM (0) TO (10) USING columnar")
    ok(session, "CREATE TABLE q (id int) PARTITION BY RANGE (id); CREATE TABLE q1 PARTITION OF q FOR VALUES FROM (0) TO (10)")
    ok(session, "GRANT SELECT ON h, c, p, q TO truncater; GRANT TRUNCATE ON p, q TO truncater; INSERT INTO p VALUES (1); INSERT INTO q VALUES (1)")
    other = server.connect(database, user="truncater")
    pairs = [
        ("TRUNCATE h", "TRUNCATE c"),
        ("TRUNCATE ONLY q", "TRUNCATE ONLY p"),
        ("TRUNCATE q1", "TRUNCATE p1"),
        ("TRUNCATE q", "TRUNCATE p"),
        ("TRUNCATE h, gone", "TRUNCATE c, gone"),
        ("BEGIN READ ONLY; TRUNCATE q", "BEGIN READ ONLY; TRUNCATE p"),
    ]
    for heap, columnar in pairs:
        expected = perform(other, heap, messages=False)
        ok(other, "ROLLBACK")
        found = perform(other, columnar, messages=False)
        ok(other, "ROLLBACK")
        assert (expected.error, expected.status) == (found.error, found.status), columnar
    assert ok(session, "SELECT (SELECT count(*) FROM p), (SELECT count(*) FROM q)") == [("0", "0")]
    other.close()
    for table in ("h", "c"):
        ok(session, f"INSERT INTO {table} VALUES (1, 'a')")
        assert perform(session, f"DO 'BEGIN FOR i IN 1..1 LOOP TRUNCATE {table}; END LOOP; END'").error is None
        ok(session, f"INSERT INTO {table} VALUES (1, 'a'); BEGIN; DECLARE d CURSOR FOR SELECT * FROM {table}; FETCH d")
        assert perform(session, f"TRUNCATE {table}").error[0] == "55006"
        ok(session, "ROLLBACK")


def leave(server, subscriber, database, subscription):
    """Drops a subscription and its database, and waits until its slot is free."""
    for statement in ("ALTER SUBSCRIPTION {} DISABLE", "ALTER SUBSCRIPTION {} SET (slot_name = NONE)", "DROP SUBSCRIPTION {}"):
        perform(subscriber, statement.format(subscription))
    subscriber.close()
    server.query(f'DROP DATABASE "{database}" WITH (FORCE)')
    active = "SELECT FROM pg_replication_slots WHERE slot_name = %s AND active"
    process.wait_until(lambda: not server.query(active, (subscription,)), 60, "the subscription lets go of its slot")


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("identity", ["DEFAULT", "FULL"])
def test_columnar_table_of_a_subscriber(server, database, session, identity):
    """Changes of a heap arrive in a columnar table of another database, whose rows are found by key or by all their columns."""
    target = f"{database}_subscriber"
    server.create_database(target)
    subscriber = server.connect(target)
    try:
        ok(
            session,
            f"CREATE TABLE c_s (id int, t text, n numeric{', PRIMARY KEY (id)' if identity == 'DEFAULT' else ''}); ALTER TABLE c_s REPLICA IDENTITY {identity}",
        )
        ok(session, "INSERT INTO c_s SELECT i, 'first', i FROM generate_series(1, 3000) i")
        ok(subscriber, f"CREATE TABLE c_s (id int, t text, n numeric{', PRIMARY KEY (id)' if identity == 'DEFAULT' else ''}) USING columnar")
        ok(session, "CREATE PUBLICATION one FOR TABLE c_s")
        ok(session, f"SELECT pg_create_logical_replication_slot('s_{database}', 'pgoutput')")
        ok(subscriber, f"CREATE SUBSCRIPTION s_{database} CONNECTION '{server.dsn(database)}' PUBLICATION one WITH (create_slot = false)")
        process.wait_until(lambda: ok(subscriber, "SELECT count(*) FROM c_s") == [("3000",)], 60, "the first rows arrive")
        for statement in (
            "UPDATE c_s SET t = 'second' WHERE id % 100 = 0",
            "DELETE FROM c_s WHERE id % 70 = 0",
            "BEGIN; INSERT INTO c_s SELECT i, 'third', NULL FROM generate_series(4000, 6000) i; UPDATE c_s SET id = -id WHERE id BETWEEN 4000 AND 4020; COMMIT",
            "TRUNCATE c_s",
            "INSERT INTO c_s VALUES (1, 'last', 1)",
        ):
            ok(session, statement)
            print_of = f"SELECT {twins.fingerprint_sql('c_s')}"
            process.wait_until(lambda: ok(subscriber, print_of) == ok(session, print_of), 60, f"both are the same after {statement}")  # noqa: B023
            ok(subscriber, "CALL orochi.columnar_compact('c_s')")
    finally:
        leave(server, subscriber, target, f"s_{database}")


@pytest.mark.slow
def test_subscriber_beside_the_mover(server, database, session):
    """A row without a key is looked for by a scan, during which it may leave the row store."""
    target = f"{database}_subscriber"
    server.create_database(target)
    subscriber = server.connect(target)
    try:
        ok(session, "CREATE TABLE c_s (id int, v int); ALTER TABLE c_s REPLICA IDENTITY FULL; CREATE PUBLICATION one FOR TABLE c_s")
        ok(session, "INSERT INTO c_s SELECT i, 0 FROM generate_series(1, 200) i")
        ok(subscriber, "CREATE TABLE c_s (id int, v int) USING columnar")
        ok(session, f"SELECT pg_create_logical_replication_slot('s_{database}', 'pgoutput')")
        ok(subscriber, f"CREATE SUBSCRIPTION s_{database} CONNECTION '{server.dsn(database)}' PUBLICATION one WITH (create_slot = false)")
        process.wait_until(lambda: ok(subscriber, "SELECT count(*) FROM c_s") == [("200",)], 60, "the first rows arrive")

        def has_arrived(total):
            ok(subscriber, "CALL orochi.columnar_compact('c_s')")
            return ok(subscriber, "SELECT sum(v) FROM c_s") == [(str(total),)]

        for turn in range(1, 6):
            ok(session, "UPDATE c_s SET v = v + 1")
            process.wait_until(lambda total=200 * turn: has_arrived(total), 60, "all updates arrive")
    finally:
        leave(server, subscriber, target, f"s_{database}")


@pytest.mark.slow
def test_apply_waits_for_nobody_else(server, database, session):
    """A change finds its row by all columns, although another session has rows in the table that are not committed yet."""
    target = f"{database}_busy"
    server.create_database(target)
    subscriber, other = server.connect(target), server.connect(target)
    try:
        ok(session, "CREATE TABLE w (id int, t text); ALTER TABLE w REPLICA IDENTITY FULL")
        ok(session, "CREATE PUBLICATION one FOR TABLE w")
        ok(session, f"SELECT pg_create_logical_replication_slot('w_{database}', 'pgoutput')")
        ok(subscriber, "CREATE TABLE w (id int, t text) USING columnar")
        ok(other, "BEGIN; INSERT INTO w SELECT -i, 'other' FROM generate_series(1, 100) i")
        ok(subscriber, f"CREATE SUBSCRIPTION w_{database} CONNECTION '{server.dsn(database)}' PUBLICATION one WITH (create_slot = false, copy_data = false)")
        ok(session, "INSERT INTO w SELECT i, 'mine' FROM generate_series(1, 3000) i")
        process.wait_until(lambda: ok(subscriber, "SELECT count(*) FROM w") == [("3000",)], 60, "the rows arrive")
        ok(subscriber, "CALL orochi.columnar_compact('w')")
        ok(session, "UPDATE w SET t = 'changed' WHERE id % 1000 = 0; DELETE FROM w WHERE id = 77")
        process.wait_until(lambda: ok(subscriber, "SELECT count(*), count(*) FILTER (WHERE t = 'changed') FROM w") == [("2999", "3")], 60, "the changes arrive")
        ok(other, "COMMIT")
    finally:
        other.close()
        leave(server, subscriber, target, f"w_{database}")


def test_the_watch_over_other_tests(server, database):
    """It reads the slot, and names changes of a table that is columnar when they are made: here those of a heap, for which the catalog is forged."""
    server.query("CREATE TABLE t (a int); CREATE TABLE later (a int)", database=database)
    server.query("INSERT INTO t VALUES (1); INSERT INTO later VALUES (1)", database=database)
    server.query("ALTER TABLE later SET ACCESS METHOD columnar", database=database)
    forged = """INSERT INTO pg_depend SELECT 'pg_class'::regclass, 't'::regclass, 0, 'pg_am'::regclass, oid, 0, 'n' FROM pg_am WHERE amname = 'columnar'"""
    server.query(forged, database=database)
    server.query("INSERT INTO t VALUES (2); INSERT INTO later VALUES (2)", database=database)
    # Only an empty file may change its access method.
    server.query("TRUNCATE t", database=database)
    server.query("UPDATE pg_class SET relam = (SELECT oid FROM pg_am WHERE amname = 'columnar') WHERE relname = 't'", database=database)
    try:
        assert decoding.problems(server, database) == [f"decoded in {database}: table public.t: INSERT: a[integer]:2"]
    finally:
        server.query("UPDATE pg_class SET relam = (SELECT oid FROM pg_am WHERE amname = 'heap') WHERE relname = 't'", database=database)
