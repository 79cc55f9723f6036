"""S3: objects that are empty, bad, compressed or replaced while they are read, and the cost of listing."""

import gzip
import re

import pytest

from harness import process, settings, typed_files
from harness.objects import BUCKET, ObjectServer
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
    process.wait_until(lambda: len(listings()) > 2 * 61, 120, "the search for table logs and the first listing are done")
    store.put("paged/60", "id\n60\n")
    wait_for_ids(db, "t", *range(61))
    assert sum("start-after" not in line for line in listings()) == 2
