"""health() names the cold chunks that cannot be read."""

import pytest

from harness import process, settings
from harness.cold import cold_tier
from harness.health import await_findings, findings
from harness.objects import BUCKET
from harness.s3_proxy import is_chunk_request

pytestmark = [pytest.mark.once, pytest.mark.skipif(not settings.COLUMNAR, reason="about columnar chunks")]
CHECK, TABLES = "cold data", ["table public.t", "table public.u"]


@pytest.fixture(scope="module")
def cold(installation):
    with cold_tier(installation) as tier:
        tier.intact = tier.create_words("t")
        tier.create_words("u")
        tier.sql("CREATE ROLE plain")
        yield tier


@pytest.mark.slow
def test_deleted_object(cold):
    """No query has to fail first. Restoring the object clears the finding, and so does dropping the table."""
    cold.create_words("lost")
    assert not findings(cold.session, CHECK)
    key = cold.value("SELECT key FROM orochi.verify_objects('lost')")
    content = cold.store.request("GET", f"{BUCKET}/{key}").read()
    cold.store.delete(key)
    (found,) = await_findings(cold.session, CHECK, "table public.lost")
    assert found.status == "fail" and key in found.detail and "changed" not in found.detail
    assert found.repair(cold.session)[0][-1] == "missing"
    cold.store.request("PUT", f"{BUCKET}/{key}", body=content)
    await_findings(cold.session, CHECK)
    cold.store.put(key, "short")
    await_findings(cold.session, CHECK, "table public.lost")
    with cold.server.connect(autocommit=False) as other:
        other.cursor().execute("DROP TABLE lost")
        assert not findings(cold.session, CHECK)
    assert not findings(cold.session, CHECK)


@pytest.mark.slow
@pytest.mark.parametrize(("name", "value"), [("s3_prefix", "elsewhere"), pytest.param("s3_bucket", "elsewhere", marks=pytest.mark.slow),
                                             pytest.param("s3_bucket", "", marks=pytest.mark.slow)])
def test_changed_location(cold, name, value):
    cold.sql(f"ALTER SYSTEM SET orochi.{name} = '{value}'")
    cold.server.reload()
    process.wait_until(lambda: cold.value(f"SHOW orochi.{name}") == value, 60, "the session has the setting")
    found, _ = await_findings(cold.session, CHECK, *TABLES)
    assert f"orochi.{name} has changed from" in found.detail and f"Change orochi.{name} back" in found.hint
    assert f"orochi.{name} has changed." in findings(cold.server.connect(options={"role": "plain"}), CHECK)[TABLES[0]].detail
    cold.sql(f"ALTER SYSTEM RESET orochi.{name}")
    cold.server.reload()
    await_findings(cold.session, CHECK)


@pytest.mark.slow
def test_failed_read(cold):
    """A listing cannot show damaged contents."""
    cold.proxy.rewrite = lambda line, body: bytes([body[0] ^ 1]) + body[1:] if is_chunk_request(line) else body
    assert cold.sqlstate(cold.intact) == "XX001"
    assert "Checksum mismatch" in findings(cold.session, CHECK)[TABLES[0]].detail
    cold.proxy.reset()
    await_findings(cold.session, CHECK)


@pytest.mark.slow
def test_archived_objects(cold):
    cold.proxy.intercept = lambda line: (403, "InvalidObjectState") if is_chunk_request(line) else None
    assert all("archive storage class" in found.detail for found in await_findings(cold.session, CHECK, *TABLES))
    cold.proxy.reset()
    await_findings(cold.session, CHECK)


@pytest.mark.slow
def test_requests_do_not_grow_with_chunks(cold):
    cold.create_chunks("many", 12)
    cold.proxy.reset()
    assert not findings(cold.session, CHECK)
    assert 1 <= sum("prefix=orochi/chunks/&" in request.line + "&" for request in cold.proxy.requests) <= 2
    assert len(cold.proxy.chunk_requests()) <= 1
    cold.sql("DROP TABLE many")
