"""Policies belong to their hypertable: whatever it is called, whoever owns it, wherever it is restored."""

import shutil
from pathlib import Path

import pytest

from harness import process, settings
from harness.session import ok, perform

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="about policies")
_LATER = "initial_start => '2100-01-01'"


@pytest.fixture(name="db")
def connection(server, database):
    """A session in a database of its own, with hypertables of times and of numbers, and three roles: an owner, a member of it, and a stranger."""
    session = server.connect(database)
    ok(session, "CREATE ROLE owner; CREATE ROLE member LOGIN IN ROLE owner; CREATE ROLE stranger LOGIN; GRANT CREATE ON SCHEMA public TO owner, stranger")
    ok(session, "SET ROLE owner")
    make(session, "m")
    ok(session, "CREATE TABLE s (step int NOT NULL)")
    ok(session, "SELECT orochi.create_hypertable('s', 'step', 10)")
    ok(session, "CREATE FUNCTION present() RETURNS int LANGUAGE sql STABLE AS 'SELECT max(step) FROM s'")
    ok(session, "SELECT orochi.set_integer_now_func('s', 'present')")
    ok(session, "RESET ROLE")
    yield session
    perform(session, "ROLLBACK")
    ok(session, f'RESET ROLE; ALTER DATABASE "{database}" OWNER TO postgres')
    ok(session, "DROP OWNED BY owner, member, stranger CASCADE; DROP ROLE owner, member, stranger")
    session.close()


def make(session, table):
    """A hypertable with a row of last month and one of today."""
    ok(session, f"CREATE TABLE {table} (at timestamptz NOT NULL)")
    ok(session, f"SELECT orochi.create_hypertable('{table}', 'at')")
    ok(session, f"INSERT INTO {table} VALUES (now() - INTERVAL '30 days'), (now())")


def count(session, *tables):
    """Rows of each table."""
    return [int(ok(session, f"SELECT count(*) FROM {table}")[0][0]) for table in tables]


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("change", [
    "ALTER TABLE m RENAME TO moved", "CREATE SCHEMA moved; ALTER TABLE m SET SCHEMA moved", "ALTER SCHEMA public RENAME TO moved; CREATE SCHEMA public",
])
def test_names(db, change):
    """Policies follow the hypertable, and one that gets its old name has none."""
    (retention,), = ok(db, f"SELECT orochi.add_retention_policy('m', INTERVAL '5 days', {_LATER})")
    (compression,), = ok(db, f"SELECT orochi.add_compression_policy('m', INTERVAL '5 days', {_LATER})")
    ok(db, change)
    moved = "moved" if "TABLE m RENAME" in change else "moved.m"
    make(db, "public.m")
    ok(db, f"CALL orochi.run_job({compression})")
    assert ok(db, "SELECT c.hypertable = %s::regclass, count(*) FROM orochi.chunks c WHERE access_method = 'columnar' GROUP BY 1", (moved,)) == [("t", "1")]
    ok(db, f"CALL orochi.run_job({retention})")
    assert count(db, "public.m", moved) == [2, 1]
    assert ok(db, "SELECT (config ->> 'hypertable')::regclass = %s::regclass FROM orochi.jobs", (moved,)) == [("t",)] * 2
    assert perform(db, "SELECT orochi.remove_retention_policy('public.m')").error[0] == "42704"
    ok(db, f"SELECT orochi.add_retention_policy('public.m', INTERVAL '5 days', {_LATER}), orochi.remove_retention_policy('{moved}')")
    ok(db, f"DROP TABLE {moved} CASCADE")


def test_drop(db):
    """Policies go with the hypertable at once, and come back if it does."""
    ok(db, f"SELECT orochi.add_retention_policy('m', INTERVAL '5 days', {_LATER})")
    ok(db, "BEGIN; DROP TABLE m")
    assert count(db, "orochi.jobs") == [0]
    ok(db, "ROLLBACK")
    assert count(db, "orochi.jobs") == [1]
    ok(db, "DROP TABLE m")
    make(db, "m")
    assert count(db, "orochi.jobs") == [0]
    ok(db, f"SELECT orochi.add_retention_policy('m', INTERVAL '5 days', {_LATER})")


_CALLS = [
    "add_retention_policy('m', INTERVAL '5 days')", "add_retention_policy('m', INTERVAL '5 days', if_not_exists => true)", "add_retention_policy('s', 5)",
    "add_compression_policy('m', INTERVAL '5 days')", "add_compression_policy('s', 5, if_not_exists => true)", "remove_retention_policy('m')",
    "remove_retention_policy('m', if_exists => true)", "remove_compression_policy('m', true)", "alter_job({job}, scheduled => false)", "delete_job({job})",
]


@pytest.mark.parametrize("existing", [False, True])
def test_rights(db, existing):
    """Whoever has not the rights of the owner is refused, whether there is a policy or not; members of the owner's role are not."""
    job = 1
    for role, refused in (("stranger", True), ("member", False)):
        for call in _CALLS:
            if not existing and "job" in call:
                continue
            ok(db, "BEGIN")
            if existing:
                (job,), = ok(db, f"SELECT orochi.add_retention_policy('m', INTERVAL '9 days', {_LATER})")
            ok(db, f"SET ROLE {role}")
            error = perform(db, f"SELECT orochi.{call.format(job=job)}").error
            ok(db, "ROLLBACK")
            assert (error is not None and error[0] == "42501") == refused, (role, call, error)


def test_owner(db):
    """A policy has the owner of its hypertable, who need not be permitted to log in, and changes with him."""
    ok(db, "SET ROLE member")
    (job,), = ok(db, f"SELECT orochi.add_retention_policy('m', INTERVAL '5 days', {_LATER})")
    ok(db, "RESET ROLE")
    assert ok(db, "SELECT owner FROM orochi.jobs") == [("owner",)]
    (other,), = ok(db, f"INSERT INTO s VALUES (1), (99); SELECT orochi.add_retention_policy('s', 50, {_LATER})")
    ok(db, f"SELECT orochi.alter_job({job}, next_start => now()), orochi.alter_job({other}, next_start => now())")
    wait_for_run(db, job)
    wait_for_run(db, other)
    assert count(db, "m", "s") == [1, 1]
    ok(db, f"SELECT orochi.delete_job({other})")
    ok(db, "ALTER TABLE m OWNER TO stranger")
    assert ok(db, "SELECT owner FROM orochi.jobs") == [("stranger",)]
    ok(db, "SET ROLE member")
    assert perform(db, f"SELECT orochi.alter_job({job}, scheduled => false)").error[0] == "42501"
    assert ok(db, "SELECT config FROM orochi.jobs") == [(None,)]
    ok(db, "SET ROLE stranger")
    ok(db, "SELECT orochi.remove_retention_policy('m')")


def wait_for_run(session, job):
    """Waits until a run of a job has succeeded."""
    process.wait_until(lambda: ok(session, f"SELECT last_run_status FROM orochi.jobs WHERE job_id = {job}") == [("succeeded",)], 30, "the job has run", 0.1)


def test_literals(db):
    """Ages can be written without a type, and the first argument has the name that TimescaleDB gives it and that of version 0.1.0."""
    ok(db, "SELECT orochi.add_retention_policy(relation => 'm', drop_after => '5 days'), orochi.add_retention_policy('s', '5')")
    ok(db, "SELECT orochi.add_compression_policy('m', '5 days'), orochi.add_compression_policy('s', '5')")
    assert ok(db, "SELECT config - 'hypertable' FROM orochi.jobs ORDER BY job_id") == [
        ('{"drop_after": "5 days"}',), ('{"drop_after": 5}',), ('{"compress_after": "5 days"}',), ('{"compress_after": 5}',)]
    ok(db, "SELECT orochi.remove_retention_policy(relation => 'm'), orochi.remove_retention_policy(hypertable => 's')")
    ok(db, "SELECT orochi.add_retention_policy(hypertable => 'm', drop_after => INTERVAL '5 days')")


_AGES = {"add_retention_policy('m', {})": ["INTERVAL '-7 days'", "INTERVAL '0'", "NULL::interval", "INTERVAL '1 month -31 days'", "INTERVAL '1 day -30 hours'",
                                           "INTERVAL '9000000 days'"],
         "add_compression_policy('m', {})": ["INTERVAL '-7 days'", "NULL::interval", "INTERVAL '1 month -31 days'"],
         "add_retention_policy('s', {})": ["-5", "0", "NULL::bigint"], "add_compression_policy('s', {})": ["-5", "NULL::bigint"]}


@pytest.mark.slow(keep=2)
@pytest.mark.parametrize("call, age", [(call, age) for call, ages in _AGES.items() for age in ages])
def test_senseless_ages(db, call, age):
    """An age that lies in the future, or is none, is refused."""
    assert perform(db, f"SELECT orochi.{call.format(age)}").error[0] == "22023"
    assert count(db, "orochi.jobs") == [0]


def test_senseless_config(db):
    """The same in the config of a job that is there, and of one that is called."""
    (job,), = ok(db, f"SELECT orochi.add_retention_policy('m', INTERVAL '5 days', {_LATER})")
    for age in ('"-5 days"', "-5", "null", '"soon"', "{}"):
        config = f'{{"hypertable": "public.m", "drop_after": {age}}}'
        assert perform(db, f"SELECT orochi.alter_job({job}, config => '{config}')").error[0] == "22023", age
        assert perform(db, f"CALL orochi.policy_retention(1, '{config}')").error[0] == "22023", age
    ok(db, f"SELECT orochi.alter_job({job}, config => jsonb_set(config, '{{drop_after}}', '\"6 days\"')) FROM orochi.jobs")
    assert ok(db, "SELECT config FROM orochi.jobs") == [('{"drop_after": "6 days", "hypertable": "public.m"}',)]
    assert count(db, "m") == [2]


def test_present(db):
    """The function that says what the present is runs with the rights of the hypertable's owner, and only a function does."""
    ok(db, "CREATE TABLE seen (who name); GRANT ALL ON seen TO PUBLIC")
    ok(db, "SET ROLE owner; CREATE FUNCTION note() RETURNS void LANGUAGE plpgsql AS 'BEGIN INSERT INTO public.seen VALUES (current_user); END'")
    ok(db, "CREATE FUNCTION tick() RETURNS int STABLE LANGUAGE plpgsql AS 'BEGIN PERFORM public.note(); RETURN 100; END'")
    ok(db, "SELECT orochi.set_integer_now_func('s', 'tick', replace_if_exists => true); INSERT INTO s VALUES (1), (99)")
    ok(db, "RESET ROLE")
    (job,), = ok(db, f"SELECT orochi.add_retention_policy('s', 50, {_LATER})")
    ok(db, f"CALL orochi.run_job({job})")
    assert count(db, "s") == [1]
    assert ok(db, "SELECT DISTINCT who FROM seen") == [("owner",)]
    for text in ("nothing", "(SELECT 1)", "pg_catalog.now", "public.tick(), public.note"):
        perform(db, f"SECURITY LABEL FOR orochi_hypertable ON TABLE s IS 'chunk_time_interval=10, integer_now_func={text}'")
        ok(db, "TRUNCATE seen")
        assert perform(db, f"CALL orochi.run_job({job})").error is not None or text.startswith("public.tick()")
        assert ok(db, "SELECT who FROM seen WHERE who <> 'owner'") == []


def test_renamed_functions(db):
    """Jobs find their procedure, and hypertables the function for the present, by whatever names these have got, and so would a dump."""
    ok(db, "CREATE SCHEMA plans; CREATE SCHEMA other; GRANT USAGE ON SCHEMA other TO owner; CREATE PROCEDURE plans.p(int, jsonb) LANGUAGE sql AS 'SELECT 1'")
    ok(db, f"SELECT orochi.add_job('plans.p', '1 day', {_LATER}), orochi.add_retention_policy('s', 50, {_LATER}); INSERT INTO s VALUES (1), (99)")
    names = "SELECT proc, integer_now_func FROM orochi.jobs, orochi.hypertables WHERE config IS NULL AND integer_now_func IS NOT NULL"
    for statement, expected in {
        "ALTER PROCEDURE plans.p RENAME TO \"the plan\"; ALTER FUNCTION present RENAME TO latest": ('plans."the plan"', "public.latest"),
        "ALTER ROUTINE latest SET SCHEMA other; ALTER PROCEDURE plans.\"the plan\" SET SCHEMA other": ('other."the plan"', "other.latest"),
        "ALTER SCHEMA other RENAME TO third": ('third."the plan"', "third.latest"),
        "BEGIN; ALTER SCHEMA third RENAME TO fourth; ROLLBACK": ('third."the plan"', "third.latest"),
    }.items():
        ok(db, statement)
        assert ok(db, names) == [expected]
    assert perform(db, "ALTER FUNCTION third.latest RENAME TO \"a,b\"").error[0] == "0A000"
    for job, in ok(db, "SELECT job_id FROM orochi.jobs"):
        ok(db, f"CALL orochi.run_job({job})")


@pytest.mark.slow
def test_dump_by_the_owner(server, database, db):
    """Whoever owns a database dumps and restores it without being a superuser, with his own jobs and policies, and without what others tell theirs."""
    ok(db, f'ALTER DATABASE "{database}" OWNER TO member')
    ok(db, "CREATE PROCEDURE p(int, jsonb) LANGUAGE sql AS 'SELECT 1'")
    ok(db, f"SELECT orochi.add_job('p', '1 day', '{{\"secret\": 1}}', {_LATER}), orochi.add_retention_policy('m', INTERVAL '5 days', {_LATER})")
    ok(db, "SET ROLE member")
    # Dumps from before 0.3.0 contain this statement.
    ok(db, "COMMENT ON EXTENSION orochi IS 'Orochi: columnar tables that behave like tables'")
    ok(db, "SELECT orochi.add_job('p', '1 month', '{\"mine\": 1.10}', initial_start => '2100-01-31')")
    mine = """SELECT proc, owner, schedule_interval, config, next_start, initial_start, timezone, scheduled FROM orochi.jobs
        WHERE config IS NOT NULL ORDER BY proc"""
    expected = ok(db, mine)
    assert len(expected) == 2
    ok(db, "RESET ROLE")
    restored, path = f"{database}_restored", server.root / f"{database}.dump"
    for options, user in (([], "member"), (["--inserts"], "member"), ([], "postgres")):
        dsn = f"{server.dsn(database)} user={user}"
        server.run("pg_dump", "-d", dsn, "-f", path, *options)
        assert ("secret" in path.read_text(encoding="utf-8")) == (user == "postgres")
        server.query(f'CREATE DATABASE "{restored}" OWNER member')
        server.query("CREATE EXTENSION orochi; GRANT CREATE ON SCHEMA public TO owner", database=restored)
        try:
            # Who is no superuser cannot give things to one. What the extension has brought along is there, and no error.
            said = server.run("psql", "-X", "-q", "-d", f"{server.dsn(restored)} user={user}", "-f", path).stderr
            assert all("SET ROLE" in line or "must be member" in line for line in said.splitlines() if "ERROR" in line), said
            other = server.connect(restored)
            ok(other, "SET ROLE member")
            assert ok(other, mine) == expected
            assert count(other, "m", "orochi_internal.dumped_job") == [2, 0]
            ok(other, "SELECT orochi.add_job('p', '1 day', scheduled => false)")
            ok(other, "ALTER TABLE m RENAME TO n")
            assert ok(other, "SELECT config ->> 'hypertable' FROM orochi.jobs WHERE proc ~ 'retention'") == [("public.n",)]
            other.close()
        finally:
            server.query(f'DROP DATABASE "{restored}" WITH (FORCE)')


def test_jobs_of_others_are_not_restored_as_theirs(db):
    """A dump that somebody has written himself gives him no rights: he gets a job of his own, which does not run by itself."""
    ok(db, "CREATE PROCEDURE p(int, jsonb) LANGUAGE sql AS 'SELECT 1'; SELECT orochi.add_job('p', '1 day', scheduled => true, initial_start => '2100-01-01')")
    (line,), = ok(db, "SELECT orochi_internal.jobs_to_dump()")
    change = "SELECT %s::jsonb || %s::jsonb"
    config = '{"hypertable": "public.m", "drop_after": "1 day"}'
    (policy,), = ok(db, change, (line, f'{{"job_id": 1, "proc": "orochi.policy_retention", "config": {config}}}'))
    (nowhere,), = ok(db, change, (line, '{"job_id": 2, "timezone": "Atlantis"}'))
    ok(db, "SELECT orochi.delete_job(job_id) FROM orochi.jobs; SET ROLE stranger")
    assert ok(db, "SELECT orochi_internal.jobs_to_dump()") == []
    ok(db, "INSERT INTO orochi_internal.dumped_job VALUES (%s)", (line,))
    ok(db, "INSERT INTO orochi_internal.dumped_job VALUES (%s)", (policy,))
    assert ok(db, "SELECT proc, owner, scheduled FROM orochi.jobs") == [("public.p", "stranger", "f")]
    assert perform(db, "INSERT INTO orochi_internal.dumped_job VALUES (%s)", (nowhere,)).error[0] == "22023"


def test_dumps_of_the_first_version(db):
    """Rows of orochi_internal.job in a dump by 0.1.0 become policies of the hypertables that they name; what cannot is left out with a warning."""
    columns = """job_id, proc, owner, schedule_interval, fixed_schedule, initial_start, timezone, scheduled, max_runtime, max_retries, retry_period, config,
        next_start, failures"""
    row = """(%s, 'orochi.policy_retention', %s, '1 day', true, '2100-01-01', 'UTC', true, '0', -1, '00:05:00', %s, '2100-01-01', 0)"""
    config = '{{"hypertable": "public.{}", "drop_after": {}}}'
    statement = f"INSERT INTO orochi_internal.job ({columns}) VALUES {row}"
    for job, owner, table, age, taken in (
            (1001, "owner", "m", '"5 days"', True), (1002, "owner", "gone", '"5 days"', False),
            (1003, "stranger", "s", "5", False), (1004, "postgres", "s", "5", True)):
        outcome = perform(db, statement, (job, owner, config.format(table, age)))
        assert outcome.error is None, outcome
        assert bool(outcome.notices) != taken
    ok(db, "ALTER TABLE m RENAME TO n")
    assert ok(db, "SELECT job_id, owner, config ->> 'hypertable' FROM orochi.jobs ORDER BY 1") == [("1001", "owner", "public.n"), ("1004", "owner", "public.s")]


def test_update_from_the_first_version(installation, server, db):
    """ALTER EXTENSION UPDATE gives policies to the hypertables that they name, and removes those that would do harm."""
    ok(db, "DROP TABLE m, s; DROP EXTENSION orochi")
    old = Path(__file__).parent.parent / "files" / "orochi--0.1.0.sql"
    script = installation.sharedir / "extension" / old.name
    shutil.copy(old, script)
    try:
        ok(db, "CREATE EXTENSION orochi VERSION '0.1.0'")
    finally:
        script.unlink()
    for table in ("good", "renamed", "foreign_one", "negative"):
        ok(db, f"SET ROLE owner; CREATE TABLE {table} (at timestamptz NOT NULL)")
        ok(db, f"SELECT orochi.create_hypertable('{table}', 'at'); RESET ROLE")
        ok(db, f"SET ROLE {'stranger' if table == 'foreign_one' else 'member'}")
        ok(db, f"SELECT orochi.add_retention_policy('{table}', INTERVAL '5 days', {_LATER}); RESET ROLE")
    # The library of 0.1.0 took such an age.
    ok(db, """UPDATE orochi_internal.job SET config = config || '{"drop_after": "-5 days"}' WHERE config ->> 'hypertable' = 'public.negative'""")
    ok(db, "ALTER TABLE renamed RENAME TO other")
    outcome = perform(db, "ALTER EXTENSION orochi UPDATE")
    assert outcome.error is None and len(outcome.notices) == 3, outcome
    ok(db, "ALTER TABLE good RENAME TO better")
    assert ok(db, "SELECT owner, config FROM orochi.jobs") == [("owner", '{"drop_after": "5 days", "hypertable": "public.better"}')]
