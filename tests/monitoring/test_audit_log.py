"""The audit log of one server."""

import json
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

from harness import pipelines, process, settings
from harness.audit import assert_logged, await_events, await_import, events
from harness.session import ok, perform

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension")

TABLE = """CREATE TABLE m (at date NOT NULL, v int); SELECT orochi.create_hypertable('m', 'at', interval '1 day');
    INSERT INTO m SELECT date '2020-01-01' + i, i FROM generate_series(0, 4) i"""
CHUNK = "(SELECT orochi.show_chunks('m') LIMIT 1)"
FAILING = "SELECT orochi.start_pipeline(999)"


def drop(day):
    return f"SELECT orochi.drop_chunks('m', older_than => date '2020-01-01' + {day})"


@pytest.fixture(name="db")
def session_with_hypertable(server, database):
    with closing(server.connect(database)) as session:
        ok(session, TABLE)
        yield session


@pytest.fixture(name="alice")
def ordinary_user(server, database, db):
    ok(db, "CREATE ROLE audit_alice LOGIN")
    with closing(server.connect(database, user="audit_alice")) as session:
        yield session
    ok(db, "DROP OWNED BY audit_alice; DROP ROLE audit_alice")


@pytest.fixture(name="own")
def server_of_its_own(make_server):
    server = make_server(config={"fsync": "on"})
    server.psql(f"CREATE EXTENSION orochi; {TABLE}")
    return server


def test_chunk_operations(server, db):
    """Repeating an operation changes nothing, and leaves no event."""
    chunk = "_public_parts." + ok(db, CHUNK)[0][0]
    for call in "compress_chunk(%s)", "decompress_chunk(%s)", "move_chunk_to_tier(%s, 'warm')":
        for _ in range(2):
            ok(db, "SELECT orochi." + call % CHUNK)
    error = perform(db, f"SELECT orochi.move_chunk_to_tier({CHUNK}, 'cold')").error
    names = [name for name, in ok(db, drop(2))]
    ok(db, drop(2))
    assert events(db, "action, object, result, details->>'tier', sqlstate") == [
        ("compress_chunk", chunk, "succeeded", None, None), ("decompress_chunk", chunk, "succeeded", None, None),
        ("move_chunk_to_tier", chunk, "succeeded", "warm", None), ("compress_chunk", chunk, "succeeded", None, None),
        ("move_chunk_to_tier", chunk, "failed", "cold", error[0]), ("drop_chunks", "public.m", "succeeded", None, None)]
    assert json.loads(events(db, "details")[-1][0]) == {"count": 2, "chunks": names}
    assert set(events(db, "node, user_name, backend_type, application_name, started_at BETWEEN pg_postmaster_start_time() AND finished_at")) == {
        ("1", "postgres", "client backend", "test", "t")}
    assert_logged(db, server)


def test_compaction_survives_rollback(server, database, db):
    ok(db, f"SELECT orochi.compress_chunk({CHUNK})")
    # The lock keeps the mover from doing the work first.
    ok(db, f"BEGIN; LOCK {ok(db, CHUNK)[0][0]} IN SHARE UPDATE EXCLUSIVE MODE")
    server.query("INSERT INTO m VALUES ('2020-01-01', 7)", database=database)
    ok(db, f"SELECT orochi.compress_chunk({CHUNK}); ROLLBACK")
    assert events(db) == [("compress_chunk", "succeeded")] * 2


def test_policies(db, alice):
    ok(db, "ALTER TABLE m OWNER TO audit_alice")
    for policy, expected in ("compression", ["compress_chunk"] * 5), ("retention", ["drop_chunks"]):
        ok(alice, f"SELECT orochi.alter_job(orochi.add_{policy}_policy('m', interval '1 day'), next_start => now())")
        await_events(alice, [(action, "audit_alice", "orochi job") for action in expected], "action, user_name, backend_type",
                     f"action = '{expected[0]}' AND result = 'succeeded'")


def test_result_follows_the_transaction(server, database, db):
    with closing(server.connect(database)) as other:
        ok(other, "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1")
        ok(db, f"BEGIN; {drop(1)}")
        assert events(db, "result, finished_at") == events(other, "result, finished_at") == [("in progress", None)]
        ok(db, "ROLLBACK")
        ok(db, f"BEGIN; SAVEPOINT a; SAVEPOINT b; {drop(1)}; RELEASE b; ROLLBACK TO a; {drop(1)}; COMMIT")
        assert perform(db, f"{drop(2)}; SELECT 1 / 0").error
        ok(db, "DO $$ BEGIN PERFORM orochi.drop_chunks('m'); EXCEPTION WHEN OTHERS THEN END $$")
        for end in "ROLLBACK", "COMMIT":
            ok(db, f"BEGIN; {drop(2)}; PREPARE TRANSACTION 'audited'")
            prepared = events(db)[-1]
            ok(db, f"{end} PREPARED 'audited'")
            assert prepared == ("drop_chunks", "in progress")
        expected = [("drop_chunks", result) for result in ("rolled back", "rolled back", "succeeded", "rolled back", "failed", "rolled back", "succeeded")]
        assert events(other) == expected
        await_import(server, database)
        assert events(other) == expected
    assert_logged(db, server)


def test_crash(own):
    own.query(drop(1))
    with ThreadPoolExecutor() as pool, closing(own.connect()) as session:
        perform(session, FAILING)
        ok(session, f"BEGIN; {drop(2)}")
        pool.submit(own.query, drop(3))
        await_events(session, [("public.m",)] * 2, "object", "result = 'in progress'")
        own.crash()
    with closing(own.start().connect()) as session:
        await_import(own)
        assert events(session, "result") == [("succeeded",), ("failed",), ("rolled back",), ("interrupted",)]
        assert_logged(session, own)


def test_pipelines(server, database, db, alice):
    path = server.root / f"{database}.json"
    pipelines.write(path, pipelines.json_lines({"id": 1}))
    ok(db, "CREATE TABLE t (id int); GRANT INSERT ON t TO audit_alice")
    pipeline = pipelines.start(db, "file", "t", path=str(path))
    pipelines.wait_for_messages(db, pipeline, 1)
    calls = {"pause_pipeline": "", "seek_pipeline": ", NULL, 'earliest'", "skip_pipeline_message": f", '{path}'", "replay_dead_letters": "",
             "alter_pipeline": """, '{"encoding": "LATIN1"}'""", "resume_pipeline": "", "stop_pipeline": "", "drop_pipeline": ""}
    for name, arguments in calls.items():
        ok(db, f"SELECT orochi.{name}({pipeline}{arguments})")
    assert events(db, "action, object, result, details->'pipeline_id'") == [
        (name, "p", "succeeded", str(pipeline)) for name in ("create_pipeline", "start_pipeline", *calls)]
    pipelines.create(db, "file", "t", name="orphan", path=str(path))
    ok(db, "GRANT pg_read_server_files TO audit_alice")
    for name, statement in ("owned", "DROP OWNED BY audit_alice"), ("reassigned", "REASSIGN OWNED BY audit_alice TO postgres"):
        pipelines.create(alice, "file", "t", name=name, path=str(path))
        ok(db, f"{statement}; GRANT INSERT ON t TO audit_alice")
    assert events(db, "action, object", "details ?| '{owner,cause}'") == [("drop_pipeline", "owned"), ("alter_pipeline", "reassigned")]
    ok(db, "DROP TABLE t")
    await_events(db, [("drop_pipeline", "succeeded")] * 2, where="details->>'cause' = 'target dropped'")
    assert_logged(db, server)


def test_no_secrets(server, db):
    start = len(server.log_text())
    ok(db, "SET log_min_error_statement = error")
    ok(db, """DO $$ BEGIN PERFORM orochi.alter_pipeline(orochi.create_pipeline('p', 'kafka', 'm', 'json',
        '{"brokers": "127.0.0.1:1", "topic": "t", "sasl_username": "hunter2"}'), '{"sasl_username": "hunter2!"}'); END $$""")
    for call in """alter_pipeline(1, '{"security_protocol": "hunter2"}')""", "update_node(1, 'host=a password=hunter2', 1)":
        ok(db, f"DO $$ BEGIN PERFORM orochi.{call}; EXCEPTION WHEN OTHERS THEN END $$")
    assert events(db, "result, details->'options'") == [("succeeded", None), ("succeeded", '["sasl_username"]'), ("failed", None), ("failed", None)]
    assert "hunter2" not in str(events(db, "*")) + server.log_text()[start:]


def test_names_stay_text(server, db):
    name = 'x", "result": "failed"}\n\r\u2028\x1b %s \\ \' 🐍 LOG:  orochi audit: {}'
    for given in name, "é" * 1000:
        pipelines.create(db, "file", "m", name=given, path=str(server.root / "none"))
    assert events(db, "object, result") == [(name, "succeeded"), ("é" * 250, "succeeded")]
    assert_logged(db, server)


def test_privileges(db, alice):
    ok(db, f"CREATE FUNCTION purge() RETURNS SETOF text LANGUAGE sql SECURITY DEFINER AS $${drop(1)}$$")
    ok(alice, "SELECT purge()")
    perform(alice, drop(2))
    ok(db, "GRANT pg_read_all_data, pg_write_all_data TO audit_alice")
    assert perform(alice, "INSERT INTO orochi_internal.audit_event VALUES ('{}', '', 0, '')").error[0] == "42501"
    assert not ok(alice, "DELETE FROM orochi_internal.audit_event; TABLE orochi_internal.audit_event")
    columns, denied = "user_name, role_name, sqlstate", ("audit_alice", "audit_alice", "42501")
    assert events(alice, columns) == [denied]
    ok(db, "GRANT pg_monitor TO audit_alice")
    assert events(alice, columns) == [("audit_alice", "postgres", None), denied]


@pytest.mark.slow
def test_retention(own):
    own.query(f"{drop(1)}; CREATE ROLE noisy LOGIN")
    with closing(own.connect(user="noisy")) as noisy, closing(own.connect()) as session:
        for number in range(5):
            perform(noisy, f"SELECT orochi.start_pipeline({number})")
        await_import(own)
        own.configure({"orochi.audit_events_per_user": 2})
        own.reload()
        await_events(session, [("postgres", None), ("noisy", "3"), ("noisy", "4")], "user_name, details->'pipeline_id'")
    own.configure({"orochi.audit_retention": "1s"})
    own.reload()
    process.wait_until(lambda: not own.query("TABLE orochi.audit_log"), 60, "all events have expired")
    own.restart()
    process.wait_until(lambda: not own.query("TABLE orochi_internal.audit_event"), 60, "they are deleted")


@pytest.mark.slow
def test_unwritable_spool(own):
    (own.data / "orochi_audit").touch()
    with closing(own.connect()) as session:
        ok(session, drop(1))
        assert perform(session, FAILING).error[0] == "42704"
        assert events(session) == [("drop_chunks", "succeeded")]
    assert '"result":"failed"' in own.log_text() and "could not access audit spool file" in own.log_text()


@pytest.mark.slow
def test_spool_is_bounded(server, database, db):
    """Committed operations need no place in it."""
    pipeline = pipelines.create(db, "file", "m", path=str(server.root / "none"))
    ok(db, f"BEGIN; SELECT orochi.replay_dead_letters({pipeline}) FROM generate_series(1, 1010)")
    (oid,), = ok(db, "SELECT oid FROM pg_database WHERE datname = %s", (database,))
    assert len(list(server.data.glob(f"orochi_audit/*.{oid}/*"))) == 1000
    ok(db, "COMMIT")
    assert events(db)[1:] == [("replay_dead_letters", "succeeded")] * 1010


@pytest.mark.slow
def test_restored_dump_has_a_new_log(server, database, db):
    """The new database also has another encoding."""
    pipelines.create(db, "file", "m", path=str(server.root / "none"))
    server.query("CREATE DATABASE audit_copy TEMPLATE template0 ENCODING LATIN1 LOCALE 'C'")
    try:
        server.psql(server.run("pg_dump", "-d", server.dsn(database)).stdout, "audit_copy")
        with closing(server.connect("audit_copy")) as session:
            ok(session, "CREATE TABLE é ()")
            perform(session, "SELECT orochi.compress_chunk('é')")
            assert events(session, "action, object") == [("restore_pipeline", "p"), ("compress_chunk", 'public."?"')]
    finally:
        server.query("DROP DATABASE audit_copy WITH (FORCE)")


def test_before_extension_update(make_server):
    """Without the table, which version 0.2.0-dev lacks, events wait in the spool."""
    server = make_server()
    server.psql(f"CREATE EXTENSION orochi; ALTER TABLE orochi_internal.audit_event RENAME TO absent; {TABLE}")
    server.psql(f"BEGIN; {drop(1)}; ROLLBACK; {drop(1)}")
    server.crash()
    with closing(server.start().connect()) as session:
        ok(session, "ALTER TABLE orochi_internal.absent RENAME TO audit_event")
        await_import(server)
        assert events(session) == [("drop_chunks", "rolled back"), ("drop_chunks", "succeeded")]
