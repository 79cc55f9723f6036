"""Snapshots as of a timestamp, in cases that the history checker's workloads do not reach."""

import io
import itertools
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager

import pytest

from harness import distance, process, settings
from harness.cluster import Cluster
from harness.machines import frozen
from harness.session import ok, perform
from harness.trio import await_true, configure

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension")

SCHEMA = """
    CREATE TABLE heaps (id int PRIMARY KEY, n int); CREATE TABLE stripes (id int PRIMARY KEY, n int) USING columnar;
    CREATE TABLE shared AS SELECT 0 n;
    SELECT orochi.create_distributed_table('heaps', 'id', 3), orochi.create_distributed_table('stripes', 'id', 3), orochi.create_reference_table('shared');
    INSERT INTO heaps SELECT generate_series(1, 30), 0; INSERT INTO stripes TABLE heaps;
    CREATE ROLE visitor;
    CREATE FUNCTION gap(key int) RETURNS int STABLE LANGUAGE plpgsql AS $$DECLARE first int; BEGIN
        SELECT n INTO first FROM shared; PERFORM pg_sleep(0.03); RETURN first - (SELECT n FROM shared); END$$"""
READS = settings.size(8, 100)


@pytest.fixture(scope="module")
def started(installation):
    with Cluster(installation, network=distance.Network(), config={"max_worker_processes": "20"}) as cluster:
        cluster.start().servers[0].psql(SCHEMA)
        rows = cluster.query("""SELECT node, min(id), max(id) FROM generate_series(1, 30) id, orochi.shards
            WHERE table_name = 'heaps'::regclass AND shard = orochi.get_shard_for_value('heaps', id) GROUP BY 1""")
        cluster.key, cluster.other_key = ({int(row[0]): row[column] for row in rows} for column in (1, 2))
        yield cluster


@pytest.fixture
def cluster(started):
    started.network.set_distance(3, 0)
    started.query("UPDATE heaps SET n = 0; UPDATE stripes SET n = 0; UPDATE shared SET n = 0")
    return started


@contextmanager
def repeating(cluster, node, *statements):
    """Repeats the statements in one session."""
    stopping = threading.Event()

    def repeat():
        with closing(cluster.connect(node)) as session:
            while not stopping.is_set():
                for statement in statements:
                    ok(session, statement)

    with ThreadPoolExecutor() as pool:
        future = pool.submit(repeat)
        try:
            yield
        finally:
            stopping.set()
        future.result()


def increment(table, *keys):
    return f"UPDATE {table} SET n = n + 1 WHERE id IN ({', '.join(keys)})"


#: Ways to commit two updates.
WRITERS = {
    "savepoints": ["BEGIN; {0}; SAVEPOINT a; SAVEPOINT b; {1}; COMMIT"],
    "overflow": ["BEGIN; {0};" + "SAVEPOINT a;" * 70 + "{1}; COMMIT"],
    "prepared": ["BEGIN; {0}; SAVEPOINT a; {1}; PREPARE TRANSACTION 'mine'", "COMMIT PREPARED 'mine'"],
    "vacuum": ["{0}; {1}", "VACUUM (FREEZE) {shard}"],
}


@pytest.mark.slow(unless="heaps")
@pytest.mark.parametrize("writer", WRITERS)
@pytest.mark.parametrize("table", ["heaps", "stripes"])
def test_hidden_commits(cluster, table, writer):
    """The distant node commits many times between the two messages of a snapshot. Another session's commits keep some of them below xmax."""
    near, far, other = cluster.key[2], cluster.key[3], cluster.other_key[3]
    shard = cluster.scalar(f"SELECT relid FROM pg_partition_tree('{table}') WHERE isleaf", node=3)
    statements = [text.format(increment(table, far), increment(table, other), shard=shard) for text in WRITERS[writer]]
    cluster.network.set_distance(3, 40)
    with repeating(cluster, 3, *statements, increment(table, near)), repeating(cluster, 3, "SELECT pg_current_xact_id()"), closing(cluster.connect()) as reader:
        ok(reader, "SELECT set_config(name, 'on', false) FROM pg_settings WHERE name IN ('force_parallel_mode', 'debug_parallel_query')")
        for number, level in enumerate(itertools.cycle(["READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE"])):
            rows = ok(reader, f"SET TRANSACTION ISOLATION LEVEL {level}; SELECT id, n FROM {table}")
            counts = {key: int(count) for key, count in rows}
            assert len(rows) == 30 and counts[far] == counts[other] and counts[far] - counts[near] in (0, 1), (level, counts)
            if number >= READS and counts[near] > 2:
                break


def test_stable_function_keeps_its_snapshot(cluster):
    with repeating(cluster, 1, "UPDATE shared SET n = n + 1"):
        cluster.query(f"DO $$BEGIN FOR i IN 1..{READS} LOOP ASSERT gap(i) = 0; END LOOP; END$$", node=3)


def test_unforeseen_table(cluster):
    """Only the built-in function knows that it reads the table whose part is pending."""
    inner = "(xpath('//n/text()', query_to_xml('TABLE shared', false, false, '')))[1]"
    cluster.network.set_distance(3, 60)
    with repeating(cluster, 1, f"UPDATE shared SET n = n + 1; {increment('heaps', cluster.key[2])}"), closing(cluster.connect(3)) as reader:
        for _ in range(READS * 4):
            (outer, nested), = ok(reader, f"SELECT sum(n), {inner} FROM heaps")
            assert outer == nested


def test_copy_sees_what_another_node_has_shown(cluster):
    cluster.network.set_distance(3, 60)
    with repeating(cluster, 1, "UPDATE shared SET n = n + 1"), closing(cluster.connect(1)) as near, closing(cluster.connect(3)) as far:
        shown = 0
        while shown < READS // 2:
            shown, copied = int(ok(near, "TABLE shared")[0][0]), io.StringIO()
            far.cursor().copy_expert("COPY shared TO STDOUT", copied)
            assert int(copied.getvalue()) >= shown


@pytest.mark.parametrize("access", ["READ ONLY", "READ WRITE"])
def test_read_only_anomaly(cluster, access):
    """A report sees that a batch is closed, which happens after its node's own snapshot. Then no receipt may be added to that batch."""
    batch, receipts = cluster.key[1], cluster.other_key[1]
    serializable = {"default_transaction_isolation": "serializable"}
    clerk, closer, report = (cluster.connect(options=serializable) for _ in range(3))
    with closing(clerk), closing(closer), closing(report), ThreadPoolExecutor() as pool:
        ok(clerk, f"BEGIN; SELECT n FROM heaps WHERE id = {batch}")
        ok(report, "TABLE heaps")
        ok(report, f"BEGIN {access}")
        with frozen(cluster.servers[2]):
            future = pool.submit(ok, report, f"SELECT (SELECT n FROM heaps WHERE id = {batch}), (SELECT n FROM stripes WHERE id = {receipts})")
            waits = f"SELECT FROM pg_stat_activity WHERE pid = {report.get_backend_pid()} AND backend_xmin IS NOT NULL AND wait_event_type = 'Extension'"
            process.wait_until(lambda: cluster.query(waits), 60, "the report polls the nodes")
            ok(closer, increment("heaps", batch))
        assert future.result() == [("1", "0")]
        ok(report, "COMMIT")
        assert perform(clerk, f"{increment('stripes', receipts)}; COMMIT").error[0] == "40001"


@pytest.mark.parametrize("level", ["REPEATABLE READ", "SERIALIZABLE"])
def test_lazy_snapshots(cluster, level):
    first, second = (f"SELECT n FROM heaps WHERE id = {cluster.key[node]}" for node in (2, 3))
    with closing(cluster.connect(options={"orochi.lazy_snapshots": "on"})) as session:
        outcomes = []
        for _ in range(2):
            before = ok(session, f"BEGIN ISOLATION LEVEL {level}; {first}")
            cluster.query(increment("heaps", cluster.key[2], cluster.key[3]))
            assert ok(session, first) == before
            outcomes.append(perform(session, second))
            ok(session, "ROLLBACK")
        assert outcomes[0].error[0] == "40001" and outcomes[1].rows == before
        with frozen(cluster.servers[2]):
            ok(session, f"BEGIN ISOLATION LEVEL {level}; {first}; {increment('heaps', cluster.key[2])}; COMMIT")


def test_round_trips(cluster):
    def requests(sql):
        log = cluster.servers[1].log_path
        before = log.read_text().count("snapshot_request")
        cluster.query(sql)
        return log.read_text().count("snapshot_request") - before

    cluster.query("ALTER SYSTEM SET log_statement = 'all'", node=2)
    cluster.query("SELECT pg_reload_conf()", node=2)
    process.wait_until(lambda: requests("TABLE heaps") == 2, 60, "a snapshot of all nodes logs two requests")
    key = cluster.key[2]
    assert requests(f"SELECT n FROM heaps WHERE id = {key}; SELECT FROM heaps WHERE id = {key} FOR UPDATE; {increment('heaps', key)}") == 0
    assert requests(f"SELECT n FROM heaps WHERE id IN ({key}, {cluster.key[1]})") == 1
    cluster.query("ALTER SYSTEM RESET log_statement", node=2)
    cluster.query("SELECT pg_reload_conf()", node=2)


def era(server):
    return int.from_bytes((server.data / "orochi_cluster/era").read_bytes(), "little")


def test_clients_cannot_set_the_clock(cluster):
    before = era(cluster.servers[0])
    with closing(cluster.connect()) as session:
        assert perform(session, "SELECT orochi_internal.snapshot_request('?')").error[0] == "22023"
        ok(session, "SET ROLE visitor")
        for call in ("snapshot_request('')", "commit_timestamp('3')"):
            assert perform(session, f"SELECT orochi_internal.{call}").error[0] == "42501"
        name = f"orochi_1_{0:032}_1"
        ok(session, f"BEGIN; PREPARE TRANSACTION '{name}'")
        perform(session, f"COMMIT PREPARED '{name}' -- {before + 5}.0")
    assert era(cluster.servers[0]) == before


@pytest.mark.parametrize("level", ["REPEATABLE READ", "SERIALIZABLE"])
def test_crash_of_an_unused_node(cluster, level):
    """The transaction commits. The node returns with a higher era, which the others adopt."""
    third = cluster.servers[2]
    with closing(cluster.connect()) as session:
        ok(session, f"BEGIN ISOLATION LEVEL {level}; {increment('heaps', cluster.key[1], cluster.key[2])}")
        before = era(third)
        third.crash()
        ok(session, "COMMIT")
        third.start()
        assert ok(session, "SELECT sum(n) FROM heaps") == [("2",)]
    assert min(map(era, cluster.servers)) > before


@pytest.mark.parametrize("level", ["REPEATABLE READ", "SERIALIZABLE"])
def test_snapshot_during_another_prepare(cluster, level):
    """A PREPARE that waits for a standby is listed twice, so the number of running transactions conceals that another one has committed."""
    first = cluster.servers[0]
    with closing(first.connect()) as reader, closing(first.connect()) as writer, closing(first.connect()) as preparer, ThreadPoolExecutor() as pool:
        ok(preparer, f"BEGIN; SET LOCAL synchronous_commit = on; {increment('stripes', cluster.key[1])}")
        ok(writer, "BEGIN; UPDATE heaps SET n = 1")
        first.query("SELECT pg_current_xact_id()")
        # Parse analysis takes the local snapshot, which the first query advances.
        ok(reader, f"BEGIN ISOLATION LEVEL {level}; PREPARE distinct_values AS SELECT DISTINCT n FROM heaps")
        ok(writer, "COMMIT")
        try:
            configure(first, {"synchronous_standby_names": "absent"})
            first.query("CHECKPOINT")
            prepared = pool.submit(ok, preparer, "PREPARE TRANSACTION 'waiting'")
            await_true(first, "SELECT count(*) > 0 FROM pg_prepared_xacts")
            assert len(ok(reader, "EXECUTE distinct_values")) == 1
        finally:
            configure(first, {"synchronous_standby_names": ""})
            prepared.result()
            first.query("ROLLBACK PREPARED 'waiting'")


@pytest.mark.slow
def test_snapshot_from_before_the_cluster(installation):
    with Cluster(installation, size=2) as pair:
        first, second = pair.servers
        for server in pair.servers:
            server.init().start().query("CREATE EXTENSION orochi")
        first.query("CREATE TABLE notes (n int)")
        with closing(first.connect()) as session:
            ok(session, "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1")
            first.query("INSERT INTO notes VALUES (1)")
            first.query("SELECT orochi.add_node('127.0.0.1', %s)", (second.port,))
            assert ok(session, "SELECT count(*) FROM notes") == [("0",)]
