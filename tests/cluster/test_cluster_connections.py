"""Connections between nodes: how many there are, who waits for one, and commits that are interrupted at each of their messages."""

import itertools
import random
import threading
import time

import psycopg2
import pytest
from psycopg2 import errors

from harness import process, settings
from harness.cluster import Cluster
from harness.proxy import Fuse, Proxy

pytestmark = [pytest.mark.once, pytest.mark.skipif(not settings.COLUMNAR, reason="heap is tested against heap")]

#: Transactions in doubt are asked about within seconds; a machine with other work to do gets more.
PATIENCE = 60


#: Connections that sessions of a node may have to another, and sessions that want them.
BUDGET, SESSIONS = settings.size(4, 50), settings.size(24, 200)
#: Those of other nodes' sessions.
COUNT = "SELECT count(*) FROM pg_stat_activity WHERE application_name = 'orochi' AND backend_type = 'client backend'"
#: The maintenance workers of two nodes are not counted.
WORKERS = 2


class Interrupted:
    """Three servers, of which two are reached through proxies, and transactions that write on all of them."""

    def __init__(self, installation):
        config = {"orochi.max_node_connections": BUDGET, "max_connections": SESSIONS + 40}
        self.cluster, self.fuse = Cluster(installation, config=config), Fuse()
        self.servers = self.cluster.servers
        self.proxies = [Proxy(server, self.fuse) for server in self.servers[1:]]
        self.cluster.ports = {proxy.server: proxy.port for proxy in self.proxies}
        self.count, self.acknowledged, self.refused, self.doubts = 0, set(), set(), []

    def start(self):
        """Makes them a cluster, each with a table of its own."""
        self.cluster.start()
        for server in self.servers:
            server.query("CREATE TABLE mark (number int PRIMARY KEY)")
        self.servers[0].psql("""CREATE TABLE item (id int PRIMARY KEY, amount int); SELECT orochi.create_distributed_table('item', 'id', 6);
            INSERT INTO item SELECT n, 1 FROM generate_series(1, 60) n""")
        return self

    def destroy(self):
        """Ends all of it."""
        for proxy in self.proxies:
            proxy.close()
        self.cluster.destroy()

    def commit(self, asked, synchronous, message, action):
        """Writes on all nodes through one of them, and does something at a message of the COMMIT. Returns how many there were, and whether it was done."""
        self.count += 1
        others = [number for number in (1, 2, 3) if number != asked]
        session = psycopg2.connect(f"{self.servers[asked - 1].dsn()} options='-c synchronous_commit={synchronous}'")
        try:
            with session.cursor() as cursor:
                cursor.execute("INSERT INTO mark VALUES (%s)", (self.count,))
                cursor.execute("SELECT orochi.run_on_nodes(%s, %s)", (f"INSERT INTO public.mark VALUES ({self.count})", others))
            self.fuse.arm(message, action)
            session.commit()
            self.acknowledged.add(self.count)
        except psycopg2.Error as error:
            # 08007 says that nobody knows, and a session that is lost says nothing.
            if error.pgcode and error.pgcode != "08007":
                self.refused.add(self.count)
        finally:
            result = self.fuse.disarm()
            session.close()
        return result

    def restart(self):
        """Starts whatever was killed."""
        for server in self.servers:
            if not server.running():
                server.start()
            server.wait_ready()

    def compare(self):
        """Waits until nothing is in doubt, and compares what the nodes have with what clients were told."""
        began = time.monotonic()
        doubtful = "SELECT 1 FROM pg_prepared_xacts"
        process.wait_until(lambda: not any(server.query(doubtful) for server in self.servers), PATIENCE, "nothing is in doubt", 0.1)
        self.doubts.append(time.monotonic() - began)
        first, *others = ({int(number) for (number,) in server.query("SELECT number FROM mark")} for server in self.servers)
        assert all(found == first for found in others), "half of a transaction is there"
        assert self.acknowledged <= first and not self.refused & first


@pytest.fixture(name="interrupted", scope="module")
def cluster_behind_proxies(installation):
    """Servers that are killed here."""
    made = Interrupted(installation)
    try:
        yield made.start()
        assert not made.cluster.disasters()
    finally:
        made.destroy()


@pytest.fixture(name="cluster")
def cluster_of_proxies(interrupted):
    """The servers."""
    return interrupted.cluster


def session_of(cluster, options=""):
    """A session on the first node that makes its own transactions."""
    return psycopg2.connect(f"{cluster.servers[0].dsn()} options='{options}'")


def read(session):
    """A query that takes all nodes."""
    with session.cursor() as cursor:
        cursor.execute("SELECT sum(amount) FROM item")
        return cursor.fetchone()[0]


@pytest.mark.slow
def test_sessions_wait(cluster):
    """More sessions than connections: all get their answers, none an error, and idle sessions give up what they have."""
    sessions, failures, most, stop = [session_of(cluster) for _ in range(SESSIONS)], [], [0], threading.Event()

    def work(session):
        try:
            for _ in range(3):
                assert read(session) == 60
                session.commit()
        except (psycopg2.Error, AssertionError) as error:
            failures.append(error)

    def watch():
        watching = cluster.servers[1].connect()
        while not stop.is_set():
            with watching.cursor() as cursor:
                cursor.execute(COUNT)
                most[0] = max(most[0], int(cursor.fetchone()[0]))
            time.sleep(0.02)
        watching.close()

    watcher, began = threading.Thread(target=watch), time.monotonic()
    watcher.start()
    threads = [threading.Thread(target=work, args=(session,)) for session in sessions]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    stop.set()
    watcher.join()
    print(f"{SESSIONS} sessions, {most[0]} connections to a node, {time.monotonic() - began:.1f} s")
    for session in sessions:
        session.close()
    assert not failures
    assert 0 < most[0] <= BUDGET + WORKERS


def test_waits_end(cluster):
    """By timeouts and by cancelling, as waits for locks do; and when a transaction ends."""
    holders = [session_of(cluster) for _ in range(BUDGET)]
    for holder in holders:
        read(holder)
    for option, expected in (("statement_timeout", errors.QueryCanceled), ("lock_timeout", errors.LockNotAvailable)):
        waiter = session_of(cluster, f"-c {option}=200ms")
        with pytest.raises(expected):
            read(waiter)
        waiter.close()
    waiter = session_of(cluster)
    threading.Timer(0.2, waiter.cancel).start()
    with pytest.raises(errors.QueryCanceled):
        read(waiter)
    waiter.rollback()
    threading.Timer(0.2, holders[0].commit).start()
    assert read(waiter) == 60
    for session in (waiter, *holders):
        session.close()


def test_who_keeps_others_waiting(cluster):
    """A session that waits for a connection while those who have them wait for its lock gives up, and they go on."""
    if settings.SIZE != "full":
        pytest.skip("takes 10 seconds")
    health = "SELECT status FROM orochi.health() WHERE \"check\" = 'node connections'"
    cluster.query("CREATE TABLE here AS SELECT 1 AS a")
    first, *holders = [session_of(cluster) for _ in range(BUDGET + 1)]
    with first.cursor() as cursor:
        cursor.execute("UPDATE here SET a = 1")
    for holder in holders:
        read(holder)
    caught = []

    def wait():
        try:
            read(first)
        except psycopg2.Error as error:
            caught.append(error.pgcode)
            first.rollback()

    def cross(holder):
        with holder.cursor() as cursor:
            cursor.execute("UPDATE here SET a = a + 1")
        holder.commit()

    threads = [threading.Thread(target=wait), *(threading.Thread(target=cross, args=(holder,)) for holder in holders)]
    for thread in threads:
        thread.start()
    process.wait_until(lambda: cluster.scalar(health) == "warn", PATIENCE, "a check tells of who waits")
    for thread in threads:
        thread.join()
    assert caught == ["53300"]
    assert cluster.scalar("SELECT a FROM here") == str(1 + BUDGET)
    assert cluster.scalar(health) == "ok"
    for session in (first, *holders):
        session.close()


@pytest.mark.slow
def test_each_message(interrupted):
    """Connections are cut, and servers killed, at each message between nodes: the transaction is there as a whole, or not at all."""
    print("seed", settings.SEED)
    servers = interrupted.servers
    actions = {
        "cut": lambda connection: connection.cut(),
        "kill who is asked": lambda _: servers[1].crash(),
        "kill who asks": lambda _: servers[0].crash(),
        "kill another": lambda _: servers[2].crash(),
    }
    # The second server reaches the first one without a proxy.
    messages = {asked: interrupted.commit(asked, "on", 0, None)[0] for asked in (1, 2)}
    rounds = [(asked, *others) for asked in messages for others in itertools.product(("on", "off"), range(1, messages[asked] + 1), actions)]
    random.Random(settings.SEED).shuffle(rounds)
    wanted = settings.size(6, len(rounds))
    done = 0
    for number, (asked, synchronous, message, action) in enumerate(rounds[:wanted]):
        # A commit may need fewer messages than the first one.
        done += interrupted.commit(asked, synchronous, message, actions[action])[1]
        interrupted.restart()
        if number % 5 == 4 and number + 1 < wanted:
            interrupted.compare()
    interrupted.compare()
    print(f"{messages[1]} messages; {done} of {wanted} commits interrupted, {len(interrupted.acknowledged)} acknowledged;",
          f"in doubt for {max(interrupted.doubts):.1f} s at most")
    assert done
