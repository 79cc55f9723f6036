"""Faults of PostgreSQL's logical decoding that abort a build with assertions, shown without Orochi. Other expected failures refer to them."""

from contextlib import closing, suppress

import psycopg2
import pytest

from harness.server import Server
from harness.session import ok

pytestmark = pytest.mark.slow

INCOMPRESSIBLE = "(SELECT string_agg(md5(i::text), '') FROM generate_series(1, 5000) i)"
MANY_ROWS = "INSERT INTO t SELECT i FROM generate_series(1, 2000) i"


class AssertionFailure(Exception):
    pass


@pytest.fixture
def plain(installation):
    if not installation.has_assertions or not installation.has_library("test_decoding"):
        pytest.skip("needs a build with assertions and test_decoding")
    server = Server(installation, preload="", config={"wal_level": "logical", "logical_decoding_work_mem": "64kB", "autovacuum": "off"})
    try:
        server.init().start()
        server.query("CREATE TABLE t (body text)")
        server.query("SELECT pg_create_logical_replication_slot('s', 'test_decoding')")
        yield server
    finally:
        server.destroy()


def decode(server, assertion):
    with suppress(psycopg2.OperationalError):
        server.query("SELECT count(*) FROM pg_logical_slot_get_changes('s', NULL, NULL, 'stream-changes', '1')")
    if assertion in server.log_text():
        raise AssertionFailure(assertion)


@pytest.mark.xfail(strict=True, raises=AssertionFailure, reason="a subtransaction without changes is marked as spilled")
def test_streaming_after_a_spill(plain):
    plain.query(f"""BEGIN; SAVEPOINT s; INSERT INTO t VALUES (1); RELEASE s; {MANY_ROWS};
        INSERT INTO t VALUES ({INCOMPRESSIBLE}); {MANY_ROWS}; COMMIT""")
    decode(plain, "txn->final_lsn != InvalidXLogRecPtr")


@pytest.mark.xfail(strict=True, raises=AssertionFailure, reason="the command IDs of a rolled-back catalog row are kept for its successor")
def test_catalog_row_replaces_a_rolled_back_one(plain):
    with closing(plain.connect()) as session:
        ok(session, "BEGIN; SAVEPOINT s; CREATE SCHEMA a; ROLLBACK TO s")
        plain.query("VACUUM (INDEX_CLEANUP on) pg_namespace")
        ok(session, "CREATE SCHEMA b; COMMIT")
    decode(plain, "ent->cmin == change->data.tuplecid.cmin")
