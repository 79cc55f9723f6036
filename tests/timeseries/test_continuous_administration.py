"""Continuous aggregates under REVOKE, trigger changes, replicated TRUNCATE, restores and retention."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

from harness import process, settings
from harness.mirror import ROLE, mirror
from harness.rollups import DEFINITIONS, DISTRIBUTE, FILL, PATH, START, TABLE, check, check_write, contents, create, create_all
from harness.session import ok, perform, perform_within

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension")

RETENTION = f"SELECT drop_chunks('m', {START} + '4 days')"


@pytest.fixture
def db(server, database):
    with closing(server.connect(database, options=PATH)) as session:
        ok(session, f"{TABLE}; {FILL}")
        yield session


def wait_for(session, query):
    process.wait_until(lambda: ok(session, query), 120, query, 0.05)


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("distribute", ["", DISTRIBUTE], ids=["local", "distributed"])
def test_revoke_reaches_the_parts(cluster, server, database, distribute):
    readable = f"""SELECT relname FROM pg_class WHERE relnamespace::regnamespace::text IN ('mirror', '_mirror_parts') AND relname ~ 'hourly'
        AND relkind IN ('r', 'p', 'v') AND has_table_privilege('{ROLE}', oid, 'SELECT')"""
    with mirror(cluster, server.connect(database)) as both:
        first, second = both.nodes
        ok(first, f"SET search_path = mirror, orochi, _mirror_parts; {TABLE}; {distribute}; {FILL}")
        create(first, "hourly", DEFINITIONS["hourly"])
        for grantee, objects in [(ROLE, "m, hourly"), ("PUBLIC", "hourly"), (ROLE, "ALL TABLES IN SCHEMA mirror")]:
            (token,), = ok(first, f"GRANT SELECT ON ALL TABLES IN SCHEMA mirror TO {grantee}; SELECT token FROM _hourly_state")
            rows = f"SET LOCAL ROLE {ROLE}; SELECT * FROM orochi_internal.continuous_rows(NULL::_hourly_data, 0, 0, 0, '{token}', '{{(,)}}')"
            assert len(ok(first, readable)) >= 5 and ok(first, rows)
            ok(first, f"REVOKE SELECT (s) ON hourly FROM {grantee}; REVOKE ALL ON {objects} FROM {grantee}")
            assert not ok(first, readable) + ok(second, readable)
            assert perform(first, rows).error[0] == "42501"
        assert ok(first, f"GRANT SELECT ON hourly TO {ROLE}; {readable}") == [("hourly",)]
        ok(first, "DROP TABLE m CASCADE")


@pytest.mark.slow
def test_trigger_commands_on_a_chunk(db):
    create_all(db)
    (chunk,), = ok(db, "SELECT show_chunks('m') LIMIT 1")
    for command, role in [("DISABLE TRIGGER ALL", "origin"), ("ENABLE TRIGGER USER", "replica"),
                          ("ENABLE REPLICA TRIGGER orochi_aggregate_1_insert", "origin")]:
        check_write(db, f"ALTER TABLE {chunk} {command}; SET LOCAL session_replication_role = {role}; INSERT INTO m VALUES ({START}, 1, 7)")


@pytest.mark.slow
def test_replicated_truncate_of_chunks(make_server):
    server = make_server(config={"wal_level": "logical", "max_worker_processes": 24})
    for name in ("source", "target"):
        server.create_database(name)
    with closing(server.connect("source", options=PATH)) as source, closing(server.connect("target", options=PATH)) as target:
        ok(source, f"{TABLE}; {FILL}; CREATE PUBLICATION p FOR TABLE m")
        ok(source, "SELECT pg_create_logical_replication_slot('s', 'pgoutput')")
        ok(target, f"{TABLE}; {FILL}")
        create_all(target)
        ok(target, f"CREATE SUBSCRIPTION s CONNECTION '{server.dsn('source')}' PUBLICATION p WITH (create_slot = false, copy_data = false)")
        for table in (ok(source, "SELECT show_chunks('m')")[0][0], "m"):
            (count,), = ok(source, f"TRUNCATE {table}; SELECT count(*) FROM m")
            wait_for(target, f"SELECT FROM m HAVING count(*) = {count}")
            check(target, table)


@pytest.mark.slow
def test_policies_wait_for_a_restore(server, database, db):
    ok(db, "BEGIN; SELECT add_retention_policy('m', interval '1 day')")
    dumped, = ok(db, "SELECT orochi_internal.jobs_to_dump()")
    ok(db, "ROLLBACK")
    with closing(server.connect(database)) as restore:
        ok(restore, "INSERT INTO orochi_internal.dumped_job VALUES (%s)", dumped)
        wait_for(db, f"SELECT FROM health() WHERE detail ~ 'restore in process {restore.get_backend_pid()}'")
        assert not ok(db, "SELECT job_id FROM orochi_internal.next_job() UNION ALL SELECT job_id FROM job_runs")
    wait_for(db, "SELECT FROM job_runs WHERE status = 'succeeded'")
    assert not ok(db, "TABLE m")


@pytest.mark.slow
def test_retention_between_the_sections_of_a_restore(make_server):
    server = make_server()
    server.create_database("source")
    server.create_database("target", extension=False)
    with closing(server.connect("source", options=PATH)) as source, closing(server.connect("target", options=PATH)) as target:
        ok(source, f"{TABLE}; {FILL}")
        create_all(source)
        server.run("pg_dump", "-Fc", "-f", server.root / "dump", "-d", server.dsn("source"))
        restore = ("pg_restore", "--exit-on-error", "-d", server.dsn("target"), server.root / "dump")
        server.run(*restore, "--section=pre-data", "--section=data")
        for statement in (RETENTION, "SELECT drop_chunks('hourly', now())"):
            assert perform(target, statement).error[0] == "55000"
        server.run(*restore, "--section=post-data")
        assert ok(target, RETENTION) and contents(target) == contents(source)


@pytest.mark.parametrize("data", ["WITH DATA", "WITH NO DATA"])
def test_writes_while_retention_materializes(server, database, db, data):
    query = "SELECT time_bucket('1 hour', at) AS b, gated(sum(v)) FROM m GROUP BY 1"
    ok(db, """CREATE FUNCTION gated(bigint) RETURNS bigint IMMUTABLE LANGUAGE plpgsql AS
        'BEGIN PERFORM pg_advisory_xact_lock_shared(1); RETURN $1; END'""")
    create(db, "a", query, data=data)
    ok(db, "UPDATE m SET v = v + 1; SELECT pg_advisory_lock(1)")
    with closing(server.connect(database, options=PATH)) as other, ThreadPoolExecutor() as pool:
        dropped = pool.submit(ok, other, RETENTION)
        try:
            wait_for(db, "SELECT FROM pg_locks WHERE locktype = 'advisory' AND NOT granted")
            assert not perform_within(db, 30_000, f"INSERT INTO m VALUES (now(), 1, 1), ({START}, 1, 1000)").error
            expected = ok(db, f"{query} ORDER BY 1")
        finally:
            ok(db, "SELECT pg_advisory_unlock(1)")
        assert dropped.result()
    assert ok(db, "TABLE a ORDER BY 1") == expected
