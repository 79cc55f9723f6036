"""Statements that rely on `ctid`, ONLY or `pg_relation_size` mean the same after a conversion, or fail."""

from contextlib import closing

import pytest

from harness import settings
from harness.session import ok, perform

pytestmark = [pytest.mark.slow, pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension")]
ROWS = "AS SELECT i / 100 AS day, i AS id FROM generate_series(0, 2999) i"
CONVERSIONS = ["SELECT orochi.create_hypertable('t', 'day', 10, migrate_data => true)", "SELECT orochi.create_distributed_table('t', 'id', 4)",
               "SELECT orochi.create_hypertable('t', 'day', 10, migrate_data => true); SELECT orochi.compress_chunk(c) FROM orochi.show_chunks('t') c"]
BATCH = "SELECT ctid FROM t WHERE day < 5 ORDER BY id LIMIT 200"
SAME = [f"DELETE FROM t WHERE ctid IN ({BATCH})",
        f"DELETE FROM t WHERE ctid = ANY (ARRAY({BATCH}))",
        f"WITH batch AS ({BATCH} FOR UPDATE SKIP LOCKED) DELETE FROM t USING batch WHERE t.ctid = batch.ctid",
        f"UPDATE t SET day = day FROM ({BATCH}) b WHERE b.ctid = t.ctid AND id % 2 = 0",
        f"DELETE FROM t WHERE ctid NOT IN ({BATCH})",
        "DELETE FROM t a USING t b WHERE a.id = b.id + 1 AND a.ctid <> b.ctid AND b.id % 1000 = 999",
        "DELETE FROM ONLY t WHERE id < 1500",
        "UPDATE ONLY t SET day = day WHERE id IN (SELECT id FROM ONLY t WHERE day = 20)"]
REFUSED = ["DELETE FROM t WHERE ctid = '(0,1)'", "DELETE FROM t WHERE ctid NOT IN (SELECT min(ctid) FROM t GROUP BY id / 2)",
           "SELECT ctid FROM t WHERE ctid > '(0,5)' ORDER BY ctid LIMIT 10"]


@pytest.fixture(name="db")
def session_in_own_database(server, database):
    with closing(server.connect(database)) as connection:
        yield connection


def effects(db, statement):
    ok(db, "BEGIN")
    changed = ok(db, f"{statement} RETURNING 1" if " USING " in statement or " FROM (" in statement else f"{statement} RETURNING id")
    left = ok(db, "SELECT count(*), sum(id) FROM t")
    ok(db, "ROLLBACK")
    return sorted(changed), left


@pytest.mark.parametrize("conversion", CONVERSIONS, ids=["hypertable", "distributed", "compressed"])
def test_ctid_and_only(db, conversion):
    ok(db, f"CREATE TABLE t {ROWS}")
    expected = [effects(db, statement) for statement in SAME]
    ok(db, conversion)
    for statement, plain in zip(SAME, expected, strict=True):
        assert effects(db, statement) == plain, statement
    for statement in REFUSED:
        assert perform(db, statement).error[0] == "0A000", statement


def test_copy_by_block_ranges(db):
    ok(db, f"CREATE TABLE t USING columnar {ROWS}; UPDATE t SET day = -1 WHERE id < 500")
    for size in ("pg_relation_size('t')", "pg_relation_size('t', 'main')", "(SELECT pg_relation_size(oid) FROM pg_class WHERE relname = 't')"):
        ((blocks,),) = ok(db, f"SELECT {size} / 8192")
        assert ok(db, f"SELECT count(*) FROM t WHERE ctid >= '(0,0)' AND ctid < '({blocks},0)'") == [("3000",)]
