"""Preflight, privileges, protection of targets, lost slots, dumps and the cutover."""

import subprocess
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from harness import process
from harness.mirrors import Pair, source_server
from harness.session import ok, perform

pytestmark = pytest.mark.slow

TABLE = "CREATE TABLE t (id serial PRIMARY KEY, v int); INSERT INTO t (v) SELECT generate_series(1, 100);"
CREATE, WAIT = "SELECT orochi.create_mirror('m', %s)", "CALL orochi.wait_for_mirror('m', '1 min')"


@pytest.fixture
def own(installation, server, database, copies):
    """A pair whose source server can be changed."""
    copies.append(source_server(installation))
    made = Pair(copies[0], "postgres", server, database)
    made.there(TABLE)
    yield made
    made.drop()


def test_preflight_reports_everything_and_changes_nothing(own):
    own.there("""CREATE ROLE reader LOGIN; CREATE TABLE keyless (a int); CREATE UNLOGGED TABLE scratch (a int PRIMARY KEY);
        CREATE TABLE deferred (a int PRIMARY KEY DEFERRABLE); CREATE TABLE nested (a keyless PRIMARY KEY); ALTER TABLE t ENABLE ROW LEVEL SECURITY""")
    own.source.configure({"wal_level": "replica", "max_slot_wal_keep_size": -1, "max_replication_slots": 1})
    own.source.restart()
    own.here("CREATE TABLE t AS SELECT 1::int2 AS id, 2 AS extra")
    report = own.fails("55000", "SELECT orochi.create_mirror('m', %s, '{public.*,absent,empty.*}')", (own.source.dsn(user="reader"),))
    for expected in ("wal_level", "max_slot_wal_keep_size", "max_replication_slots", "reader REPLICATION", "GRANT CREATE", "GRANT SELECT", "BYPASSRLS",
                     "Only its owner", "keyless REPLICA IDENTITY FULL", "deferred REPLICA", "SET LOGGED", "public.absent", "schema empty",
                     "type public.keyless does not exist", "smallint instead of integer", '"v" is missing', '"extra"', "not empty"):
        assert expected in report
    assert not own.leftovers() and not own.here("TABLE orochi.mirrors")
    assert "hunter2" not in own.fails("22023", CREATE, ("password=a hunter2",))
    assert "is this database" in own.fails("55000", CREATE, (own.server.dsn(own.database),))


@pytest.mark.gate
def test_failed_creation_leaves_no_slot(pair):
    pair.there(TABLE)
    pair.here(f"BEGIN; {CREATE}; ROLLBACK", (pair.dsn,))
    assert not pair.leftovers()
    pair.here(f"CREATE TABLE t (id int PRIMARY KEY, v int CHECK (v < 50)); {CREATE}", (pair.dsn,))
    pair.fails("23514", WAIT)
    process.wait_until(lambda: len(pair.leftovers()) == 1, 30, "only the publication is left")
    pair.here("ALTER TABLE t DROP CONSTRAINT t_v_check")
    pair.check("t")
    pair.fails("25001", "BEGIN; SELECT orochi.drop_mirror('m')")
    pair.call("drop_mirror")
    assert not pair.leftovers()
    pair.here("DELETE FROM t")


def test_privileges_and_passwords(own):
    own.there("CREATE ROLE reader LOGIN REPLICATION PASSWORD 'hunter2'; GRANT SELECT ON t TO reader; CREATE PUBLICATION \"P'x\" FOR TABLE t")
    own.here("""CREATE ROLE keeper LOGIN; CREATE ROLE onlooker LOGIN IN ROLE pg_read_all_data; GRANT CREATE ON SCHEMA public TO keeper;
        ALTER ROLE keeper SET log_min_error_statement = error""")
    create, dsn = "SELECT orochi.create_mirror('m', %s, publication => 'P''x')", own.source.dsn(user="reader")
    own.fails("42501", create, (dsn,), "keeper")
    own.here("GRANT EXECUTE ON FUNCTION orochi.create_mirror TO keeper")
    own.fails("2F003", create, (dsn,), "keeper")
    dsn += " password=hunter2"
    own.fails("2F003", create, (dsn,), "keeper")
    own.fails("42501", create, (f"{dsn} passfile={own.server.root}/absent",), "keeper")
    (own.source.data / "pg_hba.conf").write_text("host all reader 127.0.0.1/32 scram-sha-256\nhost all all 127.0.0.1/32 trust\n")
    own.source.restart()
    assert not own.attempt(create, (dsn,), "keeper").error
    own.there("UPDATE t SET v = 0")
    own.check("t")
    for call in ("SELECT orochi.pause_mirror('m')", "SELECT orochi.drop_mirror('m')", "CALL orochi.cutover_mirror('m')"):
        own.fails("42501", call, user="onlooker")
    assert own.attempt("SELECT source, (SELECT count(*) FROM orochi_internal.mirror) FROM orochi.mirrors", user="onlooker").rows == [(None, "0")]
    dump = own.server.run("pg_dump", own.server.dsn(own.database)).stdout
    assert "hunter2" not in f"{dump} {own.server.log_text()} {own.here('TABLE orochi.mirrors')} {own.here('TABLE orochi.audit_log')}"
    own.there("ALTER ROLE reader PASSWORD 'changed'")
    own.source.restart()
    own.await_status("waiting")
    own.call("alter_mirror", f"{dsn} password=changed")
    own.check("t")
    own.fails("2BP01", "DROP ROLE keeper")
    own.here("REASSIGN OWNED BY keeper TO postgres; DROP OWNED BY keeper; DROP ROLE keeper")
    own.here("ALTER TABLE t OWNER TO onlooker, ADD CHECK (current_user = 'onlooker') NOT VALID")
    own.there("UPDATE t SET v = 1")
    own.check("t")
    own.drop()
    assert own.leftovers() == [("P'x",)]
    own.here("DROP TABLE t; DROP ROLE onlooker")


@pytest.mark.gate
def test_targets_are_protected(pair):
    pair.there(TABLE)
    session = pair.server.connect(pair.database)
    ok(session, "CREATE TABLE t (id int PRIMARY KEY, v int); CREATE VIEW w AS TABLE t; PREPARE early AS DELETE FROM t; EXECUTE early")
    pair.create()
    for statement in ("EXECUTE early", "INSERT INTO w VALUES (0)", "WITH u AS (UPDATE t SET v = 1) SELECT", "COPY t FROM STDIN", "TRUNCATE t",
                      "MERGE INTO t USING (SELECT) s ON true WHEN MATCHED THEN DELETE", "DROP TABLE t CASCADE", "ALTER TABLE t ADD x int",
                      "ALTER TABLE t RENAME v TO x", "ALTER TABLE t SET UNLOGGED"):
        assert perform(session, statement).error[0] == "55000", statement
    pair.fails("2BP01", "DROP EXTENSION orochi CASCADE")
    for statement in ("CREATE UNIQUE INDEX ON t (v)", "ALTER TABLE t SET ACCESS METHOD columnar", "CALL orochi.columnar_compact('t')", "VACUUM FULL t",
                      "CREATE SCHEMA s; ALTER TABLE t SET SCHEMA s"):
        ok(session, statement)
    pair.there("CREATE VIEW w AS TABLE t; UPDATE t SET v = 101 - v")
    pair.check("w")
    pair.here("SET orochi.protect_mirrors = off; DELETE FROM w WHERE id = 1")
    pair.there("DELETE FROM t WHERE id < 3")
    assert "has diverged" in pair.fails("22000", WAIT)
    assert pair.here("SELECT value FROM orochi.metrics() WHERE name = 'mirror_failing'") == [("1",)]
    pair.call("resync_mirror", ["t"])
    pair.check("w")
    pair.here("DROP SCHEMA s CASCADE")
    assert "target was dropped" in pair.fails("55000", WAIT)
    pair.call("remove_mirror_tables", ["t"])
    pair.call("add_mirror_tables", ["t"])
    pair.check("t")


@pytest.mark.parametrize("cause", ["no longer exists", "was invalidated", "is ahead", "Publication"])
def test_lost_slot_stops_the_mirror(own, cause):
    own.create()
    own.call("pause_mirror")
    assert "of WAL on the source" in own.health()[0][1]
    process.wait_until(lambda: own.there("SELECT FROM pg_replication_slots WHERE NOT active"), 30, "the slot is free")
    own.there("UPDATE t SET v = 0")
    slot = own.status("slot")
    if cause == "was invalidated":
        own.source.configure({"max_slot_wal_keep_size": 0})
        own.source.restart()
    own.there({"no longer exists": f"SELECT pg_drop_replication_slot('{slot}')", "was invalidated": "SELECT pg_switch_wal(); CHECKPOINT;" * 3,
               "is ahead": f"SELECT pg_replication_slot_advance('{slot}', pg_current_wal_lsn())", "Publication": f"DROP PUBLICATION {slot}"}[cause])
    own.call("resume_mirror")
    assert cause in own.fails("55000", WAIT)
    ((status, detail, hint),) = own.health()
    assert (own.status(), status) == ("failed", "fail") and cause in detail and "resync_mirror" in hint
    assert own.here("SELECT sum(v) FROM t") == [("5050",)]
    own.call("resync_mirror")
    own.check("t")


def test_source_fails_over_and_vanishes(own, copies):
    own.create()
    copies.append(own.source.backup("successor").start())
    own.there("DELETE FROM t")
    own.check("t")
    own.source.stop()
    own.source = copies[1]
    assert "cannot continue" in str(own.attempt("SELECT orochi.alter_mirror('m', %s)", (own.source.dsn(),)))
    own.await_status("failed")
    own.call("resync_mirror")
    own.check("t")
    own.source.stop()
    own.fails("08001", "SELECT orochi.drop_mirror('m')")
    assert "is left on the source" in str(own.attempt("SELECT orochi.drop_mirror('m', force => true)"))


def test_idle_and_blocked_mirrors_answer_the_source(own):
    own.source.configure({"wal_sender_timeout": "2s"})
    own.source.reload()
    own.create(", '{t}'")
    end = own.there("CREATE TABLE other AS SELECT generate_series(1, 1000); SELECT pg_current_wal_insert_lsn()")[0][0]
    process.wait_until(lambda: own.there("SELECT FROM pg_replication_slots WHERE confirmed_flush_lsn >= %s", (end,)), 30, "the slot advances")
    session = own.server.connect(own.database)
    ok(session, "BEGIN; LOCK TABLE t")
    own.there("UPDATE t SET v = 0")
    time.sleep(4)
    ok(session, "COMMIT")
    own.check("t")
    assert "replication timeout" not in own.source.log_text()


@pytest.mark.parametrize("then", ["takes over", "is behind", "is dropped"])
def test_restored_mirror(pair, then):
    pair.there(TABLE)
    pair.create()
    pair.call("pause_mirror")
    restored = Pair(pair.source, pair.source_database, pair.server, f"{pair.database}_restored")
    pair.server.create_database(restored.database, extension=False)
    pair.server.psql(pair.server.run("pg_dump", pair.server.dsn(pair.database)).stdout, restored.database)
    assert restored.status() == "paused"
    restored.fails("55000", "DELETE FROM t")
    pair.there("UPDATE t SET v = -v")
    if then == "takes over":
        restored.call("resume_mirror")
        restored.check("t")
    elif then == "is behind":
        pair.call("resume_mirror")
        ahead = f"SELECT FROM pg_replication_slots WHERE database = current_database() AND confirmed_flush_lsn > '{restored.status('applied_lsn')}'"
        process.wait_until(lambda: pair.there(ahead), 30, "the slot advances")
        restored.call("resume_mirror")
        assert "is ahead" in restored.fails("55000", WAIT)
        restored.call("resync_mirror")
        restored.check("t")
    restored.drop()
    if then != "takes over":
        pair.call("resume_mirror")
        pair.check("t")
    pair.server.query(f"DROP DATABASE {restored.database} WITH (FORCE)")


def test_cutover_refuses_writers_and_can_be_abandoned(pair):
    pair.there(TABLE)
    pair.create(", target_schema => 'copy'")
    cutover, writer, blocker = "CALL orochi.cutover_mirror('m')", pair.source.connect(pair.source_database), pair.server.connect(pair.database)
    ok(writer, "BEGIN; DELETE FROM t WHERE id = 1")
    assert "being written to" in pair.fails("55000", cutover)
    pair.fails("57014", "CALL orochi.cutover_mirror('m', timeout => '1 s')")
    ok(writer, "COMMIT")
    pair.wait()
    ok(blocker, "BEGIN; LOCK TABLE copy.t")
    with ThreadPoolExecutor() as pool:
        refusal = pool.submit(pair.fails, "55000", cutover)
        process.wait_until(lambda: pair.status("activity") == "verifying public.t", 30, "the cutover verifies")
        pool.submit(ok, writer, "INSERT INTO t DEFAULT VALUES")
        process.wait_until(lambda: pair.there("SELECT FROM pg_locks WHERE NOT granted"), 30, "the writer waits")
        ok(blocker, "COMMIT")
        assert "being written to" in refusal.result()
    pair.here("CALL orochi.cutover_mirror('m', verify => false)")
    assert pair.here("INSERT INTO copy.t DEFAULT VALUES; SELECT count(*), max(id) FROM copy.t") == [("101", "102")]


def test_restore_without_rows_is_copied_again(pair):
    pair.there(TABLE)
    pair.create()
    pair.call("pause_mirror")
    restored = Pair(pair.source, pair.source_database, pair.server, f"{pair.database}_restored")
    pair.server.create_database(restored.database, extension=False)
    pair.server.psql(pair.server.run("pg_dump", "--exclude-table-data=t", pair.server.dsn(pair.database)).stdout, restored.database)
    assert not restored.here("TABLE t")
    restored.call("resume_mirror")
    restored.check("t")
    restored.drop()
    pair.server.query(f"DROP DATABASE {restored.database} WITH (FORCE)")


@pytest.mark.parametrize(("lost", "other"), [("DELETE FROM t", "SELECT"), ("SELECT", "DELETE FROM t"), ("DELETE FROM t", "UPDATE t SET v = 0")])
def test_source_reverted_to_a_file_system_snapshot(own, lost, other):
    """It keeps its timeline and its slot, and has passed the mirror's position again."""
    own.create()
    data, image = own.source.data, own.source.root / "image"
    own.source.stop()
    subprocess.run(["cp", "-a", data, image], check=True)
    own.source.start()
    own.there(f"{lost}; SELECT pg_switch_wal()")
    own.check("t")
    own.call("pause_mirror")
    own.source.stop()
    data.rename(own.source.root / "discarded")
    image.rename(data)
    own.source.start()
    own.there(other)
    own.there("SELECT pg_switch_wal(); CHECKPOINT;" * 3)
    own.call("resume_mirror")
    assert "was restored" in own.fails("55000", WAIT)
    own.call("resync_mirror")
    own.check("t")
