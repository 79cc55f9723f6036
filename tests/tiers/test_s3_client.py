"""Retries, timeouts, upload options, TLS, health() and verify_objects()."""

import ssl
import tempfile

import pytest

from harness import certificates, process, settings
from harness.cold import cold_tier
from harness.objects import BUCKET
from harness.s3_proxy import is_chunk_request, s3_proxy
from harness.session import perform

pytestmark = [pytest.mark.once, pytest.mark.skipif(not settings.COLUMNAR, reason="about columnar chunks")]


@pytest.fixture(scope="module")
def shared(installation):
    with cold_tier(installation) as tier:
        tier.intact = tier.create_words("t")
        yield tier


@pytest.fixture
def cold(shared):
    shared.restart()
    return shared


def inject(cold, **faults):
    """Applies a list of faults to the next requests for chunks with each method."""
    def intercept(line):
        method = line.split()[0]
        return faults[method].pop(0) if is_chunk_request(line, method) and faults.get(method) else None
    cold.proxy.intercept = intercept


def test_transient_faults(shared):
    shared.restart(s3_timeout="1500ms", s3_retry_timeout="5min")
    inject(shared, GET=["cut", (503, "SlowDown"), (500, "InternalError"), (429, ""), (400, "RequestTimeout"), *["cut"] * 7, "stall"])
    assert shared.value(shared.intact) == "t"
    assert any("if-match" in request.headers for request in shared.proxy.chunk_requests())
    inject(shared, PUT=[(503, "SlowDown"), (400, "BadDigest")], GET=["cut", (400, "ThrottlingException"), (400, "KMS.ThrottlingException")])
    assert shared.value(shared.create_words("retried")) == "t"


def test_download_may_outlast_the_timeout(shared):
    shared.restart(s3_timeout="1500ms")
    shared.proxy.intercept = lambda line: "trickle" if is_chunk_request(line) else None
    assert shared.value(shared.intact) == "t"


def test_lasting_faults(shared):
    shared.restart(s3_retry_timeout="200ms")
    for fault, sqlstate in [((503, "SlowDown"), "58030"), ((403, "AccessDenied"), "42501"), ((403, "InvalidObjectState"), "55000"),
                            ((403, "RequestTimeTooSkewed"), "28000"), ((404, "NoSuchKey"), "58P01")]:
        inject(shared, GET=[fault] * 100)
        assert shared.sqlstate(shared.intact) == sqlstate
    inject(shared, GET=[(403, "AccessDenied")] * 100)
    assert "Injected fault" in perform(shared.session, shared.intact).detail
    inject(shared)
    assert shared.value(shared.intact) == "t"


def test_damage_is_not_cached(shared):
    shared.restart(object_disk_cache_mb=8)
    for count, sqlstate in [(100, "XX001"), (2, None)]:
        flips = iter([True] * count)
        shared.proxy.rewrite = lambda line, body, flips=flips: bytes([body[0] ^ 1]) + body[1:] if is_chunk_request(line) and next(flips, False) else body
        assert shared.sqlstate(shared.intact) == sqlstate
    assert shared.value(shared.intact) == "t"


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize(("method", "step"), [("PUT", "write"), ("GET", "read"), ("DELETE", "delete")])
def test_health_proves_each_operation(cold, method, step):
    cold.proxy.intercept = lambda line: (403, "AccessDenied") if line.startswith(f"{method} /{BUCKET}/orochi/health/") else None
    cold.await_health("fail", f"Could not {step}")


@pytest.mark.slow
def test_read_only_keys_suffice_for_pipelines(cold):
    cold.proxy.intercept = lambda line: (403, "AccessDenied") if line.startswith("PUT ") else None
    cold.await_health("fail", "Could not write")
    cold.server.create_database("ingest")
    cold.server.query("""CREATE TABLE t (a int); SELECT orochi.create_pipeline('p', 's3', 't', 'csv', '{"prefix": "in/"}')""", database="ingest")
    assert cold.server.query("""SELECT status FROM orochi.health() WHERE "check" = 'object store'""", database="ingest") == [("ok",)]
    cold.server.query("DROP DATABASE ingest WITH (FORCE)")


@pytest.mark.slow
def test_prefix_and_upload_options(shared):
    shared.restart(s3_prefix="team/a", s3_storage_class="REDUCED_REDUNDANCY", s3_kms_key_id="tests", object_keep_minutes=0, object_cleanup_interval=200)
    assert shared.value(shared.create_words("prefixed")) == "t"
    ((key, status),) = shared.sql("SELECT key, status FROM orochi.verify_objects('prefixed', checksums => false)")
    headers = shared.store.head(key)
    assert key.startswith("team/a/orochi/chunks/") and status == "ok" and headers["x-amz-storage-class"] == "REDUCED_REDUNDANCY"
    assert headers["x-amz-server-side-encryption-aws-kms-key-id"].endswith("tests")
    shared.await_health("ok")
    shared.sql("DROP TABLE prefixed")
    process.wait_until(lambda: all("/holders/" in key for key in shared.store.stored() if key.startswith("team/")), 60, "the object is deleted", 0.2)
    assert all("team/a/orochi/" in request.line for request in shared.proxy.requests)
    for name, value in [("prefix", "/a"), ("prefix", "a/../b"), ("storage_class", "GLACIER"), ("checksum", "md4")]:
        assert shared.sqlstate(f"ALTER SYSTEM SET orochi.s3_{name} = '{value}'") == "22023"


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("checksum", ["crc32", "crc32c", "sha256", "none"])
def test_upload_checksums(shared, checksum):
    shared.restart(s3_checksum=checksum)
    shared.create_words(f"with_{checksum}", 100)
    sent = [name.removeprefix("x-amz-checksum-") for name in shared.proxy.chunk_requests("PUT")[0].headers if name.startswith("x-amz-checksum-")]
    assert (sent or ["none"]) == [checksum]


LOOPBACK_RESOLVER = """#define _GNU_SOURCE
#include <dlfcn.h>
#include <netdb.h>
int getaddrinfo(const char *host, const char *port, const struct addrinfo *hints, struct addrinfo **found) {
    return ((__typeof__(&getaddrinfo)) dlsym(RTLD_NEXT, "getaddrinfo"))(hints && hints->ai_flags & AI_NUMERICHOST ? host : "127.0.0.1", port, hints, found);
}"""


@pytest.mark.slow
def test_virtual_host_addressing(shared, monkeypatch):
    """The server resolves every name to loopback, without DNS."""
    with tempfile.TemporaryDirectory() as directory, monkeypatch.context() as patch:
        process.give_away(directory)
        process.run(["cc", "-shared", "-fPIC", "-xc", "-", "-o", "resolver.so"], directory, stdin=LOOPBACK_RESOLVER)
        patch.setenv("LD_PRELOAD", f"{directory}/resolver.so")
        shared.restart()
        if "resolver.so" not in shared.value("SELECT pg_read_file('/proc/self/maps')"):
            pytest.skip("cannot preload a library from the temporary directory")
        host = f"localhost:{shared.proxy.server_port}"
        shared.restart(s3_addressing="virtual", s3_endpoint=f"http://{host}")
        assert shared.value(shared.intact) == "t"
        request = shared.proxy.chunk_requests()[0]
        assert request.headers["host"] == f"{BUCKET}.{host}" and request.line.startswith("GET /orochi/chunks/")


@pytest.mark.slow
def test_ca_file(shared):
    root = shared.server.root
    process.run(["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-keyout", "key.pem", "-out", "ca.pem",
                 "-subj", "/CN=test", "-addext", "subjectAltName=IP:127.0.0.1", "-addext", "basicConstraints=critical,CA:FALSE"], root)
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(root / "ca.pem", root / "key.pem")
    with s3_proxy(shared.store, tls) as secure:
        shared.restart(s3_endpoint=secure.url)
        shared.await_health("fail", "certificate")
        trusted = root / "trusted.pem"
        shared.restart(s3_endpoint=secure.url, s3_ca_file=trusted)
        for content in ("junk", "-----BEGIN CERTIFICATE-----\nQUFB\n-----END CERTIFICATE-----\n", (root / "ca.pem").read_text()):
            assert shared.sqlstate(shared.intact) == "F0000"
            trusted.write_text(content)
            process.give_away(trusted)
        assert shared.value(shared.intact) == "t"
        bundle = certificates.issue(root, "unrelated")["ssl_cert_file"]
        shared.restart(s3_endpoint=secure.url, s3_ca_file=bundle)
        shared.await_health("fail", "certificate")
        bundle.write_text(bundle.read_text() + trusted.read_text())
        process.wait_until(lambda: not shared.sqlstate(shared.intact), 60, "the second CA is trusted", 0.5)
        shared.restart()


def test_verify_objects(cold):
    """It sees damage that the caches hide."""
    assert cold.value(cold.create_words("checked")) == "t"
    key = cold.value("SELECT key FROM orochi.verify_objects('checked')")
    content = cold.store.request("GET", f"{BUCKET}/{key}").read()

    def statuses():
        return [cold.value(f"SELECT status FROM orochi.verify_objects('checked', {checksums})") for checksums in (True, False)]
    for body, expected in [(content[:-1] + bytes([content[-1] ^ 1]), ["corrupted", "ok"]), (content[:-1], ["corrupted"] * 2),
                           (content + b"x", ["corrupted"] * 2), (b"", ["corrupted"] * 2), (content, ["ok"] * 2)]:
        cold.store.request("PUT", f"{BUCKET}/{key}", body=body)
        assert statuses() == expected
    cold.store.delete(key)
    assert statuses() == ["missing"] * 2
    assert cold.sql("SELECT chunk, key FROM orochi.verify_objects() WHERE status <> 'ok'") == [("checked", key)]
    cold.sql("CREATE ROLE stranger; SET ROLE stranger")
    assert cold.sql("SELECT * FROM orochi.verify_objects()") == []
    assert cold.sqlstate("SELECT orochi.verify_objects('t')") == cold.sqlstate("SELECT orochi.chunk_last_access('t')") == "42501"


@pytest.mark.slow
def test_vector_that_spans_two_objects(cold):
    cold.sql("""SET orochi.row_store_rows = 0; SET orochi.compression = 'none'; CREATE TABLE big USING columnar AS
        SELECT i, int4send(i) || noise AS value FROM generate_series(1, 180) i,
            (SELECT string_agg(sha512(int4send(j)), '') AS noise FROM generate_series(1, 1500) j) n""")
    query = "SELECT count(*), sum(hashtext(md5(value))) FROM big"
    expected = cold.sql(query)
    cold.sql("SELECT orochi.move_chunk_to_tier('big', 'cold')")
    assert cold.sql(query) == expected
    (first, second), statuses = zip(*cold.sql("SELECT key, status FROM orochi.verify_objects('big')"), strict=True)
    assert second.endswith(".0001") and statuses == ("ok", "ok")
    cold.store.delete(first)
    assert cold.sql("SELECT status FROM orochi.verify_objects('big')") == [("missing",), ("ok",)]
    cold.sql("DROP TABLE big")
