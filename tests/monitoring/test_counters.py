"""Every counter moves when its event occurs."""

import contextlib
import re

import pytest

from harness import process, settings
from harness.cold import cold_tier
from harness.monitoring import ROOT, three_nodes
from harness.session import ok, perform, vacuum

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension")


def read(*servers):
    """The sum of each counter."""
    totals = {}
    for server in servers:
        for name, value in ok(server.session, "SELECT name, value FROM orochi.metrics() WHERE name ~ '_total$'"):
            totals[name] = totals.get(name, 0) + float(value)
    return totals


@contextlib.contextmanager
def increases(server, *names):
    before = read(server)
    yield
    for name in names:
        process.wait_until(lambda name=name: read(server).get(name, 0) > before.get(name, 0), 90, f"{name} increases", 0.2)


def counted(servers, session, *statements):
    """Distributed queries, their failures, and shards."""
    before = read(*servers)
    for statement in statements:
        print(statement, perform(session, statement).error)
    after = read(*servers)
    return tuple(after[name] - before[name] for name in ("distributed_queries_total", "executor_failures_total", "shards_accessed_total"))


@pytest.fixture(name="alone")
def single_server(make_server):
    server = make_server(config={"orochi.mover_enabled": "off", "autovacuum": "off"})
    server.query("CREATE EXTENSION orochi")
    with contextlib.closing(server.connect()) as server.session:
        yield server


@pytest.fixture(name="nodes")
def private_cluster(installation):
    """Background jobs of other tests would disturb exact counts."""
    with three_nodes(installation, {"autovacuum": "off"}) as servers, contextlib.ExitStack() as stack:
        for server in servers:
            server.session = stack.enter_context(contextlib.closing(server.connect()))
        yield servers


def test_each_counter_has_a_test():
    tests = "".join(path.read_text() for path in (ROOT / "tests").rglob("*.py"))
    names = re.findall(r"^\| `(\w+_total)`", (ROOT / "docs/reference/metrics.md").read_text(), re.M)
    assert len(names) > 40 and [name for name in names if name not in tests] == []


def test_cached_plans_are_not_planned_again(alone):
    def planned(body):
        before = read(alone)["queries_planned_total"]
        alone.query(f"DO $$ BEGIN FOR i IN 1..3000 LOOP {body}; END LOOP; END $$")
        return read(alone)["queries_planned_total"] - before
    assert planned("EXECUTE 'SELECT FROM pg_am'") >= 3000 > planned("PERFORM FROM pg_am")


@pytest.mark.slow(unless="^alone$")
@pytest.mark.parametrize("fixture", ["alone", "nodes"])
def test_distributed_queries(request, installation, fixture):
    made = request.getfixturevalue(fixture)
    servers = made if fixture == "nodes" else [made]
    session = servers[0].connect()
    ok(session, "CREATE TABLE counted (id int PRIMARY KEY, v int); SELECT orochi.create_distributed_table('counted', 'id', 6)")
    with contextlib.closing(session):
        assert counted(servers, session, "INSERT INTO counted SELECT i, 0 FROM generate_series(1, 100) i") == (1, 0, 6)
        keys = [key for key, in ok(session, "SELECT min(i) FROM generate_series(1, 100) i GROUP BY orochi.get_shard_for_value('counted', i)")]
        ok(session, "SET plan_cache_mode = force_generic_plan; PREPARE point AS SELECT * FROM counted WHERE id = $1")
        for statements, expected in [
            (["SELECT count(*) FROM counted", "SELECT * FROM counted", "UPDATE counted SET v = 0"], (3, 0, 18)),
            ([f"SELECT * FROM counted WHERE id = {key}" for key in keys], (6, 0, 6)),
            ([f"EXECUTE point({key})" for key in keys], (6, 0, 6)),
            ([f"UPDATE counted SET v = 0 WHERE id = {key}" for key in keys], (6, 0, 6)),
            ([f"SELECT 1 / v FROM counted WHERE id = {key} AND 1 / v > 0" for key in keys], (6, 6, 0)),
            ([f"INSERT INTO counted VALUES ({key})" for key in keys], (6, 6, 0)),
            (["DO $$ BEGIN INSERT INTO counted VALUES (1); EXCEPTION WHEN unique_violation THEN PERFORM FROM counted; END $$"], (2, 1, 6)),
            (["BEGIN", "DECLARE c CURSOR FOR SELECT * FROM counted", "SELECT 1 / 0", "ROLLBACK"], (1, 0, 0)),
            (["EXPLAIN SELECT * FROM counted", "SELECT missing FROM counted", "SELECT 1 / (count(*) * 0) FROM pg_am"], (0, 0, 0)),
        ]:
            assert counted(servers, session, *statements) == expected, statements
        if fixture == "nodes":
            with increases(servers[0], "remote_statements_total", "distributed_transactions_total"):
                ok(session, "UPDATE counted SET v = 1")
            with increases(servers[1], "distributed_transactions_recovered_total"):
                servers[1].query(f"BEGIN; PREPARE TRANSACTION 'orochi_1_{57:032x}'")


@pytest.mark.slow
def test_chunks_of_a_shard_count_once(alone):
    alone.psql("""CREATE TABLE t (id int, at int NOT NULL); SELECT orochi.create_distributed_table('t', 'id', 2);
        SELECT orochi.create_hypertable('t', 'at', 10)""")
    with increases(alone, "chunks_made_total"):
        assert counted([alone], alone.session, "INSERT INTO t SELECT i, i FROM generate_series(0, 29) i", "SELECT * FROM t") == (2, 0, 4)


@pytest.mark.slow
def test_columnar_counters(alone):
    session = alone.session
    ok(session, "CREATE TABLE t (a int) USING columnar; SET orochi.stripe_row_limit = 10000")
    for statement, *names in [
        ("INSERT INTO t SELECT generate_series(1, 40000)", "rows_inserted_stripe_total", "stripes_written_total"),
        ("INSERT INTO t VALUES (40001)", "rows_inserted_row_store_total"),
        ("SELECT * FROM t WHERE a = 25000", "stripes_scanned_total", "stripes_skipped_total", "vectors_scanned_total", "vectors_skipped_total"),
        ("SELECT sum(a) FROM t", "vector_aggregations_total"),
        ("SELECT FROM t WHERE a = 25000 FOR UPDATE", "anchors_created_total"),
        ("CALL orochi.columnar_compact('t')", "mover_runs_total", "rows_moved_total"),
    ]:
        with increases(alone, *names):
            ok(session, statement)

    def compact_until(name):
        def moved():
            vacuum(session, "t")
            ok(session, "CALL orochi.columnar_compact('t')")
            return read(alone)[name] > 0
        process.wait_until(moved, 90, f"{name} increases", 0.2)

    ok(session, "DELETE FROM t WHERE a BETWEEN 25001 AND 25020")
    compact_until("marks_folded_total")
    ok(session, "SET orochi.row_store_rows = 100000; INSERT INTO t SELECT generate_series(1, 40000)")
    compact_until("indexes_slimmed_total")


@pytest.mark.slow
def test_worker_counters(alone):
    with increases(alone, "worker_job_runs_total", "worker_work_done_total"):
        alone.configure({"orochi.mover_enabled": "on", "orochi.mover_naptime_ms": 100, "orochi.row_store_rows": 1})
        alone.reload()
        alone.query("CREATE TABLE t (a int) USING columnar; SET orochi.row_store_rows = 100000; INSERT INTO t SELECT generate_series(1, 20000)")
    with increases(alone, "worker_job_failures_total"):
        alone.query("ALTER TABLE orochi_internal.job_run ADD CHECK (false) NOT VALID")
        alone.query("CREATE PROCEDURE idle(job int, config jsonb) LANGUAGE sql AS ''; SELECT orochi.add_job('idle', '1 second')")
    with increases(alone, "worker_restarts_total"):
        alone.query("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE backend_type = 'orochi launcher'")


@pytest.mark.slow
@pytest.mark.once
def test_cold_reads_and_tier_gauges(installation):
    with cold_tier(installation) as cold:
        cold.create_chunks("t", 4, "hot")
        chunks = [chunk for chunk, in cold.sql("SELECT orochi.show_chunks('t')")]
        for chunk, tier in zip(chunks, ("cold", "frozen", "warm"), strict=False):
            cold.sql(f"SELECT orochi.move_chunk_to_tier('{chunk}', '{tier}')")
        gauge = "SELECT labels->>'tier', value FROM orochi.metrics() WHERE name = '{}' ORDER BY 1".format
        for name, total in (("tier_chunks", "count(*)"), ("tier_object_bytes", "sum(cold_bytes)")):
            assert cold.sql(gauge(name)) == cold.sql(f"SELECT tier, {total} FROM orochi.tier_status('t') GROUP BY 1 ORDER BY 1")
        for name, column in (("stripe_compressed_bytes", "bytes"), ("stripe_uncompressed_bytes", "plain_bytes")):
            assert cold.sql(gauge(name))[0] == ("cold", cold.value(f"SELECT sum({column}) FROM orochi.columnar_stripes('{chunks[0]}')"))
        cold.restart()
        assert cold.sql(gauge("s3_read_requests_total")) == cold.sql(gauge("s3_read_bytes_total")) == [(None, "0")]
        with increases(cold, "s3_read_requests_total", "s3_read_bytes_total"):
            cold.sql(f"SELECT * FROM {chunks[0]}")
