"""Jobs and pipelines are listed, managed and dumped through any node."""

import concurrent.futures
import itertools
import os
import signal

import pytest

from harness import settings
from harness.cluster import Cluster
from harness.pipelines import alter, create, json_lines, start, wait_for, wait_for_messages, write
from harness.session import ok, perform

pytestmark = [pytest.mark.slow, pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension")]
TIMEOUT = 90
ROLES = "CREATE ROLE app LOGIN IN ROLE pg_read_server_files; CREATE ROLE other LOGIN"
SCHEMA = """CREATE TABLE lines (id int); SELECT orochi.create_distributed_table('lines', 'id', 3);
    CREATE PROCEDURE note(int, jsonb) LANGUAGE plpgsql AS $$ BEGIN INSERT INTO app.lines VALUES (($2 ->> 'id')::int); END $$"""
ADD_JOB = "SELECT orochi.add_job('note', '1 day', scheduled => false)"
CREATE = "SELECT orochi.create_pipeline('p', 'file', 'lines', 'json', '{}')"


@pytest.fixture(scope="module")
def trio(installation):
    cluster = Cluster(installation)
    try:
        cluster.start().query(ROLES)
        yield cluster
        assert not cluster.disasters()
    finally:
        cluster.destroy()


@pytest.fixture
def nodes(trio):
    trio.query("CREATE SCHEMA app AUTHORIZATION app")
    sessions = [trio.connect(node, user="app") for node in (1, 2, 3)]
    ok(sessions[0], SCHEMA)
    yield sessions
    for session in sessions:
        session.close()
    trio.query("DROP SCHEMA app CASCADE; DROP OWNED BY app")


def value(session, query):
    return ok(session, query)[0][0]


def state(session, query):
    error = perform(session, query).error
    return error and error[0]


def load(session, folder, name, first=0):
    """Starts a pipeline, and waits for its two rows and two dead letters."""
    write(folder / f"{name}.json", json_lines({"id": first}, {"id": "x", "n": 7}, {"id": "y", "n": 8}, {"id": first + 1}))
    pipeline = start(session, "file", "lines", name=name, path=f"{folder}/{name}.json")
    wait_for_messages(session, pipeline, 4)
    return pipeline


def manage(host, others, stranger, folder):
    """Returns what the other sessions see of a job and a pipeline of `host`."""
    job, pipeline, turns, seen = value(host, ADD_JOB), load(host, folder, "p"), itertools.cycle(others), []
    jobs = "SELECT proc, owner, schedule_interval, max_retries, config, next_start, timezone FROM orochi.jobs"
    views = ["SELECT name, owner, target, options, missing, status FROM orochi.pipelines", f"SELECT status FROM orochi.pipeline_status({pipeline})",
             f"SELECT messages, rows, rejected, bytes, last_message_at < now() FROM orochi.pipeline_stats({pipeline})",
             f"SELECT source, position, rows FROM orochi.pipeline_checkpoints({pipeline})", f"SELECT source, position FROM orochi.pipeline_lag({pipeline})",
             "SELECT position, message, sqlstate, replay FROM orochi.pipeline_dead_letters ORDER BY letter_id"]

    def run(*statements):
        for statement in statements:
            for session in stranger, next(turns):
                outcome = perform(session, statement)
                seen.append((outcome.rows, outcome.error and outcome.error[0]))

    for session in stranger, *others:
        ok(session, "SET datestyle = 'SQL, DMY'; SET intervalstyle = sql_standard")
    run(f"""SELECT orochi.alter_job({job}, '-1 day +49 hours', config => '{{"id": 50, "it''s": 1.10}}', next_start => '03/02/2100', scheduled => true)""",
        f"SELECT orochi.alter_job({job}, max_retries => -2)", f"SELECT orochi.delete_job({job}); SELECT 1 / 0", jobs, f"CALL orochi.run_job({job})",
        f"""SELECT orochi.alter_job({job}, config => '{{"id": "z"}}', next_start => now())""")
    wait_for(next(turns), "SELECT status FROM orochi.job_runs", [("failed",)], TIMEOUT)
    run("SELECT proc, sqlstate, message FROM orochi.job_runs", f"SELECT orochi.delete_job({job}); {jobs}", f"SELECT orochi.delete_job({job})", *views, CREATE)
    alter(next(turns), pipeline, mapping={"id": "$.n"})
    run(f"SELECT orochi.replay_dead_letters({pipeline}, ARRAY[min(letter_id), NULL]) FROM orochi.pipeline_dead_letters")
    wait_for(next(turns), "SELECT id FROM lines ORDER BY 1", [("0",), ("1",), ("7",), ("50",)], TIMEOUT)
    for call in ("pause_pipeline({})", "seek_pipeline({}, NULL, 0)", "preview_pipeline({})", "seek_pipeline({}, NULL, now())",
                 "seek_pipeline({}, NULL, 'latest')", "skip_pipeline_message({}, 'none')", "stop_pipeline({})", "resume_pipeline({})",
                 """alter_pipeline({}, '{{"path": null}}')""", "start_pipeline({})"):
        run("SELECT * FROM orochi." + call.format(pipeline), views[0])
    run("DELETE FROM orochi.pipeline_dead_letters RETURNING message", *views, f"SELECT orochi.drop_pipeline({pipeline})", *views)
    return seen


def test_same_as_one_server(trio, nodes, make_server):
    server, folder = make_server(), trio.servers[0].root
    server.query(f"CREATE EXTENSION IF NOT EXISTS orochi; {ROLES}; CREATE SCHEMA app AUTHORIZATION app")
    alone = server.connect(user="app")
    ok(alone, SCHEMA)
    assert manage(nodes[1], nodes[::2], trio.connect(user="other"), folder) == manage(alone, [alone], server.connect(user="other"), folder)


@pytest.mark.parametrize("isolation, sqlstate", [("READ COMMITTED", "42710"), ("REPEATABLE READ", "40001")])
def test_concurrent_creation(nodes, isolation, sqlstate):
    ok(nodes[1], f"BEGIN ISOLATION LEVEL {isolation}; SELECT")
    ok(nodes[2], f"BEGIN; {CREATE}")
    with concurrent.futures.ThreadPoolExecutor() as pool:
        loser = pool.submit(state, nodes[1], CREATE)
        wait_for(nodes[0], "SELECT count(*) FROM pg_locks WHERE NOT granted", [("1",)], TIMEOUT)
        ok(nodes[2], "COMMIT")
        assert loser.result() == sqlstate
    assert ok(nodes[0], "SELECT node FROM orochi.pipelines") == [("3",)]


def test_moves_keep_ids(trio, nodes):
    job, pipeline = value(nodes[1], "SELECT orochi.add_job('note', '1 day')"), load(nodes[1], trio.servers[0].root, "p")
    wait_for(nodes[0], "SELECT status FROM orochi.job_runs", [("succeeded",)], TIMEOUT)
    hosts = " UNION ALL ".join(f"SELECT node FROM orochi.{view}" for view in ("jobs", "job_runs", "pipelines", "pipeline_dead_letters"))
    for call in f"move_job({job}, 3)", f"move_pipeline({pipeline}, 3)":
        assert state(trio.connect(user="other"), f"SELECT orochi.{call}") == "42501"
    for node in "3", "3", "1", "2":
        assert ok(nodes[0], f"BEGIN; SELECT orochi.move_job({job}, {node}), orochi.move_pipeline({pipeline}, {node})") == [(job, str(pipeline))]
        assert ok(nodes[0], hosts) == [(node,)] * 5
        ok(nodes[0], "COMMIT")
    assert ok(nodes[0], "SELECT * FROM orochi.run_on_nodes('SELECT count(*) FROM orochi.jobs')") == [("2", "{1}"), ("3", "{0}")]


def test_policy_has_one_id(trio, nodes):
    ok(nodes[1], "CREATE TABLE m (k int, at date NOT NULL); SELECT orochi.create_hypertable('m', 'at')")
    ids = ok(nodes[1], "SELECT orochi.add_retention_policy('m', INTERVAL '1 day', initial_start => '2100-01-01')")
    ok(nodes[1], "SELECT orochi.create_distributed_table('m', 'k', 3)")
    ids += ok(nodes[2], "SELECT orochi.add_compression_policy('m', INTERVAL '1 day', initial_start => '2100-01-01')")
    assert [ok(node, "SELECT job_id FROM orochi.jobs ORDER BY 1") for node in nodes] == [ids] * 3
    # Version 0.3.0 numbered each node's copies.
    trio.query(f"UPDATE orochi_internal.job SET job_id = 5 WHERE job_id = {ids[0][0]}", node=3)
    ok(nodes[0], "SELECT orochi.delete_job(5)")
    trio.query("UPDATE orochi_internal.job SET job_id = 6")
    trio.query(f"UPDATE orochi_internal.job SET job_id = 6 WHERE job_id = {value(nodes[1], ADD_JOB)}", node=2)
    ok(nodes[0], "SELECT orochi.remove_compression_policy('m')")
    assert [ok(node, "SELECT job_id, proc FROM orochi.jobs") for node in nodes] == [[("6", "app.note")]] * 3


def test_colliding_ids_and_names(trio, nodes, make_server):
    """As version 0.3.0 leaves them."""
    folder = trio.servers[0].root
    write(folder / "old.json", json_lines({"id": 1}, {"id": "x"}))
    for number, session in enumerate(nodes[:2], 1):
        ok(session, f"SET orochi.job_scope = node; {ADD_JOB}")
        create(session, "file", "lines", path=f"{folder}/old.json")
        trio.query("""UPDATE orochi_internal.job SET job_id = 7; UPDATE orochi_internal.pipeline SET pipeline_id = 7;
            SELECT setval('orochi_internal.pipeline_dead_letter_letter_id_seq', 100)""", node=number)
        ok(session, "SELECT orochi.start_pipeline(7)")
        wait_for_messages(session, 7, 2)
        ok(session, "RESET orochi.job_scope")
    for session, call in itertools.product(nodes, ("delete_job(7)", "move_job(7, 3)", "drop_pipeline(7)", "pipeline_stats(7)")):
        assert state(session, f"SELECT orochi.{call}") == "42P08"

    copy = make_server()
    copy.psql(ROLES + ";\n" + trio.servers[2].run("pg_dump", "-d", trio.servers[2].dsn()).stdout)
    assert copy.query("SELECT job_id FROM orochi.jobs ORDER BY 1") == [("7",), ("8",)]
    assert copy.query("""SELECT name, messages FROM orochi.pipelines JOIN orochi.pipeline_dead_letters USING (pipeline_id), orochi.pipeline_stats(pipeline_id)
        ORDER BY 1""") == [("p", "2"), ("p_node2", "2")]

    letter = value(nodes[2], "SELECT min(letter_id) FROM orochi.pipeline_dead_letters")
    assert ok(nodes[0], f"DELETE FROM orochi.pipeline_dead_letters WHERE letter_id = {letter} RETURNING node") == [("1",)]
    findings = "SELECT object, hint FROM orochi.health() WHERE detail ~ 'have different' ORDER BY 1"
    found = trio.query(findings)
    assert [name for name, _ in found] == ["job 7 on node 2", "pipeline 7 on node 2", "pipeline p on node 2"]
    for _, hint in found[:2]:
        ok(nodes[1], hint.split("Run: ")[1])
    ok(nodes[2], "SELECT orochi.delete_job(7), orochi.drop_pipeline(7)")
    assert ok(nodes[2], "SELECT j.node, p.node, messages FROM orochi.jobs j, orochi.pipelines p, orochi.pipeline_stats(pipeline_id)") == [("2", "2", "2")]
    assert not trio.query(findings)


def test_job_with_colliding_id_deletes_itself(trio, nodes):
    ok(nodes[0], "CREATE PROCEDURE once(int, jsonb) LANGUAGE sql AS 'SELECT orochi.delete_job($1)'")
    for node in 1, 2:
        ok(nodes[node - 1], ADD_JOB.replace("note", "once"))
        trio.query(f"UPDATE orochi_internal.job SET job_id = 7, scheduled = {node == 2}", node=node)
    wait_for(nodes[2], "SELECT node FROM orochi.jobs", [("1",)], TIMEOUT)


def test_frozen_node(trio, nodes):
    job = value(nodes[0], ADD_JOB)
    frozen = [int(trio.scalar("SELECT split_part(pg_read_file('postmaster.pid'), chr(10), 1)", node=3)),
              int(value(nodes[0], "SELECT result[1] FROM orochi.run_on_nodes('SELECT pg_backend_pid()', '{3}')"))]
    try:
        for pid in frozen:
            os.kill(pid, signal.SIGSTOP)
        ok(nodes[0], f"SELECT orochi.delete_job({job})")
    finally:
        for pid in frozen:
            os.kill(pid, signal.SIGCONT)
    assert not ok(nodes[2], "TABLE orochi.jobs")


def test_restore_through_another_node(trio, nodes):
    job, pipeline = value(nodes[1], ADD_JOB), load(nodes[2], trio.servers[0].root, "p")
    assert not ok(trio.connect(user="other"), "SELECT orochi_internal.jobs_to_dump(), orochi_internal.pipelines_to_dump()")
    ok(nodes[0], "CREATE TABLE j AS SELECT orochi_internal.jobs_to_dump(); CREATE TABLE p AS SELECT orochi_internal.pipelines_to_dump()")
    restores = "INSERT INTO orochi_internal.dumped_job TABLE j", "INSERT INTO orochi_internal.dumped_pipeline TABLE p"
    assert [state(nodes[0], restore) for restore in restores] == ["42710"] * 2
    ok(nodes[0], f"SELECT orochi.delete_job({job}), orochi.drop_pipeline({pipeline}); {'; '.join(restores)}")
    assert ok(nodes[1], f"SELECT job_id, messages FROM orochi.jobs, orochi.pipeline_stats({pipeline})") == [(job, "4")]
    trio.query(f"SELECT setval('orochi_internal.job_job_id_seq', {job} % 1000000, false)", node=2)
    assert value(nodes[1], ADD_JOB) != job


def test_timescaledb_views(trio, nodes):
    trio.query("CREATE EXTENSION timescaledb")
    job = value(nodes[1], ADD_JOB)
    assert ok(nodes[0], f"SELECT max_retries FROM public.alter_job({job}, max_retries => 4)") == [("4",)]
    assert ok(nodes[2], "SELECT job_id, job_status FROM timescaledb_information.job_stats") == [(job, "Paused")]
    trio.query("DROP EXTENSION timescaledb")


def test_unreachable_node(trio, nodes):
    first = nodes[0]
    jobs, pipeline = [value(node, ADD_JOB) for node in nodes], create(first, "file", "lines", name="own")
    ok(first, "CREATE TABLE mine (id int)")
    trio.servers[2].stop()
    try:
        for isolation in "READ COMMITTED", "REPEATABLE READ":
            listed = perform(first, f"BEGIN ISOLATION LEVEL {isolation}; SELECT node, orochi.alter_job(job_id, '2 days') FROM orochi.jobs")
            assert listed.rows == [("1", ""), ("2", "")] and "omits node 3" in str(listed.notices)
            ok(first, "COMMIT")
        ok(first, f"{ADD_JOB}; SELECT orochi.start_pipeline({pipeline})")
        create(first, "file", "mine", name="local")
        for statement in f"SELECT orochi.delete_job({jobs[2]})", CREATE, "SELECT orochi_internal.jobs_to_dump()":
            assert state(first, statement) == "08006"
        for function in "health", "metrics":
            outcome = perform(trio.connect(), f"SELECT * FROM orochi.{function}()")
            assert "own" in str(outcome.rows) and not outcome.notices
    finally:
        trio.servers[2].start()
