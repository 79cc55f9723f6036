"""Connections between the nodes of a cluster, and transactions that write on several."""

import collections
import os
import random
import signal
import threading
import time

import psycopg2
import pytest
from psycopg2 import errors

from harness import process, settings, tellers
from harness.cluster import Cluster
from harness.session import perform

pytestmark = [pytest.mark.once, pytest.mark.skipif(not settings.COLUMNAR, reason="heap is tested against heap")]

DATABASE = "postgres"


@pytest.fixture(scope="module", name="cluster")
def cluster_with_accounts(installation):
    """Three servers that are killed here."""
    cluster = Cluster(installation)
    try:
        cluster.start()
        for server in cluster.servers:
            server.query("CREATE TABLE account (id int PRIMARY KEY, amount int NOT NULL CHECK (amount >= 0))")
        yield cluster
        assert not cluster.disasters()
    finally:
        cluster.destroy()


@pytest.fixture(name="nodes")
def servers_of_cluster(cluster):
    """The servers."""
    return cluster.servers


def connect(server, user="postgres", options=""):
    """A session with transactions of its own making, which gives values as Python's."""
    return psycopg2.connect(f"{server.dsn(DATABASE, user)} options='{options}'")


@pytest.fixture(name="session")
def session_on_first(nodes):
    """A session on the first node, in transactions of its own making; tables are empty."""
    for server in nodes:
        server.wait_ready()
        server.query("TRUNCATE account")
    session = connect(nodes[0])
    yield session
    session.close()


def run(session, sql, parameters=None):
    """Rows of a statement."""
    with session.cursor() as cursor:
        cursor.execute(sql, parameters)
        return cursor.fetchall() if cursor.description else []


def on(session, node, sql):
    """Rows that a statement has on another node, as texts."""
    return [row for (row,) in run(session, "SELECT result FROM orochi.run_on_nodes(%s, %s)", (sql, [node]))]


def amounts(server):
    """What a server has."""
    return {int(key): int(amount) for key, amount in server.query("SELECT id, amount FROM account")}


def set_amount(session, node, key, amount):
    """Writes a row on another node."""
    on(session, node, f"INSERT INTO public.account VALUES ({key}, {amount}) ON CONFLICT (id) DO UPDATE SET amount = excluded.amount")


def prepared(nodes):
    """Names of what is prepared anywhere."""
    return [gid for server in nodes for (gid,) in server.query("SELECT gid FROM pg_prepared_xacts")]


def test_rows_come_back(nodes, session):
    """From each node, with NULLs and as the session's user."""
    assert run(session, "SELECT * FROM orochi.run_on_nodes('SELECT inet_server_port(), NULL, current_user')") == [
        (number, [str(nodes[number - 1].port), None, "postgres"]) for number in (2, 3)]
    assert on(session, 2, "SELECT id FROM public.account") == []
    assert on(session, 2, "CREATE TEMPORARY TABLE x (a int)") == [None]


def test_errors_come_back(session):
    """With all their fields."""
    on(session, 2, "INSERT INTO public.account VALUES (1, 10)")
    with pytest.raises(errors.UniqueViolation) as caught:
        on(session, 2, "INSERT INTO public.account VALUES (1, 10)")
    found = caught.value.diag
    assert (found.schema_name, found.table_name, found.constraint_name) == ("public", "account", "account_pkey")
    assert found.message_detail == "Key (id)=(1) already exists."
    assert "node 2 at 127.0.0.1" in found.context
    session.rollback()
    with pytest.raises(errors.FeatureNotSupported):
        on(session, 2, "COMMIT")
    session.rollback()
    with pytest.raises(errors.InvalidParameterValue):
        on(session, 1, "SELECT 1")


def test_settings_follow(nodes, session):
    """Isolation level, read-only mode and time zone are the session's, also those of a savepoint."""
    show = "SELECT current_setting('transaction_isolation'), current_setting('transaction_read_only'), current_setting('TimeZone')"
    run(session, "SET TRANSACTION ISOLATION LEVEL REPEATABLE READ")
    run(session, "SET TIME ZONE 'Asia/Tokyo'")
    assert on(session, 2, show) == [["repeatable read", "off", "Asia/Tokyo"]]
    run(session, "SAVEPOINT s")
    run(session, "SET LOCAL TIME ZONE 'UTC'")
    run(session, "SET TRANSACTION READ ONLY")
    assert on(session, 2, show) == [["repeatable read", "on", "UTC"]]
    with pytest.raises(errors.ReadOnlySqlTransaction):
        set_amount(session, 2, 1, 1)
    run(session, "ROLLBACK TO s")
    assert on(session, 2, show) == [["repeatable read", "off", "Asia/Tokyo"]]
    session.commit()
    assert on(session, 2, show) == [["read committed", "off", "Asia/Tokyo"]]
    assert not prepared(nodes)


def test_policies_see_settings(nodes, session):
    """Other nodes know what the session has set, as long as it has."""
    show = "SELECT current_setting('app.tenant', true), current_setting('work_mem'), current_setting('lc_numeric')"
    run(session, "SET app.tenant = 'o''ne'")
    run(session, "SET work_mem = '5MB'")
    assert on(session, 2, show) == [["o'ne", "5MB", "C.UTF-8"]]
    run(session, "SAVEPOINT s")
    run(session, "SET LOCAL app.tenant = 'two'")
    run(session, "SET LOCAL lc_numeric = 'C'")
    assert on(session, 2, show) == [["two", "5MB", "C"]]
    run(session, "ROLLBACK TO s")
    assert on(session, 2, show) == [["o'ne", "5MB", "C.UTF-8"]]
    run(session, "SAVEPOINT t")
    run(session, "SET app.tenant = 'three'")
    assert on(session, 2, show) == [["three", "5MB", "C.UTF-8"]]
    run(session, "RELEASE t")
    assert on(session, 2, show) == [["three", "5MB", "C.UTF-8"]]
    run(session, "RESET work_mem")
    assert on(session, 2, show) == [["three", "4MB", "C.UTF-8"]]
    session.commit()
    assert on(session, 2, show) == [["three", "4MB", "C.UTF-8"]]
    assert not prepared(nodes)


def test_statements_overlap(nodes, session):
    """A query goes on while its session writes on the same node."""
    on(session, 2, "INSERT INTO public.account SELECT n, n FROM generate_series(1, 3000) n")
    run(session, """DO $$ DECLARE r record; BEGIN
        FOR r IN SELECT result FROM orochi.run_on_nodes('SELECT id, amount FROM public.account ORDER BY id', '{2}') LOOP
            PERFORM orochi.run_on_nodes(format('UPDATE public.account SET amount = amount + 1 WHERE id = %s', r.result[1]), '{2}')
                WHERE r.result[1]::int % 500 = 0;
        END LOOP; END $$""")
    session.commit()
    assert sum(amounts(nodes[1]).values()) == 3000 * 3001 // 2 + 6


def test_savepoints_follow(nodes, session):
    """What is rolled back here is rolled back there, and nothing else."""
    set_amount(session, 2, 1, 1)
    run(session, "SAVEPOINT a")
    set_amount(session, 2, 2, 2)
    run(session, "SAVEPOINT b")
    set_amount(session, 3, 3, 3)
    with pytest.raises(errors.CheckViolation):
        set_amount(session, 2, 4, -4)
    run(session, "ROLLBACK TO b")
    set_amount(session, 3, 4, 4)
    run(session, "RELEASE b")
    run(session, "ROLLBACK TO a")
    set_amount(session, 2, 5, 5)
    session.commit()
    assert [amounts(server) for server in nodes] == [{}, {1: 1, 5: 5}, {}]


def test_cancel_before_the_statement_starts(nodes, session):
    """A stalled participant gets the savepoint, the statement and any cancel request at once."""
    set_amount(session, 2, 1, 1)
    participant = int(on(session, 2, "SELECT pg_backend_pid()")[0][0])
    run(session, "SAVEPOINT a; SET LOCAL statement_timeout = '200ms'")
    os.kill(participant, signal.SIGSTOP)
    threading.Timer(0.6, os.kill, (participant, signal.SIGCONT)).start()
    with pytest.raises(errors.QueryCanceled):
        on(session, 2, "INSERT INTO public.account SELECT 2, 2 FROM pg_sleep(60)")
    run(session, "ROLLBACK TO a")
    session.commit()
    assert amounts(nodes[1]) == {1: 1}


@pytest.mark.slow
def test_cancel_spares_savepoints(nodes, session):
    """Timeouts expire while the participant is creating the savepoints that precede the statement."""
    set_amount(session, 2, 1, 1)
    for milliseconds in range(2, 22):
        run(session, "SAVEPOINT a;" * 300)
        with pytest.raises(errors.QueryCanceled):
            run(session, f"SET LOCAL statement_timeout = {milliseconds}; SELECT orochi.run_on_nodes('SELECT pg_sleep(60)', '{{2}}')")
        run(session, "ROLLBACK TO a")
        run(session, "RELEASE a;" * 300)
    session.commit()
    assert amounts(nodes[1]) == {1: 1}


def test_a_transaction_is_whole(nodes, session):
    """It commits on all nodes or on none, wherever it fails."""
    run(session, "INSERT INTO account VALUES (1, 10)")
    set_amount(session, 2, 1, 20)
    set_amount(session, 3, 1, 30)
    session.commit()
    assert [amounts(server) for server in nodes] == [{1: 10}, {1: 20}, {1: 30}]
    assert not prepared(nodes)

    run(session, "UPDATE account SET amount = 0")
    set_amount(session, 2, 1, 0)
    session.rollback()
    # Deferred constraints fail when the transaction commits.
    for server in nodes:
        server.query("ALTER TABLE account DROP CONSTRAINT IF EXISTS one, ADD CONSTRAINT one UNIQUE (amount) DEFERRABLE INITIALLY DEFERRED")
    run(session, "UPDATE account SET amount = 0")
    set_amount(session, 2, 1, 5)
    on(session, 3, "INSERT INTO public.account VALUES (2, 7), (3, 7)")
    with pytest.raises(errors.UniqueViolation) as caught:
        session.commit()
    assert caught.value.diag.constraint_name == "one"
    assert [amounts(server) for server in nodes] == [{1: 10}, {1: 20}, {1: 30}]
    assert not prepared(nodes)


def test_notify(nodes, session):
    """Reaches the coordinator's listeners from any node, also with two-phase commit."""
    run(session, "LISTEN here; LISTEN there; NOTIFY here")
    set_amount(session, 2, 1, 1)
    session.commit()
    run(session, "INSERT INTO account VALUES (1, 1)")
    on(session, 2, "NOTIFY there")
    set_amount(session, 2, 1, 2)
    session.commit()
    assert [amounts(server) for server in nodes] == [{1: 1}, {1: 2}, {}]
    run(session, "SELECT")
    assert [notification.channel for notification in session.notifies] == ["here", "there"]


def test_prepare_is_refused(session):
    """Its other parts could not be prepared with it."""
    set_amount(session, 2, 1, 1)
    with pytest.raises(errors.FeatureNotSupported):
        run(session, "PREPARE TRANSACTION 'mine'")


def test_cancelling(nodes, session):
    """Ends the statement on the other node, and its locks are gone."""
    set_amount(session, 2, 1, 1)
    session.commit()
    (participant,), = on(session, 2, "UPDATE public.account SET amount = 2 RETURNING pg_backend_pid()")
    run(session, "SET statement_timeout = '300ms'")
    with pytest.raises(errors.QueryCanceled):
        on(session, 2, "SELECT pg_sleep(600)")
    session.rollback()
    busy = "SELECT count(*) FROM pg_stat_activity WHERE pid = %s AND state <> 'idle'"
    assert nodes[1].scalar(busy, (int(participant),)) == "0"
    assert amounts(nodes[1]) == {1: 1}


def test_deadlocks(nodes, session):
    """Two sessions that wait for each other on two nodes: one gives up, the other goes on."""
    set_amount(session, 2, 1, 1)
    run(session, "INSERT INTO account VALUES (1, 1)")
    session.commit()
    other = connect(nodes[1])
    run(session, "UPDATE account SET amount = 2")
    run(other, "UPDATE account SET amount = 3")
    caught = []

    def cross(own, node, amount):
        try:
            set_amount(own, node, 1, amount)
            own.commit()
        except psycopg2.Error as error:
            caught.append(error.pgcode)
            own.rollback()

    crossing = [threading.Thread(target=cross, args=arguments) for arguments in ((session, 2, 2), (other, 1, 3))]
    for thread in crossing:
        thread.start()
    for thread in crossing:
        thread.join()
    other.close()
    assert caught == ["40P01"]
    assert amounts(nodes[0]) == amounts(nodes[1]) != {1: 1}


def test_roles(nodes, session):
    """One link serves all roles of a session, so each sees what the others have written."""
    nodes[0].query("DROP ROLE IF EXISTS clerk")
    nodes[0].query("CREATE ROLE clerk LOGIN")
    for server in nodes:
        server.query("GRANT SELECT ON account TO clerk")
    assert on(session, 2, "SELECT current_user") == [["postgres"]]
    run(session, "SET ROLE clerk")
    assert on(session, 2, "SELECT session_user, current_user") == [["postgres", "clerk"]]
    with pytest.raises(errors.InsufficientPrivilege):
        set_amount(session, 2, 1, 1)
    session.rollback()
    set_amount(session, 2, 1, 1)
    run(session, "SET ROLE clerk")
    assert on(session, 2, "SELECT * FROM public.account") == [["1", "1"]]
    session.rollback()


def test_discard_all(nodes, session):
    """Closes the connections."""
    on(session, 2, "SELECT 1")
    session.commit()
    session.autocommit = True
    count = "SELECT count(*) FROM pg_stat_activity WHERE application_name = 'orochi' AND datname = current_database()"
    before = int(nodes[1].scalar(count))
    run(session, "DISCARD ALL")
    process.wait_until(lambda: int(nodes[1].scalar(count)) == before - 1, 30, "the connection is closed")


def test_a_node_is_away(nodes, session):
    """The error names it; the session goes on, and finds the node when it is back."""
    set_amount(session, 3, 1, 1)
    session.commit()
    set_amount(session, 3, 1, 2)
    nodes[2].crash()
    with pytest.raises(psycopg2.Error, match="node 3") as caught:
        session.commit()
    assert caught.value.pgcode in ("08006", "08007")
    with pytest.raises(errors.ConnectionFailure, match="could not reach node 3 at 127.0.0.1"):
        on(session, 3, "SELECT 1")
    session.rollback()
    assert on(session, 2, "SELECT 1") == [["1"]]
    nodes[2].start()
    assert on(session, 3, "SELECT amount FROM public.account") == [["1"]]


@pytest.fixture(scope="module")
def purse(cluster):
    """The distributed table of the tellers."""
    tellers.make(cluster.servers)


@pytest.mark.slow
@pytest.mark.usefixtures("purse")
def test_sums_are_whole(nodes):
    """Nobody sees money that has left one node and not yet come to another."""

    def count(sums, options=""):
        began = time.monotonic()
        givers, auditors = tellers.run(nodes, 8, 4, lambda auditors: sum(auditor.done for auditor in auditors) >= sums, options)
        lasted = time.monotonic() - began
        done, wrong = sum(auditor.done for auditor in auditors), [found for auditor in auditors for found in auditor.wrong]
        moved = sum(giver.done for giver in givers)
        print(f"{options or 'default'}: {done} sums, {len(wrong)} wrong; {done / lasted:.0f} sums and {moved / lasted:.0f} transfers in a second")
        assert moved
        return wrong

    assert not count(settings.size(150, 10_000))
    if settings.SIZE == "full":
        # So they are if nobody sees to it.
        assert count(2_000, "-c orochi.consistent_reads=off")


def test_transactions_in_doubt(nodes, session):
    """A read by key waits until recovery has ended a prepared transaction on its shard."""
    run(session, """CREATE TABLE doubt (id int PRIMARY KEY, amount int); SELECT orochi.create_distributed_table('doubt', 'id', 3);
        INSERT INTO doubt SELECT n, 1 FROM generate_series(1, 9) n""")
    session.commit()
    second = nodes[1].connect()
    key = next(key for key in range(1, 10) if "DistributedScan" not in str(nodes[1].query(f"EXPLAIN SELECT FROM doubt WHERE id = {key}")))
    # As if the first node had crashed before it could decide.
    for sql in ("BEGIN", f"UPDATE doubt SET amount = 5 WHERE id = {key}", f"PREPARE TRANSACTION 'orochi_1_{random.getrandbits(128):032x}'"):
        assert perform(second, sql).error is None
    second.close()
    assert run(session, f"SELECT amount FROM doubt WHERE id = {key}") == [(1,)]
    assert not prepared(nodes)
    assert run(session, "SELECT sum(amount) FROM doubt") == [(9,)]


class Mover(threading.Thread):
    """Moves money between the servers, through any of them, until told to stop."""

    def __init__(self, nodes, number, stop):
        super().__init__(name=f"teller{number}")
        self.nodes, self.number, self.stop = nodes, number, stop
        self.random = random.Random(f"{settings.SEED}/{number}")
        self.done, self.failed, self.surprise = [], 0, None

    def run(self):
        session, count = None, 0
        while not self.stop.is_set():
            count += 1
            transfer = f"{self.number}-{count}"
            try:
                if session is None:
                    asked = self.random.randrange(len(self.nodes))
                    # Tellers who wait for each other on different nodes would wait forever.
                    session = connect(self.nodes[asked], options="-c statement_timeout=5s")
                self.move(session, asked + 1, transfer)
                self.done.append(transfer)
            except psycopg2.Error as error:
                self.failed += 1
                if error.pgcode and error.pgcode[:2] not in ("08", "40", "57"):
                    self.surprise = error
                    return
                session = self.calm(session)
        if session:
            session.close()

    def calm(self, session):
        """The session, if it can be used again."""
        try:
            session.rollback()
            if self.random.random() < 0.7:
                return session
            session.close()
        except (psycopg2.Error, AttributeError):
            time.sleep(0.05)
        return None

    def move(self, session, asked, transfer):
        """One transaction on two or three nodes."""
        places = sorted(self.random.sample(range(1, len(self.nodes) + 1), self.random.choice((2, 2, 3))))
        self.random.shuffle(places)
        giver, *takers = places
        for node in sorted(places):
            change = -len(takers) if node == giver else 1
            key = self.random.randrange(10)
            for sql in (f"UPDATE public.account SET amount = amount + {change} WHERE id = {key}",
                        f"INSERT INTO public.ledger VALUES ('{transfer}', {len(places)})"):
                run(session, sql) if node == asked else on(session, node, sql)
        session.commit()


@pytest.mark.usefixtures("purse")
def test_crashes(nodes, session):
    """Money is neither made nor lost by servers that are killed, and what was acknowledged is there."""
    print("seed", settings.SEED)
    session.close()
    for server in nodes:
        server.query("SET orochi.enable_ddl_propagation = off; CREATE TABLE IF NOT EXISTS ledger (transfer text, nodes int)")
        server.query("TRUNCATE ledger")
        server.query("ALTER TABLE account DROP CONSTRAINT IF EXISTS one")
        server.query("INSERT INTO account SELECT n, 1000000 FROM generate_series(0, 9) n")
    stop = threading.Event()
    movers = [Mover(nodes, number, stop) for number in range(4)]
    movers += [tellers.Teller(nodes, 1, stop), *(tellers.Auditor(nodes, number, stop) for number in range(2))]
    for mover in movers:
        mover.start()
    rounds = settings.size(2, 20)
    for number in range(rounds):
        time.sleep(0.5 + random.random())
        victim = nodes[number % len(nodes)]
        victim.crash()
        time.sleep(random.random())
        victim.start()
    time.sleep(1)
    stop.set()
    for mover in movers:
        mover.join()
        assert mover.surprise is None
    *movers, _, one, two = movers
    print(f"{one.done + two.done} sums, {one.failed + two.failed} failed")
    assert one.done and not one.wrong + two.wrong
    process.wait_until(lambda: not prepared(nodes), 60, "prepared transactions are ended", 0.5)

    entries = collections.Counter()
    for server in nodes:
        entries.update((transfer, int(parts)) for transfer, parts in server.query("SELECT * FROM ledger"))
    assert {transfer: found for (transfer, parts), found in entries.items() if found != parts} == {}
    acknowledged = {transfer for mover in movers for transfer in mover.done}
    print(f"{len(acknowledged)} transfers acknowledged, {sum(mover.failed for mover in movers)} failed, {len(entries)} there")
    assert acknowledged and acknowledged <= {transfer for transfer, _ in entries}
    assert sum(sum(amounts(server).values()) for server in nodes) == 30 * 1000000
    forgotten = "SELECT count(*) FROM orochi_internal.distributed_transaction"
    process.wait_until(lambda: all(server.scalar(forgotten) == "0" for server in nodes), 60, "decisions are forgotten", 0.5)
