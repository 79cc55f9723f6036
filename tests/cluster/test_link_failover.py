"""What the sessions of one node see when another node fails over."""

import io
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest

from harness import machines, process, settings
from harness.server import Server
from harness.session import ok, perform

pytestmark = [pytest.mark.deadline, pytest.mark.once, pytest.mark.skipif(not settings.COLUMNAR, reason="heap is tested against heap")]

TIMEOUT = 60
SUPERSEDED = "Another server has taken over the node."


@pytest.fixture(name="servers")
def two_nodes_and_a_standby(installation, copies):
    copies.extend(Server(installation, {**machines.CONFIG, "orochi.machine": name}, name=name) for name in "abc")
    first, second, standby = copies
    for server in (first, second):
        server.init().start().query("CREATE EXTENSION orochi")
    first.psql(f"""SELECT orochi.add_node('127.0.0.1', {second.port}); CREATE TABLE t (id int, v int);
        SELECT orochi.create_distributed_table('t', 'id', 2); INSERT INTO t SELECT id, 0 FROM generate_series(1, 40) id""")
    machines.create_standby(second, standby).start()
    is_safe = "SELECT bool_and(failover_safe) FROM orochi.replication_status() WHERE node = 2"
    process.wait_until(lambda: all(server.scalar(is_safe) == "t" for server in copies), TIMEOUT, "node 2 can fail over", 0.2)
    return copies


def keys(server, node):
    return [key for key, in server.query(f"SELECT id FROM t JOIN orochi.shards ON shard = orochi.get_shard_for_value('t', id) WHERE node = {node}")]


def add(key):
    return f"UPDATE t SET v = v + 1 WHERE id = {key} RETURNING v"


@pytest.mark.slow
@pytest.mark.parametrize("fault", settings.size(["freeze"], ["freeze", "kill"]))
def test_sessions_during_a_failover(servers, fault):
    first, second, standby = servers
    here, there = keys(first, 1), keys(first, 2)
    assert perform(standby.connect(), "SELECT count(*) FROM t").error[0] == "55000"

    def session(statement=f"SELECT FROM t WHERE id = {there[0]}", server=first):
        connection = server.connect()
        ok(connection, statement)
        return connection

    unaffected = [
        (first.connect(), f"SELECT v FROM t WHERE id = {there[0]}", "0"),
        (session(), f"SELECT v FROM t WHERE id = {there[0]}", "0"),
        (session(), "SELECT count(DISTINCT id) FROM t", "40"),
        (session(), add(there[1]), "1"),
        (session(), f"BEGIN; SAVEPOINT s; {add(there[2])}; ROLLBACK TO s; {add(there[2])}; COMMIT; SELECT v FROM t WHERE id = {there[2]}", "1"),
        (session(), "SET app.name = 'x'; SELECT result FROM orochi.run_on_nodes('SHOW app.name')", "{x}"),
        # The lost coordinator has locked this row.
        (session(), add(here[0]), "1"),
    ]
    failing = [
        (session(f"BEGIN; {add(there[3])}"), add(there[3]), "08006"),
        (session(f"BEGIN; {add(there[4])}"), "COMMIT", "08007"),
        (session(f"BEGIN; {add(there[5])}; {add(here[1])}"), "COMMIT", "08006"),
    ]
    idle, late, loader, lost = session(), session(f"BEGIN; {add(there[6])}"), session(), session(f"BEGIN; {add(here[0])}", second)
    with ThreadPoolExecutor(16) as pool, ExitStack() as stack:
        stack.callback(first.crash)
        stack.enter_context(machines.frozen(second))
        futures = [pool.submit(perform, connection, statement) for connection, statement, _ in unaffected + failing]
        copied = pool.submit(loader.cursor().copy_expert, "COPY t FROM STDIN", io.StringIO(f"{there[7]}\t100\n"))
        if fault == "kill":
            second.crash()
        outcomes = [future.result(TIMEOUT) for future in futures]
        copied.result(TIMEOUT)
        assert [outcome.error[0] if outcome.error else outcome.rows[0][0] for outcome in outcomes] == [case[2] for case in unaffected + failing]
        assert fault == "kill" or all(SUPERSEDED in outcome.detail for outcome in outcomes if outcome.error)
        assert perform(late, "COMMIT").error[0] == "08006"
        assert ok(idle, "SELECT count(*), sum(v) FROM t") == [("41", "103")]
    lost.close()


@pytest.mark.slow
def test_promoted_standby_finishes_its_prepared_part(servers):
    """Node 1 waits for an absent standby between the two phases."""
    first, second, standby = servers
    read = f"SELECT v FROM t WHERE id = {keys(first, 2)[0]}"
    first.configure({"synchronous_standby_names": "absent"})
    first.restart()
    with ThreadPoolExecutor() as pool, ExitStack() as stack:
        stack.callback(first.crash)
        commit = pool.submit(first.query, "UPDATE t SET v = 1")
        waits = "SELECT FROM pg_stat_activity WHERE wait_event = 'SyncRep' AND query LIKE 'UPDATE t%'"
        process.wait_until(lambda: first.query(waits), TIMEOUT, "node 2 has prepared")
        stack.enter_context(machines.frozen(second))
        first.configure({"synchronous_standby_names": ""})
        first.reload()
        commit.result(TIMEOUT)
        assert first.scalar(read) == "1"
        assert standby.scalar("SELECT sum(v) FROM t") == "40"
