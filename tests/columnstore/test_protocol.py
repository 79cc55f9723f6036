"""The columnstore index and a plain scan agree in every snapshot: after each kind of change, in forced interleavings, and under random load.

Pause points exist only in builds with debug assertions. A session that sets orochi_test.pause waits at a point while another holds its advisory lock.
"""

import contextlib
import time
from concurrent.futures import ThreadPoolExecutor

import psycopg2.errors
import pytest

from harness import process, settings
from harness.actors import Actor, Cast, Divergence
from harness.heap_vacuum import vacuum
from harness.server import Server
from harness.session import ok
from harness.vectorized import PARALLEL, nodes

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="needs the extension")

PAUSE_KEY = 7_000_000
BETWEEN_MAP_AND_DIRECTORY, BEFORE_COPY, BEFORE_PUBLISH = 1, 2, 3
CONFIG = {"orochi.columnstore_maintenance_enabled": "off", "autovacuum": "off", "orochi.enable_heap_scan": "on"}
DIGEST = "SELECT count(*), sum(id), sum(k), sum(hashtext(label)::int8 * id) FROM t"
REFRESH = "SELECT orochi.columnstore_refresh('t')"
INDEX = "CREATE INDEX t_columns ON t USING columnstore (id, k, label)"


def create_table(session, rows=600, fillfactor=50):
    """Every block has room for more rows. `other` is not indexed."""
    ok(session, f"""DROP TABLE IF EXISTS t; CREATE TABLE t (id int, k int, label text, other int, pad text) WITH (fillfactor = {fillfactor});
        INSERT INTO t SELECT g, g % 7, 'label ' || g, 0, repeat('x', 40) FROM generate_series(1, {rows}) g; ALTER TABLE t RESET (fillfactor)""")


def coverage(session):
    return float(ok(session, "SELECT coverage FROM orochi.columnstore_status('t_columns')")[0][0])


def plain_digest(session):
    ok(session, "SET orochi.enable_columnar_scan = off")
    digest = ok(session, DIGEST)
    ok(session, "RESET orochi.enable_columnar_scan")
    return digest


def agree(session):
    assert "t_columns" in [node.get("Columnstore Index") for node in nodes(session, DIGEST)]
    assert ok(session, DIGEST) == plain_digest(session)
    assert not ok(session, "SELECT * FROM orochi.columnstore_check('t')")


def cover(session):
    vacuum(session, "(INDEX_CLEANUP on) t")
    ok(session, REFRESH)
    assert coverage(session) == 1


@pytest.fixture(name="quiet", scope="module")
def server_without_maintenance(installation):
    server = Server(installation, name="quiet", config=CONFIG).init().start()
    server.query("CREATE EXTENSION orochi")
    yield server
    problems = server.disasters()
    server.destroy()
    assert not problems


@pytest.fixture(name="connect")
def sessions(quiet):
    opened = []

    def connect(**options):
        opened.append(quiet.connect(options=options))
        return opened[-1]

    yield connect
    for session in opened:
        session.close()


class Pauses:
    """Runs a statement in a session that stops at the held pause points."""

    def __init__(self, connect, pool):
        self.holder = connect()
        self.session = connect(**{"orochi_test.pause": "on"})
        self.pool = pool
        self.result = None

    def start(self, statement, *points):
        for point in points:
            ok(self.holder, f"SELECT pg_advisory_lock({PAUSE_KEY}, {point})")
        self.result = self.pool.submit(ok, self.session, statement)
        self.wait_at(points[0])

    def wait_at(self, point):
        waiting = f"SELECT FROM pg_locks WHERE locktype = 'advisory' AND classid = {PAUSE_KEY} AND objid = {point} AND NOT granted"
        process.wait_until(lambda: self.result.done() or ok(self.holder, waiting), 60, "the session pauses")
        if self.result.done():
            self.result.result()
            pytest.skip("this build has no pause points")

    def release(self, point):
        ok(self.holder, f"SELECT pg_advisory_unlock({PAUSE_KEY}, {point})")

    def finish(self):
        ok(self.holder, "SELECT pg_advisory_unlock_all()")
        return self.result.result(60)


@pytest.fixture(name="pauses")
def paused_session(connect):
    with ThreadPoolExecutor(1) as pool:
        pauses = Pauses(connect, pool)
        yield pauses
        ok(pauses.holder, "SELECT pg_advisory_unlock_all()")


def create_empty_index(session):
    """Leaves all blocks all-visible, and none copied."""
    create_table(session)
    ok(session, f"UPDATE t SET other = 1; {INDEX}")
    vacuum(session, "(INDEX_CLEANUP on) t")
    assert coverage(session) == 0


CHANGES = {
    "insert": "INSERT INTO t SELECT -g, 1, 'new', 0 FROM generate_series(1, 5) g",
    "copy": "COPY t (id, k) FROM PROGRAM 'printf \"7000\\t1\\n\"'",
    "delete": "DELETE FROM t WHERE id % 200 = 0",
    "update of an indexed column": "UPDATE t SET k = k + 1 WHERE id % 200 = 0",
    "HOT update of another column": "UPDATE t SET other = 1 WHERE id % 200 = 0",
    # PostgreSQL passes indexUnchanged, although the rows arrive in other blocks.
    "move to another block": "UPDATE t SET pad = repeat('y', 1000) WHERE id <= 12",
    "HOT update, then delete": "UPDATE t SET other = 1 WHERE id = 7; DELETE FROM t WHERE id = 7",
    "rollback": "BEGIN; UPDATE t SET k = -1 WHERE id % 200 = 0; INSERT INTO t VALUES (0); ROLLBACK",
    "savepoint": "BEGIN; DELETE FROM t WHERE id = 1; SAVEPOINT s; DELETE FROM t WHERE id = 300; ROLLBACK TO s; COMMIT",
    "row lock": "SELECT FROM t WHERE id = 5 FOR UPDATE",
    "truncation by VACUUM": "DELETE FROM t WHERE id > 100",
    "merge": "MERGE INTO t USING (VALUES (1), (-1)) v(id) ON t.id = v.id WHEN MATCHED THEN UPDATE SET k = 99 WHEN NOT MATCHED THEN INSERT VALUES (v.id)",
}


@pytest.mark.parametrize("change", CHANGES)
def test_change_is_seen_at_every_stage(connect, change):
    session = connect()
    create_table(session)
    ok(session, INDEX)
    cover(session)
    ok(session, CHANGES[change])
    agree(session)
    for options in ("INDEX_CLEANUP off", "INDEX_CLEANUP on"):
        vacuum(session, f"({options}) t")
        agree(session)
    # These rows reuse the line pointers and blocks that VACUUM has freed.
    ok(session, "INSERT INTO t SELECT g, 3, 'later', 0 FROM generate_series(1000, 1200) g")
    vacuum(session, "t")
    agree(session)
    cover(session)
    agree(session)


def test_hot_update_of_another_column_keeps_the_block(connect):
    session = connect()
    create_table(session)
    ok(session, INDEX)
    cover(session)
    ok(session, CHANGES["HOT update of another column"])
    vacuum(session, "(INDEX_CLEANUP on) t")
    assert coverage(session) == 1
    agree(session)


def test_old_snapshot_keeps_its_rows(connect):
    session, old = connect(), connect()
    create_table(session)
    ok(session, INDEX)
    cover(session)
    ok(old, "BEGIN ISOLATION LEVEL REPEATABLE READ")
    before = ok(old, DIGEST)
    ok(session, "DELETE FROM t WHERE id < 100; INSERT INTO t VALUES (0, 0, '')")
    ok(session, "VACUUM (INDEX_CLEANUP on) t")
    ok(session, REFRESH)
    assert ok(old, DIGEST) == before != ok(session, DIGEST)
    agree(old)
    agree(session)


def test_rule_1_scan_reads_the_map_before_the_directory(connect, pauses):
    session = connect()
    create_table(session)
    ok(session, INDEX)
    cover(session)
    # A prepared plan, because planning reads the directory too.
    ok(pauses.session, f"PREPARE digest AS {DIGEST}")
    ok(session, "DELETE FROM t WHERE id = 1")
    ok(pauses.session, "EXECUTE digest")
    pauses.start("EXECUTE digest", BETWEEN_MAP_AND_DIRECTORY)
    ok(session, "VACUUM (INDEX_CLEANUP on) t")
    assert ok(session, "SELECT unvacuumed_blocks FROM orochi.columnstore_status('t')") == [("0",)]
    assert pauses.finish() == plain_digest(session)


def test_rule_2_refresh_tests_the_flag_of_the_locked_page(connect, pauses):
    session, writer = connect(), connect()
    create_empty_index(session)
    pauses.start(REFRESH, BEFORE_COPY, BEFORE_PUBLISH)
    ok(writer, "BEGIN; INSERT INTO t VALUES (-1, 1, 'rolled back')")
    pauses.release(BEFORE_COPY)
    pauses.wait_at(BEFORE_PUBLISH)
    ok(writer, "ROLLBACK")
    ok(session, "VACUUM (INDEX_CLEANUP on) t")
    assert ok(session, "SELECT unvacuumed_blocks FROM orochi.columnstore_status('t')") == [("0",)]
    pauses.finish()
    assert 0 < coverage(session) < 1
    agree(session)


def test_rule_2_refresh_holds_a_snapshot(connect, pauses):
    session = connect()
    create_empty_index(session)
    pauses.start(REFRESH, BEFORE_PUBLISH)
    ok(session, "DELETE FROM t WHERE id = 1")
    ok(session, "VACUUM (INDEX_CLEANUP on) t")
    pauses.finish()
    agree(session)
    assert 0 < coverage(session) < 1


@pytest.mark.parametrize("change", ["insert", "update of an indexed column"])
def test_rule_3_refresh_rechecks_the_map(connect, pauses, change):
    session = connect()
    create_empty_index(session)
    pauses.start(REFRESH, BEFORE_PUBLISH)
    ok(session, CHANGES[change])
    pauses.finish()
    vacuum(session, "(INDEX_CLEANUP on) t")
    agree(session)
    assert 0 < coverage(session) < 1


def test_block_is_refreshed_between_two_rows_of_one_statement(connect):
    """A failed speculative insertion leaves its block free to become all-visible, before the statement inserts its next row there."""
    session, inserter, rival = connect(), connect(), connect()
    ok(session, f"""DROP TABLE IF EXISTS t; CREATE TABLE t (id int, k int, label text, other int, pad text); {INDEX};
        ALTER TABLE t ALTER pad SET STORAGE plain; INSERT INTO t VALUES (0, 0, '', 0, repeat('x', 4500));
        CREATE OR REPLACE FUNCTION gated(id int) RETURNS int IMMUTABLE LANGUAGE plpgsql AS $$
        DECLARE calls int := nullif(current_setting('test.calls', true), '');
        BEGIN
            -- The second call follows the speculative insertion of the first row. The next row begins with the fourth.
            IF calls IS NOT NULL THEN
                PERFORM set_config('test.calls', (calls + 1)::text, false);
                IF calls = 1 OR id = 2 THEN PERFORM pg_advisory_xact_lock_shared(id); END IF;
            END IF;
            RETURN id;
        END $$;
        CREATE UNIQUE INDEX ON t (gated(id)); SELECT pg_advisory_lock(1), pg_advisory_lock(2)""")

    def wait_at(gate):
        waiting = f"SELECT FROM pg_locks WHERE locktype = 'advisory' AND objid = {gate} AND NOT granted"
        process.wait_until(lambda: ok(session, waiting), 60, "the statement waits")

    with ThreadPoolExecutor(1) as pool, contextlib.ExitStack() as stack:
        stack.callback(ok, session, "SELECT pg_advisory_unlock_all()")
        inserted = pool.submit(ok, inserter, "SET test.calls = 0; INSERT INTO t VALUES (1), (2) ON CONFLICT DO NOTHING RETURNING id, ctid")
        wait_at(1)
        ok(rival, "INSERT INTO t VALUES (1, 0, '', 0, repeat('x', 4500))")
        ok(session, "SELECT pg_advisory_unlock(1)")
        wait_at(2)
        ok(session, "VACUUM (INDEX_CLEANUP on) t")
        ok(session, REFRESH)
        assert coverage(session) == 0.5
        ok(session, "SELECT pg_advisory_unlock(2)")
        (row, tid), = inserted.result(60)
    assert row == "2" and tid.startswith("(0,")
    vacuum(session, "t")
    agree(session)


def test_concurrent_build_sees_changes_of_all_phases(connect):
    session, writer, builder = connect(), connect(), connect(application_name="builder")
    create_table(session)
    vacuum(session, "t")
    ok(writer, "BEGIN; DELETE FROM t WHERE id = 1")
    with ThreadPoolExecutor(1) as pool:
        built = pool.submit(ok, builder, INDEX.replace("INDEX", "INDEX CONCURRENTLY"))
        process.wait_until(lambda: ok(session, "SELECT FROM pg_stat_progress_create_index WHERE lockers_total > 0"), 60, "the build waits")
        ok(session, "UPDATE t SET k = -1 WHERE id = 300")
        ok(writer, "COMMIT")
        built.result(60)
    assert 0.5 < coverage(session) < 1
    vacuum(session, "(INDEX_CLEANUP on) t")
    agree(session)


def test_pages_of_replaced_stripes_are_reused(connect):
    session = connect()
    create_table(session, rows=5000)
    ok(session, f"UPDATE t SET label = md5(label); {INDEX}")
    sizes = []
    for row in range(1, 8):
        ok(session, f"UPDATE t SET k = k + 1 WHERE id = {row}")
        cover(session)
        sizes.append(int(ok(session, "SELECT pg_relation_size('t_columns')")[0][0]))
    assert sizes[-1] == sizes[2] > sizes[0]
    agree(session)


def test_replaced_stripe_stays_for_older_snapshots(connect):
    session, old = connect(), connect()
    create_table(session)
    ok(session, INDEX)
    cover(session)
    ok(session, "DELETE FROM t WHERE id = 1")
    vacuum(session, "(INDEX_CLEANUP on) t")
    ok(session, "BEGIN; UPDATE t SET k = -1 WHERE id = 300; ROLLBACK")
    ok(old, "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT")
    assert ok(session, REFRESH) == [("1",)]
    ok(session, "VACUUM (INDEX_CLEANUP on) t")
    assert ok(session, "SELECT refreshable_blocks > 0 FROM orochi.columnstore_status('t')") == [("t",)]
    assert ok(session, REFRESH) == [("0",)]
    agree(old)
    ok(old, "COMMIT")
    cover(session)


def test_crash_keeps_marks_and_frees_unpublished_pages(make_server):
    server = make_server(config=CONFIG)
    server.query("CREATE EXTENSION orochi")
    session = server.connect()
    create_table(session, rows=5000)
    ok(session, INDEX)
    cover(session)
    ok(session, "CHECKPOINT")
    ok(session, "DELETE FROM t WHERE id = 1; UPDATE t SET k = -1 WHERE id = 2500; INSERT INTO t VALUES (0)")
    vacuum(session, "(INDEX_CLEANUP on) t")
    expected = plain_digest(session)
    with ThreadPoolExecutor(1) as pool:
        pauses = Pauses(lambda **options: server.connect(options=options), pool)
        pauses.start(REFRESH, BEFORE_PUBLISH)
        # The commit flushes the WAL of the marks and the unpublished stripe.
        ok(session, "CREATE TABLE flushed ()")
        size = ok(session, "SELECT pg_relation_size('t_columns')")
        server.crash()
    session = server.start().connect()
    assert 0.9 < coverage(session) < 1
    assert ok(session, DIGEST) == expected
    cover(session)
    assert ok(session, "SELECT pg_relation_size('t_columns')") == size
    agree(session)


def test_old_snapshot_threshold_disables_the_index(make_server, installation):
    if installation.major >= 17:
        pytest.skip("the setting was removed in 17")
    server = make_server(config=CONFIG)
    server.query("CREATE EXTENSION orochi")
    session = server.connect()
    create_table(session)
    ok(session, INDEX)
    cover(session)
    server.configure({"old_snapshot_threshold": "0"})
    session = server.restart().connect()
    assert nodes(session, DIGEST)[-1]["Node Type"] == "Seq Scan"
    ok(session, "DELETE FROM t WHERE id = 1")
    vacuum(session, "(INDEX_CLEANUP on) t")
    assert ok(session, REFRESH) == [("0",)]
    assert "old_snapshot_threshold" in ok(session, "SELECT detail FROM orochi.health() WHERE \"check\" = 'columnstore indexes'")[0][0]
    server.configure({"old_snapshot_threshold": "-1"})
    session = server.restart().connect()
    assert 0 < coverage(session) < 1
    agree(session)


def test_page_reuse_cancels_an_older_standby_snapshot(make_server, copies):
    primary = make_server(config=CONFIG)
    primary.query("CREATE EXTENSION orochi")
    session = primary.connect()
    create_table(session)
    ok(session, INDEX)
    cover(session)
    standby = primary.replica(config={"hot_standby_feedback": "off", "max_standby_streaming_delay": "0"})
    copies.append(standby)
    ok(session, "DELETE FROM t WHERE id = 1")
    vacuum(session, "(INDEX_CLEANUP on) t")
    ok(session, "BEGIN; UPDATE t SET k = -1 WHERE id = 300; ROLLBACK")
    ok(session, "CREATE TABLE flushed ()")
    primary.wait_for_replay(standby)
    reader = standby.connect()
    ok(reader, "BEGIN ISOLATION LEVEL REPEATABLE READ")
    before = ok(reader, DIGEST)
    assert ok(session, REFRESH) == [("1",)]
    # It removes only a row that was rolled back, so it conflicts with no snapshot.
    vacuum(session, "(INDEX_CLEANUP on) t")
    ok(session, "DROP TABLE flushed")
    primary.wait_for_replay(standby)
    assert ok(reader, DIGEST) == before
    assert ok(session, REFRESH) == [("1",)]
    primary.wait_for_replay(standby)
    assert standby.scalar("SELECT count(*) FROM pg_stat_activity WHERE backend_xmin IS NOT NULL AND pid <> pg_backend_pid()") == "0"
    agree(standby.connect())


ROWS = 12_000


class Writer(Actor):
    """Changes a few rows of one of several hot spots, so that blocks keep losing and regaining their coverage."""

    def turn(self):
        row = self.random.choice([0, ROWS // 2, ROWS - 200]) + self.random.randrange(200)
        statements = [
            f"UPDATE t SET k = k + 1 WHERE id = {row}", f"UPDATE t SET other = other + 1 WHERE id = {row}",
            f"UPDATE t SET label = md5(label) WHERE id BETWEEN {row} AND {row + 3}", f"DELETE FROM t WHERE id = {row}",
            f"UPDATE t SET pad = repeat('z', {self.random.randrange(1500)}) WHERE id = {row}", f"SELECT FROM t WHERE id = {row} FOR SHARE",
            f"INSERT INTO t VALUES ({row}, 1, 'again', 0) ON CONFLICT (id) DO UPDATE SET k = t.k * 2 % 1000",
            f"SAVEPOINT s; DELETE FROM t WHERE id = {row}; ROLLBACK TO s",
        ]
        with self.connection.cursor() as cursor:
            cursor.execute("BEGIN")
            try:
                for statement in self.random.choices(statements, k=self.random.randint(1, 3)):
                    cursor.execute(statement)
                self.pause(self.random.random() * 0.01)
            finally:
                cursor.execute(self.random.choice(["COMMIT", "COMMIT", "ROLLBACK"]))
        self.pause(self.random.random() * 0.03)


class Repeater(Actor):
    """Runs one of some statements at random. With `pauses`, it stops at pause points."""

    def __init__(self, server, name, statements, seconds, pauses=False):
        super().__init__(server, "postgres", name, settings.SEED)
        self.statements, self.seconds, self.pauses = statements, seconds, pauses

    def prepare(self):
        if self.pauses:
            self.connection.cursor().execute("SET orochi_test.pause = on")

    def turn(self):
        with self.connection.cursor() as cursor:
            for statement in self.random.choice(self.statements).split(";"):
                cursor.execute(statement)
        self.pause(self.random.random() * self.seconds)


class Reader(Actor):
    """Compares both scans in one snapshot, and counts the vectors that stripes have served."""

    def __init__(self, server, name, parallel=False):
        super().__init__(server, "postgres", name, settings.SEED)
        self.parallel, self.served = parallel, 0

    def prepare(self):
        with self.connection.cursor() as cursor:
            for name, value in {"orochi_test.pause": "on", **(PARALLEL if self.parallel else {"max_parallel_workers_per_gather": 0})}.items():
                cursor.execute(f"SET {name} = {value}")

    def turn(self):
        with self.connection.cursor() as cursor:
            try:
                cursor.execute(f"BEGIN ISOLATION LEVEL REPEATABLE READ; {DIGEST}")
                cached = cursor.fetchall()
                cursor.execute("SELECT pg_stat_get_xact_tuples_returned(indexrelid) FROM pg_index WHERE indrelid = 't'::regclass")
                self.served += any(int(rows) > 0 for rows, in cursor.fetchall())
                cursor.execute(f"SET LOCAL orochi.enable_columnar_scan = off; {DIGEST}")
                plain = cursor.fetchall()
            except psycopg2.errors.InternalError_ as error:
                # On a standby, PostgreSQL's planner fails like this if the primary drops any index concurrently, also a B-tree.
                if self.name != "standby_reader" or not error.diag.message_primary.startswith("could not open relation with OID"):
                    raise
                self.retries += 1
                return
            finally:
                if not self.connection.closed:
                    cursor.execute("ROLLBACK")
        if cached != plain:
            raise Divergence(f"the index has {cached}, but the heap has {plain}")
        self.pause(self.random.random() * 0.05)


@pytest.mark.parametrize("seconds", [4, pytest.param(settings.size(30, 300), marks=pytest.mark.slow)])
def test_random_load_with_crashes_and_a_standby(make_server, copies, seconds):
    primary = make_server(config={**CONFIG, "orochi.columnstore_maintenance_enabled": "on", "orochi.columnstore_naptime_ms": "100", "autovacuum": "on",
                                  "deadlock_timeout": "100ms", "wal_keep_size": "2GB"})
    primary.query("CREATE EXTENSION orochi")
    session = primary.connect()
    # Two segments.
    create_table(session, ROWS, fillfactor=10)
    ok(session, "ALTER TABLE t ADD PRIMARY KEY (id), SET (fillfactor = 30)")
    ok(session, INDEX)
    standby = primary.replica(config={"wal_receiver_status_interval": "1s", "wal_retrieve_retry_interval": "100ms"})
    copies.append(standby)
    holds = [f"SELECT pg_advisory_xact_lock({PAUSE_KEY}, {point}), pg_sleep(0.05)" for point in (BETWEEN_MAP_AND_DIRECTORY, BEFORE_COPY, BEFORE_PUBLISH)]
    rebuild = "DROP INDEX CONCURRENTLY IF EXISTS t_more; CREATE INDEX CONCURRENTLY t_more ON t USING columnstore (k, id, label); REINDEX INDEX t_columns"
    readers = [Reader(primary, "reader"), Reader(primary, "parallel_reader", parallel=True), Reader(standby, "standby_reader")]
    actors = [
        *(Writer(primary, "postgres", f"writer_{number}", settings.SEED) for number in range(2)),
        Repeater(primary, "vacuum", [f"VACUUM (INDEX_CLEANUP {mode}, TRUNCATE off) t" for mode in ("on", "on", "off", "auto")], 0.1),
        Repeater(primary, "refresh", ["SELECT orochi.columnstore_refresh('t_columns')"], 0.1, pauses=True),
        Repeater(primary, "pauses", holds, 0.05),
        Repeater(primary, "builds", [rebuild, rebuild.replace("REINDEX INDEX t_columns", "REINDEX INDEX CONCURRENTLY t_more")], 3, pauses=True),
        *readers,
    ]
    with Cast(actors) as cast:
        deadline = time.monotonic() + seconds
        while time.monotonic() < deadline:
            cast.play(min(seconds / 2, 6))
            primary.crash()
            primary.start()
        process.wait_until(lambda: cast.check() or all(reader.served > 0 for reader in readers), 120, "stripes serve all readers")
    print({actor.name: actor.turns for actor in actors})
    session = primary.connect()
    ok(session, "DROP INDEX IF EXISTS t_more")
    vacuum(session, "(INDEX_CLEANUP on) t")
    ok(session, REFRESH)
    primary.wait_for_replay(standby)
    for server in (primary, standby):
        assert not server.query("SELECT * FROM orochi.columnstore_check('t')")
        assert server.query(DIGEST) == plain_digest(session)
