"""Indexes that are built beside writers, VACUUM and its kin, and dumps, on a cluster."""

import itertools
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from harness import process
from harness.session import ok, perform, perform_within

NODES = (1, 2, 3)
INDEXES = """SELECT count(*), count(*) FILTER (WHERE indisvalid) FROM pg_index JOIN pg_class c ON c.oid = indrelid
    WHERE relnamespace::regnamespace::text IN ('kept', '_kept_parts')"""


@pytest.fixture(name="node")
def owner_of_tables(cluster):
    """A role without other rights on the second node. It has `t` with two shards on each node, `one` with a single one, and the reference table `r`."""
    cluster.query("CREATE ROLE keeper LOGIN; CREATE SCHEMA kept AUTHORIZATION keeper")
    session = cluster.connect(2, user="keeper", options={"search_path": "kept"})
    for table, method in (("t", "heap"), ("one", "columnar"), ("r", "heap")):
        ok(session, f"""CREATE TABLE {table} (gone int, k int, "V" int) USING {method}; ALTER TABLE {table} DROP gone;
            INSERT INTO {table} SELECT i, i FROM generate_series(1, 300) i""")
    ok(session, "SELECT orochi.create_distributed_table('t', 'k', 6), orochi.create_distributed_table('one', 'k', 1), orochi.create_reference_table('r')")
    yield session
    session.close()
    cluster.query("DROP TABLE kept.t, kept.one, kept.r; DROP SCHEMA kept CASCADE; DROP ROLE keeper", node=2)


def on_each(cluster, query):
    """The first row on each node."""
    return [cluster.query(query, node=node)[0] for node in NODES]


def test_index_beside_writers(cluster, node):
    """While the build waits for an old snapshot, all nodes take rows, and none relies on the index."""
    old = cluster.connect(3, options={"orochi.consistent_reads": "off"})
    ok(old, "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1")
    waiting = "SELECT count(*) FROM pg_locks WHERE locktype = 'virtualxid' AND NOT granted"
    with ThreadPoolExecutor() as pool:
        built = pool.submit(ok, node, 'CREATE UNIQUE INDEX CONCURRENTLY "by V" ON t (abs("V"), k) WHERE k > 0')
        try:
            process.wait_until(lambda: built.done() or cluster.scalar(waiting, node=3) != "0", 60, "the build waits")
            cluster.query("SET statement_timeout = '30s'; INSERT INTO kept.t SELECT i, i FROM generate_series(301, 400) i")
            assert on_each(cluster, """SELECT indisvalid FROM pg_index WHERE indexrelid = 'kept."by V"'::regclass""") == [("f",)] * 3
        finally:
            old.close()
        built.result()
    assert on_each(cluster, INDEXES) == [("3", "3")] * 3
    again = 'INSERT INTO t SELECT i, -i FROM generate_series(1, 401) i ON CONFLICT (abs("V"), k) WHERE k > 0 DO NOTHING'
    assert perform(node, again).status == "INSERT 0 1"
    assert perform(node, 'CREATE INDEX CONCURRENTLY IF NOT EXISTS "by V" ON t (k)').notices


@pytest.mark.slow
def test_sessions_of_all_nodes_go_on(cluster, node):
    """While indexes are built, and while new groups of shards change the map."""
    stop = threading.Event()

    def work(number):
        session = cluster.connect(number)
        try:
            for key in itertools.takewhile(lambda _: not stop.is_set(), itertools.cycle(range(number, 300, 3))):
                ok(session, f'UPDATE kept.t SET "V" = "V" + 1 WHERE k = {key}')
                assert ok(session, "SELECT count(*) FROM kept.t") == [("300",)]
        finally:
            session.close()

    with ThreadPoolExecutor() as pool:
        workers = [pool.submit(work, number) for number in NODES]
        try:
            for shards in (9, 15, 21):
                ok(node, 'CREATE INDEX CONCURRENTLY ON t ("V")')
                ok(node, f"CREATE TABLE other (k int); SELECT orochi.create_distributed_table('other', 'k', {shards}); DROP TABLE other")
        finally:
            stop.set()
        for worker in workers:
            worker.result()


@pytest.mark.slow
@pytest.mark.parametrize("table", ["t", "one", "r"])
def test_index_that_fails(cluster, node, table):
    """Wherever the duplicate lies, the index is valid nowhere, and DROP INDEX leaves nothing."""
    create = f"CREATE UNIQUE INDEX CONCURRENTLY ON {table} (k)"
    valid = f"SELECT count(*) FROM pg_index WHERE indrelid = 'kept.{table}'::regclass AND indisvalid"
    for key in range(1, 5):
        ok(node, f"INSERT INTO {table} VALUES ({key}, 0)")
        assert perform(node, create).error[0] == "23505"
        assert on_each(cluster, valid) == [("0",)] * 3
        ok(node, f'DROP INDEX {table}_k_idx; DELETE FROM {table} WHERE "V" = 0')
        assert on_each(cluster, INDEXES) == [("0", "0")] * 3
    assert perform(node, f"SELECT 1; {create}").error[0] == "25001"
    ok(node, create)
    assert on_each(cluster, valid) == [("1",)] * 3
    ok(node, f"DROP INDEX CONCURRENTLY {table}_k_idx")
    assert on_each(cluster, valid) == [("0",)] * 3


def test_index_of_a_hypertable(server, database):
    """Chunks of both kinds get it; one that is cancelled is not valid, and only the owner builds one."""
    session, old = server.connect(database), server.connect(database)
    ok(session, "CREATE TABLE h (at int NOT NULL, v int); SELECT orochi.create_hypertable('h', 'at', 100)")
    ok(session, "INSERT INTO h SELECT i, i % 7 FROM generate_series(0, 399) i")
    ok(session, "SELECT orochi.compress_chunk(c) FROM orochi.show_local_chunks('h') c LIMIT 2")
    ok(old, "SET ROLE pg_read_all_data")
    assert perform(old, "CREATE INDEX CONCURRENTLY ON h (v)").error[0] == "42501"
    ok(old, "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1")
    assert perform_within(session, 3000, "CREATE INDEX CONCURRENTLY by_v ON h (v)").error[0] == "57014"
    assert perform(old, "SELECT orochi_internal.set_index_valid('by_v', true)").error[0] == "42501"
    old.close()
    assert perform(session, "SELECT orochi_internal.set_index_valid('by_v', true)").error[0] == "55000"
    ok(session, "DROP INDEX by_v")
    ok(session, "CREATE INDEX CONCURRENTLY by_v ON h (v)")
    ok(session, "INSERT INTO h VALUES (1000, 3); SET enable_seqscan = off")
    tree = "SELECT count(*) FROM pg_partition_tree('by_v') JOIN pg_index ON indexrelid = relid AND indisvalid"
    assert ok(session, f"SELECT count(*) = ({tree}) FROM pg_partition_tree('h')") == [("t",)]
    assert ok(session, "SELECT count(*) FROM h WHERE v = 3") == [("58",)]
    session.close()


@pytest.mark.slow
def test_maintenance_reaches_all_nodes(cluster, node):
    analyzed = "SELECT string_agg(attname, ' ' ORDER BY attname) FROM pg_stats WHERE schemaname = 'kept' AND tablename = 't'"
    ok(node, 'ANALYZE (VERBOSE 0) t ("V")')
    assert on_each(cluster, analyzed) == [("V",)] * 3
    ok(node, "BEGIN; ALTER TABLE t ADD late int; ANALYZE t; COMMIT")
    assert on_each(cluster, analyzed) == [("V k late",)] * 3
    ok(node, "CREATE INDEX ON t (k); CREATE INDEX ON r (k); CREATE TABLE own (k int)")
    files = "SELECT relname, relfilenode FROM pg_class WHERE relnamespace::regnamespace::text IN ('kept', '_kept_parts') AND relname ~ '^[tr]'"
    for statement, renewed in (("VACUUM (FULL true) t, own", 4), ("VACUUM FULL", 6), ("REINDEX TABLE CONCURRENTLY t", 2), ("REINDEX INDEX r_k_idx", 1)):
        before = [set(cluster.query(files, node=number)) for number in NODES]
        ok(node, statement)
        assert [len(set(cluster.query(files, node=number)) - before[number - 1]) for number in NODES] == [renewed] * 3, statement


@pytest.mark.slow
def test_dump(cluster, node):
    """A dump of any node has all rows. Dumps of the nodes' own shards together have each row once."""
    def dump(server, *options, setting="off"):
        return server.run("pg_dump", *options, "-d", f"{server.dsn(user='keeper')} options='-c orochi.dump_own_shards={setting}'", check=False)

    for options in ((), ("--inserts",)):
        whole = dump(cluster.servers[0], "-t", "kept.t*", *options)
        assert whole.returncode == 0 and whole.stdout.count("INSERT" if options else "\t") == 300
    schemas = [dump(server, "-t", "kept.t*", "--schema-only") for server in cluster.servers]
    assert all(done.returncode == 0 and "CREATE TABLE kept.t " in done.stdout for done in schemas)
    assert all(dump(server, "-t", "kept.one*").stdout.count("\t") == 300 for server in cluster.servers)
    parts = [dump(server, "--data-only", "--load-via-partition-root", "-t", "_kept_parts.t_shard_*", setting="on").stdout for server in cluster.servers]
    before = ok(node, "TABLE t ORDER BY k")
    ok(node, "TRUNCATE t")
    for part in parts:
        cluster.servers[2].psql(part)
    assert ok(node, "TABLE t ORDER BY k") == before
