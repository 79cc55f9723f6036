"""Merging chunks changes no row, for any snapshot or consumer."""

import contextlib
import random
import threading
from concurrent.futures import ThreadPoolExecutor

import psycopg2
import pytest

from harness import process, settings
from harness.objects import ObjectServer
from harness.session import ok, perform, vacuum

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension")
METHODS = pytest.mark.parametrize("method", ["heap", "columnar"])
DAY = "timestamptz '2024-01-01 00:00+00' + ({}) * interval '1 day'"
MERGE = "CALL orochi.merge_chunks('m', '1 day', interval '1 month')"
DIFFERENCE = "(TABLE m EXCEPT ALL TABLE plain) UNION ALL (TABLE plain EXCEPT ALL TABLE m)"
CHUNKS = "SELECT count(*) FROM orochi.show_chunks('m')"


@pytest.fixture
def connect(server, database):
    with contextlib.ExitStack() as stack:
        yield lambda: stack.enter_context(contextlib.closing(server.connect(database)))


def both(session, statement):
    ok(session, ";".join(statement.format(table) for table in ("plain", "m")))


def create(session, method, days="0, 1, 3, 4", shards=None):
    """The hypertable m with daily chunks, and a plain table with the same rows."""
    both(session, "CREATE TABLE {} (gone int, device int, at timestamptz, v int, note text, PRIMARY KEY (device, at))")
    if shards:
        ok(session, f"SELECT orochi.create_distributed_table('m', 'device', {shards})")
    ok(session, f"SELECT orochi.create_hypertable('m', 'at', interval '1 day'); SELECT orochi.set_chunk_access_method('m', '{method}')")
    both(session, f"INSERT INTO {{}} SELECT 0, d, {DAY.format('i')}, d FROM unnest(ARRAY[{days}]) i, generate_series(1, 300) d")
    both(session, "ALTER TABLE {} DROP gone, ADD added int DEFAULT 7")
    if method == "columnar":
        ok(session, "SELECT orochi.compress_chunk(c) FROM orochi.show_chunks('m') c")
    both(session, "DELETE FROM {0} WHERE device = 9")
    both(session, "UPDATE {} SET note = (SELECT string_agg(md5(i::text), '') FROM generate_series(1, 400) i) WHERE device = 8")
    vacuum(session, "plain")


def merge(session, call=MERGE):
    """Retries, because a worker's snapshot may be older than the last change."""
    def is_done():
        outcome = perform(session, call)
        assert not outcome.error or outcome.error[0] == "55006", outcome
        return not outcome.error
    process.wait_until(is_done, 30, "chunks are merged")


def await_swap(session):
    waiting = "SELECT FROM pg_stat_activity WHERE query LIKE 'CALL orochi.merge%' AND wait_event = 'virtualxid'"
    process.wait_until(lambda: ok(session, waiting), 60, "the rows are copied")


@METHODS
def test_older_snapshot(connect, method):
    session, reader = connect(), connect()
    create(session, method)
    if method == "columnar":
        # Leaves the mover nothing to change after the snapshot.
        ok(session, "SELECT orochi.compress_chunk(c) FROM orochi.show_chunks('m') c")
        vacuum(session, "m")
    ok(reader, "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1")
    ok(session, "SET default_transaction_isolation = serializable")
    merge(session)
    assert ok(session, "SELECT chunk, access_method FROM orochi.chunks") == [("m_20240101_to_20240106", method)]
    both(session, "UPDATE {} SET v = 0 WHERE device = 5")
    assert ok(reader, DIFFERENCE) == ok(session, DIFFERENCE) == []
    assert ok(reader, "SET enable_seqscan = off; SELECT sum(v) FROM m WHERE device = 5") == [("20",)]
    assert perform(session, f"INSERT INTO m VALUES (1, {DAY.format(3)})").error[:2] == ("23505", "m_pkey")


@pytest.mark.slow
@METHODS
def test_change_that_a_snapshot_misses(connect, method):
    session, reader = connect(), connect()
    create(session, method, "0, 1, 40, 41")
    ok(reader, "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1")
    both(session, f"DELETE FROM {{}} WHERE device = 1 AND at = {DAY.format(0)}")
    assert perform(session, MERGE).error[0] == "55006"
    assert ok(reader, DIFFERENCE) == []
    assert method == "columnar" or ok(session, CHUNKS) == [("3",)]


@pytest.mark.slow
@METHODS
@pytest.mark.parametrize("write", ["DELETE FROM {} WHERE device > 20", "UPDATE {} SET v = 0 WHERE device = 1",
                                   *(f"INSERT INTO {{}} VALUES (0, {DAY.format(day)})" for day in (1, 2))], ids=["delete", "update", "insert", "gap"])
def test_write_during_the_copy(connect, method, write):
    session, writer = connect(), connect()
    create(session, method)
    ok(writer, "BEGIN; LOCK m IN ACCESS SHARE MODE")
    with ThreadPoolExecutor(1) as pool:
        merging = pool.submit(merge, connect())
        await_swap(session)
        both(writer, write)
        ok(writer, "COMMIT")
        merging.result()
    assert (ok(session, CHUNKS), ok(session, DIFFERENCE)) == ([("1",)], [])


@pytest.mark.slow
@METHODS
def test_dependents(connect, method):
    session = connect()
    create(session, method)
    ok(session, f"""CREATE TABLE devices AS SELECT generate_series(1, 300) AS id; ALTER TABLE devices ADD PRIMARY KEY (id);
        ALTER TABLE m ADD FOREIGN KEY (device) REFERENCES devices, ADD CONSTRAINT small CHECK (v < 100) NOT VALID; CREATE INDEX ON m ((v + 1)) WHERE v > 5;
        CREATE TABLE notes (device int, at timestamptz, FOREIGN KEY (device, at) REFERENCES m); INSERT INTO notes VALUES (1, {DAY.format(1)});
        CREATE PUBLICATION p FOR TABLE m WITH (publish_via_partition_root)""")
    ok(session, "CREATE MATERIALIZED VIEW daily WITH (orochi.continuous) AS SELECT orochi.time_bucket('1 day', at), sum(v) FROM m GROUP BY 1")
    ok(session, "SELECT pg_create_logical_replication_slot('merged', 'pgoutput', true)")
    both(session, "UPDATE {} SET v = 50 WHERE device = 2")
    merge(session)
    both(session, "UPDATE {} SET v = 60 WHERE device = 3")
    changes = """SELECT string_agg(kind, '') FROM pg_logical_slot_get_binary_changes('merged', NULL, NULL, 'proto_version', '1', 'publication_names', 'p'),
        chr(get_byte(data, 0)) kind WHERE kind IN ('I', 'U', 'D', 'T')"""
    assert (ok(session, CHUNKS), ok(session, changes)) == ([("1",)], [("U" * 8,)])
    ok(session, "SELECT pg_drop_replication_slot('merged')")
    assert ok(session, "SELECT sum(sum) FROM daily") == ok(session, "SELECT sum(v) FROM plain")
    for violation in ("DELETE FROM m WHERE device = 1", "DELETE FROM devices", f"INSERT INTO m VALUES (0, {DAY.format(1)})",
                      f"INSERT INTO notes VALUES (9, {DAY.format(1)})"):
        assert perform(session, violation).error[0] == "23503", violation
    assert perform(session, "ALTER TABLE m VALIDATE CONSTRAINT small").error[0] == "23514"
    assert ok(session, "SELECT orochi.drop_chunks('m', '2024-01-05')") == []
    assert len(ok(session, "DELETE FROM notes; SELECT orochi.drop_chunks('m', '2024-01-06')")) == 1


@pytest.mark.slow
@pytest.mark.parametrize("obstacle, chunks", [
    ("CREATE INDEX ON m_20240102 (v)", 3), ("CREATE VIEW v AS TABLE m_20240102", 3), ("SELECT orochi.compress_chunk('m_20240102')", 3),
    ("CREATE PUBLICATION p FOR TABLE m", 4), ("CREATE TABLE rest PARTITION OF m DEFAULT", 2)])
def test_skipped_chunks(connect, obstacle, chunks):
    session = connect()
    create(session, "heap")
    ok(session, obstacle)
    merge(session, "CALL orochi.merge_chunks('m', now(), max_size => '100kB')")
    assert ok(session, CHUNKS) == [("4",)]
    merge(session)
    assert (ok(session, CHUNKS), ok(session, DIFFERENCE)) == ([(str(chunks),)], [])


@pytest.mark.slow
def test_policy_waits_for_complete_intervals(connect):
    session = connect()
    ok(session, """CREATE TABLE m (at int); SELECT orochi.create_hypertable('m', 'at', 1); INSERT INTO m SELECT generate_series(0, 44);
        CREATE FUNCTION present() RETURNS int STABLE RETURN 45; SELECT orochi.set_integer_now_func('m', 'present')""")
    for arguments in ("-1", "NULL", "1, 0", "1, interval '1 day'", "1, 40, '0'"):
        assert perform(session, f"SELECT orochi.add_merge_policy('m', {arguments})").error[0] == "22023", arguments
    vacuum(session, "m")
    ok(session, "SELECT orochi.add_merge_policy('m', 1, 40)")
    process.wait_until(lambda: ok(session, "SELECT FROM orochi.jobs WHERE last_run_status = 'succeeded'"), 120, "the policy has run")
    assert ok(session, f"SELECT ({CHUNKS}), count(*) FROM m") == [("6", "45")]
    assert ok(session, "SELECT orochi.remove_merge_policy('m'); TABLE orochi.jobs") == []


@pytest.mark.slow
@METHODS
def test_crash_standby_and_dump(make_server, copies, method):
    server = make_server()
    server.query("CREATE EXTENSION orochi")
    session, holder = server.connect(), server.connect()
    create(session, method)
    ok(holder, "BEGIN; LOCK m IN ACCESS SHARE MODE")
    with ThreadPoolExecutor(1) as pool:
        merging = pool.submit(merge, server.connect())
        await_swap(session)
        server.crash()
        assert isinstance(merging.exception(), psycopg2.Error)
    server.start()
    assert (server.scalar(CHUNKS), server.query(DIFFERENCE)) == ("4", [])
    standby = server.replica(config={"hot_standby_feedback": "on"})
    copies.append(standby)
    reader = standby.connect()
    ok(reader, "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1")
    merge(server.connect())
    server.wait_for_replay(standby)
    assert (ok(reader, CHUNKS), ok(reader, DIFFERENCE)) == ([("1",)], [])
    server.crash()
    server.start().query("SELECT orochi.add_merge_policy('m', '1 day', max_size => '1GB')")
    server.create_database("restored", extension=False)
    server.psql(server.run("pg_dump", server.dsn()).stdout, "restored")
    assert server.query(f"SELECT ({CHUNKS}), EXISTS ({DIFFERENCE}), config ->> 'max_size' FROM orochi.jobs", database="restored") == [("1", "f", "1GB")]


@pytest.mark.slow
def test_cold_chunks(make_server):
    store = ObjectServer().start()
    try:
        session = make_server(config=store.settings()).connect()
        ok(session, "CREATE EXTENSION orochi")
        create(session, "columnar", "0, 1, 2, 3, 4, 5")
        for day, tier in enumerate(("frozen", "frozen", "cold", "cold"), 1):
            ok(session, f"SELECT orochi.move_chunk_to_tier('m_2024010{day}', '{tier}')")
        merge(session)
        assert ok(session, "SELECT string_agg(tier, ' ' ORDER BY chunk::text) FROM orochi.tier_status('m')") == [("frozen frozen cold warm",)]
        assert ok(session, f"SET orochi.read_frozen = on; {DIFFERENCE}") == []
    finally:
        store.destroy()


@pytest.mark.slow
@METHODS
def test_distributed_under_load(cluster, method):
    cluster.query("CREATE ROLE merger LOGIN; CREATE SCHEMA merger AUTHORIZATION merger")
    session, client, other = (cluster.connect(node, user="merger") for node in (1, 1, 2))
    create(session, method, "0, 1, 3, 40", shards=4)
    ok(session, f"""CREATE TABLE notes (device int, at timestamptz); SELECT orochi.create_distributed_table('notes', 'device', 4);
        ALTER TABLE notes ADD FOREIGN KEY (device, at) REFERENCES m; INSERT INTO notes SELECT generate_series(1, 8), {DAY.format(1)}""")
    done, rng = threading.Event(), random.Random(settings.SEED)

    def work():
        while not done.is_set():
            both(client, f"UPDATE {{}} SET v = v + 1 WHERE device = {rng.randint(1, 300)} AND at = {DAY.format(40)}")
            assert ok(client, DIFFERENCE) == []

    with ThreadPoolExecutor(1) as pool:
        working = pool.submit(work)
        try:
            merge(other)
        finally:
            done.set()
        working.result()
    assert sum(int(cluster.scalar(CHUNKS.replace("'m'", "'merger.m'"), node=node)) for node in (1, 2, 3)) == 8
    assert ok(session, DIFFERENCE) == []
    assert {perform(session, f"DELETE FROM m WHERE device = {device}").error[0] for device in range(1, 9)} == {"23503"}
    ok(other, "SELECT orochi.add_merge_policy('m', '1 day', max_size => '1GB', initial_start => now() + '1 day')")
    sizes = "SELECT config ->> 'max_size' FROM orochi_internal.job WHERE hypertable = 'merger.m'::regclass"
    assert [cluster.scalar(sizes, node=node) for node in (1, 2, 3)] == ["1GB"] * 3
    for connection in (session, client, other):
        connection.close()
    cluster.query("DROP SCHEMA merger CASCADE; DROP OWNED BY merger; DROP ROLE merger")


@pytest.mark.slow
def test_repairs_a_full_lock_table(make_server):
    session = make_server(config={"max_locks_per_transaction": 10}).connect()
    ok(session, "CREATE EXTENSION orochi")
    create(session, "heap", str(list(range(20)))[1:-1], shards=8)
    warning = "SELECT hint FROM orochi.health() WHERE object = 'setting max_locks_per_transaction'"
    assert "merge_chunks" in ok(session, warning)[0][0]
    merge(session)
    assert ok(session, warning) == ok(session, DIFFERENCE) == []
