"""DDL takes its locks on all nodes like on one server: it waits for older transactions, newer ones wait for it, and nobody deadlocks."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from harness import process, settings
from harness.cluster import Cluster
from harness.machines import Machines
from harness.session import ok, perform

pytestmark = [pytest.mark.slow, pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension")]
TIMEOUT = 60

SCHEMA = """
DROP SCHEMA IF EXISTS app CASCADE; CREATE SCHEMA app; GRANT USAGE ON SCHEMA app TO clerk;
CREATE TYPE mood AS ENUM ('good'); CREATE DOMAIN amount AS int;
CREATE TABLE t (k int PRIMARY KEY, v int, m mood, a amount, id serial); CREATE INDEX t_v ON t (v);
CREATE TABLE u (k int PRIMARY KEY, v int); CREATE TABLE child (k int CONSTRAINT link REFERENCES t, v int);
CREATE TABLE r (k int PRIMARY KEY, v int); CREATE TABLE s (k int PRIMARY KEY, v int);
CREATE TABLE p (k int, v int) PARTITION BY RANGE (v); CREATE TABLE p1 PARTITION OF p FOR VALUES FROM (0) TO (100);
CREATE TABLE h (k int, v int NOT NULL); SELECT orochi.create_hypertable('h', 'v', chunk_time_interval => 10);
SELECT orochi.create_distributed_table(name::regclass, 'k', 3) FROM unnest('{t,u,child,p,h}'::text[]) name;
SELECT orochi.create_reference_table('r'), orochi.create_distributed_table('s', NULL);
CREATE VIEW w AS SELECT k, v FROM u; CREATE POLICY everyone ON t USING (true);
CREATE FUNCTION keep() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN new; END';
CREATE TRIGGER kept BEFORE INSERT ON t FOR EACH ROW EXECUTE FUNCTION keep();
""" + "".join(f"INSERT INTO {table} (k, v) SELECT i, i FROM generate_series(1, 12) i;" for table in ("t", "u", "r", "s", "p", "h"))

GATES = "SELECT count(*) FROM pg_stat_activity WHERE backend_type = 'orochi lock gate'"
CLOSED_GATES = f"{GATES} AND wait_event_type = 'Lock'"


@pytest.fixture(name="cluster", scope="module")
def cluster_fixture(installation):
    with Cluster(installation) as cluster:
        cluster.start().query("CREATE ROLE clerk LOGIN")
        yield cluster


class Sessions:
    def __init__(self, cluster, pool):
        self.cluster, self.pool, self.opened = cluster, pool, []

    def on(self, node, script=None, **options):
        session = self.cluster.connect(node, options={"search_path": "app", "statement_timeout": f"{TIMEOUT}s"}, **options)
        self.opened.append(session)
        if script:
            ok(session, script)
        return session

    def count_on_nodes(self, query):
        return [int(self.cluster.scalar(query, node=node)) for node in (1, 2, 3)]

    def start_ddl(self, session, statement):
        """Returns its future once it waits, with closed gates on all nodes."""
        self.await_open_gates()
        future = self.pool.submit(perform, session, statement)
        process.wait_until(lambda: future.done() or all(self.count_on_nodes(CLOSED_GATES)), TIMEOUT, "the gates close")
        assert not future.done(), future.result()
        return future

    def start_blocked(self, session, statement):
        """Returns its future once it waits for a lock on any node."""
        waiters = "SELECT count(*) FROM pg_locks JOIN pg_stat_activity USING (pid) WHERE NOT granted AND backend_type = 'client backend'"
        before = sum(self.count_on_nodes(waiters))
        future = self.pool.submit(perform, session, statement)
        process.wait_until(lambda: future.done() or sum(self.count_on_nodes(waiters)) > before, TIMEOUT, "the statement waits")
        assert not future.done(), future.result()
        return future

    def await_open_gates(self):
        process.wait_until(lambda: not any(self.count_on_nodes(GATES)), TIMEOUT, "the gates' workers exit")

    def key_on(self, node):
        """A key whose rows in the distributed tables are on this node."""
        shard = self.cluster.scalar("SELECT shard FROM orochi.shards WHERE table_name = 'app.u'::regclass AND node = %s", (node,))
        return self.cluster.scalar(f"SELECT min(k) FROM _app_parts.u_shard_{shard}", node=node)


@pytest.fixture(name="sessions")
def sessions_fixture(cluster):
    with ThreadPoolExecutor(12) as pool:
        sessions = Sessions(cluster, pool)
        try:
            sessions.on(2, SCHEMA)
            yield sessions
        finally:
            for session in sessions.opened:
                session.cancel()
            for session in sessions.opened:
                session.close()


def error_of(future):
    error = future.result().error
    return error and error[0]


def hold(table):
    """Begins a transaction that has the table's lock on its coordinator."""
    return f"BEGIN; EXPLAIN DELETE FROM {table} WHERE false"


@pytest.mark.gate
def test_older_transaction_finishes_and_newer_one_waits(sessions):
    older = sessions.on(2, hold("t"))
    ddl = sessions.start_ddl(sessions.on(1), "ALTER TABLE t ADD added int DEFAULT 7")
    newer = [sessions.start_blocked(sessions.on(node), "SELECT sum(added) FROM t") for node in (1, 2, 3)]
    ok(older, "UPDATE t SET v = 0")
    assert not any(future.done() for future in (ddl, *newer))
    ok(older, "COMMIT")
    assert [error_of(ddl), *(future.result().rows for future in newer)] == [None, *[[("84",)]] * 3]
    sessions.await_open_gates()


STATEMENTS = [
    *[(table, f"ALTER TABLE {table} ADD added int") for table in ("r", "s", "p", "h")],
    ("p1", "ALTER TABLE p ADD added int"),
    ("t", "ALTER TABLE t ALTER v TYPE bigint"),
    ("t", "ALTER TABLE t RENAME v TO renamed"),
    ("t", "ALTER TABLE t RENAME TO renamed"),
    ("t", "DO 'BEGIN ALTER TABLE t ALTER v SET NOT NULL; END'"),
    ("t", "BEGIN; SAVEPOINT a; LOCK TABLE t IN SHARE MODE; COMMIT"),
    ("t", "BEGIN ISOLATION LEVEL REPEATABLE READ; LOCK TABLE t IN EXCLUSIVE MODE; COMMIT"),
    ("t", "CREATE INDEX ON t (m)"),
    ("t", "CREATE INDEX CONCURRENTLY ON t (m)"),
    ("h", "CREATE INDEX CONCURRENTLY ON h (k)"),
    ("t", "DROP INDEX t_v"),
    ("t", "CREATE TRIGGER again BEFORE UPDATE ON t FOR EACH ROW EXECUTE FUNCTION keep()"),
    ("t", "DROP TRIGGER kept ON t"),
    ("t", "CREATE POLICY nobody ON t USING (false)"),
    ("t", "ALTER POLICY everyone ON t USING (v > 0)"),
    ("t", "DROP POLICY everyone ON t"),
    ("t", "ALTER TABLE u ADD FOREIGN KEY (k) REFERENCES t"),
    ("r", "ALTER TABLE u ADD code int REFERENCES r"),
    ("t", "ALTER TABLE child DROP CONSTRAINT link"),
    ("t", "DROP TABLE child"),
    ("child", "DROP TABLE t CASCADE"),
    ("child", "TRUNCATE t CASCADE"),
    ("h", "TRUNCATE u, r, s, p, h"),
    ("t", "DROP TYPE mood CASCADE"),
    ("t", "DROP FUNCTION keep CASCADE"),
    ("t", "ALTER DOMAIN amount ADD CHECK (value > 0)"),
    ("w", "CREATE OR REPLACE VIEW w AS SELECT k, v, 1 AS one FROM u"),
    ("w", "DROP VIEW w"),
    ("p", "CREATE TABLE p2 PARTITION OF p FOR VALUES FROM (100) TO (200)"),
    ("p", "ALTER TABLE p DETACH PARTITION p1"),
    ("p", "DROP TABLE p1"),
    ("r", "REINDEX TABLE r"),
    ("r", "CLUSTER r USING r_pkey"),
    ("t", "CREATE TABLE n (k int REFERENCES t); SELECT orochi.create_distributed_table('n', 'k', colocate_with => 't')"),
    ("r", "SET LOCAL orochi.default_table_type = single_shard; CREATE TABLE n (k int REFERENCES r)"),
    ("s", "SELECT orochi.undistribute_table('s')"),
    ("h", "SELECT orochi.drop_chunks('h', older_than => 10)"),
]


@pytest.mark.parametrize(("table", "statement"), STATEMENTS)
def test_statement_lets_a_writer_reach_other_nodes(sessions, table, statement):
    writer = sessions.on(3, hold(table))
    ddl = sessions.start_ddl(sessions.on(2), statement)
    ok(writer, f"UPDATE {table} SET v = v; COMMIT")
    assert error_of(ddl) is None


def test_transaction_that_blocks_a_holder_is_admitted(sessions):
    """The holder of the table waits for a row of a transaction that has yet to use the table."""
    holder, blocker = sessions.on(2, hold("t")), sessions.on(3, "BEGIN; UPDATE u SET v = 0")
    ddl = sessions.start_ddl(sessions.on(1), "ALTER TABLE t ADD added int")
    update = sessions.start_blocked(holder, "UPDATE u SET v = 1; COMMIT")
    ok(blocker, "UPDATE t SET v = 0; COMMIT")
    assert [error_of(update), error_of(ddl)] == [None, None]


@pytest.mark.gate
def test_timeouts_and_cancellation_open_the_gates(sessions):
    holder, migration = sessions.on(2, hold("t")), sessions.on(1)
    for setting, code in (("lock_timeout", "55P03"), ("statement_timeout", "57014")):
        assert perform(migration, f"SET LOCAL {setting} = '300ms'; ALTER TABLE t ADD added int").error[0] == code
    ok(migration, "BEGIN; ALTER TABLE u ADD added int; SAVEPOINT before")
    ddl = sessions.start_ddl(migration, "ALTER TABLE t ADD added int")
    reader = sessions.start_blocked(sessions.on(3), "SELECT count(*) FROM t")
    migration.cancel()
    assert [error_of(ddl), reader.result().rows] == ["57014", [("12",)]]
    ok(holder, "COMMIT")
    ok(migration, "ROLLBACK TO before; ALTER TABLE t ADD added int; COMMIT")
    assert ok(holder, "SELECT count(t.added), count(u.added) FROM t, u") == [("0", "0")]


def test_lock_timeout_covers_the_wait_for_another_migration(sessions):
    sessions.on(3, hold("t"))
    sessions.start_ddl(sessions.on(1), "ALTER TABLE t ADD first int")
    second = sessions.on(2, "SET lock_timeout = '200ms'")
    assert [perform(second, statement).error[0] for statement in ("ALTER TABLE t ADD second int", "DO 'BEGIN LOCK TABLE t; END'")] == ["55P03"] * 2
    assert ok(second, "SHOW lock_timeout") == [("200ms",)]


def test_terminated_session_and_gate(sessions):
    sessions.on(2, hold("t"))
    migration = sessions.on(1)
    ddl = sessions.start_ddl(migration, "ALTER TABLE t ADD added int")
    gate = "SELECT pid FROM pg_stat_activity WHERE backend_type = 'orochi lock gate'"
    first = sessions.cluster.query(gate, node=3)
    sessions.cluster.query(f"SELECT pg_terminate_backend(pid) FROM ({gate}) gate", node=3)
    process.wait_until(lambda: sessions.cluster.query(gate, node=3) not in ([], first), TIMEOUT, "another gate closes")
    sessions.cluster.query("SELECT pg_terminate_backend(%s)", (migration.info.backend_pid,))
    assert ddl.exception() or ddl.result().error
    sessions.opened.remove(migration)
    sessions.await_open_gates()


@pytest.mark.parametrize("table", ["u", "r", "s", "h"])
def test_statements_that_wait_for_a_rewrite_see_all_rows(sessions, table):
    holder = sessions.on(2, hold(table))
    ddl = sessions.start_ddl(sessions.on(1), f"ALTER TABLE {table} ADD added float DEFAULT random()")
    readers = [sessions.start_blocked(sessions.on(node), f"SELECT count(added) FROM {table}") for node in (1, 2, 3)]
    ok(holder, "COMMIT")
    assert [error_of(ddl), *(reader.result().rows for reader in readers)] == [None, *[[("12",)]] * 3]


def test_holder_that_waits_for_connections(installation):
    """Newer transactions have all of its node's connections, and wait for the DDL."""
    with Cluster(installation, config={"orochi.max_node_connections": "2"}) as cluster, ThreadPoolExecutor(3) as pool:
        sessions = Sessions(cluster.start(), pool)
        migration = sessions.on(1, """CREATE SCHEMA app; CREATE TABLE t (k int); CREATE TABLE u (k int);
            SELECT orochi.create_distributed_table('t', 'k', 3), orochi.create_distributed_table('u', 'k', 3)""")
        holder = sessions.on(2, hold("t"))
        newer = [sessions.on(2, "BEGIN; INSERT INTO u SELECT generate_series(1, 20)") for _ in range(2)]
        waits = [sessions.start_ddl(migration, "ALTER TABLE t ADD added int")]
        waits += [sessions.start_blocked(session, "SELECT count(*) FROM t; COMMIT") for session in newer]
        ok(holder, "INSERT INTO t SELECT generate_series(1, 20); COMMIT")
        assert [error_of(wait) for wait in waits] == [None] * 3


def test_rewrite_runs_once(sessions):
    migration = sessions.on(1, """CREATE FUNCTION noted() RETURNS int VOLATILE LANGUAGE plpgsql AS 'BEGIN RAISE NOTICE ''row''; RETURN 1; END'""")
    statement = "ALTER TABLE r ADD IF NOT EXISTS v int, ADD {} int DEFAULT noted()"
    undisturbed = perform(migration, statement.format("first"))
    writer = sessions.on(2, hold("r"))
    ddl = sessions.start_ddl(migration, statement.format("second"))
    ok(writer, "UPDATE r SET v = 0; COMMIT")
    assert ddl.result() == undisturbed and undisturbed.notices


@pytest.mark.parametrize("node", [1, 2])
def test_holder_runs_its_own_migration_first(sessions, node):
    """The first migration has the DDL lock, and waits for a transaction that needs it."""
    holder = sessions.on(node, hold("t"))
    ddl = sessions.start_ddl(sessions.on(3), "ALTER TABLE t ADD second int")
    ok(holder, "ALTER TABLE t ADD first int; COMMIT")
    assert error_of(ddl) is None
    assert ok(holder, "SELECT attname FROM pg_attribute WHERE attrelid = 't'::regclass AND attnum > 5 ORDER BY attnum") == [("first",), ("second",)]


def test_lock_table_before_ddl(sessions):
    holder = sessions.on(2, "BEGIN; LOCK TABLE t")
    ddl = sessions.start_ddl(sessions.on(1), "ALTER TABLE t ADD second int")
    ok(holder, "ALTER TABLE t ADD first int; COMMIT")
    assert error_of(ddl) is None


def test_many_tables_are_locked_in_the_applications_order(sessions):
    """There are more tables than gates, and each is held by a transaction that goes on to all others."""
    tables = ("u", "r", "s", "p", "h")
    holders = [sessions.on(1 + number % 3, hold(table)) for number, table in enumerate(tables)]
    ddl = sessions.start_ddl(sessions.on(1), f"TRUNCATE {', '.join(tables)}")
    for holder in holders:
        assert ok(holder, f"SELECT {' + '.join(f'(SELECT count(*) FROM {table})' for table in tables)}") == [("60",)]
        ok(holder, "COMMIT")
    assert error_of(ddl) is None


def test_share_locks_are_compatible_after_a_wait(sessions):
    writer, first = sessions.on(2, hold("t")), sessions.on(1)
    lock = sessions.start_ddl(first, "BEGIN; LOCK TABLE t IN SHARE MODE")
    assert ok(sessions.on(3), "SELECT count(*) FROM t") == [("12",)]
    second = sessions.start_blocked(sessions.on(3), "BEGIN; LOCK TABLE t IN SHARE MODE")
    ok(writer, "COMMIT")
    assert [error_of(lock), error_of(second)] == [None, None]


def test_competing_lock_statements(sessions):
    def increment(session):
        for _ in range(10):
            ok(session, "BEGIN; LOCK TABLE u IN EXCLUSIVE MODE")
            ok(session, "UPDATE u SET v = %s; COMMIT", (int(ok(session, "SELECT max(v) FROM u")[0][0]) + 1,))
    list(sessions.pool.map(increment, [sessions.on(node) for node in (1, 2, 3, 1, 2, 3)]))
    assert ok(sessions.on(1), "SELECT DISTINCT v FROM u") == [("72",)]


def test_lock_table_takes_no_snapshot(sessions):
    writer, reader = sessions.on(2, "BEGIN; UPDATE t SET v = 0"), sessions.on(1)
    lock = sessions.start_ddl(reader, "BEGIN ISOLATION LEVEL REPEATABLE READ; LOCK TABLE t IN SHARE MODE")
    ok(writer, "COMMIT")
    assert [error_of(lock), ok(reader, "SELECT sum(v) FROM t")] == [None, [("0",)]]


def test_ddl_in_a_trigger_on_another_node(sessions):
    migration = sessions.on(1, "CREATE OR REPLACE FUNCTION keep() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN TRUNCATE u; RETURN NULL; END'")
    insert, writer = f"INSERT INTO t VALUES ({sessions.key_on(2)})", sessions.on(3, hold("u"))
    ddl = sessions.start_ddl(migration, insert)
    ok(writer, "UPDATE u SET v = 0; COMMIT")
    assert [error_of(ddl), ok(writer, "SELECT count(*) FROM u")] == [None, [("0",)]]


@pytest.mark.parametrize(("first", "second"), [
    (("BEGIN; ALTER TABLE t ADD added int", "ALTER TABLE u ADD added int"), (hold("u"), "SELECT count(*) FROM t")),
    ((hold("t"), "LOCK TABLE t IN SHARE MODE"), (hold("t"), "LOCK TABLE t IN SHARE MODE")),
    (("BEGIN; LOCK TABLE t", "LOCK TABLE u"), ("BEGIN; LOCK TABLE u", "LOCK TABLE t")),
], ids=["opposite order", "upgrade", "two lockers"])
def test_deadlock_of_one_server_has_one_victim(sessions, first, second):
    one, other = sessions.on(1, first[0]), sessions.on(2, second[0])
    waits = [sessions.start_ddl(one, f"{first[1]}; COMMIT"), sessions.pool.submit(perform, other, f"{second[1]}; COMMIT")]
    assert {error_of(wait) for wait in waits} == {None, "40P01"}


def test_ddl_is_the_victim_of_a_lock_that_it_has_not_foreseen(sessions):
    migration = sessions.on(1, "CREATE ROLE heir; ALTER TABLE u OWNER TO heir")
    writer = sessions.on(2, hold("u"))
    ddl = sessions.start_blocked(migration, "REASSIGN OWNED BY heir TO clerk")
    ok(writer, "UPDATE u SET v = 0; COMMIT")
    assert error_of(ddl) == "40P01"


@pytest.mark.parametrize("statement", [
    "ALTER TABLE t ADD added int", "BEGIN; LOCK TABLE t", "TRUNCATE t", "DROP TABLE child", "DROP TYPE mood CASCADE",
    "CREATE TABLE n (k int REFERENCES t)", "CREATE INDEX ON t (m)", "SELECT orochi.undistribute_table('t')",
    """SELECT orochi_internal.table_lock_request('"End"')"""])
def test_statement_without_privileges_blocks_nobody(sessions, statement):
    sessions.on(2, hold("t"))
    assert perform(sessions.on(1, "SET lock_timeout = '5s'", user="clerk"), statement).error[0] == "42501"


def test_without_a_free_worker_slot(installation):
    """The two launchers and the cluster worker take all slots, so the DDL has to wait in the queue itself."""
    with Cluster(installation, size=2, config={"max_worker_processes": "3"}) as cluster, ThreadPoolExecutor(1) as pool:
        cluster.start().query("CREATE TABLE t (k int); SELECT orochi.create_distributed_table('t', 'k', 2)")
        writer = cluster.connect(2)
        ok(writer, hold("t"))
        ddl = pool.submit(perform, cluster.connect(1), "ALTER TABLE t ADD added int")
        query = "SELECT backend_type FROM pg_locks JOIN pg_stat_activity USING (pid) WHERE NOT granted"
        try:
            waiters = process.wait_until(lambda: cluster.query(query, node=2), TIMEOUT, "the DDL waits")
        finally:
            ok(writer, "COMMIT")
        assert [waiters, error_of(ddl)] == [[("client backend",)], None]


def test_node_fails_over_during_the_wait(installation):
    with Machines(installation) as machines, ThreadPoolExecutor(1) as pool:
        machines.add_standbys()
        machines.query("CREATE TABLE t (k int); SELECT orochi.create_distributed_table('t', 'k', 3)")
        migration, writer = machines.primaries[0].connect(options={"statement_timeout": "40s"}), machines.primaries[1].connect()
        ok(writer, hold("t"))
        ddl = pool.submit(perform, migration, "ALTER TABLE t ADD added int")
        process.wait_until(lambda: all(server.query(CLOSED_GATES) == [("1",)] for server in machines.primaries), TIMEOUT, "the gates close")
        with machines.kill(machines.primaries[2].machine):
            assert error_of(ddl) == "08006"
        process.wait_until(lambda: all(server.query(GATES) == [("0",)] for server in machines.primaries[:2]), TIMEOUT, "the gates open")
        ok(writer, "COMMIT")
        process.wait_until(lambda: perform(migration, "ALTER TABLE t ADD added int").error is None, TIMEOUT, "the DDL succeeds")
