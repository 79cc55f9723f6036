"""setval, advisory locks and notifications span the nodes of a cluster, as they span the sessions of one server."""

import io
import select
import socket
from concurrent.futures import ThreadPoolExecutor

import psycopg2
import pytest

from harness import process, settings
from harness.cluster import Cluster
from harness.machines import Machines, frozen
from harness.session import ok, perform, perform_within

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension")

TIMEOUT = 120
LOCKS = "SELECT objid, mode FROM pg_locks WHERE locktype = 'advisory' AND objsubid <= 2 AND classid <= 1"
#: A row of `probe` runs `code` in a trigger on its node, and `at_commit` in a deferred trigger.
SCHEMA = """
CREATE TABLE probe (k int, code text, at_commit text, result text);
CREATE TABLE orders (k int, id serial, n bigint);
SELECT distribute(t) FROM unnest('{probe,orders}'::regclass[]) t;
CREATE FUNCTION evaluate() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN
    EXECUTE CASE tg_when WHEN 'BEFORE' THEN new.code ELSE new.at_commit END INTO new.result; RETURN new; END$$;
CREATE TRIGGER early BEFORE INSERT ON probe FOR EACH ROW WHEN (new.code <> '') EXECUTE FUNCTION evaluate();
CREATE CONSTRAINT TRIGGER late AFTER INSERT ON probe INITIALLY DEFERRED FOR EACH ROW WHEN (new.at_commit <> '') EXECUTE FUNCTION evaluate();
CREATE FUNCTION inlined(n bigint) RETURNS bigint LANGUAGE sql AS $$SELECT SETVAL('orders_id_seq', n)$$;
CREATE FUNCTION standard(n bigint) RETURNS bigint RETURN setval('orders_id_seq', n);
CREATE FUNCTION nested(n bigint) RETURNS bigint RETURN inlined(n);
CREATE FUNCTION in_from(n bigint) RETURNS SETOF bigint LANGUAGE sql STABLE AS $$SELECT setval('orders_id_seq', n)$$;
CREATE PROCEDURE ignore(n bigint) LANGUAGE sql AS '';
INSERT INTO orders (k) SELECT generate_series(1, 12);
"""


def start(installation):
    """Three nodes. The first server also has the database `plain`, with the same tables undistributed."""
    cluster = Cluster(installation, config={"statement_timeout": "120s", "deadlock_timeout": "100ms"})
    try:
        first = cluster.start().servers[0]
        first.query("CREATE DATABASE plain TEMPLATE template0")
        for database, body in (("postgres", "PERFORM orochi.create_distributed_table($1, ''k'', 3);"), ("plain", "")):
            first.psql(f"CREATE FUNCTION distribute(regclass) RETURNS void LANGUAGE plpgsql AS 'BEGIN {body} END'; {SCHEMA}", database)
        cluster.keys = {int(node): key for node, key in cluster.query("""SELECT node, min(k) FROM generate_series(1, 12) k, orochi.shards s
            WHERE s.table_name = 'probe'::regclass AND s.shard = orochi.get_shard_for_value('probe', k) GROUP BY node""")}
        yield cluster
        assert not cluster.disasters()
    finally:
        cluster.destroy()


@pytest.fixture(name="cluster", scope="module")
def shared_cluster(installation):
    yield from start(installation)


@pytest.fixture(name="connect")
def sessions(cluster):
    """Opens a session on a node, or on the plain database for node 0."""
    opened = []

    def connect(node):
        opened.append(cluster.connect(node) if node else cluster.servers[0].connect("plain"))
        return opened[-1]

    yield connect
    for session in opened:
        session.close()
    process.wait_until(lambda: not cluster.query(f"{LOCKS} AND granted"), TIMEOUT, "the locks of closed sessions are released")


@pytest.fixture(name="pool")
def threads():
    pool = ThreadPoolExecutor()
    yield pool
    pool.shutdown(wait=False)


def probe(cluster, code, *nodes, column="code"):
    keys = ", ".join(str(cluster.keys[node]) for node in nodes)
    return f"INSERT INTO probe (k, {column}) SELECT unnest(ARRAY[{keys}]), $code${code}$code$ RETURNING result"


def sqlstate(session, statement):
    error = perform(session, statement).error
    return error and error[0]


def test_setval_anywhere_in_a_statement(cluster, connect):
    nodes = [connect(node) for node in (1, 2, 3)]
    call = "setval('orders_id_seq', {n})"
    statements = [
        f"SELECT * FROM {call}", f"SELECT (SELECT {call})", f"WITH s AS (SELECT {call}) TABLE s", f"SELECT 1 UNION SELECT {call}", f"VALUES (1), ({call})",
        "SELECT WHERE setval('orders_id_seq', {n} + 1, false) > 0", f"SELECT {call} FROM orders WHERE k = 3",
        f"INSERT INTO orders VALUES (1, 0, {call})", f"UPDATE orders SET n = {call} WHERE k = 2", f"DELETE FROM orders WHERE id = 0 RETURNING {call}",
        "SELECT inlined({n})", "SELECT standard({n})", "SELECT nested({n})", "SELECT * FROM in_from({n})", f"CALL ignore({call})",
        f"DO $$DECLARE n bigint := {call}; BEGIN END$$", f"CREATE TEMP VIEW v AS SELECT {call}; TABLE v",
        *(probe(cluster, f"SELECT * FROM {call}", node) for node in (1, 2, 3)),
    ]
    for number, statement in enumerate(statements, 1):
        value = 1000 * number + 1
        ok(nodes[1], statement.format(n=value))
        drawn = {int(ok(node, "SELECT nextval('orders_id_seq')")[0][0]) for node in nodes}
        assert len(drawn) == 3 and value < min(drawn) and max(drawn) <= value + 64, statement


def test_setval_on_a_local_sequence(connect):
    script = "CREATE TEMP SEQUENCE s; SELECT *, currval('s'), nextval('s'), setval('s', 3, false), nextval('s'), setval('s', NULL) FROM setval('s', 7)"
    assert ok(connect(2), script) == ok(connect(0), script)


def test_calls_outside_queries_are_refused(connect):
    session, plain = connect(2), connect(0)
    for statement in ("PREPARE p(bigint) AS SELECT $1; EXECUTE p(setval('orders_id_seq', 5))",
                      "CREATE TEMP TABLE t (n int CHECK (setval('orders_id_seq', n) > 0)); INSERT INTO t VALUES (5)",
                      "PREPARE q(bool) AS SELECT $1; EXECUTE q(pg_try_advisory_xact_lock(1))"):
        assert (sqlstate(session, statement), sqlstate(plain, statement)) == ("0A000", None)


def test_revoked_functions_stay_revoked(connect):
    session = connect(2)
    for signature, call in (("setval(regclass, bigint, boolean)", "setval('orders_id_seq', 1, true)"),
                            ("setval(regclass, bigint)", "setval('orders_id_seq', 1)"), ("pg_notify(text, text)", "pg_notify('c', '')"),
                            ("pg_advisory_lock(int, int)", "pg_advisory_lock(1, 2)")):
        ok(session, f"""BEGIN; SET LOCAL orochi.enable_ddl_propagation = off; REVOKE EXECUTE ON FUNCTION {signature} FROM PUBLIC;
            SET LOCAL ROLE pg_write_all_data""")
        assert perform(session, f"SELECT {call}").error == ("42501", None, f"permission denied for function {call.split('(', maxsplit=1)[0]}")
        ok(session, "ROLLBACK")


def is_free(session, key):
    return ok(session, f"SELECT pg_try_advisory_xact_lock({key})") == [("t",)]


def await_waiter(cluster, node=1):
    process.wait_until(lambda: cluster.query(f"{LOCKS} AND NOT granted", node=node), TIMEOUT, "a session waits")


def lock_script(cluster):
    """Statements of the holder. After each, another session tests the keys in both modes."""
    for key in ("-1", "1, 2"):
        for mode in ("", "_shared"):
            lock, unlock = f"SELECT pg_advisory_lock{mode}({key})", f"SELECT pg_advisory_unlock{mode}({key})"
            xact = f"SELECT pg_advisory_xact_lock{mode}({key})"
            yield from (lock, lock.replace("pg_", "pg_try_"), unlock, unlock, unlock, xact)
            yield from ("BEGIN", xact.replace("pg_", "pg_try_"), lock, unlock, unlock, "COMMIT")
    lock, xact = "SELECT pg_advisory_lock(-1)", "SELECT pg_advisory_xact_lock(1, 2)"
    yield from ("BEGIN", "SAVEPOINT a", lock, xact, "ROLLBACK TO a", "SAVEPOINT b", xact, "RELEASE b", "SAVEPOINT c", xact, "ROLLBACK TO c",
                "SELECT pg_advisory_unlock_all()", lock, "SELECT 1 / 0", "ROLLBACK", "BEGIN", "DISCARD ALL", "ROLLBACK", "DISCARD ALL")
    yield from (lock, "SELECT pg_advisory_lock_shared(-1)", "SELECT pg_advisory_unlock(-1)", "SELECT pg_advisory_lock(NULL), pg_advisory_unlock_all()")
    yield from ("BEGIN", xact, probe(cluster, xact, 1, 2, 3), probe(cluster, "SELECT pg_try_advisory_lock(-1)", 3), "COMMIT",
                probe(cluster, "SELECT pg_advisory_unlock(-1)", 1, 3), lock)
    yield from (probe(cluster, "SELECT pg_advisory_xact_lock(-1)", *nodes, column="at_commit") for nodes in ((3,), (1, 2, 3)))
    yield "SELECT pg_advisory_unlock_all()"


@pytest.mark.slow(unless="nodes1")
@pytest.mark.parametrize("nodes", [(2, 3), (1, 2), (3, 1)])
def test_advisory_locks_match_one_server(cluster, connect, nodes):
    attempts = ", ".join(f"pg_try_advisory_xact_lock{mode}({key})" for mode in ("_shared", "") for key in ("-1", "1, 2"))

    def observe(holder, other, statement):
        outcome = perform(holder, statement)
        own = None if holder.info.transaction_status == psycopg2.extensions.TRANSACTION_STATUS_INERROR else ok(
            holder, "SELECT classid, objid, objsubid, mode FROM pg_locks WHERE locktype = 'advisory' AND objsubid <= 2 AND pid = pg_backend_pid()")
        return outcome.error, sorted(outcome.rows or [], key=str), outcome.notices, sorted(own or []), ok(other, f"SELECT {attempts}")

    distributed, plain = [connect(node) for node in nodes], [connect(0), connect(0)]
    for number, statement in enumerate(lock_script(cluster)):
        assert observe(*distributed, statement) == observe(*plain, statement), f"{number}: {statement}"


@pytest.mark.slow
def test_advisory_locks_in_distributed_statements(connect):
    lock = "pg_try_advisory_xact_lock"
    statements = [
        f"SELECT k FROM queue WHERE k < 4 AND {lock}(k)", f"SELECT {lock}(k) FROM (SELECT k FROM queue ORDER BY k LIMIT 2 FOR UPDATE) q",
        f"SELECT count(*) FILTER (WHERE {lock}(k)), count(pg_advisory_xact_lock_shared(k)::text) FROM queue",
        f"UPDATE queue SET n = 1 WHERE k = 2 AND {lock}(k) RETURNING pg_advisory_xact_lock(n), pg_notify('q', '')",
        f"DELETE FROM queue WHERE {lock}(k) RETURNING k", f"INSERT INTO queue VALUES (20, {lock}(20)::int) RETURNING {lock}(k + n)",
        f"MERGE INTO queue q USING (VALUES (1), (2)) s (k) ON q.k = s.k WHEN MATCHED THEN UPDATE SET n = {lock}(s.k)::int",
        f"CREATE POLICY p ON queue USING ({lock}(k)); ALTER TABLE queue ENABLE ROW LEVEL SECURITY; SET LOCAL ROLE pg_read_all_data; TABLE queue",
    ]

    def observe(session):
        ok(session, "CREATE TABLE queue (k int PRIMARY KEY, n int); SELECT distribute('queue'); INSERT INTO queue SELECT generate_series(1, 6)")
        for statement in [*statements, None]:
            ok(session, "BEGIN")
            if statement:
                yield statement, sorted(ok(session, statement) or [], key=str)
            else:
                session.cursor().copy_expert("COPY probe (k, code) FROM STDIN", io.StringIO("".join(f"{k}\tSELECT {lock}({k})\n" for k in range(12))))
            yield statement, sorted(ok(session, f"{LOCKS} AND pid = pg_backend_pid()"))
            ok(session, "ROLLBACK")

    assert list(observe(connect(2))) == list(observe(connect(0)))


@pytest.mark.slow
def test_interrupted_waits_keep_other_locks(cluster, connect, pool):
    holder, waiter, other = connect(3), connect(2), connect(1)
    ok(holder, "SELECT pg_advisory_lock(1)")
    ok(waiter, "SELECT pg_advisory_lock(2)")
    wait = "SELECT pg_advisory_lock(1)"
    assert sqlstate(waiter, f"SET LOCAL lock_timeout = 20; {wait}") == "55P03"
    assert perform_within(waiter, 50, wait).error[0] == "57014"
    caught = "DO $$BEGIN SET LOCAL lock_timeout = 20; PERFORM pg_advisory_lock(1); EXCEPTION WHEN lock_not_available THEN END$$; SELECT 'caught'"
    assert ok(waiter, probe(cluster, caught, 3)) == [("caught",)]
    for statement in (wait, probe(cluster, wait, 3), probe(cluster, wait, 3, column="at_commit")):
        outcome = pool.submit(sqlstate, waiter, statement)
        await_waiter(cluster)
        waiter.cancel()
        assert outcome.result(TIMEOUT) == "57014"
    assert not is_free(other, 2)
    assert ok(waiter, f"{LOCKS} AND pid = pg_backend_pid()") == [("2", "ExclusiveLock")]
    outcome = pool.submit(sqlstate, waiter, wait)
    await_waiter(cluster)
    holder.close()
    assert outcome.result(TIMEOUT) is None
    assert ok(waiter, "SELECT pg_advisory_unlock(1)") == [("t",)] and is_free(other, 1)


@pytest.mark.slow
def test_next_holder_sees_all_nodes_committed(cluster, connect, pool):
    def increment(session):
        for _ in range(5):
            ok(session, "SET orochi.consistent_reads = off; BEGIN; SELECT pg_advisory_xact_lock(7)")
            (value,), = ok(session, "SELECT DISTINCT n FROM orders WHERE id = -1")
            ok(session, f"UPDATE orders SET n = {value} + 1 WHERE id = -1; COMMIT")

    cluster.query("INSERT INTO orders SELECT unnest(%s::int[]), -1, 0", (list(cluster.keys.values()),))
    list(pool.map(increment, [connect(node) for node in (1, 2, 2, 3)], timeout=TIMEOUT))
    assert cluster.query("SELECT n FROM orders WHERE id = -1") == [("20",)] * 3


@pytest.mark.parametrize("other", ["SELECT pg_advisory_xact_lock(2)", "UPDATE orders SET n = n WHERE k = {}"])
def test_deadlock(cluster, connect, pool, other):
    first, second = connect(2), connect(3)
    statements = ("SELECT pg_advisory_xact_lock(1)", other.format(cluster.keys[3]))
    ok(first, f"BEGIN; {statements[0]}")
    ok(second, f"BEGIN; {statements[1]}")
    outcomes = pool.map(sqlstate, (first, second), reversed(statements), timeout=TIMEOUT)
    assert set(outcomes) == {None, "40P01"}


def test_node_local_locks(cluster, connect):
    holder, local, elsewhere = connect(2), connect(2), connect(3)
    ok(holder, "SET orochi.advisory_lock_scope = node; SELECT pg_advisory_lock(1); RESET ALL; SELECT pg_advisory_lock(2), pg_advisory_lock(1869770344, 9)")
    assert [is_free(session, 1) for session in (local, elsewhere)] == [False, True]
    assert is_free(elsewhere, "1869770344, 9") and is_free(connect(0), 2)
    assert ok(holder, "SELECT pg_advisory_unlock(1)") == [("t",)] and is_free(local, 1)
    assert sqlstate(local, "BEGIN; SELECT pg_advisory_xact_lock(3); PREPARE TRANSACTION 'p'") == "0A000"
    assert is_free(elsewhere, 3) and not cluster.query("TABLE pg_prepared_xacts", node=2)


@pytest.mark.parametrize("key", ["12340078987004321", "hashtext('pg_backup')"], ids=["pgBackRest", "WAL-G"])
def test_backup_tools_lock_one_server(connect, key):
    sessions = [connect(node) for node in (1, 2, 3, 2)]
    assert [ok(session, f"SELECT pg_try_advisory_lock({key})")[0][0] for session in sessions] == ["t", "t", "t", "f"]


def await_end(cluster, node, pid):
    process.wait_until(lambda: not cluster.query(f"SELECT FROM pg_stat_activity WHERE pid = {pid}", node=node), TIMEOUT, "the session ends")


def test_idle_holder_ends_with_its_lock_connection(cluster, connect):
    holder, former = connect(2), connect(2)
    ok(former, "SELECT pg_advisory_xact_lock(1)")
    ok(holder, "SELECT pg_advisory_lock(1)")
    pid = holder.get_backend_pid()
    cluster.query("SELECT pg_terminate_backend(pid, 60000) FROM pg_stat_activity WHERE query LIKE '%%\"Request\"%%' AND pid <> pg_backend_pid()")
    await_end(cluster, 2, pid)
    assert is_free(former, 1)


def heard(listener, last="end"):
    """The payloads before `last`."""
    def has_ended():
        select.select([listener], [], [], 0.1)
        listener.poll()
        return any(each.payload == last for each in listener.notifies)

    process.wait_until(has_ended, TIMEOUT, f"notification {last}")
    payloads = [each.payload for each in listener.notifies]
    del listener.notifies[:payloads.index(last) + 1]
    return payloads[:payloads.index(last)]


def await_empty_outbox(cluster, node):
    process.wait_until(lambda: not cluster.query("TABLE orochi_internal.notification_outbox", node=node), TIMEOUT, "the outbox is empty")


@pytest.mark.parametrize("node", [1, 2])
def test_notifications_match_one_server(cluster, connect, node):
    script = [
        "NOTIFY c", "NOTIFY c", "NOTIFY c; NOTIFY c", "NOTIFY other, 'unheard'", """SELECT pg_notify('c', ' é"\\ '), pg_notify('c', NULL)""",
        "BEGIN; NOTIFY c, 'rolled back'; ROLLBACK", "BEGIN READ ONLY; NOTIFY c, 'read only'; COMMIT", "SELECT pg_notify('c', repeat('x', 8000))",
        "BEGIN; NOTIFY c, 'a'; SAVEPOINT s; NOTIFY c, 'b'; NOTIFY c, 'a'; NOTIFY c, 'undone'; ROLLBACK TO s; NOTIFY c, 'c'; NOTIFY c, 'b'; RELEASE s; COMMIT",
        "SELECT pg_notify('c', repeat(i || ' ', 100)) FROM generate_series(1, 150) i", probe(cluster, "SELECT pg_notify('c', 'trigger')", 1, 2, 3),
        probe(cluster, "SELECT pg_notify('c', 'deferred')", 3, column="at_commit"),
        "NOTIFY c, 'failed'; " + probe(cluster, "SELECT 1 / 0", 3, column="at_commit"),
        "NOTIFY c, 'end'",
    ]
    listeners = [connect(each) for each in (0, 1, 2, 3)]
    for listener in listeners:
        ok(listener, "BEGIN; LISTEN c; LISTEN d; UNLISTEN d; COMMIT; BEGIN; UNLISTEN c; ROLLBACK")
    distributed, plain = connect(node), connect(0)
    assert [sqlstate(distributed, statement) for statement in script] == [sqlstate(plain, statement) for statement in script]
    expected, *got = map(heard, listeners)
    assert len(expected) > 150 and got == [expected] * 3


@pytest.mark.slow
def test_rows_are_visible_when_a_notification_arrives(cluster, connect, pool):
    def send(session, first):
        for number in range(first, first + 10):
            ok(session, f"INSERT INTO orders VALUES ({cluster.keys[1]}, -2, {number}), ({cluster.keys[3]}, -2, {number}); NOTIFY c, '{number}'")

    def receive(listener, reader):
        numbers = []
        while len(numbers) < 20:
            assert select.select([listener], [], [], TIMEOUT)[0]
            listener.poll()
            while listener.notifies:
                numbers.append(int(listener.notifies.pop(0).payload))
                assert len(ok(reader, f"SET orochi.consistent_reads = off; SELECT FROM orders WHERE id = -2 AND n = {numbers[-1]}")) == 2
        return sorted(numbers, key=lambda number: number // 10)

    listeners = [connect(2), connect(3)]
    for listener in listeners:
        ok(listener, "LISTEN c")
    received = [pool.submit(receive, listener, connect(1)) for listener in listeners]
    list(pool.map(send, [connect(2), connect(2)], (0, 10), timeout=TIMEOUT))
    assert [each.result(TIMEOUT) for each in received] == [list(range(20))] * 2


@pytest.mark.slow
def test_notify_writes_only_for_remote_listeners(cluster, connect):
    sender, local, remote = connect(3), connect(3), connect(2)

    def writes_outbox():
        ok(sender, "NOTIFY quiet; SELECT pg_stat_force_next_flush()")
        count = "SELECT n_tup_ins FROM pg_stat_all_tables WHERE relname = 'notification_outbox'"
        before = ok(sender, count)
        ok(sender, "NOTIFY quiet; SELECT pg_stat_force_next_flush()")
        return ok(sender, count) != before

    ok(local, "LISTEN quiet")
    process.wait_until(lambda: not writes_outbox(), TIMEOUT, "no node is subscribed")
    await_empty_outbox(cluster, 3)
    ok(remote, "LISTEN quiet")
    ok(sender, "SET orochi.notify_scope = node; NOTIFY quiet, 'local'; RESET ALL; NOTIFY quiet, 'end'")
    assert heard(remote) == [] and heard(local)[-1] == "local" and writes_outbox()
    ok(remote, "DISCARD ALL")
    process.wait_until(lambda: not writes_outbox(), TIMEOUT, "the subscription ends")


@pytest.mark.slow
def test_repeated_delivery_is_heard_once(cluster, connect):
    sender, listener, admin = connect(1), connect(2), connect(1)
    ok(listener, "LISTEN c")
    ok(admin, """SET orochi.enable_ddl_propagation = off; CREATE SEQUENCE attempts;
        CREATE FUNCTION fail_once() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM 1 / (nextval(''public.attempts'') - 1); RETURN old; END'""")
    await_empty_outbox(cluster, 1)
    ok(admin, "CREATE TRIGGER fail BEFORE DELETE ON orochi_internal.notification_outbox FOR EACH ROW WHEN (old.node = 2) EXECUTE FUNCTION fail_once()")
    ok(sender, "NOTIFY c, 'once'")
    await_empty_outbox(cluster, 1)
    ok(sender, "NOTIFY c, 'end'")
    assert heard(listener) == ["once"] and int(ok(admin, "SELECT last_value FROM attempts")[0][0]) > 1
    ok(admin, "DROP FUNCTION fail_once CASCADE")


@pytest.fixture(name="own")
def private_cluster(installation):
    yield from start(installation)


@pytest.mark.slow
def test_lock_node_crashes(own):
    holder, other = own.connect(2), own.connect(3)
    ok(holder, "SELECT pg_advisory_lock(1)")
    pid = holder.get_backend_pid()
    own.servers[0].crash()
    await_end(own, 2, pid)
    assert sqlstate(other, "SELECT pg_try_advisory_lock(1)") == "08006"
    own.servers[0].start()
    assert is_free(other, 1)
    assert own.scalar("SELECT clock_timestamp() - pg_postmaster_start_time() >= '6 s'"), "grants are delayed"


@pytest.mark.slow
def test_lock_node_is_removed(installation):
    cluster = Cluster(installation)
    try:
        holder = cluster.start().connect(3)
        ok(holder, "SELECT pg_advisory_lock(1)")
        pid = holder.get_backend_pid()
        cluster.query("SELECT orochi.remove_node(1)", node=2)
        await_end(cluster, 3, pid)
        holder = cluster.connect(3)
        ok(holder, "SELECT pg_advisory_lock(1)")
        assert not is_free(cluster.connect(2), 1)
    finally:
        cluster.destroy()


@pytest.mark.slow
def test_notifications_survive_a_crash_of_the_sender(own):
    listener, blocker = own.connect(2), own.connect(2)
    ok(listener, "LISTEN c")
    ok(blocker, "BEGIN; LOCK orochi_internal.notification_receipt")
    own.query("NOTIFY c, 'before'", node=3)
    own.servers[2].crash()
    ok(blocker, "COMMIT")
    late = own.connect(1)
    ok(late, "LISTEN d")
    own.servers[2].start()
    await_empty_outbox(own, 3)
    own.query("NOTIFY c, 'end'; NOTIFY d, 'end'", node=3)
    assert (heard(listener), heard(late)) == (["before"], [])


@pytest.mark.slow
def test_sessions_from_before_the_cluster(installation):
    cluster = Cluster(installation, size=2)
    try:
        for server in cluster.servers:
            server.init().start().query("CREATE EXTENSION orochi")
        early = cluster.connect(1)
        ok(early, "LISTEN c; SELECT pg_advisory_lock(1); PREPARE tell AS SELECT pg_notify('d', 'end'); EXECUTE tell")
        cluster.query("SELECT orochi.add_node('127.0.0.1', %s)", (cluster.servers[1].port,))
        other = cluster.connect(2)
        ok(other, "LISTEN d; NOTIFY c, 'end'")
        assert heard(early) == [] and not is_free(other, 1)
        ok(early, "EXECUTE tell")
        assert heard(other) == []
    finally:
        cluster.destroy()


@pytest.mark.slow
@pytest.mark.once
def test_holder_ends_before_a_promoted_lock_node_grants(installation):
    with Machines(installation, config={"orochi.failback_delay": -1}) as machines:
        machines.add_standbys()
        _, second, third = machines.primaries
        holder, other, cut_off = second.connect(), third.connect(), machines.primaries[0].connect()
        ok(holder, "SELECT pg_advisory_lock(1)")
        ok(cut_off, "SELECT pg_advisory_lock(2)")
        pid = holder.get_backend_pid()
        with machines.partition(1):
            process.wait_until(lambda: perform(other, "SELECT pg_try_advisory_lock(1)").rows == [("t",)], TIMEOUT, "the standby grants the lock")
            assert not second.query(f"SELECT FROM pg_stat_activity WHERE pid = {pid}")
            with pytest.raises(psycopg2.OperationalError):
                cut_off.cursor().execute("SELECT")
            promoted = machines.servers[3].connect()
            ok(promoted, "LISTEN c")
            ok(other, "NOTIFY c, 'end'")
            assert heard(promoted) == []


@pytest.mark.slow
@pytest.mark.once
def test_holder_ends_when_it_cannot_hear_of_a_failover(installation):
    """The frozen lock node keeps its connections open, and the holder's node has no majority."""
    with Machines(installation, config={"orochi.failback_delay": -1}) as machines:
        machines.add_standbys()
        second = machines.primaries[1]
        holder = second.connect()
        ok(holder, "SELECT pg_advisory_lock(1)")
        pid = holder.get_backend_pid()
        with frozen(*(server for server in machines.servers if server is not second)):
            process.wait_until(lambda: not process.alive(pid), TIMEOUT, "the holder is terminated")


@pytest.mark.slow
def test_listen_needs_the_nodes_that_may_be_running(own):
    listener = own.connect(1)
    own.servers[2].stop()
    with socket.create_server(("127.0.0.1", own.servers[2].port)):
        assert sqlstate(listener, "LISTEN c") == "08006"
    ok(listener, "LISTEN c")
    own.servers[2].start()
    own.query("NOTIFY c, 'end'", node=3)
    assert heard(listener) == []


@pytest.mark.slow
def test_notifications_for_an_unreachable_node_are_never_dropped(own):
    if own.servers[0].installation.major < 17:
        pytest.skip("the size of the queue is fixed before PostgreSQL 17")
    own.servers[0].configure({"max_notify_queue_pages": 64})
    sender = own.servers[0].restart().connect()
    own.servers[2].stop()
    ok(sender, "NOTIFY c, 'first'")
    ok(sender, "UPDATE orochi_internal.notification_outbox SET created_at = created_at - interval '1 day'")
    flood = "SELECT pg_notify('c', md5(random()::text)) FROM generate_series(1, 5000)"
    process.wait_until(lambda: sqlstate(sender, flood) == "54000", TIMEOUT, "the outbox is full", 0.2)
    assert ok(sender, "SELECT count(*) FROM orochi_internal.notification_outbox WHERE node = 3 AND notifications ~ 'first'") == [("1",)]
    own.servers[2].start()
    process.wait_until(lambda: perform(sender, "NOTIFY c").error is None, TIMEOUT, "the outbox takes notifications again", 0.2)


@pytest.mark.slow
def test_before_the_upgrade_is_finalized(installation):
    """Node 2 has only the SQL functions of version 0.3.0."""
    cluster = Cluster(installation, size=2)
    try:
        for server in cluster.servers:
            server.init().start().query("CREATE EXTENSION orochi; UPDATE pg_extension SET extversion = '0.3.0' WHERE extname = 'orochi'")
        new = "SELECT oid::regprocedure FROM pg_proc WHERE proname ~ '^redirected_|^local_setval$'"
        for function, in cluster.query(new, node=2):
            cluster.query(f"ALTER EXTENSION orochi DROP FUNCTION {function}; DROP FUNCTION {function}", node=2)
        cluster.query("SELECT orochi.add_node('127.0.0.1', %s)", (cluster.servers[1].port,))
        cluster.query("CREATE TABLE t (k int, id serial); SELECT orochi.create_distributed_table('t', 'k', 2)")
        nodes = [cluster.connect(1), cluster.connect(2)]
        for session, value in zip(nodes, (1000, 2000), strict=True):
            ok(session, f"LISTEN c; SELECT pg_notify('c', 'end') FROM setval('t_id_seq', {value})")
            drawn = {int(ok(each, "SELECT nextval('t_id_seq')")[0][0]) for each in nodes}
            assert len(drawn) == 2 and min(drawn) > value
            assert ok(session, "SELECT pg_try_advisory_lock(1)") == [("t",)]
            assert heard(session) == [] and not ok(session, "TABLE orochi_internal.notification_outbox")
    finally:
        cluster.destroy()
