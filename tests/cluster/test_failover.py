"""Three machines under load lose one of them. benches/cluster/failover.py runs more rounds and measures them."""

import pytest

from harness import process, settings
from harness.failover import FAULTS, Workload
from harness.history import Operation, anomalies
from harness.machines import Machines

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension")


@pytest.mark.slow
def test_machines_fail_and_rejoin(installation):
    with Machines(installation, {"orochi.failback_delay": "-1"}) as machines:
        workload = Workload(machines, pause=0.2)
        machines.add_standbys()
        with workload:
            for node, fault in enumerate(FAULTS, 1):
                workload.fail(fault, node)
                machines.settle()
            workload.rolling_restart()
        assert not workload.anomalies()
        assert {operation.kind for operation in workload.history if operation.outcome == "ok"} == {"append", "read", "transfer", "sum"}

        for server in machines.servers:
            server.crash()
        machines.settle()
        assert not workload.anomalies()


@pytest.mark.slow
def test_without_fencing_the_checker_fails(installation):
    with Machines(installation, {"orochi.fencing": "off"}) as machines:
        workload = Workload(machines, clients=0)
        machines.add_standbys()
        with workload:
            workload.fail("partition", 1)
        machines.primaries[0].crash()
        machines.settle()
        assert "lost" in {anomaly.split(":")[0] for anomaly in workload.anomalies()}


@pytest.mark.slow
def test_jobs_pipelines_and_clients_follow_the_primary(installation, monkeypatch):
    monkeypatch.syspath_prepend(settings.PACKAGES)
    import psycopg

    with Machines(installation, {"orochi.failback_delay": "1s"}, relayed=False) as machines:
        first, feed = machines.primaries[0], machines.primaries[0].root / "feed.jsonl"
        feed.touch()
        first.psql(f"""
            CREATE TABLE events (id int); SELECT orochi.create_distributed_table('events', 'id', 3);
            SELECT orochi.start_pipeline(orochi.create_pipeline('feed', 'file', 'events', 'json', '{{"path": "{feed}"}}'));
            CREATE TABLE runs (port int);
            CREATE PROCEDURE note(job int, config jsonb) LANGUAGE plpgsql AS $$ BEGIN INSERT INTO runs VALUES (current_setting('port')::int); END $$;
            SELECT orochi.add_job('note', '1 second')""")
        machines.add_standbys()
        copies = [server for server in machines.servers if server.node == 1]

        def finds(sql, expected):
            try:
                with psycopg.connect(machines.dsn(copies)) as session:
                    return session.execute(sql).fetchone() == expected
            except psycopg.OperationalError:
                return False

        def ingest(total):
            with open(feed, "a") as file:
                file.writelines(f'{{"id": {number}}}\n' for number in range(total - 100, total))
            process.wait_until(lambda: finds("SELECT count(*), count(DISTINCT id) FROM events", (total, total)), 120, "each row arrives once", 0.2)

        ingest(100)
        process.wait_until(lambda: first.query("TABLE runs"), 120, "the job runs")
        # As if the primary failed while it started a run.
        run = first.scalar("INSERT INTO orochi_internal.job_run (job_id, status) SELECT max(job_id), 'starting' FROM orochi.jobs RETURNING run_id")
        machines.settle()
        with machines.kill(1):
            ingest(200)
            process.wait_until(lambda: finds("SELECT count(DISTINCT port) FROM runs", (2,)), 120, "the job runs on the new primary", 0.2)
        process.wait_until(lambda: machines.settle() or machines.primaries[0] is first, 180, "the node fails back")
        ingest(300)
        assert first.scalar("SELECT sqlstate FROM orochi_internal.job_run WHERE run_id = %s", (run,)) == "57P01"


def append(number, began, outcome="ok", keys=(0,)):
    return Operation("append", number, keys, began, began + 1, outcome)


@pytest.mark.parametrize(("expected", "history", "final"), [
    (None, [append(1, 0), append(2, 0.5), append(3, 0, "unknown"), Operation("read", 4, (0,), 0, 9, value=[2])], [2, 1]),
    ("lost", [append(1, 0)], []),
    ("duplicated", [append(1, 0)], [1, 1]),
    ("half committed", [append(1, 0, "unknown", (0, 1))], [1]),
    ("committed despite its error", [append(1, 0, "failed")], [1]),
    ("never written", [], [1]),
    ("stale read", [append(1, 0), Operation("read", 2, (0,), 2, 3, value=[])], [1]),
    ("stale append", [append(1, 0), append(2, 2)], [2, 1]),
    ("dirty read", [append(1, 0, "unknown"), Operation("read", 2, (0,), 2, 3, value=[1])], []),
    ("wrong sum", [Operation("sum", 1, value=5)], []),
    ("wrong balance", [Operation("transfer", 1, (0, 1))], []),
])
def test_the_checker(expected, history, final):
    ledger = [operation.id for operation in history if operation.kind == "transfer"]
    assert [anomaly.split(":")[0] for anomaly in anomalies(history, {0: final, 1: []}, {0: 0}, ledger)] == [expected] * bool(expected)
