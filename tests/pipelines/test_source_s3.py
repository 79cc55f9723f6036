"""S3: objects that are empty, bad, compressed or replaced while they are read, and the cost of listing."""

import gzip
import re
import threading

import pytest

from harness import process, settings, typed_files
from harness.objects import BUCKET, ObjectServer
from harness.parquet import assert_same, fails
from harness.pipeline_sources import pipe, stop, wait_for_ids, wait_for_status
from harness.pipelines import alter, wait_for
from harness.s3_proxy import s3_proxy
from harness.session import ok

pytestmark = [pytest.mark.skipif(not settings.COLUMNAR, reason="about Orochi's workers"), pytest.mark.once]


@pytest.fixture(name="store", scope="module")
def object_store():
    store = ObjectServer()
    try:
        yield store.start()
    finally:
        store.destroy()


@pytest.fixture(name="proxy")
def proxy_for_store(store):
    with s3_proxy(store) as proxy:
        yield proxy


@pytest.fixture(name="db")
def session_with_store(make_server, store, proxy):
    server = make_server(name="s3", config={**store.settings(), "orochi.s3_endpoint": proxy.url})
    server.create_database("p")
    session = server.connect("p")
    yield session
    session.close()


def test_formats_and_bad_objects(db, store, proxy):
    objects = {"in/_SUCCESS": b"", "in/a": b"id,at\n1,\n9,01/02/2025\n", "in/b": b"x\n9\n", "in/c.gz": gzip.compress(b"id\n2"), "in/d": b"id\n3\n\n",
               "typed/_SUCCESS": b"", "typed/a": (typed_files.FOLDER / "duckdb-v2.parquet").read_bytes()}
    for key, body in objects.items():
        store.request("PUT", f"{BUCKET}/{key}", body=body)
    pipeline = pipe(db, "t", "s3", "csv", "id int, at date", prefix="in/")
    pipe(db, "typed", "s3", "parquet", prefix="typed/")
    wait_for_ids(db, "typed", *range(1, typed_files.ROWS + 1))
    wait_for_ids(db, "t", 1, 2, 3)
    wait_for_status(db, pipeline, "failing", "in/a.*dates.*1 more")
    store.delete("in/a")
    store.put("in/b", "id\n4\n")
    wait_for_ids(db, "t", 1, 2, 3, 4)
    wait_for_status(db, pipeline, "running")
    stop(db, pipeline)
    proxy.reset()
    store.put("in/e", "id\n5\n")
    ok(db, f"SELECT orochi.start_pipeline({pipeline})")
    wait_for_ids(db, "t", 1, 2, 3, 4, 5)
    assert {key for request in proxy.requests for key in re.findall(rf"^GET /{BUCKET}/in/([\w.]+)", request.line)} == {"e"}


@pytest.mark.slow
def test_object_replaced_while_read(db, store, proxy):
    def version(number):
        return "id,note\n" + f"{number},{'x' * 10_000}\n" * 500

    def replace_before_second_range(_line):
        if any(re.match("bytes=[1-9]", request.headers.get("range", "")) for request in proxy.requests):
            proxy.reset()
            store.put("replaced/a", version(2))

    store.put("replaced/a", version(1))
    proxy.intercept = replace_before_second_range
    pipeline = pipe(db, "t", "s3", "csv", "id int, note text", prefix="replaced/")
    wait_for_status(db, pipeline, "failing", "was replaced")
    assert ok(db, "SELECT DISTINCT id, length(note) FROM t") == [("1", "10000")]
    alter(db, pipeline, on_replace="restart")
    wait_for(db, "SELECT count(*) FROM t WHERE id = 2", [("500",)])


@pytest.mark.slow
def test_listing_continues_after_the_last_key(db, store, proxy):
    """With one key per page, the prefix looks too large to be listed again soon."""
    def listings():
        return [request.line for request in proxy.requests if "prefix=paged/" in request.line]

    proxy.rewrite = lambda _line, body: re.sub(rb"</Contents>.*</Contents>", b"</Contents>", body, flags=re.DOTALL)
    for number in range(60):
        store.put(f"paged/{number:02}", f"id\n{number}\n")
    pipe(db, "t", "s3", "csv", prefix="paged/")
    process.wait_until(lambda: len(listings()) > 1 + 61, 120, "the search for table logs and the first listing are done")
    store.put("paged/60", "id\n60\n")
    wait_for_ids(db, "t", *range(61))
    assert sum("start-after" not in line for line in listings()) == 2


def export_large(url, seed=""):
    """More than one part of an upload."""
    return f"""DROP TABLE IF EXISTS source; CREATE TABLE source AS SELECT i AS id, repeat(md5(i || '{seed}'), 3200) AS note FROM generate_series(1, 200) i;
        COPY source TO '{url}' (compression none, row_group_size 100)"""


@pytest.mark.slow
def test_one_object_is_read_ahead_without_listing(db, proxy):
    def intercept(line):
        if "list-type" in line:
            return 403, "AccessDenied"
        # After the size and the footer, four requests must be in flight at once.
        if next(numbers) in range(4, 8):
            barrier.wait(20)
        return None

    ok(db, export_large(url := f"s3://{BUCKET}/ahead.parquet"))
    proxy.reset()
    barrier, numbers, proxy.intercept = threading.Barrier(4), iter(range(1000)), intercept
    ok(db, f"CREATE TABLE t (LIKE source); COPY t FROM '{url}'")
    assert_same(db, "t")
    ranges = [request.headers["range"] for request in proxy.requests if "ahead" in request.line]
    assert not barrier.broken and len(ranges) == len(set(ranges)) > 16
    proxy.reset()
    ok(db, f"COPY t (id) FROM '{url}'")
    assert sum("ahead" in request.line for request in proxy.requests) <= 4


@pytest.mark.slow
def test_completion_of_an_upload_fails_once(db, proxy):
    faults, url = [], f"s3://{BUCKET}/completed.parquet"
    proxy.intercept = lambda line: faults.pop() if faults and re.match("POST .*uploadId", line) else None
    for seed, fault in enumerate([(200, "InternalError"), "cut"]):
        faults.append(fault)
        ok(db, f"{export_large(url, seed)}; CREATE TABLE t{seed} (LIKE source); COPY t{seed} FROM '{url}'")
        assert not faults
        assert_same(db, f"t{seed}")
    # The object of the earlier export proves nothing.
    faults.append((404, "NoSuchUpload"))
    fails(db, export_large(url), "58030", "NoSuchUpload")


@pytest.mark.slow
@pytest.mark.parametrize("bucket", ["unsorted", "lake--use1-az4--x-s3"])
def test_unsorted_listings(db, proxy, folder, bucket):
    """The proxy plays a directory bucket, with two keys per page in descending order."""
    def serve(line):
        path, _, query = line.removeprefix(f"GET /{bucket}").partition("?")
        if query.startswith("session"):
            keys = "".join(f"<{name}>x</{name}>" for name in ("SessionToken", "SecretAccessKey", "AccessKeyId"))
            return f"<CreateSessionResult><Credentials>{keys}<Expiration>2999-01-01T00:00:00Z</Expiration></Credentials></CreateSessionResult>".encode()
        if "list-type" not in query:
            return objects.get(path[1:], (404, "NoSuchKey"))
        given = dict(pair.split("=", 1) for pair in query.split("&"))
        if "start-after" in given or bucket.endswith("x-s3") and given["prefix"][-1:] not in "/":
            return 400, "InvalidRequest"
        keys, start = sorted((key for key in list(objects) if key.startswith(given["prefix"])), reverse=True), int(given.get("continuation-token", 0))
        page = "".join(f"<Contents><Key>{key}</Key><Size>{len(objects[key])}</Size><ETag>1</ETag></Contents>" for key in keys[start:start + 2])
        token = f"<NextContinuationToken>{start + 2}</NextContinuationToken>" * bool(keys[start + 2:])
        return f"<ListBucketResult>{page}{token}</ListBucketResult>".encode()

    def put(name, number):
        ok(db, f"COPY (SELECT {number} AS id) TO '{folder}/a.parquet'")
        objects[f"in/{name}{number}.parquet"] = (folder / "a.parquet").read_bytes()

    objects, proxy.intercept = {}, lambda line: serve(line) if bucket in line else None
    for number in range(1, 8):
        put("part" if number <= 5 else "rest", number)
    ok(db, "CREATE TABLE t (id int)")
    for path, ids in (("in", "1234567"), ("in/part*", "12345"), ("in/part2.parquet", "2")):
        assert ok(db, f"TRUNCATE t; COPY t FROM 's3://{bucket}/{path}' (FORMAT parquet); TABLE t") == list(zip(ids))
    pipe(db, "piped", "s3", "parquet", bucket=bucket, prefix="in/part")
    wait_for(db, "TABLE piped", list(zip("12345")))
    put("part", 0)
    wait_for(db, "TABLE piped", list(zip("123450")))
