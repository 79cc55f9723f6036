"""Datasets in directories and S3, for COPY and pipelines, and exports that are interrupted."""

import io
import os
import urllib.parse
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

from harness import process, settings
from harness.objects import BUCKET, ObjectServer
from harness.parquet import fails
from harness.pipeline_sources import id_lines, pipe, stop, wait_for_ids, wait_for_status
from harness.pipelines import OLD, alter, wait_for, write
from harness.server import Server
from harness.session import ok

pytestmark = [pytest.mark.skipif(not settings.COLUMNAR, reason="needs the extension"), pytest.mark.slow, pytest.mark.once]

#: More than one part of an upload. The last row waits for an advisory lock.
LARGE_EXPORT = """COPY (SELECT i AS id, repeat(md5(i::text), 3200) || CASE WHEN i = 200 THEN pg_advisory_xact_lock(1)::text ELSE '' END AS note
    FROM generate_series(1, 200) i) TO '{}' (compression none, row_group_size 10)"""


@pytest.fixture(name="store", scope="module")
def object_store():
    store = ObjectServer()
    try:
        yield store.start()
    finally:
        store.destroy()


@pytest.fixture(name="host", scope="module")
def server_with_store(installation, store):
    server = Server(installation, {**store.settings(), "max_worker_processes": 24}, name="datasets")
    try:
        server.init().start().query("CREATE EXTENSION orochi")
        yield server
    finally:
        server.destroy()


@pytest.fixture(name="db")
def session_with_store(host):
    with closing(host.connect()) as session:
        ok(session, "DROP TABLE IF EXISTS t, piped, narrow")
        yield session
    assert not host.disasters()


class Lake:
    """The same paths in a directory or in the bucket."""

    def __init__(self, source, host, store):
        self.source, self.store, self.root = source, store, f"s3://{BUCKET}" if source == "s3" else host.root / "lake"

    def put(self, path, content):
        if self.source == "s3":
            self.store.request("PUT", f"{BUCKET}/{urllib.parse.quote(path)}", body=content)
        else:
            (self.root / path).parent.mkdir(parents=True, exist_ok=True)
            write(self.root / path, content)

    def pipe(self, session, table, prefix, pattern=None):
        options = {"prefix": prefix, "pattern": pattern} if self.source == "s3" else {"path": f"{self.root}/{prefix}{pattern or ''}"}
        return pipe(session, table, self.source, "parquet", "id int, day date, place text", **options)


@pytest.fixture(name="lake", params=["file", "s3"])
def lake_of_source(request, host, store):
    return Lake(request.param, host, store)


def one_row(session, number):
    session.cursor().copy_expert(f"COPY (SELECT {number} AS id) TO STDOUT (FORMAT parquet)", stream := io.BytesIO())
    return stream.getvalue()


def test_staging_files_and_partitions(db, lake):
    paths = ["day=2025-01-01/place=a%2Fb/0.parquet", "day=__HIVE_DEFAULT_PARTITION__/place=c/0.parquet",
             "_temporary/0/0.parquet", ".spark-staging/0.parquet", "_SUCCESS", "0.parquet._COPYING_", "day=2025-01-01_$folder$"]
    for number, path in enumerate(paths):
        lake.put(f"sales/{path}", one_row(db, number))
    lake.put("sales2/0.parquet", one_row(db, 9))
    lake.pipe(db, "piped", "sales/")
    lake.pipe(db, "narrow", "sales/", "day=2025*/**")
    expected = [("0", "2025-01-01", "a/b"), ("1", None, "c")]
    ok(db, "CREATE TABLE t (LIKE piped)")
    for path, count in (("sales", 2), ("sales/", 2), ("sales/**/*.parquet", 2), ("sales/*/place=[ab]*/*", 1), (f"sales/{paths[0]}", 1)):
        assert ok(db, f"TRUNCATE t; COPY t FROM '{lake.root}/{path}' (FORMAT parquet); TABLE t") == expected[:count]
    for path in ("sales/*.parquet", "missing.parquet"):
        fails(db, f"COPY t FROM '{lake.root}/{path}'", "58P01")
    wait_for(db, "TABLE piped", expected)
    wait_for(db, "TABLE narrow", expected[:1])


def test_table_formats_are_refused(db, lake):
    ok(db, "CREATE TABLE t (id int)")
    logs = {"Delta": "_delta_log/0.json", "Iceberg": "metadata/00001-ab.metadata.json", "Hudi": ".hoodie/hoodie.properties", "Paimon": "snapshot/snapshot-1"}
    for name, log in logs.items():
        table = f"tables/{name.lower()}"
        lake.put(f"{table}/{log}", b"{}")
        lake.put(f"{table}/data/0.parquet", one_row(db, 1))
        for path in ("", "/data", "/**/*.parquet"):
            fails(db, f"COPY t FROM '{lake.root}/{table}{path}' (FORMAT parquet)", "0A000", name)
        ok(db, f"COPY t FROM '{lake.root}/{table}/data/0.parquet'; COPY t FROM '{lake.root}/{table}/data/*.parquet' (ignore_table_log)")
    lake.put("tables/plain.parquet", one_row(db, 1))
    assert ok(db, f"COPY t FROM '{lake.root}/tables/*.parquet'; SELECT count(*) FROM t") == [("9",)]
    pipeline = lake.pipe(db, "piped", "tables/iceberg/data/")
    wait_for_status(db, pipeline, "failing", "Iceberg")
    assert ok(db, "TABLE piped") == []
    alter(db, pipeline, ignore_table_log=True)
    wait_for_ids(db, "piped", 1)


def test_tables_without_a_known_log(db, lake):
    """The log has another name, or is not there. Spark's plain files and Hadoop's job history are no table."""
    ok(db, "CREATE TABLE t (id int)")
    uuid = "0a1b2c3d-1111-2222-3333-444455556666"
    for number, (kind, *paths) in enumerate([
        ("unknown", "day=1/0.parquet", "_txn_log/0.json"), ("unknown", "0.parquet", "_versions/1.manifest"),
        ("Iceberg", f"data/00000-3-{uuid}-0-00001.parquet"), ("Hudi", f"{uuid}-0_1-20-30_20250101120000000.parquet"),
        ("Paimon", f"bucket-0/data-{uuid}-0.parquet"),
    ]):
        for path in paths:
            lake.put(f"unlogged/{number}/{path}", one_row(db, 1))
        for pattern in ("", "/**/*.parquet"):
            fails(db, f"COPY t FROM '{lake.root}/unlogged/{number}{pattern}' (FORMAT parquet)", "0A000", kind)
        ok(db, f"COPY t FROM '{lake.root}/unlogged/{number}' (FORMAT parquet, ignore_table_log)")
    for path in (f"part-00000-{uuid}-c000.snappy.parquet", f"{uuid}-0.parquet", "_logs/history/job", "_metadata", "_kind=audit_log/0.parquet"):
        lake.put(f"unlogged/_plain_log/{path}", one_row(db, 1))
    assert ok(db, f"COPY t FROM '{lake.root}/unlogged/_plain_log' (FORMAT parquet); SELECT count(*) FROM t") == [("8",)]
    pipeline = lake.pipe(db, "piped", "unlogged/0/")
    wait_for_status(db, pipeline, "failing", "unknown format")
    assert ok(db, "TABLE piped") == []


@pytest.mark.parametrize(("name", "pattern", "options"), [("a.log", "*", {}), ("b.log", "", {"on_replace": "restart"})])
def test_rotations_while_stopped(db, host, name, pattern, options):
    generations = [host.root / f"{name}{suffix}" for suffix in ("", ".1", ".2", ".3")]

    def rotate(number):
        for index in (2, 1, 0):
            if generations[index].exists():
                generations[index].rename(generations[index + 1])
        write(generations[0], id_lines(number))
        os.utime(generations[0], (OLD + number, OLD + number))

    pipeline = pipe(db, "t", path=f"{generations[0]}{pattern}", **options)
    for numbers in ([1], [2, 3], [4, 5, 6]):
        stop(db, pipeline)
        for number in numbers:
            rotate(number)
        ok(db, f"SELECT orochi.start_pipeline({pipeline})")
        wait_for(db, "TABLE t", [(str(number + 1),) for number in range(numbers[-1])])
    wait_for_status(db, pipeline, "running")


def test_multipart_export(db, store):
    ok(db, LARGE_EXPORT.format(url := f"s3://{BUCKET}/large é.parquet"))
    assert ok(db, f"CREATE TABLE t (id int, note text); COPY t FROM '{url}'; SELECT count(*) FROM t WHERE note = repeat(md5(id::text), 3200)") == [("200",)]
    assert store.head(urllib.parse.quote("large é.parquet"))["etag"].endswith('-2"')
    for path, sqlstate in ((f"{BUCKET}/orochi/a", "42501"), (f"{BUCKET}/x/orochi/chunks/a", "42501"), (f"{BUCKET}/x/../a", "42602"), ("missing/a", "42704")):
        fails(db, f"COPY (SELECT 1) TO 's3://{path}.parquet'", sqlstate)


@pytest.mark.parametrize("how", ["cancel", "terminate", "kill"])
def test_interrupted_exports_leave_nothing(db, host, store, how):
    def is_uploading():
        return b"<Upload>" in store.request("GET", BUCKET, {"uploads": "", "prefix": name}).read()

    name, before, waiting = f"{how}.parquet", set(host.root.iterdir()), "FROM pg_stat_progress_copy JOIN pg_locks USING (pid) WHERE NOT granted"
    with ThreadPoolExecutor() as pool, closing(host.connect()) as to_file, closing(host.connect()) as to_s3, closing(host.connect()) as blocker:
        ok(blocker, "SELECT pg_advisory_lock(1)")
        exports = [pool.submit(ok, session, LARGE_EXPORT.format(f"{root}/{name}")) for session, root in ((to_file, host.root), (to_s3, f"s3://{BUCKET}"))]
        wait_for(db, f"SELECT count(*) {waiting}", [("2",)], 90)
        assert is_uploading()
        if how == "kill":
            host.crash()
            host.start()
        else:
            ok(db, f"SELECT pg_{how}_backend(pid) {waiting}")
            process.wait_until(lambda: not is_uploading(), 30, "the upload is aborted")
        assert all(export.exception() for export in exports)
    assert name not in store.stored() and set(host.root.iterdir()) == before
