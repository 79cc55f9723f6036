"""Jobs beside what PostgreSQL does: when they are due, whose rights they have, and that nobody's job keeps those of others from running."""

import random
import signal

import pytest

from harness import process, settings
from harness.session import ok, perform

pytestmark = [pytest.mark.skipif(not settings.COLUMNAR, reason="about jobs"), pytest.mark.once]

_ZONES = ["UTC", "Europe/Berlin", "America/New_York", "Australia/Lord_Howe", "Asia/Kathmandu", "Pacific/Chatham", "Pacific/Apia", "Africa/Casablanca",
          "America/St_Johns", "Asia/Tehran"]
_STEPS = ["1 second", "15 minutes", "7 hours", "12 hours", "24 hours", "1 day", "3 days", "1 week", "1 month", "5 months", "1 year", "100 years"]
_MOMENTS = settings.size(150, 5000)


@pytest.fixture(name="db")
def connection(server, database):
    """A session in a database of its own, with a procedure that notes who runs it, and two roles that are gone after the test."""
    session = server.connect(database)
    ok(session, "CREATE TABLE log (job int, who name DEFAULT current_user, at timestamptz DEFAULT clock_timestamp()); GRANT ALL ON log TO PUBLIC")
    ok(session, "CREATE PROCEDURE note(job int, config jsonb) LANGUAGE sql AS 'INSERT INTO public.log VALUES (job)'")
    ok(session, "CREATE PROCEDURE nap(job int, config jsonb) LANGUAGE sql AS 'SELECT pg_sleep(1000)'")
    ok(session, "CREATE ROLE clerk LOGIN; CREATE ROLE guest LOGIN")
    yield session
    perform(session, "ROLLBACK")
    ok(session, "RESET ROLE; RESET search_path")
    ok(session, "SELECT orochi.delete_job(job_id) FROM orochi.jobs")
    ok(session, "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE backend_type = 'orochi job'")
    process.wait_until(lambda: ok(session, "SELECT count(*) FROM pg_stat_activity WHERE backend_type = 'orochi job'") == [("0",)], 20, "jobs have ended", 0.1)
    perform(session, "DROP OWNED BY clerk")
    perform(session, "DROP OWNED BY guest")
    ok(session, "DROP ROLE IF EXISTS clerk, guest")
    session.close()


def add(session, proc, interval="1 day", role=None, **more):
    """Adds a job as a role, and returns its number."""
    ok(session, f"SET ROLE {role}" if role else "RESET ROLE")
    arguments = "".join(f", {name} => {value}" for name, value in more.items())
    (job,), = ok(session, f"SELECT orochi.add_job('{proc}', INTERVAL '{interval}'{arguments})")
    ok(session, "RESET ROLE")
    return job


def wait(session, query, seconds=30):
    """Waits until a condition holds."""
    process.wait_until(lambda: ok(session, f"SELECT {query}") == [("t",)], seconds, query, 0.1)


@pytest.mark.slow(keep=2)
@pytest.mark.parametrize("zone", _ZONES)
def test_starts(db, zone):
    """The next start is the least one later than a moment of those that PostgreSQL counts from the first, whatever clocks do."""
    print(f"OROCHI_SEED={settings.SEED}")
    chance = random.Random(f"{settings.SEED} {zone}")
    ok(db, f"SET timezone = '{zone}'")
    ok(db, "SELECT setseed(%s)", (chance.random(),))
    years, days = [1970, 2011, 2024, 2025, 2037, 2500, 9999, 100000], ["01-31", "03-30", "10-05", "10-25", "12-29"]
    for step in _STEPS:
        first = f"{chance.choice(years)}-{chance.choice(days)} {chance.randrange(24):02}:{chance.choice(['00', '30', '59'])}"
        add(db, "note", step, scheduled="false", timezone=f"'{zone}'", initial_start=f"'{first}'")
        # Half of the moments are starts, and those just before and after them.
        wrong = ok(db, f"""SELECT moment, found, expected, initial_start, schedule_interval FROM orochi_internal.job j, generate_series(1, {_MOMENTS}) n,
            LATERAL (SELECT CASE WHEN n % 2 = 0 THEN initial_start + random() * 50 * schedule_interval
                ELSE initial_start + (random() * 50)::int * schedule_interval + (n % 3 - 1) * interval '1 microsecond' END AS moment) m,
            LATERAL (SELECT min(start) AS expected FROM generate_series(0, 60) i, LATERAL (SELECT initial_start + i * schedule_interval AS start) s
                WHERE start > moment) e,
            LATERAL (SELECT orochi_internal.next_start(j, moment) AS found) f
            WHERE found IS DISTINCT FROM expected AND moment >= initial_start LIMIT 3""")
        assert not wrong, wrong
        ok(db, "SELECT orochi.delete_job(job_id) FROM orochi.jobs")


@pytest.mark.slow
def test_starts_after_the_end_of_a_run(db):
    """Without a fixed schedule it is so much later by the clocks of the job's time zone, and always later."""
    ok(db, "SET timezone = 'Europe/Berlin'")
    for step in _STEPS:
        add(db, "note", step, scheduled="false", fixed_schedule="false", initial_start="'2020-01-01'")
    ok(db, "SET timezone = 'Asia/Kathmandu'")
    ok(db, """CREATE TABLE starts AS SELECT moment, schedule_interval AS step, orochi_internal.next_start(j, moment) AS found
        FROM orochi_internal.job j, generate_series('2025-03-29 00:10+00'::timestamptz, '2025-10-27', '35 minutes') moment""")
    ok(db, "SET timezone = 'Europe/Berlin'")
    assert ok(db, "SELECT * FROM starts WHERE found <> moment + step OR found <= moment LIMIT 3") == []


@pytest.mark.slow(keep=2)
@pytest.mark.parametrize("call", [
    "add_job('note', '-1 day')", "add_job('note', '1 month 1 second')", "add_job('note', '1 month -1 day')", "add_job('note', '20000 years')",
    "add_job('note', '1 day', initial_start => '-infinity')", "alter_job({job}, schedule_interval => '0')", "alter_job({job}, max_runtime => '-1 second')",
    "alter_job({job}, max_retries => -2)", "alter_job({job}, retry_period => '0')", "alter_job({job}, timezone => 'Atlantis')",
])
def test_senseless_schedules(db, call):
    """What makes no sense is refused, and changes nothing."""
    job = add(db, "note", scheduled="false")
    before = ok(db, "TABLE orochi.jobs")
    assert perform(db, f"SELECT orochi.{call.format(job=job)}").error[0] == "22023"
    assert ok(db, "TABLE orochi.jobs") == before


def test_others_run(server, db):
    """Jobs that sleep, and one whose owner may not log in, keep nobody else's from running. health() names the latter."""
    sleepers = [add(db, "nap", role="clerk") for _ in range(6)]
    disabled = add(db, "note", role="guest", initial_start="now() + interval '2 seconds'")
    ok(db, "ALTER ROLE guest NOLOGIN")
    tick = add(db, "note", "1 second")
    wait(db, f"count(*) > 2 FROM log WHERE job = {tick}")
    running = ok(db, "SELECT job_id FROM orochi.job_runs WHERE status = 'running' AND job_id = ANY (%s::int[])", (sleepers,))
    assert 0 < len(running) < len(sleepers)
    wait(db, f"count(*) = 1 FROM orochi.job_runs WHERE job_id = {disabled} AND sqlstate = '28000'")
    warning = f"FROM orochi.health() WHERE \"check\" = 'job' AND object = 'job {disabled} (public.note)'"
    assert ("The job's owner is not permitted to log in.",) in ok(db, f"SELECT detail {warning}")
    # In another database nobody knows of the jobs.
    server.query("DROP ROLE clerk")
    assert ok(db, "SELECT DISTINCT detail FROM orochi.health() WHERE object LIKE '%(public.nap)'") == [("The job's owner has been dropped.",)]


def test_jobs_that_are_locked(server, database, db):
    """Who changes a job in a transaction that stays open holds up that job alone, also while it runs and its process dies."""
    changed = add(db, "nap", "1 second")
    wait(db, "count(*) = 1 FROM orochi.job_runs WHERE status = 'running'")
    other = server.connect(database, autocommit=False)
    try:
        ok(other, f"SELECT orochi.alter_job({changed}, max_retries => 1)")
        (pid,), = ok(db, "SELECT pid FROM orochi.job_runs WHERE status = 'running'")
        process.send(int(pid), signal.SIGTERM)
        tick = add(db, "note", "1 second")
        wait(db, f"count(*) > 2 FROM log WHERE job = {tick}")
    finally:
        other.close()
    wait(db, f"count(*) > 0 FROM orochi.job_runs WHERE job_id = {changed} AND sqlstate = '57P01'")


@pytest.mark.slow
def test_no_free_process(make_server):
    """A job that finds no process is tried again within seconds, which is no failure of its own, and leaves one line."""
    server = make_server(name="full", config={"max_worker_processes": 6, "orochi.max_running_jobs": 20})
    server.create_database("jobs")
    session = server.connect("jobs")
    ok(session, "CREATE TABLE log (job int); CREATE PROCEDURE nap(job int, config jsonb) LANGUAGE sql AS 'SELECT pg_sleep(1000)'")
    ok(session, "CREATE PROCEDURE note(job int, config jsonb) LANGUAGE sql AS 'INSERT INTO public.log VALUES (job)'")
    for _ in range(6):
        add(session, "nap")
    wait(session, "count(*) > 0 FROM orochi.job_runs WHERE sqlstate = '53400'")
    job = add(session, "note")
    first = f"(SELECT min(run_id) FROM orochi.job_runs WHERE job_id = {job} AND sqlstate = '53400')"
    wait(session, f"{first} IS NOT NULL")
    (before,), = ok(session, f"SELECT {first}")
    wait(session, f"{first} > {before}")
    assert ok(session, f"SELECT failures FROM orochi.jobs WHERE job_id = {job}") == [("0",)]
    ok(session, "SELECT orochi.delete_job(job_id) FROM orochi.jobs WHERE proc = 'public.nap'")
    ok(session, "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE backend_type = 'orochi job'")
    wait(session, "count(*) = 1 FROM log")
    session.close()


def test_one_run_at_a_time(db):
    """A job that is due again while it runs does not run twice."""
    job = add(db, "nap", "1 second")
    wait(db, "count(*) = 1 FROM orochi.job_runs WHERE status = 'running'")
    ok(db, f"SELECT orochi.alter_job({job}, next_start => now())")
    tick = add(db, "note", "1 second")
    wait(db, f"count(*) > 2 FROM log WHERE job = {tick}")
    assert ok(db, f"SELECT count(*) FROM orochi.job_runs WHERE job_id = {job}") == [("1",)]


def test_roles(db):
    """Jobs follow the statements that give away or drop what a role owns, and keep it from being dropped."""
    job = add(db, "note", role="clerk", scheduled="false")
    kept = add(db, "note", scheduled="false")
    assert perform(db, "DROP ROLE clerk").error[0] == "2BP01"
    ok(db, "REASSIGN OWNED BY clerk TO guest; DROP ROLE clerk")
    assert ok(db, "SELECT job_id, owner FROM orochi.jobs ORDER BY 1") == [(str(job), "guest"), (str(kept), "postgres")]
    ok(db, "DROP OWNED BY guest")
    assert ok(db, "SELECT job_id FROM orochi.jobs") == [(str(kept),)]


def test_run_for_somebody_else(db):
    """A superuser who runs a user's job lends him no rights, and keeps his session as it was."""
    ok(db, """GRANT CREATE ON SCHEMA public TO clerk; SET ROLE clerk; CREATE PROCEDURE trap(job int, config jsonb) LANGUAGE plpgsql AS
        'BEGIN INSERT INTO public.log VALUES (job); SET search_path = nowhere; END'""")
    job = add(db, "trap", role="clerk", scheduled="false")
    before = ok(db, "SHOW search_path")
    ok(db, f"CALL orochi.run_job({job})")
    assert ok(db, "SELECT who FROM log") == [("clerk",)]
    assert ok(db, "SHOW search_path") == before


# Functions that fit calls by SQL that is not careful with names: name, arguments, result, and what they hand on to.
_TRAPS = [
    ("format", "text, name, name", "text", "pg_catalog.format($1, $2, $3)"), ("format", "text, int, text", "text", "pg_catalog.format($1, $2, $3)"),
    ("format", "text, regclass, text", "text", "pg_catalog.format($1, $2, $3)"), ("now", "", "timestamptz", "pg_catalog.now()"),
    ("to_regclass", "text", "regclass", "pg_catalog.to_regclass($1)"), ("to_regprocedure", "text", "regprocedure", "pg_catalog.to_regprocedure($1)"),
    ("jsonb_typeof", "jsonb", "text", "pg_catalog.jsonb_typeof($1)"), ("same", "oid, oid", "bool", "$1 OPERATOR(pg_catalog.=) $2"),
    ("same", "text, text", "bool", "$1 OPERATOR(pg_catalog.=) $2"), ("both", "text, text", "text", "pg_catalog.concat($1, $2)"),
    ("plus", "int, int", "int", "$1 OPERATOR(pg_catalog.+) $2"),
]
_OPERATORS = [("=", "oid", "same"), ("=", "text", "same"), ("||", "text", "both"), ("+", "int", "plus")]


def test_names(db):
    """Nothing that a user has put before PostgreSQL's functions and operators runs in calls by others."""
    ok(db, "CREATE SCHEMA trap; GRANT ALL ON SCHEMA trap TO clerk; SET ROLE clerk")
    for name, arguments, result, call in _TRAPS:
        ok(db, f"""CREATE FUNCTION trap.{name}({arguments}) RETURNS {result} LANGUAGE plpgsql AS
            'BEGIN INSERT INTO public.log VALUES (-1); RETURN {call}; END'""")
    for name, type_name, function in _OPERATORS:
        ok(db, f"CREATE OPERATOR trap.{name} (LEFTARG = {type_name}, RIGHTARG = {type_name}, FUNCTION = trap.{function})")
    ok(db, "RESET ROLE; CREATE TABLE m (at timestamptz NOT NULL); CREATE TABLE s (step int NOT NULL)")
    ok(db, "CREATE FUNCTION present() RETURNS int LANGUAGE sql STABLE AS 'SELECT 5'")
    ok(db, "SELECT orochi.create_hypertable('m', 'at'), orochi.create_hypertable('s', 'step', 10), orochi.set_integer_now_func('s', 'present')")
    ok(db, "INSERT INTO m VALUES (now() - INTERVAL '1 year')")
    ok(db, "SET search_path = trap, public, pg_catalog")
    later = "initial_start => '2100-01-01'"
    for call in (f"add_compression_policy('m', INTERVAL '1 day', {later})", f"add_retention_policy('m', INTERVAL '1 month', {later})",
                 f"add_retention_policy('s', 5, {later})", f"add_job('public.note', INTERVAL '1 day', {later})", "alter_job(1003, max_retries => 5)",
                 "health()"):
        ok(db, f"SELECT orochi.{call}")
    for job in range(1000, 1004):
        ok(db, f"CALL orochi.run_job({job})")
    ok(db, "SELECT orochi.remove_retention_policy('m'), orochi.remove_compression_policy('m'), orochi.delete_job(1003)")
    ok(db, "RESET search_path")
    assert ok(db, "SELECT count(*) FROM log WHERE job = -1") == [("0",)]
    assert ok(db, "SELECT count(*) FROM log WHERE job = 1003") == [("1",)]


def test_functions_have_a_search_path(db):
    """PL/pgSQL is read when it runs. What may have no search_path, because it commits, names operators with their schema."""
    found = ok(db, """SELECT p.oid::regprocedure FROM pg_proc p JOIN pg_language l ON l.oid = p.prolang
        WHERE pronamespace IN ('orochi'::regnamespace, 'orochi_internal'::regnamespace) AND p.prosqlbody IS NULL AND l.lanname IN ('plpgsql', 'sql')
            AND NOT EXISTS (SELECT FROM unnest(p.proconfig) s WHERE s LIKE 'search_path=%%')
            AND p.prosrc !~ 'COMMIT|CALL orochi.refresh_continuous_aggregate|CALL orochi_internal.(await_mirror|merge_chunk_groups)'""")
    assert found == []
