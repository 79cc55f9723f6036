"""A pipeline or preview that runs out of memory fails alone, and loses nothing."""

import json
import re
from contextlib import closing
from pathlib import Path

import psycopg2
import pytest

from harness import process, settings
from harness.avro_files import HEADER, block
from harness.cluster import Cluster
from harness.pipeline_sources import id_lines, pipe, stop, wait_for_ids, wait_for_status
from harness.pipelines import create, write
from harness.session import ok

pytestmark = [pytest.mark.skipif(not settings.COLUMNAR, reason="about Orochi's workers"), pytest.mark.once]

#: This record takes 28 MB, and a failure to allocate them cannot be handled.
LONG_ARRAY = HEADER + block(2, nulls=14_000_000)


@pytest.fixture(name="server")
def server_that_may_crash(make_server, monkeypatch):
    # Printing a backtrace for each failed allocation takes seconds.
    monkeypatch.setenv("RUST_BACKTRACE", "0")
    return make_server(config={"max_worker_processes": "16"})


@pytest.fixture(name="database")
def own_database(server):
    server.create_database("memory")
    return "memory"


def limit_memory(pid, megabytes=12):
    """Lets a process allocate only so much more."""
    kilobytes = int(re.search(r"VmData:\s+(\d+)", Path(f"/proc/{pid}/status").read_text())[1])
    process.run(["prlimit", f"--pid={pid}", f"--data={(kilobytes << 10) + (megabytes << 20)}"], "/")


def worker(db):
    return ok(db, "SELECT pid FROM orochi.pipelines")[0][0]


def set_reader_limit(db, megabytes):
    ok(db, f"ALTER SYSTEM SET orochi.pipeline_reader_memory_mb = {megabytes}")
    ok(db, "SELECT pg_reload_conf()")


def check_exit_and_recovery(db, pipeline):
    wait_for_status(db, pipeline, "failing", "out of memory: the worker exited")
    stop(db, pipeline)
    ok(db, f"SELECT orochi.start_pipeline({pipeline})")
    wait_for_ids(db, "t", 1, 2)
    wait_for_status(db, pipeline, "running")


def test_large_block_stops_only_its_file(db, folder):
    set_reader_limit(db, 1)
    write(folder / "a", HEADER + block(1) + block(2, note=b"x" * (1 << 20)))
    write(folder / "b", HEADER + block(3))
    pipeline = pipe(db, "t", form="avro", path=str(folder))
    wait_for_status(db, pipeline, "failing", "more than 1 MB.*pipeline_reader_memory_mb")
    wait_for_ids(db, "t", 1, 3)
    set_reader_limit(db, 100)
    wait_for_ids(db, "t", 1, 2, 3)
    limit_memory(pid := worker(db))
    write(folder / "c", HEADER + block(4, note=b"x" * (40 << 20)))
    wait_for_status(db, pipeline, "failing", "/c: out of memory")
    write(folder / "d", HEADER + block(5))
    wait_for_ids(db, "t", 1, 2, 3, 5)
    assert worker(db) == pid


@pytest.mark.slow
def test_failed_allocation_in_a_library(db, folder):
    write(folder / "a", HEADER + block(1))
    pipeline = pipe(db, "t", form="avro", path=str(folder))
    wait_for_ids(db, "t", 1)
    limit_memory(worker(db))
    write(folder / "b", LONG_ARRAY)
    check_exit_and_recovery(db, pipeline)


@pytest.mark.slow
def test_failed_allocation_on_a_kafka_thread(db, broker):
    broker.create_topic("large")
    broker.produce("large", [id_lines(1)])
    pipeline = pipe(db, "t", "kafka", brokers=broker.address, topic="large")
    wait_for_ids(db, "t", 1)
    limit_memory(worker(db))
    broker.produce("large", [json.dumps({"id": 2, "note": "x" * (24 << 20)})], **{"compression.type": "gzip", "message.max.bytes": 32 << 20})
    check_exit_and_recovery(db, pipeline)


@pytest.mark.slow
@pytest.mark.parametrize("source", ["file", "kafka"])
def test_failed_allocation_in_a_preview(server, database, db, folder, broker, source):
    """The session ends, and its transaction is rolled back. The Kafka client lacks the memory to start its threads."""
    write(folder / "a", LONG_ARRAY)
    ok(db, "CREATE TABLE t (id int) USING columnar")
    options = {"form": "avro", "path": str(folder)} if source == "file" else {"brokers": broker.address, "topic": "t"}
    pipeline = create(db, source, "t", **options)
    with closing(server.connect(database)) as session:
        ok(session, "BEGIN; INSERT INTO t SELECT generate_series(1, 2000)")
        limit_memory(session.info.backend_pid, 6)
        with pytest.raises(psycopg2.OperationalError):
            session.cursor().execute(f"SELECT * FROM orochi.preview_pipeline({pipeline})")
    assert ok(db, "BEGIN; LOCK t; COMMIT; SELECT count(*) FROM t") == [("0",)]
    assert "FATAL:  out of memory" in server.log_text()


@pytest.mark.slow
def test_failed_allocation_in_a_distributed_transaction(installation, copies, folder, monkeypatch):
    monkeypatch.setenv("RUST_BACKTRACE", "0")
    cluster = Cluster(installation, size=2)
    copies.extend(cluster.servers)
    write(folder / "a", LONG_ARRAY)
    with closing(cluster.start().connect()) as session:
        ok(session, "CREATE TABLE t (id int); SELECT orochi.create_distributed_table('t', 'id', 4)")
        pipeline = create(session, "file", "t", form="avro", path=str(folder))
        ok(session, "BEGIN; INSERT INTO t SELECT generate_series(1, 100); SAVEPOINT s; DELETE FROM t WHERE id < 50")
        limit_memory(session.info.backend_pid, 6)
        with pytest.raises(psycopg2.OperationalError):
            session.cursor().execute(f"SELECT * FROM orochi.preview_pipeline({pipeline})")
    assert "FATAL:  out of memory" in cluster.servers[0].log_text()
    cluster.query("ALTER TABLE t ADD note text; INSERT INTO t SELECT generate_series(1, 10)", node=2)
    assert cluster.scalar("SELECT count(*) FROM t") == "10"
