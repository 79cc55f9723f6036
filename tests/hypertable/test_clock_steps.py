"""Results and schedules do not depend on a monotonic wall clock."""

import pytest

from harness import process
from harness.clock import SkewedServer
from harness.session import ok

TABLES = "CREATE TABLE plain AS SELECT g AS id, now() - g * interval '1 minute' AS at FROM generate_series(1, 10) g; CREATE TABLE m (LIKE plain);"
FILL = "SELECT orochi.create_hypertable('m', 'at', interval '1 hour'); INSERT INTO m TABLE plain"
RECENT = "now() - interval '30 minutes'"
STATEMENTS = (
    f"SELECT count(*) FROM m WHERE at > {RECENT}",
    "SELECT count(*) FROM (TABLE m) s WHERE at > statement_timestamp() - interval '30 minutes'",
    "SELECT count(*) FROM m WHERE at >= current_date - 1",
    f"SELECT (SELECT count(*) FROM m WHERE orochi.time_bucket('1 minute', at) > {RECENT})",
    f"SELECT count(m.id) FROM plain LEFT JOIN m ON m.id = plain.id AND m.at > {RECENT}",
    f"SELECT 10 FROM m WHERE at > {RECENT} AND id = 1",
    f"UPDATE m SET at = at WHERE at > {RECENT} AND id = 1 RETURNING 10",
    f"INSERT INTO plain SELECT 10 + id, at FROM m WHERE at > {RECENT} AND id = 1 RETURNING 10",
    "SELECT recent()",
)


@pytest.fixture
def start(installation, copies):
    def started(hours_ahead=0):
        server = SkewedServer(installation)
        copies.append(server)
        server.set_clock(hours_ahead)
        server.init().start().query("CREATE EXTENSION orochi")
        return server

    return started


def check_cached_plans(server):
    session = server.connect()
    ok(session, f"CREATE FUNCTION recent() RETURNS bigint LANGUAGE plpgsql AS $$ DECLARE n bigint; BEGIN {STATEMENTS[0]} INTO n; RETURN n; END $$")
    ok(session, "SET plan_cache_mode = force_generic_plan")
    for sql in STATEMENTS:
        server.set_clock(500)
        ok(session, f"DEALLOCATE ALL; DISCARD PLANS; PREPARE p AS {sql}")
        assert all(ok(session, "EXECUTE p") != [("10",)] for _ in range(8)), sql
        server.set_clock(0)
        assert all(ok(session, "EXECUTE p") == [("10",)] for _ in range(2)), sql
    session.close()


def test_cached_plans(start):
    server = start()
    server.query(TABLES + FILL)
    check_cached_plans(server)


@pytest.mark.slow
def test_cached_plans_on_a_cluster(start):
    first, second = start(), start()
    first.query("SELECT orochi.add_node('127.0.0.1', %s)", (second.port,))
    first.query(f"{TABLES} SELECT orochi.create_distributed_table('m', 'id', 4); SELECT orochi.create_reference_table('plain')")
    first.query(FILL)
    for coordinator, participant in (first, second), (second, first):
        participant.set_clock(200)
        check_cached_plans(coordinator)
        coordinator.query("DROP FUNCTION recent")


@pytest.mark.slow
def test_jobs_and_workers(start):
    """The server starts with the wrong time, and one job is running during the correction."""
    server = start(3)
    session = server.connect()
    ok(session, """CREATE TABLE ticks (job int); CREATE PROCEDURE tick(job int, config jsonb) LANGUAGE sql
        AS 'SELECT pg_advisory_xact_lock(config::int); INSERT INTO public.ticks VALUES (job)'; SELECT pg_advisory_lock(1)""")
    fixed, drifting, running, hourly, postponed = (server.scalar(f"SELECT orochi.add_job('tick', {arguments})") for arguments in (
        "'1 s'", "'1 s', fixed_schedule => false", "'1 s', '1'", "'1 hour'", "'1 hour'"))

    def await_true(condition):
        process.wait_until(lambda: server.scalar(f"SELECT {condition}") == "t", 60, condition)

    await_true(f"count(DISTINCT job_id) = 5 FROM orochi.job_runs WHERE status = CASE job_id WHEN {running} THEN 'running' ELSE 'succeeded' END")
    ok(session, f"SELECT orochi.alter_job({postponed}, next_start => '2200-01-01')")
    server.set_clock(0)
    await_true(f"next_start < now() + interval '1 hour' FROM orochi.jobs WHERE job_id = {hourly}")
    ok(session, "DELETE FROM ticks; SELECT pg_advisory_unlock(1)")
    for job in fixed, drifting, running:
        await_true(f"count(*) > 2 FROM ticks WHERE job = {job}")
    assert server.scalar(f"SELECT next_start::date FROM orochi.jobs WHERE job_id = {postponed}") == "2200-01-01"
    assert not server.query("SELECT * FROM orochi.job_runs WHERE status = 'failed' OR started_at > clock_timestamp() OR finished_at < started_at")
    now = server.scalar("SELECT now()")
    await_true(f"last_heartbeat BETWEEN '{now}' AND now() + interval '1 minute' AND restarts = 0 FROM orochi.workers() WHERE kind = 'launcher'")
    server.query(f"SELECT orochi.delete_job(job_id) FROM orochi.jobs WHERE job_id <> {hourly}; DELETE FROM ticks")
    server.set_clock(2)
    await_true(f"count(*) > 0 FROM ticks WHERE job = {hourly}")
    session.close()
