"""health(): silent while all is as it should be, few locks, and a name for everything that keeps deleted rows."""

import re
import threading
import time

import psycopg2
import pytest

from harness import process, settings
from harness.server import Server
from harness.session import ok

pytestmark = [pytest.mark.skipif(not settings.COLUMNAR, reason="a heap has no health() of its own"), pytest.mark.once]

_ALARMS = "SELECT \"check\", status, object, detail FROM orochi.health() WHERE status <> 'ok'"


class Watch(threading.Thread):
    """Asks health() all the time, and keeps what it says besides ok."""

    def __init__(self, server, database):
        super().__init__(daemon=True)
        self.server, self.database = server, database
        self.found, self.asked, self.over = [], 0, threading.Event()

    def run(self):
        while not self.over.wait(0.05):
            try:
                self.found += self.server.query(_ALARMS, database=self.database)
                self.asked += 1
            except psycopg2.OperationalError:
                pass

    def __enter__(self):
        self.start()
        return self

    def __exit__(self, *_):
        self.over.set()
        self.join()


@pytest.mark.slow
def test_no_alarm_in_normal_states(make_server, copies):
    """Starts, new databases, CREATE and DROP EXTENSION, a standby and its promotion are no reason for one."""
    server = make_server(config={"max_worker_processes": 8}, name="normal")
    server.create_database("w")
    for number in range(20):
        server.query(f"CREATE DATABASE plain{number}")
    with Watch(server, "w") as watch:
        server.restart()
        time.sleep(3)
        server.create_database("another")
        server.query("DROP EXTENSION orochi", database="another")
        server.query("CREATE EXTENSION orochi", database="another")
        server.query("DROP DATABASE another")
        replica = server.replica()
        copies.append(replica)
        with Watch(replica, "w") as other:
            server.wait_for_replay(replica)
            replica.query("SELECT pg_promote()")
            time.sleep(5)
            process.wait_until(lambda: min(watch.asked, other.asked) > 10, 60, "both servers have answered often enough")
    assert (watch.found, other.found) == ([], [])


@pytest.fixture(name="many", scope="module")
def database_with_many_tables(shared_server):
    """Name of a database with hundreds of columnar tables, one of which is a hypertable."""
    shared_server.create_database("many_tables")
    connection = shared_server.connect("many_tables")
    ok(connection, "DO $$ BEGIN FOR i IN 1..300 LOOP EXECUTE format('CREATE TABLE t%s (a int) USING columnar', i); END LOOP; END $$")
    ok(connection, "INSERT INTO t1 VALUES (1)")
    ok(connection, "CREATE TABLE m (at timestamptz NOT NULL)")
    ok(connection, "SELECT orochi.create_hypertable('m', 'at')")
    # With the next chunk, which would be missed in the last hours of a week.
    ok(connection, "INSERT INTO m SELECT now() - i * interval '1 day' FROM generate_series(-7, 50) i")
    ok(connection, "SELECT orochi.add_compression_policy('m', compress_after => interval '10 years')")
    ok(connection, "CREATE PUBLICATION everything FOR ALL TABLES")
    connection.close()
    yield "many_tables"
    shared_server.wait_ready()
    shared_server.query("DROP DATABASE many_tables WITH (FORCE)")


@pytest.mark.slow
@pytest.mark.parametrize("function", ["health", "metrics", "workers"])
def test_locks_are_given_back(server, many, function):
    """A transaction that has asked holds no locks on tables."""
    connection = server.connect(many, autocommit=False)
    ok(connection, f"SELECT count(*) FROM orochi.{function}()")
    held = ok(connection, "SELECT relation::regclass FROM pg_locks WHERE pid = pg_backend_pid() AND relation >= 16384")
    assert not held
    assert int(ok(connection, "SELECT count(*) FROM pg_locks WHERE pid = pg_backend_pid()")[0][0]) < 20
    connection.close()


@pytest.mark.slow
def test_locked_tables_are_not_waited_for(server, many):
    """Somebody who has tables locked exclusively keeps nobody from asking."""
    blocker = server.connect(many, autocommit=False)
    ok(blocker, "LOCK TABLE t1, t2, t300, m IN ACCESS EXCLUSIVE MODE")
    connection = server.connect(many)
    for function in ("health", "metrics", "workers"):
        ok(connection, "SET statement_timeout = '20s'")
        assert ok(connection, f"SELECT count(*) FROM orochi.{function}()") != [("0",)]
    blocker.close()
    connection.close()


@pytest.mark.slow
def test_tables_may_go_meanwhile(server, many):
    """Tables that are made and dropped while health() looks are no error and no alarm."""
    with Watch(server, many) as watch:
        connection = server.connect(many)
        for number in range(60):
            ok(connection, f"CREATE TABLE passing{number} (a int PRIMARY KEY) USING columnar")
            ok(connection, f"INSERT INTO passing{number} VALUES (1)")
            ok(connection, f"DROP TABLE passing{number}")
        connection.close()
    assert watch.asked and {check for check, *_ in watch.found} <= {"publication"}


@pytest.fixture(name="strict", scope="module")
def server_that_warns_soon(installation):
    """A server that warns of what is older than a second, and whose slots keep little WAL silently."""
    server = Server(installation, name="strict", config={"orochi.old_snapshot_warn_ms": "1000", "max_wal_size": "32MB", "min_wal_size": "32MB"})
    try:
        server.init().start()
        server.create_database("w")
        server.create_database("other")
        yield server
        assert not server.disasters()
    finally:
        server.destroy()


def _holders(server, user="postgres"):
    """Status, object and hint of each row about old snapshots."""
    connection = server.connect("w", user=user)
    rows = ok(connection, "SELECT status, object, hint FROM orochi.health() WHERE \"check\" = 'old snapshot'")
    connection.close()
    return {found: (status, hint) for status, found, hint in rows}


def _wait_for(server, found, status="warn"):
    return process.wait_until(lambda: _holders(server).get(found, ("", ""))[0] == status and _holders(server)[found][1], 30, f"health() names {found}", 0.2)


def _consume(server, count=200):
    """Uses up transaction ids."""
    server.psql("SELECT txid_current();\n" * count, "w")


@pytest.mark.slow
@pytest.mark.parametrize("statements, database, status", [
    (["CREATE TEMP TABLE written (a int)"], "w", "warn"),
    (["SET TRANSACTION ISOLATION LEVEL REPEATABLE READ", "SELECT 1"], "w", "warn"),
    (["DECLARE c CURSOR FOR SELECT 1 FROM pg_class", "FETCH c"], "w", "warn"),
    (["CREATE TEMP TABLE written (a int)"], "other", "warn"),
    (["SET TRANSACTION ISOLATION LEVEL REPEATABLE READ", "SELECT 1"], "other", "ok"),
    (["SELECT 1"], "w", None),
])
def test_sessions(strict, statements, database, status):
    """Transactions with a snapshot, or with an id, are named; idle ones that hold nothing are not."""
    holder = strict.connect(database, autocommit=False)
    for statement in statements:
        ok(holder, statement)
    name = f"process {holder.info.backend_pid}"
    if status is None:
        time.sleep(2)
        assert name not in _holders(strict)
    else:
        _wait_for(strict, name, status)
    holder.close()
    assert name not in _holders(strict)


@pytest.mark.slow
def test_active_query(strict):
    """A statement that runs for long is named like an idle transaction, and its end is what the hint says."""
    holder = strict.connect("w")
    thread = threading.Thread(target=_sleep, args=(holder,), daemon=True)
    thread.start()
    hint = _wait_for(strict, f"process {holder.info.backend_pid}")
    strict.query(re.search(r"SELECT .*\)", hint)[0], database="w")
    thread.join(20)
    assert holder.closed


def _sleep(connection):
    """Sleeps in the server until somebody ends the session."""
    with pytest.raises(psycopg2.OperationalError), connection.cursor() as cursor:
        cursor.execute("SELECT pg_sleep(60)")


@pytest.mark.slow
def test_prepared_transaction(strict):
    """It is named, and the statement of the hint ends it."""
    session = strict.connect("other")
    for sql in ("CREATE TABLE p (a int)", "BEGIN", "INSERT INTO p VALUES (1)", "PREPARE TRANSACTION 'it''s forgotten'"):
        ok(session, sql)
    hint = _wait_for(strict, "prepared transaction \"it's forgotten\"")
    assert '"other"' in hint
    ok(session, re.search(r"COMMIT PREPARED '.*'", hint)[0])
    session.close()
    assert not _holders(strict)


@pytest.mark.slow
def test_standby(strict, copies):
    """A long query on a standby with feedback is named, and a slot that its standby has left behind."""
    replica = strict.replica()
    copies.append(replica)
    strict.wait_for_replay(replica)
    reader = replica.connect("w", autocommit=False)
    ok(reader, "SET TRANSACTION ISOLATION LEVEL REPEATABLE READ")
    ok(reader, "SELECT count(*) FROM pg_class")
    process.wait_until(lambda: strict.query("SELECT 1 FROM pg_stat_replication WHERE backend_xmin IS NOT NULL"), 30, "the standby reports its snapshot", 0.2)
    _consume(strict)
    _wait_for(strict, 'standby "walreceiver"')
    strict.query("SELECT pg_create_physical_replication_slot('left')")
    replica.configure({"primary_slot_name": "left"})
    replica.reload()
    process.wait_until(lambda: strict.query("SELECT 1 FROM pg_replication_slots WHERE xmin IS NOT NULL"), 30, "the slot has a snapshot", 0.2)
    _consume(strict)
    assert "on its standby" in _wait_for(strict, 'replication slot "left"')
    replica.crash()
    process.wait_until(lambda: strict.query("SELECT 1 FROM pg_replication_slots WHERE NOT active"), 90, "the slot is left", 0.2)
    hint = _wait_for(strict, 'replication slot "left"')
    strict.query(re.search(r"SELECT .*\)", hint)[0])
    assert not _holders(strict)


@pytest.mark.slow
def test_slot_that_keeps_wal(strict):
    """A slot without a consumer that keeps more WAL than checkpoints leave is named, and the hint drops it."""
    strict.query("SELECT pg_create_physical_replication_slot('unread', true)")
    ask = "SELECT hint FROM orochi.health() WHERE \"check\" = 'replication slot' AND object LIKE '%%unread%%'"
    assert not strict.query(ask, (), database="w")
    strict.psql("SELECT txid_current(); SELECT pg_switch_wal();" * 8, "w")
    (hint,), = strict.query(ask, (), database="w")
    strict.query(re.search(r"SELECT .*\)", hint)[0])
    assert not strict.query(ask, (), database="w")


@pytest.mark.slow
def test_deferred_cleanup(make_server, installation):
    """PostgreSQL 15 can keep all rows for a number of transactions."""
    if installation.major > 15:
        pytest.skip("16 has no such setting")
    server = make_server(config={"vacuum_defer_cleanup_age": "1000"}, name="deferred")
    server.create_database("w")
    assert "setting vacuum_defer_cleanup_age" in _holders(server)


@pytest.mark.slow
def test_roles_without_rights(strict):
    """They see their own sessions, and what is open to everybody."""
    strict.query("CREATE ROLE plain LOGIN")
    strict.query("CREATE ROLE watcher LOGIN IN ROLE pg_monitor")
    mine, other = strict.connect("w", user="plain", autocommit=False), strict.connect("w", autocommit=False)
    for session in (mine, other):
        ok(session, "SET TRANSACTION ISOLATION LEVEL REPEATABLE READ")
        ok(session, "SELECT 1")
    names = [f"process {session.info.backend_pid}" for session in (mine, other)]
    _wait_for(strict, names[1])
    assert [set(names) & set(_holders(strict, user)) for user in ("plain", "watcher")] == [{names[0]}, set(names)]
    mine.close()
    other.close()


@pytest.mark.slow
def test_settings(make_server):
    """Settings with which rows pile up are named, and the hints mend them."""
    names = ["autovacuum", "orochi.mover_enabled", "track_counts"]
    server = make_server(config=dict.fromkeys(names, "off"), name="settings")
    server.create_database("w")
    ask = "SELECT object, hint FROM orochi.health() WHERE \"check\" = 'settings' ORDER BY object"
    found = server.query(ask, database="w")
    assert [name for name, _ in found] == [f"setting {name}" for name in names]
    for _, hint in found:
        for statement in re.search(r"ALTER .*\)", hint)[0].split(";"):
            server.query(statement)
    process.wait_until(lambda: not server.query(ask, database="w"), 10, "the settings hold", 0.1)


@pytest.mark.slow
def test_room_for_locks(make_server):
    """A table whose partitions do not fit into the lock table is named, with a number that suffices."""
    server = make_server(config={"max_locks_per_transaction": 10, "max_connections": 20, "max_worker_processes": 8}, name="locks")
    server.create_database("w")
    server.psql("CREATE TABLE p (a int PRIMARY KEY) PARTITION BY RANGE (a);\n"
                + "".join(f"CREATE TABLE p{i} PARTITION OF p FOR VALUES FROM ({i}) TO ({i + 1}) USING columnar;\n" for i in range(60)), "w")
    ask = "SELECT hint FROM orochi.health() WHERE object = 'setting max_locks_per_transaction'"
    (hint,), = server.query(ask, database="w")
    server.configure({"max_locks_per_transaction": re.search(r"\d+", hint)[0]})
    server.restart()
    assert not server.query(ask, database="w")
    assert server.query("SELECT count(*) FROM p", database="w") == [("0",)]
