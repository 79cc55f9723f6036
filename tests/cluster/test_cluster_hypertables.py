"""Distributed tables whose shards are partitioned by time do what a plain table does, from every node."""

import contextlib
import io
import random
from concurrent.futures import ThreadPoolExecutor

import psycopg2
import pytest
from psycopg2 import errorcodes

from harness import process, settings
from harness.cluster import Cluster
from harness.objects import ObjectServer
from harness.session import ok, perform

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension")
NODES = (1, 2, 3)
COLUMNS = "gone int, device int, at timestamptz, v int, PRIMARY KEY (device, at)"
DAY = "timestamptz '2024-01-01 00:00+00' + ({}) * interval '1 day'"
ROWS = "SELECT device, at, v FROM {} ORDER BY 1, 2"


@pytest.fixture(name="nodes")
def sessions_of_an_owner(cluster):
    """A session on each node, of a role without other rights."""
    cluster.query("CREATE ROLE meter LOGIN; CREATE SCHEMA series AUTHORIZATION meter")
    sessions = [cluster.connect(node, user="meter", options={"search_path": "series"}) for node in NODES]
    yield sessions
    for session in sessions:
        session.close()
    for node in NODES:
        cluster.query("DROP TABLE IF EXISTS series.plain", node=node)
    cluster.query("DROP TABLE IF EXISTS series.notes, series.m, series.devices; DROP SCHEMA series CASCADE; DROP OWNED BY meter; DROP ROLE meter")


def make(session, method="heap", shards=6, days=0):
    """The hypertable m with chunks of a day, and a plain table with the same rows."""
    for table, using in (("m", method), ("plain", "heap")):
        ok(session, f"""CREATE TABLE {table} ({COLUMNS}) USING {using}; ALTER TABLE {table} DROP gone;
            INSERT INTO {table} SELECT d, {DAY.format("h / 4.0")}, d * h FROM generate_series(1, 30) d, generate_series(0, {days * 4 - 1}) h""")
    ok(session, f"SELECT orochi.create_distributed_table('m', 'device', {shards})")
    assert ok(session, "SELECT orochi.create_hypertable('m', 'at', INTERVAL '1 day', migrate_data => true)") == [("t",)]


def on_each(sessions, query):
    return [row for session in sessions for row in ok(session, query)]


def statement(rng):
    """A statement on the table {0}, which may need chunks that are not there."""
    device, day, value = rng.randint(1, 40), DAY.format(rng.randint(-20, 120) / 4), rng.randint(0, 99)
    return rng.choice([
        f"INSERT INTO {{0}} VALUES ({device}, {day}, {value}) RETURNING v",
        f"INSERT INTO {{0}} SELECT d, {day} + d * interval '2 hours', d FROM generate_series(1, 40) d ON CONFLICT (device, at) DO UPDATE SET v = excluded.v",
        f"UPDATE {{0}} SET at = at + interval '3 days {rng.random() * 3600:.6f} seconds' WHERE device = {device}",
        f"UPDATE {{0}} SET at = at - interval '2 days {rng.random() * 3600:.6f} seconds', v = v + 1 WHERE v % 50 = {value % 50}",
        f"UPDATE {{0}} SET device = device + 40, at = at + interval '1 day' WHERE device = {device} AND at < {day}",
        f"DELETE FROM {{0}} WHERE at > {day} AND v % 10 = {value % 10}",
        f"""MERGE INTO {{0}} t USING (SELECT d, {day} AS at FROM generate_series(1, 20) d) s ON t.device = s.d AND t.at = s.at
            WHEN MATCHED THEN UPDATE SET v = 0 WHEN NOT MATCHED THEN INSERT VALUES (s.d, s.at, {value})""",
        f"INSERT INTO {{0}} VALUES ({device}, NULL, 1)",
        f"SELECT orochi.time_bucket('1 day', at), count(*), sum(v) FROM {{0}} WHERE at >= {day} GROUP BY 1 ORDER BY 1",
        f"SELECT * FROM {{0}} WHERE device = {device} ORDER BY at DESC LIMIT 2",
        f"SELECT * FROM {{0}} WHERE at < {day} ORDER BY at DESC, device LIMIT 5",
        f"SELECT device, orochi.last(v, at) FROM {{0}} WHERE at BETWEEN {day} AND {day} + interval '2 days' GROUP BY 1 ORDER BY 1",
        f"SELECT count(*), sum(a.v - b.v) FROM {{0}} a LEFT JOIN {{0}} b ON a.device = b.device AND b.at = {day}",
    ])


@pytest.mark.slow(unless="^heap-1-0$")
@pytest.mark.parametrize("method, shards, days", [("heap", 6, 3), ("columnar", 4, 2), ("heap", 1, 0)])
def test_beside_a_plain_table(nodes, method, shards, days):
    """With one shard two nodes have none, and know the hypertable all the same."""
    make(nodes[1], method, shards, days)
    assert on_each(nodes, "SELECT hypertable, time_column, chunk_time_interval FROM orochi.hypertables") == [("m", "at", "1 day")] * 3
    assert len(on_each(nodes, "SELECT orochi.show_local_chunks('m')")) == shards * days
    rng = random.Random(settings.SEED)
    for number in range(settings.size(60, 2000)):
        sql = statement(rng)
        found, expected = (perform(session, sql.format(table), messages=False) for session, table in ((nodes[number % 3], "m"), (nodes[1], "plain")))
        assert (found.status, found.rows, found.error and found.error[0]) == (expected.status, expected.rows, expected.error and expected.error[0]), sql
    for number, session in enumerate(nodes):
        text = "".join(f"{device}\t2023-0{number + 1}-0{device % 3 + 1} 12:00+00\t1\n" for device in range(50))
        for on, table in ((session, "m"), (nodes[1], "plain")):
            on.cursor().copy_expert(f"COPY {table} FROM STDIN", io.StringIO(text))
    assert [ok(session, ROWS.format("m")) for session in nodes] == [ok(nodes[1], ROWS.format("plain"))] * 3
    assert set(on_each(nodes, "SELECT access_method FROM orochi.local_chunks")) == {(method,)}
    twice = [perform(session, f"INSERT INTO m VALUES (1, '2023-01-02 12:00+00', {number})").error[:2] for number, session in enumerate(nodes)]
    assert twice == [(errorcodes.UNIQUE_VIOLATION, "m_pkey")] * 3


def test_in_one_transaction(nodes):
    """Tools for migrations make the table and fill it at once; a rollback leaves nothing on any node."""
    for end, tables in (("ROLLBACK", 0), ("COMMIT", 3)):
        ok(nodes[0], "BEGIN")
        make(nodes[0])
        ok(nodes[0], f"INSERT INTO m SELECT d, {DAY.format('d % 3')}, d FROM generate_series(1, 100) d; {end}")
        assert len(on_each(nodes, "SELECT 1 FROM orochi.hypertables")) == tables
    assert on_each(nodes, "SELECT count(*) FROM m") == [("100",)] * 3


@pytest.mark.slow
def test_writers_on_all_nodes(cluster, nodes):
    """Sessions that need the same new chunks at the same time all get them."""
    make(nodes[0])
    days = settings.size(5, 60)

    def write(number):
        with contextlib.closing(cluster.connect(number % 3 + 1, user="meter", options={"search_path": "series"})) as session:
            for day in range(days):
                sql = f"INSERT INTO m SELECT d, {DAY.format(day)} + {number} * interval '1 hour', 1 FROM generate_series(1, 20) d"
                # On a busy machine sessions make chunks themselves after some seconds, and may then deadlock.
                while error := perform(session, sql).error:
                    assert error[0] in settings.size((errorcodes.DEADLOCK_DETECTED, errorcodes.QUERY_CANCELED), ()), error

    with ThreadPoolExecutor(6) as pool:
        list(pool.map(write, range(6)))
    assert on_each(nodes, "SELECT count(*) FROM m") == [(str(6 * days * 20),)] * 3
    assert on_each(nodes, "SELECT chunks FROM orochi.hypertables") == [(str(6 * days),)] * 3


@pytest.mark.slow
def test_changes_reach_all_nodes(nodes):
    """Options, columns, indexes, foreign keys and rights hold for chunks that are there and for those that come."""
    make(nodes[0], days=1)
    ok(nodes[1], "SELECT orochi.set_chunk_time_interval('m', INTERVAL '7 days'), orochi.set_chunk_access_method('m', 'columnar')")
    ok(nodes[2], "SELECT orochi.columnar_set_options('m', segment_by => 'device', order_by => 'at DESC', compression => 'lz4')")
    ok(nodes[0], "CREATE TABLE devices (id int PRIMARY KEY); INSERT INTO devices SELECT generate_series(1, 30)")
    ok(nodes[0], "SELECT orochi.create_reference_table('devices')")
    ok(nodes[1], "ALTER TABLE m RENAME at TO moment; ALTER TABLE m ADD note text DEFAULT 'x', ADD FOREIGN KEY (device) REFERENCES devices")
    ok(nodes[2], "CREATE INDEX ON m (v); GRANT SELECT ON m TO PUBLIC")
    ok(nodes[0], f"INSERT INTO m SELECT d, {DAY.format('14 + d % 7')} FROM generate_series(1, 30) d")
    assert on_each(nodes, "SELECT time_column, chunks FROM orochi.hypertables") == [("moment", "12")] * 3
    new = "SELECT orochi.columnar_options(chunk) FROM orochi.local_chunks WHERE access_method = 'columnar'"
    assert on_each(nodes, new) == ok(nodes[0], "SELECT orochi.columnar_options('m')") * 6
    chunks = "SELECT has_table_privilege('public', chunk, 'SELECT'), (SELECT count(*) FROM pg_index WHERE indrelid = chunk) FROM orochi.local_chunks"
    assert on_each(nodes, chunks) == [("t", "3")] * 12
    assert perform(nodes[1], f"INSERT INTO m VALUES (31, {DAY.format(40)})").error[0] == errorcodes.FOREIGN_KEY_VIOLATION
    assert perform(nodes[2], "DELETE FROM devices").error[0] == errorcodes.FOREIGN_KEY_VIOLATION
    assert ok(nodes[1], "SELECT count(*) FROM orochi.shard_status('m') WHERE state = 'active' AND bytes > 0") == [("6",)]


@pytest.mark.slow
def test_old_chunks(nodes):
    """drop_chunks drops them on all nodes or on none, and each node runs the policies for its own."""
    make(nodes[0], days=4)
    dropping = f"SELECT count(*) FROM orochi.drop_chunks('m', older_than => {DAY.format(1)})"
    for end, left in (("ROLLBACK", 480), ("COMMIT", 360)):
        ok(nodes[1], "BEGIN")
        assert ok(nodes[1], dropping) == [("6",)]
        ok(nodes[1], end)
        assert on_each(nodes, "SELECT count(*) FROM m") == [(str(left),)] * 3
    ok(nodes[2], "SELECT orochi.add_compression_policy('m', INTERVAL '1 month')")
    process.wait_until(lambda: set(on_each(nodes, "SELECT access_method FROM orochi.local_chunks")) == {("columnar",)}, 120, "all chunks are compressed", 0.3)
    assert ok(nodes[1], ROWS.format("m")) == ok(nodes[0], ROWS.format(f"plain WHERE at >= {DAY.format(1)}"))
    assert perform(nodes[0], "SELECT orochi.add_compression_policy('m', INTERVAL '1 day')").error[0] == errorcodes.DUPLICATE_OBJECT
    ok(nodes[0], "SELECT orochi.remove_compression_policy('m'), orochi.add_retention_policy('m', INTERVAL '1 month')")
    assert on_each(nodes, "SELECT proc FROM orochi.jobs WHERE owner::text = 'meter'") == [("orochi.policy_retention",)] * 3
    process.wait_until(lambda: not on_each(nodes, "SELECT 1 FROM orochi.local_chunks"), 120, "all chunks are dropped", 0.3)
    assert on_each(nodes, "SELECT count(*) FROM m") == [("0",)] * 3


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("columns, before, state", [
    ("device int PRIMARY KEY, at timestamptz", "SELECT orochi.create_distributed_table('m', 'device', 3)", errorcodes.FEATURE_NOT_SUPPORTED),
    ("device int, at timestamptz", "SELECT orochi.create_reference_table('m')", errorcodes.FEATURE_NOT_SUPPORTED),
    ("device int, at timestamptz", "SELECT orochi.create_distributed_table('m', 'device', 1); INSERT INTO m VALUES (1, now())",
     errorcodes.FEATURE_NOT_SUPPORTED),
    ("device int, at timestamptz", "SELECT orochi.create_distributed_table('m', 'device', 1); INSERT INTO m VALUES (1, NULL)", errorcodes.NOT_NULL_VIOLATION),
], ids=["key without the time", "reference table", "rows", "row without a time"])
def test_refused(nodes, columns, before, state):
    """Whichever node has the shard that is in the way."""
    ok(nodes[0], f"CREATE TABLE m ({columns}); {before}")
    assert [perform(session, "SELECT orochi.create_hypertable('m', 'at')").error[0] for session in nodes] == [state] * 3
    assert not on_each(nodes, "SELECT 1 FROM orochi.hypertables")


@pytest.mark.slow
def test_a_server_alone(server, database):
    """There it is dumped and restored as any partitioned table, and goes on making chunks."""
    with contextlib.closing(server.connect(database)) as session:
        make(session, "columnar", days=2)
    server.query("CREATE DATABASE restored TEMPLATE template0")
    try:
        server.psql(server.run("pg_dump", "-d", server.dsn(database)).stdout, database="restored")
        for table in ("m", "plain"):
            server.query(f"INSERT INTO {table} SELECT d, {DAY.format(9)}, d FROM generate_series(1, 30) d", database="restored")
        assert server.query(ROWS.format("m"), database="restored") == server.query(ROWS.format("plain"), database="restored")
        assert server.query("SELECT access_method, count(*) FROM orochi.local_chunks GROUP BY 1", database="restored") == [("columnar", "18")]
    finally:
        server.query("DROP DATABASE restored WITH (FORCE)")


@pytest.mark.slow
@pytest.mark.once
def test_kills_tiers_and_a_new_node(installation):
    """Nodes are killed while statements make chunks on all of them: each statement counts whole or not at all. Then all chunks become cold."""
    store = ObjectServer().start()
    cluster = Cluster(installation, config=store.settings())
    try:
        cluster.start()
        with contextlib.closing(cluster.connect()) as session:
            make(session)
        committed = set()
        for turn in range(settings.size(2, 20)):
            with ThreadPoolExecutor(1) as pool:
                writing = pool.submit(write_days, cluster, turn, committed)
                process.wait_until(lambda turn=turn: turn * 100 in committed, 60, "a statement is committed")
                victim = cluster.servers[turn % 3]
                victim.crash()
                writing.result()
            victim.start()
            process.wait_until(lambda: all(server.scalar("SELECT count(*) FROM pg_prepared_xacts") == "0" for server in cluster.servers), 60, "none in doubt")
            found = dict(cluster.query("SELECT v, count(*) FROM m GROUP BY v", node=turn % 3 + 1))
            assert set(found.values()) == {"30"} and committed <= set(map(int, found))
        before = cluster.query(ROWS.format("m"))
        cluster.query("SELECT orochi.set_tiering_policy('m', warm_threshold_days => 1, cold_threshold_days => 2)", node=2)
        # Statements that were cut off have left chunks without rows, which stay warm.
        warm = "SELECT 1 FROM orochi.local_shards('m') s, orochi.tier_status(s) WHERE tier = 'hot' OR stripes > cold_stripes OR moved_at IS NULL"
        process.wait_until(lambda: not any(server.query(warm) for server in cluster.servers), settings.size(120, 600), "all chunks are cold", 0.5)
        late = Cluster(installation, size=1, config=store.settings())
        cluster.servers += late.servers
        cluster.query("SELECT orochi.add_node('127.0.0.1', %s)", (late.start().servers[0].port,))
        assert cluster.query(ROWS.format("m"), node=4) == before
        assert cluster.query(f"SELECT count(*) > 0 FROM orochi.drop_chunks('m', older_than => {DAY.format(10_000)})", node=4) == [("t",)]
        assert cluster.scalar("SELECT count(*) FROM m") == "0"
        assert not cluster.disasters()
    finally:
        cluster.destroy()
        store.destroy()


def write_days(cluster, turn, committed):
    """Inserts rows for one new day after the other, until a node is gone."""
    with contextlib.suppress(psycopg2.Error), contextlib.closing(cluster.connect()) as session:
        for day in range(turn * 100, turn * 100 + 100):
            session.cursor().execute(f"INSERT INTO m SELECT d, {DAY.format(day)}, {day} FROM generate_series(1, 30) d")
            committed.add(day)
