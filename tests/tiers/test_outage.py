"""An object store that does not answer delays only the work that needs it."""

import contextlib
import signal
from concurrent.futures import ThreadPoolExecutor

import pytest

from harness import process, settings
from harness.cluster import Cluster
from harness.cold import cold_tier
from harness.health import findings
from harness.objects import ObjectServer
from harness.s3_proxy import is_chunk_request
from harness.session import ok, perform

pytestmark = [pytest.mark.once, pytest.mark.skipif(not settings.COLUMNAR, reason="about columnar chunks")]
#: No request times out, so whatever waits for one fails the test.
CONFIG = {"orochi.s3_timeout": "1h", "orochi.s3_outage_timeout": "1h", "orochi.object_cleanup_interval": "1s", "orochi.object_cache_mb": 0}
ARCHIVE = """SET orochi.row_store_rows = 0; CREATE TABLE archive USING columnar AS SELECT id, md5(id::text) FROM generate_series(1, 3000) id;
    SELECT orochi.move_chunk_to_tier('archive', 'cold');
    CREATE PROCEDURE read_archive(int, jsonb) LANGUAGE sql AS 'SELECT max(md5(md5)) FROM public.archive'"""
BEAT = """CREATE TABLE beats (); CREATE PROCEDURE beat(int, jsonb) LANGUAGE sql AS 'INSERT INTO public.beats DEFAULT VALUES';
    SELECT orochi.add_job('beat', '1 second')"""
CLEANER_HANGS = "SELECT count(*) = 1 FROM pg_stat_activity WHERE backend_type = 'orochi detached worker' AND backend_start < now() - INTERVAL '1 s'"


@contextlib.contextmanager
def outage(store):
    process.send(store.process.pid, signal.SIGSTOP)
    try:
        yield
    finally:
        process.send(store.process.pid, signal.SIGCONT)


def wait_for(server, query, database="postgres"):
    with contextlib.closing(server.connect(database)) as session:
        process.wait_until(lambda: ok(session, query) == [("t",)], 90, query, 0.3)


@pytest.mark.slow
def test_maintenance_continues(installation):
    """Also DROP DATABASE and shutdown, while the cleaner and a job are waiting."""
    with cold_tier(installation, CONFIG) as cold:
        server = cold.server
        server.create_database("db")
        server.psql(ARCHIVE, "db")
        with outage(cold.store):
            wait_for(server, CLEANER_HANGS)
            server.psql(f"""SELECT orochi.add_job('read_archive', '1 hour', initial_start => now()); {BEAT};
                SET orochi.row_store_rows = 100000; INSERT INTO archive SELECT generate_series(1, 70000)""", "db")
            wait_for(server, "SELECT count(*) >= 2 FROM beats", "db")
            wait_for(server, "SELECT stripes > cold_stripes FROM orochi.tier_status('archive')", "db")
            assert server.query("SELECT status FROM orochi.job_runs WHERE proc ~ 'read_archive'", database="db") == [("running",)]
            with contextlib.closing(server.connect("db")) as session:
                assert findings(session, "object store")[None].status == "fail" and not findings(session, "cold data")
                assert ok(session, "SELECT FROM orochi.metrics() WHERE name = 'tier_object_bytes'")
            server.query("CREATE DATABASE copied TEMPLATE db")
            assert server.query("SELECT sqlstate FROM orochi.job_runs WHERE proc ~ 'read_archive'", database="db") == [("55006",)]
            wait_for(server, CLEANER_HANGS)
            server.query(f"""DROP DATABASE {server.scalar("SELECT datname FROM pg_stat_activity WHERE backend_type = 'orochi detached worker'")}""")
            wait_for(server, CLEANER_HANGS)
            server.stop()
            assert "database system is shut down" in server.log_tail()


@pytest.mark.slow
def test_stuck_jobs_free_their_slots(installation):
    with cold_tier(installation, {**CONFIG, "orochi.s3_outage_timeout": "1s", "max_worker_processes": 8}) as cold:
        cold.server.psql(ARCHIVE)
        for number in range(4):
            cold.create_chunks(f"h{number}", 2, "hot")
        with outage(cold.store):
            cold.sql("SELECT orochi.set_tiering_policy(hypertable, initial_start => now()) FROM orochi.hypertables")
            cold.sql("SELECT orochi.add_job('read_archive', '1 hour', initial_start => now())")
            cold.sql(f"SELECT orochi.add_retention_policy('h0', INTERVAL '1 day', initial_start => now()); {BEAT}")
            wait_for(cold.server, "SELECT count(*) >= 2 FROM beats")
            wait_for(cold.server, "SELECT count(*) = 0 FROM h0")
            wait_for(cold.server, "SELECT count(*) = 5 FROM orochi.job_runs WHERE sqlstate = '08006'")
        cold.await_health("ok")
        # A slow transfer is not an outage.
        cold.proxy.intercept = lambda line: "trickle" if is_chunk_request(line) else None
        cold.sql("SELECT orochi.alter_job(job_id, next_start => now()) FROM orochi.jobs WHERE failures > 0")
        wait_for(cold.server, "SELECT max(failures) = 0 FROM orochi.jobs")
        assert cold.sql("SELECT DISTINCT tier FROM orochi.tier_status('h3')") == [("cold",)]


@pytest.mark.slow
def test_next_chunk_does_not_wait_for_a_lock(server, database):
    """ANALYZE holds this lock while it waits for a cold chunk."""
    with contextlib.closing(server.connect(database)) as session:
        ok(session, "CREATE TABLE h (at timestamptz NOT NULL); SELECT orochi.create_hypertable('h', 'at', INTERVAL '20 seconds')")
        ok(session, "INSERT INTO h VALUES (now()), (now() + INTERVAL '20 seconds')")
        ok(session, "BEGIN; LOCK h IN SHARE UPDATE EXCLUSIVE MODE")
        server.psql(BEAT, database)
        wait_for(server, "SELECT count(*) >= 40 FROM beats", database)
        assert ok(session, "SELECT last_error FROM orochi.workers() WHERE database = current_database()") == [(None,)]


@pytest.mark.slow
def test_distributed_deadlock(installation):
    with ThreadPoolExecutor() as pool, contextlib.ExitStack() as stack:
        store = ObjectServer()
        stack.callback(store.destroy)
        cluster = Cluster(installation, 2, {**store.start().settings(), **CONFIG})
        stack.callback(cluster.destroy)
        cluster.start().query("CREATE TABLE t (id int, v int); SELECT orochi.create_distributed_table('t', 'id', 2)")
        cluster.query("INSERT INTO t SELECT generate_series(1, 20)")
        keys = []
        for number, node in enumerate(cluster.servers, 1):
            node.psql(ARCHIVE.split("CREATE PROCEDURE")[0])
            shard = node.scalar(f"SELECT shard FROM orochi.shards WHERE node = {number}")
            keys.append(node.scalar(f"SELECT min(i) FROM generate_series(1, 20) i WHERE satisfies_hash_partition('t'::regclass, 2, {shard}, i)"))
        stack.enter_context(outage(store))
        sessions = [cluster.connect(node) for node in (1, 2)]
        for node, session, key in zip(cluster.servers, sessions, keys, strict=True):
            wait_for(node, CLEANER_HANGS)
            ok(session, f"BEGIN; UPDATE t SET v = 1 WHERE id = {key}")
        outcomes = pool.map(perform, sessions, [f"UPDATE t SET v = 2 WHERE id = {key}" for key in reversed(keys)], timeout=90)
        assert [outcome.error[0] for outcome in outcomes if outcome.error] == ["40P01"]
