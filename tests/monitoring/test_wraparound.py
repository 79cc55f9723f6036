"""health() and the metrics warn before a counter runs out."""

import contextlib
import struct

import pytest

from harness import process, settings
from harness.damage import without_checksums
from harness.health import findings
from harness.session import ok

pytestmark = [pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension"), pytest.mark.slow]


def metric(session, name):
    return float(ok(session, "SELECT value FROM orochi.metrics() WHERE name = %s", (name,))[0][0])


@pytest.mark.parametrize(("counter", "age", "status"),
                         [("transaction", 1100 << 20, "warn"), ("transaction", 2005 << 20, "fail"), ("multixact", 1100 << 20, "warn")])
def test_table_that_cannot_be_frozen(make_server, counter, age, status):
    server = make_server(config={"wal_level": "replica"})
    server.psql("CREATE EXTENSION orochi; CREATE TABLE archive USING heap AS SELECT 1 AS id")
    file = server.data / server.scalar("SELECT pg_relation_filepath('archive')")
    oldest = server.scalar("SELECT min(datfrozenxid::text::bigint) FROM pg_database")
    server.damaged = True
    server.stop()
    file.write_bytes(b"x" * 8192)
    if counter == "transaction":
        server.run("pg_resetwal", "-x", str(age), "-u", oldest, server.data)
    else:
        server.run("pg_resetwal", "-m", f"{age},1", server.data)
        segment = server.data / f"pg_multixact/offsets/{age >> 16:04X}"
        segment.write_bytes(bytes(8192))
        process.give_away(segment)
    with contextlib.closing(server.start().connect()) as session:
        found = findings(session, "wraparound")["database postgres"]
        assert found.status == status and f"{counter} ID" in found.detail and "oldest table" in found.detail
        assert metric(session, f"{counter}_id_age") == pytest.approx(age, rel=0.01)
        ok(session, "DROP TABLE archive")
        process.wait_until(lambda: found.repair(session) or "database postgres" not in findings(session, "wraparound"), 120, "VACUUM clears the finding")


@pytest.mark.parametrize(("counter", "offset", "limit"), [("row", 32, 2**30 - 2**24), ("stripe", 36, 2**31), ("blob", 40, 2**30 - 2**24)])
def test_columnar_counters(make_server, counter, offset, limit):
    server = make_server()
    without_checksums(server)
    server.query("CREATE TABLE t USING columnar AS SELECT 1 AS id")
    file = server.data / server.scalar("SELECT pg_relation_filepath('t')")
    server.stop()
    metapage = bytearray(file.read_bytes())
    struct.pack_into("<I", metapage, offset, limit * 4 // 5)
    file.write_bytes(metapage)
    with contextlib.closing(server.start().connect()) as session:
        found = findings(session, "row numbers")["table public.t"]
        assert found.status == "warn" and f"80% of its {counter} numbers" in found.detail
        assert metric(session, "row_numbers_used_ratio") == pytest.approx(0.8)
        found.repair(session)
        assert not findings(session, "row numbers") and ok(session, "TABLE t") == [("1",)]
