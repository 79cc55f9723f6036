"""A policy is one across the cluster, and jobs and pipelines move between nodes."""

import json
from concurrent.futures import ThreadPoolExecutor

import pytest

from harness import process, settings
from harness.broker import Broker
from harness.cluster import Cluster
from harness.pipelines import json_lines, start, wait_for, write
from harness.session import ok, perform

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension")
TIMEOUT = 90


@pytest.fixture(scope="module")
def pair(installation):
    cluster = Cluster(installation, size=2)
    try:
        yield cluster.start()
        assert not cluster.disasters()
    finally:
        cluster.destroy()


@pytest.fixture
def sessions(pair):
    """An ordinary role that owns a distributed hypertable with 20 old rows, on both nodes."""
    pair.query("CREATE ROLE app LOGIN; CREATE SCHEMA app AUTHORIZATION app")
    opened = [pair.connect(node, user="app") for node in (1, 2)]
    ok(opened[0], """CREATE TABLE readings (device int, at date NOT NULL);
        SELECT orochi.create_distributed_table('readings', 'device', 2), orochi.create_hypertable('readings', 'at')""")
    ok(opened[0], "INSERT INTO readings SELECT generate_series(1, 20), '2020-01-01'")
    yield opened
    for session in opened:
        session.close()
    pair.query("DROP SCHEMA app CASCADE; DROP OWNED BY app; DROP ROLE app")


def on_both(sessions, query):
    return [ok(session, query) for session in sessions]


@pytest.mark.parametrize("has_aggregate", [False, pytest.param(True, marks=pytest.mark.slow)])
def test_retention_yields_to_a_reader(pair, sessions, has_aggregate):
    """The reader holds the table on node 2, and needs node 1 when drop_chunks has locked it there."""
    first, second = sessions
    if has_aggregate:
        ok(first, "CREATE MATERIALIZED VIEW daily WITH (orochi.continuous) AS SELECT orochi.time_bucket('1 day', at), count(*) FROM readings GROUP BY 1")
    ok(second, "BEGIN; SELECT FROM readings WHERE false")
    with ThreadPoolExecutor(1) as pool:
        dropped = pool.submit(ok, first, "SELECT count(*) FROM orochi.drop_chunks('readings', INTERVAL '30 days')")
        try:
            process.wait_until(lambda: pair.servers[1].query("SELECT 1 FROM pg_locks WHERE NOT granted"), TIMEOUT, "drop_chunks waits")
            assert ok(second, "SELECT count(*) FROM readings") == [("20",)]
        finally:
            ok(second, "ROLLBACK")
        assert dropped.result() == [("2",)]
    assert ok(second, "SELECT count(*) FROM readings") == [("0",)]


def test_policies_change_on_all_nodes(sessions):
    first, second = sessions
    ok(second, "CREATE PROCEDURE idle(int, jsonb) LANGUAGE sql AS ''; SELECT orochi.add_job('idle', '1 day', scheduled => false)")
    (job,), = ok(first, "SELECT orochi.add_retention_policy('readings', INTERVAL '30 years', initial_start => now() + '1 day')")
    ok(first, f"""SET datestyle = 'SQL, DMY'; SELECT orochi.alter_job({job}, '-1 day 49 hours', max_retries => 2, next_start => '03/02/2100',
        config => '{{"drop_after": "40 years"}}'); RESET datestyle""")
    policy = "SELECT schedule_interval, max_retries, next_start::date, config FROM orochi.jobs WHERE proc ^@ 'orochi.policy'"
    assert on_both(sessions, policy) == [[("-1 days +49:00:00", "2", "2100-02-03", '{"drop_after": "40 years", "hypertable": "app.readings"}')]] * 2
    ok(first, f"BEGIN; SELECT orochi.delete_job({job}); ROLLBACK")
    assert all(on_both(sessions, policy))
    ok(first, f"SELECT orochi.delete_job({job})")
    assert on_both(sessions, "SELECT proc FROM orochi.jobs") == [[("app.idle",)]] * 2


@pytest.mark.slow
def test_replacing_the_default_refresh_policy(sessions):
    ok(sessions[0], """CREATE MATERIALIZED VIEW daily WITH (orochi.continuous) AS
        SELECT orochi.time_bucket('1 day', at) AS day, device, count(*) FROM readings GROUP BY 1, 2 WITH NO DATA""")
    ok(sessions[0], "SELECT orochi.add_continuous_aggregate_policy('daily', INTERVAL '9 days', INTERVAL '1 day', '1 hour', initial_start => now() + '1 day')")
    assert on_both(sessions, "SELECT config ->> 'start_offset' FROM orochi.jobs") == [[("9 days",)]] * 2


@pytest.mark.slow
@pytest.mark.parametrize("change", ["delete_job(job_id)", "alter_job(job_id, scheduled => false)",
                                    """alter_job(job_id, config => '{"drop_after": "90 years"}')"""])
def test_retention_waits_until_the_copies_agree(sessions, change):
    """Version 0.3.0 changed one node's copy."""
    first, second = sessions
    ok(first, "SELECT orochi.add_retention_policy('readings', INTERVAL '30 days', initial_start => now() + '1 day')")
    for session, call in (first, change), (second, "alter_job(job_id, next_start => now())"):
        ok(session, f"SET orochi.enable_ddl_propagation = off; SELECT orochi.{call} FROM orochi.jobs; RESET orochi.enable_ddl_propagation")
    wait_for(second, "SELECT DISTINCT status, sqlstate FROM orochi.job_runs", [("failed", "55000")], TIMEOUT)
    assert "differs between nodes" in str(ok(second, """SELECT detail FROM orochi.health() WHERE "check" = 'job'"""))
    assert ok(first, "SELECT count(*) FROM readings") == [("20",)]
    ok(first, "SELECT orochi.remove_retention_policy('readings', if_exists => true); SELECT orochi.add_retention_policy('readings', INTERVAL '30 days')")
    wait_for(first, "SELECT count(*) FROM readings", [("0",)], TIMEOUT)


@pytest.mark.slow
def test_job_moves_between_its_runs(sessions):
    first, second = sessions
    ok(first, "CREATE PROCEDURE nap(int, jsonb) LANGUAGE sql AS 'SELECT pg_sleep(2)'")
    (job,), = ok(first, """SELECT orochi.add_job('nap', '1 day', '{"a": 1}')""")
    wait_for(first, "SELECT last_run_status FROM orochi.jobs", [("running",)], TIMEOUT)
    assert perform(first, f"SELECT orochi.move_job({job}, 9)").error[0] == "42704"
    (moved,), = ok(first, f"SELECT orochi.move_job({job}, 2)")
    assert on_both(sessions, "SELECT job_id, node, owner, config, next_start > now() FROM orochi.jobs") == [[(moved, "2", "app", '{"a": 1}', "t")]] * 2
    (policy,), = ok(second, "SELECT orochi.add_retention_policy('readings', INTERVAL '30 years')")
    assert perform(second, f"SELECT orochi.move_job({policy}, 1)").error[0] == "0A000"
    ok(first, "CREATE TABLE mine (); CREATE PROCEDURE only_here(int, jsonb) BEGIN ATOMIC TABLE mine; END")
    assert perform(first, "SELECT orochi.move_job(orochi.add_job('only_here', '1 day'), 2)").error[0] == "42704"


@pytest.mark.slow
def test_file_pipeline_moves_with_checkpoints_and_dead_letters(pair):
    first, second = pair.connect(1), pair.connect(2)
    folder = pair.servers[0].root
    ok(first, "CREATE TABLE lines (id int); SELECT orochi.create_distributed_table('lines', 'id', 2)")
    write(folder / "a.json", json_lines(*({"id": number} for number in range(50)), *({"id": f"bad {number}"} for number in range(1200))))
    pipeline = start(first, "file", "lines", path=f"{folder}/*.json")
    wait_for(first, f"SELECT messages FROM orochi.pipeline_stats({pipeline})", [("1250",)], TIMEOUT)
    letters = "SELECT source, position, message, error, rejected_at FROM orochi.pipeline_dead_letters ORDER BY letter_id"
    before = ok(first, letters)
    ok(first, f"BEGIN; SELECT orochi.move_pipeline({pipeline}, 2); ROLLBACK")
    assert "pipeline p is paused" in str(perform(first, "SELECT orochi.drain_node(1)").notices)
    assert "its node was drained" in str(ok(first, "SELECT detail FROM orochi.health()"))
    assert ok(first, "SELECT node, status FROM orochi.pipelines") == [("2", "paused")]
    ok(first, "SELECT orochi.undrain_node(1)")
    ok(first, f"SELECT orochi.resume_pipeline({pipeline})")
    write(folder / "b.json", json_lines({"id": 50}))
    wait_for(second, f"SELECT messages, rows FROM orochi.pipeline_stats({pipeline})", [("1251", "51")], TIMEOUT)
    assert ok(first, "SELECT count(*), count(DISTINCT id), (SELECT count(*) FROM orochi.pipelines) FROM lines") == [("51", "51", "1")]
    assert ok(second, letters) == before and len(before) == 1200
    ok(second, f"SELECT orochi.drop_pipeline({pipeline}); DROP TABLE lines")


@pytest.mark.slow
def test_drain_node_moves_a_running_kafka_pipeline_and_jobs(pair):
    broker = Broker().start()
    try:
        first, second = pair.connect(1), pair.connect(2)
        ok(first, """CREATE TABLE events (id int); SELECT orochi.create_distributed_table('events', 'id', 2);
            CREATE PROCEDURE tidy(int, jsonb) LANGUAGE sql AS ''""")
        ok(second, "SELECT orochi.add_job('tidy', '1 day')")
        broker.create_topic("events", 3)
        start(second, "kafka", "events", brokers=broker.address, topic="events")
        broker.produce("events", [json.dumps({"id": number}) for number in range(20_000)])
        process.wait_until(lambda: ok(first, "SELECT FROM events LIMIT 1"), TIMEOUT, "the pipeline has begun")
        ok(first, "SELECT orochi.drain_node(2)")
        broker.produce("events", [json.dumps({"id": number}) for number in range(20_000, 20_100)])
        wait_for(first, "SELECT messages FROM orochi.pipelines, orochi.pipeline_stats(pipeline_id)", [("20100",)], TIMEOUT)
        assert ok(first, "SELECT count(*), count(DISTINCT id) FROM events") == [("20100", "20100")]
        assert on_both([first, second], "SELECT node FROM orochi.jobs UNION ALL SELECT node FROM orochi.pipelines") == [[("1",), ("1",)]] * 2
        ok(first, "SELECT orochi.drop_pipeline(pipeline_id) FROM orochi.pipelines; SELECT orochi.delete_job(job_id) FROM orochi.jobs; DROP TABLE events")
        ok(first, "SELECT orochi.undrain_node(2)")
    finally:
        broker.destroy()
