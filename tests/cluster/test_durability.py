"""Nobody is told what a synchronous standby has not flushed, and in-doubt transactions are recovered.

Each node has a plain synchronous standby that Raft does not know, so it is never struck out: while it is stopped, its data is what a failover would leave.
"""

import json
import signal
import time
from concurrent.futures import ThreadPoolExecutor

import psycopg2
import pytest
from psycopg2 import errors

from harness import process, settings
from harness.cluster import Cluster
from harness.session import ok, perform, perform_within

pytestmark = [pytest.mark.once, pytest.mark.skipif(not settings.COLUMNAR, reason="heap is tested against heap")]

TIMEOUT = 60
PREPARED = "SELECT gid FROM pg_prepared_xacts"
WAITING = "SELECT pid FROM pg_stat_activity WHERE wait_event = 'SyncRep' AND backend_type = 'client backend'"
DECISIONS = "orochi_internal.distributed_transaction"


def until(condition, what):
    return process.wait_until(condition, TIMEOUT, what, 0.05)


class Bank:
    """An account on each of nodes 1 and 2, which have standbys. Node 3 has no shards."""

    def __init__(self, installation):
        self.cluster = Cluster(installation, config={"autovacuum": "off", "wal_keep_size": "128MB", "wal_retrieve_retry_interval": "100ms",
                                                     "wal_receiver_status_interval": "1s", "wal_writer_delay": "10s"})
        self.node = dict(enumerate(self.cluster.servers, 1))
        self.standby, self.key, self.pool = {}, {}, ThreadPoolExecutor(4)

    def start(self):
        for server in self.node.values():
            server.init().start().query("CREATE EXTENSION orochi")
        first = self.node[1]
        first.create_database("other", extension=False)
        first.query("CREATE TABLE note (id int)", database="other")
        first.psql(f"""SELECT orochi.add_node('127.0.0.1', {self.node[2].port});
            CREATE TABLE account (id int PRIMARY KEY, amount int); SELECT orochi.create_distributed_table('account', 'id', 2);
            CREATE TABLE entry (id int, number bigint GENERATED ALWAYS AS IDENTITY); SELECT orochi.create_distributed_table('entry', 'id', 2);
            SELECT orochi.add_node('127.0.0.1', {self.node[3].port})""")
        for number in (1, 2):
            server = self.node[number]
            self.key[number] = first.scalar(f"""SELECT min(id) FROM generate_series(1, 50) id, orochi.shards
                WHERE table_name = 'account'::regclass AND node = {number} AND shard = orochi.get_shard_for_value('account', id)""")
            first.query(f"INSERT INTO account VALUES ({self.key[number]}, 0)")
            self.standby[number] = server.replica(f"standby{number}")
            server.configure({"synchronous_standby_names": "walreceiver"})
            server.reload()
        return self

    def repair(self):
        """Starts all servers, and waits until nothing is in doubt."""
        for server in (*self.node.values(), *self.standby.values()):
            if not server.running():
                server.start()
        until(lambda: all(self.node[n].query("SELECT FROM pg_stat_replication WHERE sync_state = 'sync'") for n in self.standby), "standbys follow")
        until(lambda: not any(server.query(f"{PREPARED} UNION ALL SELECT '' FROM ({WAITING}) w") for server in self.node.values()), "recovery")

    def amounts(self):
        self.repair()
        return [int(self.node[1].scalar(self.read(number))) for number in (1, 2)]

    def read(self, node):
        return f"SELECT amount FROM account WHERE id = {self.key[node]}"

    def write(self, node):
        return f"UPDATE account SET amount = amount + 1 WHERE id = {self.key[node]}"

    def stall(self, session, statement, node):
        """Starts a statement, and returns its future and the backend on `node` that waits for the standby."""
        future = self.pool.submit(perform, session, statement)
        return future, int(until(lambda: self.node[node].query(WAITING), "a commit waits for the standby")[0][0])

    def stall_decision(self, **options):
        """A transaction that node 2 has prepared, and whose decision the standby of node 1 lacks."""
        self.standby[1].crash()
        return self.stall(self.node[1].connect(options=options), "UPDATE account SET amount = amount + 1", 1)

    def destroy(self):
        for server in (*self.standby.values(), *self.node.values()):
            server.destroy()
        self.pool.shutdown()


@pytest.fixture(scope="module", name="servers")
def started_bank(installation):
    bank = Bank(installation)
    try:
        yield bank.start()
        assert not bank.cluster.disasters()
    finally:
        bank.destroy()


@pytest.fixture(name="bank")
def empty_accounts(servers):
    servers.repair()
    servers.node[1].query("UPDATE account SET amount = 0")
    return servers


def interrupt(server, pid, numbers=(signal.SIGINT, signal.SIGTERM)):
    """Signals a backend that waits for the standby, which must keep waiting."""
    for number in numbers:
        process.send(pid, number)
    time.sleep(0.2)
    assert (str(pid),) in server.query(WAITING)


def await_refusal(server, since):
    until(lambda: "standby has not confirmed" in server.log_text()[since:], "recovery is refused an answer")


def test_cancelled_decision(bank):
    future, pid = bank.stall_decision()
    interrupt(bank.node[1], pid, [signal.SIGINT])
    assert bank.node[2].query(PREPARED) and bank.node[1].scalar(bank.read(1)) == "0"
    assert bank.amounts() == [1, 1] and future.result().error is None


def test_decision_without_synchronous_commit(bank):
    future, _ = bank.stall_decision(synchronous_commit="off")
    assert bank.node[2].query(PREPARED)
    assert bank.amounts() == [1, 1] and future.result().error is None


def test_prepare_without_synchronous_commit(bank):
    bank.standby[2].crash()
    session = bank.node[1].connect(options={"synchronous_commit": "off"})
    future, pid = bank.stall(session, "UPDATE account SET amount = amount + 1", 2)
    interrupt(bank.node[2], pid)
    assert bank.node[1].scalar(bank.read(1)) == "0"
    assert bank.amounts() == ([0, 0] if future.result().error else [1, 1])
    # A transaction on one node keeps the session's setting.
    bank.standby[2].crash()
    assert perform_within(session, 30_000, bank.write(2)).error is None


@pytest.mark.slow
def test_fast_shutdown_during_decision(bank):
    future, _ = bank.stall_decision()
    bank.node[1].stop("fast", TIMEOUT)
    assert "switching to immediate shutdown" in bank.node[1].log_text()
    assert isinstance(future.exception(), psycopg2.OperationalError) and bank.node[2].query(PREPARED)
    assert bank.amounts() == [1, 1]


def test_coordinator_restarts_ahead_of_its_standby(bank):
    """Only the postmaster is killed, which also ends the wait for the standby."""
    first = bank.node[1]
    future, _ = bank.stall_decision()
    children = list(first.processes())
    first.postmaster.kill()
    first.postmaster.wait()
    until(lambda: not any(map(process.alive, children)), "the backends exit")
    assert isinstance(future.exception(), psycopg2.OperationalError)
    since = len(first.log_text())
    await_refusal(first.start(), since)
    assert bank.node[2].query(PREPARED)
    assert bank.amounts() == [1, 1]


@pytest.mark.slow
def test_participant_restarts_ahead_of_its_standby(bank):
    """The decision is kept while the standby could bring the prepared transaction back."""
    first, second = bank.node[1], bank.node[2]
    future, _ = bank.stall_decision()
    name = second.scalar(PREPARED)
    bank.standby[2].crash()
    bank.standby[1].start()
    until(lambda: second.query("SELECT FROM pg_stat_activity WHERE wait_event = 'SyncRep'"), "phase two waits")
    second.crash()
    assert future.result().error is None
    assert not second.start().query(PREPARED)
    first.query(f"UPDATE {DECISIONS} SET decided_at = decided_at - interval '1 hour'")
    for _ in range(2):
        await_refusal(second, len(second.log_text()))
    kept = f"SELECT FROM {DECISIONS} WHERE name = '{name}'"
    assert first.query(kept)
    assert bank.amounts() == [1, 1]
    until(lambda: not first.query(kept), "the decision is deleted")


@pytest.mark.slow
@pytest.mark.parametrize(("before", "statement"), [("BEGIN", "COMMIT"), ("PREPARE TRANSACTION 'mine'", "COMMIT PREPARED 'mine'")])
def test_other_databases(bank, before, statement):
    first = bank.node[1]
    session = first.connect("other")
    ok(session, f"DELETE FROM note; COMMIT; BEGIN; INSERT INTO note VALUES (1); {before}")
    bank.standby[1].crash()
    _, pid = bank.stall(session, statement, 1)
    interrupt(first, pid)
    assert not first.query("TABLE note", database="other")
    bank.repair()
    until(lambda: not process.alive(pid), "the termination takes effect")
    assert first.query("TABLE note", database="other")


@pytest.mark.slow
def test_background_workers(bank):
    first = bank.node[1]
    holder = first.connect()
    ok(holder, """SELECT pg_advisory_lock(1); CREATE TABLE done (job int);
        CREATE PROCEDURE work(job int, config jsonb) LANGUAGE plpgsql AS 'BEGIN PERFORM pg_advisory_lock(1); INSERT INTO done VALUES (job); END';
        SELECT orochi.add_job('work', '1 day', initial_start => now())""")
    (pid,), = until(lambda: first.query("SELECT pid FROM pg_stat_activity WHERE wait_event = 'advisory'"), "the job runs")
    bank.standby[1].crash()
    holder.close()
    until(lambda: first.query(f"SELECT FROM pg_stat_activity WHERE pid = {pid} AND wait_event = 'SyncRep'"), "the job commits")
    assert first.scalar(f"SELECT pg_terminate_backend({pid}, 200)") == "f" and not first.query("TABLE done")


def test_unknown_outcome(bank):
    bank.standby[2].crash()
    session = bank.node[1].connect()
    future, pid = bank.stall(session, bank.write(2), 2)
    session.cancel()
    interrupt(bank.node[2], pid)
    assert not future.done()
    bank.node[2].crash()
    assert future.result().error[0] == "08007"


@pytest.mark.slow(unless="^session$")
@pytest.mark.parametrize("loss", ["session", "server"])
def test_reads_wait_for_orphans(bank, loss):
    """A read by key never misses an acknowledged commit. Other tables stay readable."""
    first, second, third = bank.node.values()
    future, _ = bank.stall_decision()
    if loss == "server":
        second.crash()
        second.start()
    else:
        assert second.query("SELECT pg_terminate_backend(pid, 30000) FROM pg_stat_activity WHERE query LIKE 'SET %PREPARE TRANSACTION%'")
    assert perform_within(second.connect(), 100, bank.read(2)).error[0] == "57014"
    assert ok(third.connect(options={"orochi.consistent_reads": "off"}), bank.read(2)) == [("0",)]
    second.query(f"SELECT FROM entry WHERE id = {bank.key[2]}")
    generic = f"SET plan_cache_mode = force_generic_plan; PREPARE q AS SELECT amount FROM account WHERE id = $1; EXECUTE q({bank.key[2]})"
    reads = [bank.pool.submit(server.scalar, sql) for server, sql in ((second, bank.read(2)), (second, generic), (first, bank.read(2)))]
    bank.standby[1].start()
    assert future.result().error is None and [read.result() for read in reads] == ["1"] * 3


def test_sequence_values_are_durable(bank):
    """The record that covers a value may belong to another transaction, which is still open."""
    first, insert = bank.node[1], f"INSERT INTO entry VALUES ({bank.key[2]})"
    bank.standby[1].crash()
    opener, session = first.connect(), first.connect()
    ok(opener, f"CHECKPOINT; BEGIN; {insert}")
    logged = first.scalar("SELECT pg_current_wal_insert_lsn()")
    # A statement timeout does not cover the commit.
    for statement in (insert, "SELECT nextval(pg_get_serial_sequence('entry', 'number'))"):
        future = bank.pool.submit(perform, session, statement)
        until(lambda: first.scalar("SELECT pg_current_wal_flush_lsn() >= %s", (logged,)) == "t", "the record is flushed")
        time.sleep(0.3)
        session.cancel()
        assert future.result().error[0] == "57014"
    ok(session, bank.write(2))
    bank.repair()
    ok(session, insert)
    first.crash()
    first.start().query(f"{insert}; {insert}; {insert}")
    assert first.query("SELECT count(*), count(DISTINCT number) FROM entry") == [("4", "4")]


@pytest.mark.slow
def test_recovery_connects_as_the_cluster(bank):
    """The coordinator admits only the cluster's superuser, and the nodes' bootstrap superusers have different names."""
    first, second = bank.node[1], bank.node[2]
    local = {"orochi.enable_ddl_propagation": "off"}
    ok(second.connect(options=local), "CREATE ROLE admin LOGIN SUPERUSER")
    admin, hba = second.connect(user="admin", options=local), first.data / "pg_hba.conf"
    ok(admin, "ALTER ROLE postgres RENAME TO founder; CREATE ROLE postgres LOGIN SUPERUSER")
    original = hba.read_text()
    try:
        bank.stall_decision()
        first.crash()
        hba.write_text("host all,replication postgres 127.0.0.1/32 trust\n")
        assert bank.amounts() == [1, 1]
    finally:
        hba.write_text(original)
        first.reload()


def test_wrong_server_at_the_address(bank):
    second, port = bank.node[2], bank.node[2].port
    member = second.data / "orochi_cluster/member.json"
    original = member.read_text()

    def rejection():
        outcome = perform(bank.node[1].connect(), bank.read(2))
        assert outcome.error == ("08004", None, f"could not connect to node 2 at 127.0.0.1:{port}")
        return outcome.detail

    member.write_text(json.dumps({**json.loads(original), "cluster": "another"}))
    try:
        assert "not a member of this cluster" in rejection()
    finally:
        member.write_text(original)
    second.crash()
    for other, expected in ((bank.node[3], "is node 3"), (bank.standby[2], "is in recovery")):
        other.crash()
        own, other.port = other.port, port
        try:
            other.start()
            assert expected in rejection()
        finally:
            other.crash()
            other.port = own


@pytest.mark.slow
def test_settle_transactions(bank):
    """Runs last, because it removes node 3."""
    first, second, lost = bank.node.values()
    with pytest.raises(errors.ObjectNotInPrerequisiteState):
        first.query("SELECT orochi.settle_transactions(3)")
    lost.configure({"synchronous_standby_names": "absent"})
    lost.restart()
    bank.stall(lost.connect(), "UPDATE account SET amount = amount + 1", 3)
    lost.crash()
    whole, partial = first.scalar(PREPARED), f"orochi_3_{'0' * 32}_2"
    second.query(f"BEGIN; INSERT INTO entry VALUES ({bank.key[2]}); PREPARE TRANSACTION '{partial}'")
    with pytest.raises(errors.ObjectInUse, match="settle_transactions"):
        first.query("SELECT orochi.remove_node(3)")
    with pytest.raises(errors.InvalidParameterValue):
        first.query("SELECT orochi.settle_transactions(3, outcome => 'maybe')")
    assert first.query("SELECT * FROM orochi.settle_transactions(3)") == [(partial, "{2}", "unknown"), (whole, "{1,2}", "commit")]
    assert first.query("SELECT decision FROM orochi.settle_transactions(3, %s, 'rollback')", (partial,)) == [("rollback",)]
    until(lambda: not first.query(PREPARED) and not second.query(PREPARED), "the decisions are applied")
    assert first.query("SELECT amount FROM account") == [("1",), ("1",)]
    first.query("SELECT orochi.remove_node(3)")
