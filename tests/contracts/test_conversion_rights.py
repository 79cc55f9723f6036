"""Who may change a table: asked before a lock is waited for, since everybody else would wait behind it."""

import pytest
from psycopg2 import errorcodes

from harness.session import ok, perform

#: Functions that change a table, for a plain table, a hypertable and a columnar table that others read meanwhile.
CHANGES = [
    "SELECT orochi.create_hypertable('plain', 'at')",
    "SELECT orochi.create_hypertable('hyper', 'at', if_not_exists => true)",
    "SELECT orochi.set_chunk_time_interval('hyper', INTERVAL '1 day')",
    "SELECT orochi.set_chunk_access_method('hyper', 'columnar')",
    "SELECT orochi.set_integer_now_func('hyper', 'now')",
    "SELECT orochi.columnar_set_options('stored', compression => 'lz4')",
    "SELECT orochi.columnar_compact_step('stored')",
]


@pytest.fixture(name="db")
def connection(server, database):
    """A session in a database of its own."""
    session = server.connect(database)
    yield session
    session.close()


@pytest.mark.slow(keep=2)
@pytest.mark.parametrize("statement", CHANGES)
def test_strangers_wait_for_no_lock(db, server, database, statement):
    """Who does not own a table is told so at once, whoever has locked it."""
    ok(db, """CREATE TABLE plain (at timestamptz NOT NULL); CREATE TABLE hyper (at timestamptz NOT NULL); CREATE TABLE stored (at timestamptz) USING columnar;
        DO 'BEGIN CREATE ROLE lockless; EXCEPTION WHEN duplicate_object THEN NULL; END'""")
    ok(db, "SELECT orochi.create_hypertable('hyper', 'at')")
    other = server.connect(database)
    try:
        ok(other, "SET ROLE lockless; SET lock_timeout = '1s'")
        ok(db, "BEGIN; LOCK plain, hyper, stored IN ACCESS EXCLUSIVE MODE")
        outcome = perform(other, statement)
        assert outcome.error[0] == errorcodes.INSUFFICIENT_PRIVILEGE, outcome
        ok(db, "COMMIT")
    finally:
        other.close()
