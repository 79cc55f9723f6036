"""ANALYZE runs with the session's settings, and leaves them alone."""

import struct

import pytest

from harness import damage, settings
from harness.session import ok

SHOW = "SHOW maintenance_io_concurrency"


def test_prefetching_of_a_heap(server, database):
    session = server.connect(database)
    ok(session, """SET maintenance_io_concurrency = 20;
        CREATE FUNCTION seen(int) RETURNS int IMMUTABLE LANGUAGE plpgsql AS $$BEGIN RETURN current_setting('maintenance_io_concurrency'); END$$;
        CREATE TABLE t AS VALUES (1), (1); CREATE INDEX seen ON t (seen(column1)); ANALYZE t""")
    assert ok(session, "SELECT most_common_vals FROM pg_stats WHERE tablename = 'seen'") == [("{20}",)]
    assert ok(session, f"DO $$BEGIN ANALYZE missing; EXCEPTION WHEN undefined_table THEN END$$; {SHOW}") == [("20",)]


@pytest.mark.skipif(not settings.COLUMNAR, reason="about virtual blocks")
def test_virtual_blocks_beyond_a_gigabyte(make_server):
    """PostgreSQL 15 and 16 would try to prefetch them from a second segment of the file."""
    server = make_server()
    damage.without_checksums(server)
    server.query("CREATE TABLE t USING columnar AS SELECT generate_series(1, 3000) AS i")
    file = server.data / server.scalar("SELECT pg_relation_filepath('t')")
    server.stop()
    page = bytearray(file.read_bytes())
    next_block_offset = 32
    struct.pack_into("=I", page, next_block_offset, 300_000)
    file.write_bytes(page)
    session = server.start().connect()
    assert ok(session, f"SET maintenance_io_concurrency = 20; ANALYZE t; {SHOW}") == [("20",)]
    assert ok(session, "SELECT relpages FROM pg_class WHERE relname = 't'") == [("300000",)]
