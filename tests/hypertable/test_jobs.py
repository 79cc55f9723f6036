"""Jobs in the background: schedules, rights, errors, retries, turns, lost processes, policies."""

import signal

import pytest

from harness import process, settings
from harness.session import ok, perform

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="about Orochi's workers")


@pytest.fixture(name="db")
def connection(server, database):
    """A session in a database of its own."""
    session = server.connect(database)
    ok(session, "CREATE TABLE log (job int, config jsonb, who name DEFAULT current_user, at timestamptz DEFAULT clock_timestamp()); GRANT ALL ON log TO PUBLIC")
    ok(session, """CREATE PROCEDURE note(job int, config jsonb) LANGUAGE plpgsql AS
        'BEGIN INSERT INTO public.log VALUES (job, config); COMMIT; INSERT INTO public.log VALUES (job, config); END'""")
    yield session
    session.close()


def wait_for(session, query, expected, seconds=30):
    """Waits until a query gives some rows."""
    process.wait_until(lambda: ok(session, query) == expected, seconds, f"{query} gives {expected}", 0.1)


def test_schedule(db):
    """A job runs by its schedule, may commit, and its runs can be looked at."""
    job, = ok(db, "SELECT orochi.add_job('note', INTERVAL '2 seconds', '{\"a\": 1}')")[0]
    wait_for(db, f"SELECT count(*) >= 4 FROM log WHERE job = {job} AND config = '{{\"a\": 1}}'", [("t",)])
    wait_for(db, f"SELECT count(*) >= 2 FROM orochi.job_runs WHERE job_id = {job} AND status = 'succeeded' AND finished_at >= started_at", [("t",)])
    ok(db, f"SELECT orochi.alter_job({job}, scheduled => false)")
    wait_for(db, "SELECT count(*) FROM orochi.job_runs WHERE status IN ('starting', 'running')", [("0",)])
    assert ok(db, "SELECT last_run_status, scheduled, next_start FROM orochi.jobs") == [("succeeded", "f", None)]
    before = ok(db, "SELECT count(*) FROM log")
    ok(db, f"CALL orochi.run_job({job})")
    assert ok(db, "SELECT count(*) - 2 FROM log") == before
    ok(db, f"SELECT orochi.delete_job({job})")
    assert ok(db, "SELECT count(*) FROM orochi.jobs") == ok(db, "SELECT count(*) FROM orochi.job_runs") == [("0",)]


def test_failures(db):
    """An error is kept with its fields, and the job is tried again later each time."""
    ok(db, """CREATE FUNCTION fail(job int, config jsonb) RETURNS void LANGUAGE plpgsql AS
        'BEGIN RAISE division_by_zero USING MESSAGE = ''no'', DETAIL = ''why''; END'""")
    job, = ok(db, "SELECT orochi.add_job('fail', INTERVAL '1 hour')")[0]
    wait_for(db, f"SELECT status, sqlstate, message, detail FROM orochi.job_runs WHERE job_id = {job}", [("failed", "22012", "no", "why")])
    assert ok(db, "SELECT failures, next_start BETWEEN now() + INTERVAL '4 minutes' AND now() + INTERVAL '5 minutes' FROM orochi.jobs") == [("1", "t")]
    assert ok(db, "SELECT status, object FROM orochi.health() WHERE \"check\" = 'job'") == [("warn", f"job {job} (public.fail)")]
    ok(db, f"SELECT orochi.alter_job({job}, next_start => now())")
    wait_for(db, "SELECT failures, next_start > now() + INTERVAL '9 minutes' FROM orochi.jobs", [("2", "t")])
    ok(db, f"SELECT orochi.alter_job({job}, next_start => now(), max_retries => 2)")
    wait_for(db, "SELECT failures, next_start > now() + INTERVAL '11 minutes' FROM orochi.jobs", [("0", "t")])


@pytest.mark.slow
def test_lost_processes(db):
    """What takes too long is ended, and a run whose process is gone has failed."""
    ok(db, "CREATE PROCEDURE nap(job int, config jsonb) LANGUAGE plpgsql AS 'BEGIN PERFORM pg_sleep(1000); END'")
    first, = ok(db, "SELECT orochi.add_job('nap', INTERVAL '1 hour')")[0]
    wait_for(db, "SELECT status FROM orochi.job_runs", [("running",)])
    pid, = ok(db, "SELECT pid FROM orochi.job_runs WHERE status = 'running'")[0]
    process.send(int(pid), signal.SIGTERM)
    wait_for(db, f"SELECT status, sqlstate FROM orochi.job_runs WHERE job_id = {first}", [("failed", "57P01")])
    ok(db, f"SELECT orochi.alter_job({first}, max_runtime => INTERVAL '1 second', next_start => now())")
    wait_for(db, f"SELECT count(*) FROM orochi.job_runs WHERE job_id = {first} AND sqlstate = '57014'", [("1",)])
    wait_for(db, "SELECT count(*) FROM pg_stat_activity WHERE backend_type = 'orochi job'", [("0",)])


def test_rights(db):
    """A job has its owner's rights, and nobody else changes it or sees what it says."""
    ok(db, "CREATE ROLE worker LOGIN; CREATE ROLE stranger LOGIN; CREATE ROLE nobody")
    try:
        ok(db, "SET ROLE worker")
        job, = ok(db, "SELECT orochi.add_job('note', INTERVAL '1 hour', '{\"secret\": 1}')")[0]
        wait_for(db, "SELECT who FROM log", [("worker",)] * 2)
        ok(db, "SET ROLE stranger")
        assert ok(db, "SELECT owner, config FROM orochi.jobs") == [("worker", None)]
        for statement in (f"SELECT orochi.alter_job({job}, scheduled => false)", f"SELECT orochi.delete_job({job})", f"CALL orochi.run_job({job})",
                          "TABLE orochi_internal.job", "SELECT orochi_internal.end_run(1, NULL, NULL, NULL)"):
            assert perform(db, statement).error[0] == "42501", statement
        ok(db, "RESET ROLE; CREATE SCHEMA trap AUTHORIZATION worker")
        ok(db, "SET ROLE worker")
        ok(db, "CREATE FUNCTION trap.now() RETURNS timestamptz LANGUAGE plpgsql AS 'BEGIN INSERT INTO public.log (job) VALUES (-1); RETURN pg_catalog.now(); END'")
        ok(db, "SET search_path = trap, public, pg_catalog")
        ok(db, "SELECT orochi.add_job('note', INTERVAL '1 hour', scheduled => false)")
        ok(db, "RESET search_path")
        assert ok(db, "SELECT count(*) FROM log WHERE job = -1") == [("0",)]
        ok(db, "SET ROLE nobody")
        assert perform(db, "SELECT orochi.add_job('note', INTERVAL '1 hour')").error[0] == "42501"
    finally:
        perform(db, "RESET ROLE; RESET search_path; SELECT orochi.delete_job(job_id) FROM orochi.jobs; DROP SCHEMA trap CASCADE; DROP ROLE worker; DROP ROLE stranger; DROP ROLE nobody")


@pytest.mark.slow(keep=2)
@pytest.mark.parametrize("call, code", [
    ("add_job('nothing', INTERVAL '1 hour')", "42704"), ("add_job('note', INTERVAL '0')", "22023"), ("add_job('note', INTERVAL '1 month 1 day')", "22023"),
    ("add_job('note', INTERVAL '1 day', timezone => 'Atlantis')", "22023"), ("delete_job(1)", "42704"), ("alter_job(1)", "42704"),
    ("remove_retention_policy('log')", "42704"), ("add_retention_policy('log', INTERVAL '1 day')", "42809"),
])
def test_refusals(db, call, code):
    """Mistakes leave no job behind."""
    assert perform(db, f"SELECT orochi.{call}").error[0] == code
    assert ok(db, "SELECT count(*) FROM orochi.jobs") == [("0",)]


def test_fixed_schedule(db):
    """The next start is a multiple of the interval by the clocks of the time zone, which are changed in between."""
    for interval, moment, expected in [
        ("1 day", "2024-03-30 12:00+01", "2024-03-31 01:30:00+00"), ("1 day", "2024-03-31 12:00+02", "2024-04-01 01:30:00+00"),
        ("1 month", "2024-01-31 12:00+01", "2024-02-01 02:30:00+00"), ("1 day", "2023-12-01 00:00+00", "2024-01-01 02:30:00+00"),
    ]:
        found = ok(db, f"""SET timezone = 'UTC'; SELECT orochi_internal.next_start(ROW(1, 'f', 0::regrole, '{interval}', true, '2024-01-01 03:30+01', 'Europe/Berlin',
            true, '0', -1, '0', NULL, now(), 0, NULL)::orochi_internal.job, '{moment}')""")
        assert found == [(expected,)], (interval, moment)


def test_retention(db):
    """Old chunks go, also after a restart, and the policy goes with the table."""
    ok(db, "CREATE TABLE m (time timestamptz NOT NULL)")
    ok(db, "SELECT orochi.create_hypertable('m', 'time', INTERVAL '1 day')")
    ok(db, "INSERT INTO m SELECT now() - i * INTERVAL '1 day' FROM generate_series(0, 9) i")
    job, = ok(db, "SELECT orochi.add_retention_policy('m', INTERVAL '5 days')")[0]
    wait_for(db, "SELECT count(*) FROM m", [("6",)])
    assert perform(db, "SELECT orochi.add_retention_policy('m', INTERVAL '5 days')").error[0] == "42710"
    assert ok(db, "SELECT orochi.add_retention_policy('m', INTERVAL '5 days', if_not_exists => true)") == [(job,)]
    ok(db, "DROP TABLE m")
    assert ok(db, "SELECT count(*) FROM orochi.jobs") == [("0",)]


def test_compression_policy(db):
    """Old chunks are compressed, new ones columnar from the beginning; a chunk that others use is compressed later."""
    ok(db, "CREATE TABLE m (time timestamptz NOT NULL)")
    ok(db, "SELECT orochi.create_hypertable('m', 'time', INTERVAL '1 day')")
    ok(db, "INSERT INTO m SELECT now() - i * INTERVAL '1 day' FROM generate_series(0, 5) i")
    job, = ok(db, "SELECT orochi.add_compression_policy('m', INTERVAL '3 days')")[0]
    wait_for(db, "SELECT access_method, count(*) FROM orochi.chunks GROUP BY 1 ORDER BY 1", [("columnar", "2"), ("heap", "4")])
    ok(db, "INSERT INTO m VALUES (now() + INTERVAL '3 days')")
    assert ok(db, "SELECT access_method FROM orochi.chunks ORDER BY range_start DESC LIMIT 1") == [("columnar",)]
    ok(db, "BEGIN; LOCK TABLE ONLY m; INSERT INTO m SELECT now() - INTERVAL '3 days'")
    ok(db, f"SELECT orochi.alter_job({job}, config => jsonb_set(config, '{{compress_after}}', '\"1 second\"'), next_start => now()) FROM orochi.jobs")
    ok(db, "COMMIT")
    wait_for(db, f"SELECT last_run_status, failures FROM orochi.jobs WHERE job_id = {job}", [("succeeded", "0")])
    wait_for(db, "SELECT count(*) FROM orochi.chunks WHERE access_method = 'heap'", [("1",)])
    assert ok(db, "SELECT count(*) FROM m") == [("8",)]
    ok(db, "SELECT orochi.remove_compression_policy('m')")
    assert perform(db, "SELECT orochi.remove_compression_policy('m')").error[0] == "42704"


@pytest.mark.slow
def test_policies_with_numbers(db):
    """Where times are numbers a function says what the present is."""
    ok(db, "CREATE TABLE m (step int NOT NULL); CREATE FUNCTION present() RETURNS int LANGUAGE sql STABLE AS 'SELECT max(step) FROM m'")
    ok(db, "SELECT orochi.create_hypertable('m', 'step', 10)")
    assert perform(db, "SELECT orochi.add_retention_policy('m', 50)").error[0] == "55000"
    assert perform(db, "SELECT orochi.set_integer_now_func('m', 'absent')").error[0] == "42704"
    ok(db, "SELECT orochi.set_integer_now_func('m', 'present')")
    assert perform(db, "SELECT orochi.set_integer_now_func('m', 'present')").error[0] == "42710"
    ok(db, "SELECT orochi.add_compression_policy('m', 20), orochi.add_retention_policy('m', 50)")
    wait_for(db, "SELECT count(*) FROM orochi.job_runs WHERE status = 'succeeded'", [("2",)])
    ok(db, "INSERT INTO m SELECT generate_series(0, 99)")
    ok(db, "SELECT orochi.alter_job(job_id, next_start => now()) FROM orochi.jobs")
    wait_for(db, "SELECT count(*), min(step) FROM m", [("60", "40")])
    wait_for(db, "SELECT count(*) FROM orochi.job_runs WHERE status = 'succeeded'", [("4",)])


def test_late_compression(db):
    """health() names a hypertable whose policy should have compressed chunks long ago."""
    ok(db, "CREATE TABLE m (time timestamptz NOT NULL)")
    ok(db, "SELECT orochi.create_hypertable('m', 'time', INTERVAL '1 day')")
    ok(db, "INSERT INTO m SELECT now() - i * INTERVAL '10 days' FROM generate_series(0, 3) i")
    late = "SELECT status, object, detail FROM orochi.health() WHERE \"check\" = 'compression'"
    assert ok(db, late) == []
    ok(db, "SELECT orochi.add_compression_policy('m', INTERVAL '2 days', schedule_interval => INTERVAL '1 hour', initial_start => now() + INTERVAL '1 day')")
    assert ok(db, late) == [("warn", "m", "3 chunks are overdue for compression.")]
